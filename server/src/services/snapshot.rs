//! Maintenance.Snapshot: the image that a checkpoint would be now, as `etcdctl snapshot save` stores it.
//!
//! ```text
//!   image of what is applied ─► blobs of 32 KiB, remaining_bytes down to 0 ─► SHA-256 of all of it
//! ```
//!
//! The image is made while it is sent ([`super::image`]); the checkpoint on the disk has no part in it.

use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_core::boundary::{Request, Response};
use quorate_core::checkpoint::SharedJob;
use quorate_core::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use super::image::{Image, PATIENCE, Piece, Taker, image};
use super::leader_watch::ResponseStream;
use super::{mismatch, status};
use crate::event_loop::EventLoop;
use crate::host;
use crate::metrics::Metrics;
use crate::state::is_answering_newer;
use crate::state::transfers::{Slot, SnapshotStream, Transfer};

/// The size of a blob, etcd's.
const BLOB_BYTES: usize = 32 * 1024;

/// Where an image is kept that its receiver is too slow for: beside the checkpoints, whose stale files it is removed
/// with.
const SPILL: &str = "db.tmp.backup";

/// The rest of an image that is being sent.
#[derive(Debug)]
struct Sending {
    taker: Taker,
    /// What was taken and not sent.
    pages: Bytes,
    /// Where what is left is read from, if not from the taker.
    rest: Option<File>,
    remaining: u64,
    version: String,
    /// Of the moment that the image shows; for clients that know it.
    header: Option<pb::ResponseHeader>,
    ended: bool,
    /// When it was asked for.
    began: Instant,
    metrics: Arc<Metrics>,
}

/// Brings the image up to everything that was applied when this was called.
pub(super) async fn checkpoint_now(event_loop: &EventLoop) -> Result<(), Status> {
    let wanted = event_loop.state().status().applied;
    loop {
        // One that was under way answers too, and may be older than this call.
        match event_loop
            .request(Request::Checkpoint)
            .await
            .map_err(|error| status(&error))?
        {
            Response::Checkpointed(index) if index >= wanted => return Ok(()),
            Response::Checkpointed(_) => {}
            _ => return Err(mismatch()),
        }
    }
}

/// The image in blobs, and their digest.
pub(super) async fn blobs(
    event_loop: &EventLoop,
) -> Result<ResponseStream<pb::SnapshotResponse>, Status> {
    let began = Instant::now();
    let slot = event_loop.state().snapshot_transfers.admit().await;
    let Image {
        revision, taker, ..
    } = make_image(event_loop).await?;
    let state = event_loop.state();
    let header = is_answering_newer().then(|| state.header(revision.0));
    let sending = Sending {
        taker,
        pages: Bytes::new(),
        rest: None,
        remaining: 0,
        version: state.status().cluster_version.clone().unwrap_or_default(),
        header,
        ended: false,
        began,
        metrics: Arc::clone(&state.metrics),
    };
    let messages = stream::try_unfold(sending, |mut sending| async move {
        let message = sending.next().await?;
        Ok(message.map(|message| (message, sending)))
    });
    *slot.lock().await = Transfer::new(Some(messages.boxed()));
    Ok(Box::pin(stream::try_unfold(slot, |slot| async move {
        let message = next_message(&slot).await?;
        Ok(message.map(|message| (message, slot)))
    })))
}

async fn next_message(slot: &Slot<SnapshotStream>) -> Result<Option<pb::SnapshotResponse>, Status> {
    let mut transfer = slot.lock().await;
    let Some(messages) = &mut transfer.state else {
        return Err(Status::unavailable(
            "quorate: the snapshot was canceled because the client stopped reading it while \
             another client was waiting; retry the request",
        ));
    };
    let message = messages.next().await.transpose();
    transfer.record_progress();
    message
}

/// Has an image made of what is applied now, when it is its turn.
pub(crate) async fn make_image(event_loop: &EventLoop) -> Result<Image, Status> {
    let state = event_loop.state();
    let turn = Arc::clone(&state.backup_turn).acquire_owned().await;
    let turn = turn.expect("turns are taken as long as there is a server");
    let job = image_now(event_loop).await?;
    let (index, revision) = (job.index(), job.revision());
    let (maker, taker) = image(
        job,
        state.database.with_file_name(SPILL),
        PATIENCE,
        Arc::clone(&state.metrics),
    );
    let started = host::start_background("backup", move || {
        maker.run();
        drop(turn);
    });
    started.map_err(|error| unmade(&error.to_string()))?;
    Ok(Image {
        index,
        revision,
        taker,
    })
}

pub(super) async fn image_now(event_loop: &EventLoop) -> Result<SharedJob, Status> {
    match event_loop
        .request(Request::Image)
        .await
        .map_err(|error| status(&error))?
    {
        Response::Image(job) => Ok(job),
        _ => Err(mismatch()),
    }
}

impl Sending {
    /// The next message; none after the digest.
    async fn next(&mut self) -> Result<Option<pb::SnapshotResponse>, Status> {
        if self.ended {
            return Ok(None);
        }
        loop {
            if !self.pages.is_empty() {
                let blob = self.pages.split_to(self.pages.len().min(BLOB_BYTES));
                self.remaining -= blob.len() as u64;
                return Ok(Some(self.message(blob)));
            }
            if self.remaining > 0
                && let Some(rest) = &mut self.rest
            {
                let length = self.remaining.min(BLOB_BYTES as u64);
                let mut blob = vec![0; usize::try_from(length).expect("a blob is small")];
                rest.read_exact(&mut blob).map_err(|it| unreadable(&it))?;
                self.pages = blob.into();
                continue;
            }
            match self.taker.next().await {
                Some(Piece::Length(length)) => self.remaining = length,
                Some(Piece::Pages(pages)) => self.pages = pages,
                Some(Piece::Rest(rest)) => self.rest = Some(rest),
                Some(Piece::Digest(digest)) => {
                    self.ended = true;
                    let took = self.began.elapsed();
                    self.metrics.work.image_sent.observe(took);
                    return Ok(Some(self.message(Bytes::copy_from_slice(&digest))));
                }
                Some(Piece::Failed(reason)) => return Err(unmade(&reason)),
                None => return Err(unmade("the snapshot writer stopped unexpectedly")),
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

fn unreadable(error: &io::Error) -> Status {
    unmade(&error.to_string())
}

fn unmade(reason: &str) -> Status {
    status(&RequestError::Other(
        format!("quorate: cannot create the snapshot: {reason}").into(),
    ))
}
