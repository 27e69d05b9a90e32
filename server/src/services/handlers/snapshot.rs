//! `Maintenance.Snapshot`: streams a snapshot of the applied state, in the format that
//! `etcdctl snapshot save` stores.
//!
//! Each message carries a blob of up to 32 KiB and the number of bytes that remain. A final message
//! carries the SHA-256 digest of all blobs.
//!
//! The snapshot is generated while it is sent (see [`super::snapshot_writer`]). The checkpoint (the
//! `db` file on disk) is not used.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_core::files::checkpoint::SharedJob;
use quorate_core::protocol::interface::{Request, Response};
use quorate_net::rt::tunable;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use super::snapshot_queue::{SnapshotChunk, SnapshotReceiver, snapshot_queue};
use super::snapshot_writer::{Pacing, SPILL_TIMEOUT, SnapshotWriter, StreamedSnapshot};
use crate::event_loop::EventLoop;
use crate::host;
use crate::services::pipeline::leader_watch::ResponseStream;
use crate::services::pipeline::{OrStatus as _, large, mismatch};
use crate::state::{Throttle, is_v38_client};
use crate::telemetry::metrics::Metrics;

/// The size of the blob in each response message, as in etcd.
const BLOB_BYTES: usize = 32 * 1024;

/// The name of the temporary file that buffers a snapshot for a slow client. The file is in the
/// same directory as the `db` file, so the cleanup of stale checkpoint files also removes it.
const SPILL_FILE_NAME: &str = "db.tmp.backup";

/// Splits a snapshot into `SnapshotResponse` messages.
#[derive(Debug)]
struct BlobStream {
    receiver: SnapshotReceiver,
    /// Data that was received from the thread that generates the snapshot, but not yet sent to the
    /// client.
    buffered: Bytes,
    remaining: u64,
    version: String,
    /// The response header, which carries the snapshot's revision. Set only if the client supports
    /// the response fields that etcd 3.8 added.
    header: Option<pb::ResponseHeader>,
    ended: bool,
    /// The time at which the snapshot was requested.
    start: Instant,
    metrics: Arc<Metrics>,
}

/// Waits until a checkpoint (the `db` file) has been written that includes everything applied
/// before this call.
pub(super) async fn checkpoint_now(event_loop: &EventLoop) -> Result<(), Status> {
    let target_index = event_loop.state().status().applied;
    loop {
        // If a checkpoint is already in progress, the request returns when that one finishes, and
        // its index may be below `target_index`. Request another checkpoint in that case.
        let checkpointed = event_loop.request(Request::Checkpoint).await;
        match checkpointed.or_status()? {
            Response::Checkpointed(index) if index >= target_index => return Ok(()),
            Response::Checkpointed(_) => {}
            _ => return Err(mismatch()),
        }
    }
}

/// Starts a snapshot and returns its response stream: the data blobs, followed by their SHA-256
/// digest.
pub(super) async fn stream_snapshot(
    event_loop: &EventLoop,
) -> Result<tonic::Response<ResponseStream<pb::SnapshotResponse>>, Status> {
    let start = Instant::now();
    let slots = &event_loop.state().gates.snapshots;
    let slot = slots.acquire(1).await.or_status()?;
    let snapshot = start_snapshot(event_loop).await?;
    let state = event_loop.state();
    let header = is_v38_client().then(|| state.header(snapshot.revision.0));
    let blob_stream = BlobStream {
        receiver: snapshot.receiver,
        buffered: Bytes::new(),
        remaining: 0,
        version: state.status().cluster_version.clone().unwrap_or_default(),
        header,
        ended: false,
        start,
        metrics: Arc::clone(&state.metrics),
    };
    let messages = stream::try_unfold(blob_stream, |mut blob_stream| async move {
        let message = blob_stream.next().await?;
        Ok(message.map(|message| (message, blob_stream)))
    });
    let response = tonic::Response::new(messages.boxed());
    Ok(large::charged_read(response, Some(slot)))
}

/// Waits until no other snapshot is being generated, then starts a snapshot of the applied state on
/// a background thread.
pub(crate) async fn start_snapshot(event_loop: &EventLoop) -> Result<StreamedSnapshot, Status> {
    let state = event_loop.state();
    let request = Arc::downgrade(&state.backup_requests);
    let permit = Arc::clone(&state.backup_permit).acquire_owned().await;
    let permit = permit.expect("the snapshot semaphore is never closed");
    let vitals = Arc::clone(&state.vitals);
    let pacing = Pacing::new(state.view.clone(), vitals, request, SPILL_TIMEOUT);
    let job = pin_applied_state(event_loop).await?;
    let (index, revision) = (job.index(), job.revision());
    let (queue, receiver) = snapshot_queue(
        state.database.with_file_name(SPILL_FILE_NAME),
        Arc::clone(&state.vitals),
        Arc::clone(&state.metrics),
    );
    let writer = SnapshotWriter { job, queue, pacing };
    let mut throttle = Throttle::new(Arc::clone(state));
    let started = host::start_background("backup", move || {
        writer.run(|bytes| throttle.wait_after(bytes), || drop(permit));
    });
    started.map_err(snapshot_error)?;
    Ok(StreamedSnapshot {
        index,
        revision,
        receiver,
    })
}

pub(super) async fn pin_applied_state(event_loop: &EventLoop) -> Result<SharedJob, Status> {
    match event_loop.request(Request::Snapshot).await.or_status()? {
        Response::Snapshot(job) => Ok(job),
        _ => Err(mismatch()),
    }
}

impl BlobStream {
    /// Returns the next message, or `None` after the digest has been sent.
    async fn next(&mut self) -> Result<Option<pb::SnapshotResponse>, Status> {
        if self.ended {
            return Ok(None);
        }
        loop {
            if !self.buffered.is_empty() {
                let blob = self.buffered.split_to(self.buffered.len().min(tunable(
                    "snapshot blob",
                    BLOB_BYTES,
                    1000,
                )));
                self.remaining -= blob.len() as u64;
                return Ok(Some(self.message(blob)));
            }
            match self.receiver.next().await {
                Some(SnapshotChunk::Length(length)) => self.remaining = length,
                Some(SnapshotChunk::Data(data)) => self.buffered = data,
                Some(SnapshotChunk::Digest(digest)) => {
                    self.ended = true;
                    let took = self.start.elapsed();
                    self.metrics.work.snapshot_sent.observe(took);
                    return Ok(Some(self.message(Bytes::copy_from_slice(&digest))));
                }
                Some(SnapshotChunk::Failed(reason)) => return Err(snapshot_error(reason)),
                None => return Err(snapshot_error("the snapshot writer stopped unexpectedly")),
            }
        }
    }

    fn message(&self, blob: Bytes) -> pb::SnapshotResponse {
        pb::SnapshotResponse {
            header: self.header,
            remaining_bytes: self.remaining,
            blob,
            version: self.version.clone(),
        }
    }
}

fn snapshot_error(reason: impl Display) -> Status {
    Status::unavailable(format!("quorate: cannot create the snapshot: {reason}"))
}
