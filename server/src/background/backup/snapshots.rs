//! Full snapshots for continuous backup. A snapshot is started on the main thread and uploaded
//! while it is being generated.

use std::error::Error;

use bytes::Bytes;
use quorate_backup::{BackupTargetError, Moment};
use tokio::sync::{mpsc, oneshot};

use crate::event_loop::EventLoop;
use crate::host::{self, BackupTarget, Upload};
use crate::services::{SnapshotChunk, SnapshotReceiver, StreamedSnapshot, start_snapshot};
use crate::telemetry::metrics::BackupMetrics;

/// A handle through which any thread can request a snapshot.
#[derive(Clone, Debug)]
pub(super) struct SnapshotSource(
    mpsc::UnboundedSender<oneshot::Sender<Result<CapturedSnapshot, String>>>,
);

/// A snapshot stream and the wall-clock time at which its state was captured.
#[derive(Debug)]
pub(super) struct CapturedSnapshot {
    pub(super) snapshot: StreamedSnapshot,
    pub(super) time: Moment,
}

impl SnapshotSource {
    /// Spawns a task that serves snapshot requests on the thread of `event_loop`.
    pub(super) fn serve(event_loop: EventLoop) -> Self {
        let (sender, mut requests) = mpsc::unbounded_channel::<oneshot::Sender<_>>();
        host::spawn(async move {
            while let Some(reply) = requests.recv().await {
                let result = start_snapshot(&event_loop).await;
                let time = Moment::now();
                let result = result.map(|snapshot| CapturedSnapshot { snapshot, time });
                // Sending fails if the requester has stopped waiting, which is harmless.
                let _ = reply.send(result.map_err(|status| status.message().to_owned()));
            }
        });
        Self(sender)
    }

    /// Starts a snapshot of the currently applied state.
    pub(super) async fn take(&self) -> Result<CapturedSnapshot, String> {
        let (reply, result) = oneshot::channel();
        let shutting_down = || "the member is shutting down".to_owned();
        self.0.send(reply).map_err(|_| shutting_down())?;
        result.await.map_err(|_| shutting_down())?
    }
}

/// Uploads a snapshot to `path` on the backup target, and returns its size in bytes.
pub(super) async fn upload_snapshot(
    snapshot: StreamedSnapshot,
    target: &BackupTarget,
    path: &str,
    metrics: &BackupMetrics,
) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let mut receiver = snapshot.receiver;
    let SnapshotChunk::Length(length) = next_chunk(&mut receiver).await? else {
        unreachable!("a snapshot stream starts with its length");
    };
    // The file ends with a 32-byte SHA-256 digest, like one written by `snapshot save`.
    let size = length + 32;
    let mut upload = target.start_upload(path, size)?;
    loop {
        match next_chunk(&mut receiver).await? {
            SnapshotChunk::Data(pages) => write(&mut upload, pages, metrics).await?,
            SnapshotChunk::Digest(digest) => {
                write(&mut upload, Bytes::copy_from_slice(&digest), metrics).await?;
                upload.finish().await?;
                return Ok(size);
            }
            chunk => unreachable!("unexpected {chunk:?} within a snapshot stream"),
        }
    }
}

async fn next_chunk(receiver: &mut SnapshotReceiver) -> Result<SnapshotChunk, String> {
    match receiver.next().await {
        Some(SnapshotChunk::Failed(reason)) => Err(reason),
        chunk => chunk.ok_or_else(|| "the snapshot stream ended unexpectedly".to_owned()),
    }
}

async fn write(
    upload: &mut Upload,
    content: Bytes,
    metrics: &BackupMetrics,
) -> Result<(), BackupTargetError> {
    let length = content.len() as u64;
    upload.write(content).await?;
    metrics.bytes.add(length);
    Ok(())
}
