//! Full snapshots for continuous backup. A snapshot is started on the main thread and uploaded
//! while it is being generated.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;

use bytes::Bytes;
use quorate_backup::{BackupTarget, Moment, Upload};
use tokio::sync::{mpsc, oneshot};

use crate::event_loop::EventLoop;
use crate::metrics::BackupMetrics;
use crate::metrics::Metrics;
use crate::services::{SnapshotChunk, StreamedSnapshot, start_snapshot};

/// The size of each read from a spill file.
const SPILL_CHUNK_BYTES: usize = 1 << 20;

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
        tokio::spawn(async move {
            while let Some(reply) = requests.recv().await {
                let result = start_snapshot(&event_loop).await;
                let time = Moment::now();
                let result = result.map(|snapshot| CapturedSnapshot { snapshot, time });
                // The requester may have been dropped.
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
    metrics: &Arc<Metrics>,
) -> Result<u64, String> {
    let mut uploader = SnapshotUpload {
        target,
        path,
        upload: None,
        metrics: &metrics.work.backups,
        bytes: 0,
    };
    let mut receiver = snapshot.receiver;
    loop {
        match receiver.next().await {
            Some(SnapshotChunk::Length(length)) => uploader.begin(length)?,
            Some(SnapshotChunk::Data(pages)) => uploader.write(pages).await?,
            Some(SnapshotChunk::Spilled(spilled)) => uploader.write_spilled(spilled).await?,
            Some(SnapshotChunk::Digest(digest)) => {
                uploader.write(Bytes::copy_from_slice(&digest)).await?;
                let bytes = uploader.bytes;
                uploader.finish().await?;
                return Ok(bytes);
            }
            Some(SnapshotChunk::Failed(reason)) => return Err(reason),
            None => return Err("the snapshot stream ended unexpectedly".to_owned()),
        }
    }
}

/// The state of a snapshot upload in progress.
struct SnapshotUpload<'a> {
    target: &'a BackupTarget,
    path: &'a str,
    upload: Option<Upload>,
    metrics: &'a BackupMetrics,
    bytes: u64,
}

impl SnapshotUpload<'_> {
    fn begin(&mut self, length: u64) -> Result<(), String> {
        // The file ends with a 32-byte SHA-256 digest, like one written by `snapshot save`.
        let upload = self.target.start_upload(self.path, length + 32);
        self.upload = Some(upload.map_err(|error| error.to_string())?);
        Ok(())
    }

    async fn write(&mut self, content: Bytes) -> Result<(), String> {
        let length = content.len() as u64;
        let upload = self
            .upload
            .as_mut()
            .expect("the length chunk precedes the data");
        let written = upload.write(content).await;
        written.map_err(|error| error.to_string())?;
        self.metrics.bytes.add(length);
        self.bytes += length;
        Ok(())
    }

    /// Uploads the part of the snapshot that was spilled to disk because the target was slow.
    async fn write_spilled(&mut self, mut spilled: File) -> Result<(), String> {
        loop {
            let mut chunk = vec![0; SPILL_CHUNK_BYTES];
            let read = spilled
                .read(&mut chunk)
                .map_err(|error| error.to_string())?;
            if read == 0 {
                return Ok(());
            }
            chunk.truncate(read);
            self.write(chunk.into()).await?;
        }
    }

    async fn finish(self) -> Result<(), String> {
        let upload = self.upload.expect("the length chunk precedes the digest");
        upload.finish().await.map_err(|error| error.to_string())
    }
}
