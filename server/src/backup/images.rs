//! Full images: asked for on the main thread, written as they are made.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;

use bytes::Bytes;
use quorate_backup::{Moment, Place, Upload};
use tokio::sync::{mpsc, oneshot};

use crate::event_loop::EventLoop;
use crate::metrics::BackupMetrics;
use crate::metrics::Metrics;
use crate::services::{Image, Piece, make_image};

/// How much is read at a time of what was put aside.
const PIECE_BYTES: usize = 1 << 20;

/// Where an image can be had, from any thread.
#[derive(Clone, Debug)]
pub(super) struct Images(mpsc::UnboundedSender<oneshot::Sender<Result<Taken, String>>>);

/// An image, and the moment that it shows.
#[derive(Debug)]
pub(super) struct Taken {
    pub(super) image: Image,
    pub(super) time: Moment,
}

impl Images {
    /// Answers questions on the thread of this event loop.
    pub(super) fn serve(event_loop: EventLoop) -> Self {
        let (ask, mut asked) = mpsc::unbounded_channel::<oneshot::Sender<_>>();
        tokio::spawn(async move {
            while let Some(answer) = asked.recv().await {
                let made = make_image(&event_loop).await;
                let time = Moment::now();
                let made = made.map(|image| Taken { image, time });
                // Who asked may have ended.
                let _ = answer.send(made.map_err(|status| status.message().to_owned()));
            }
        });
        Self(ask)
    }

    /// Has one made of what is applied now.
    pub(super) async fn take(&self) -> Result<Taken, String> {
        let (answer, made) = oneshot::channel();
        let ends = || "the member is shutting down".to_owned();
        self.0.send(answer).map_err(|_| ends())?;
        made.await.map_err(|_| ends())?
    }
}

/// Uploads an image, and returns its size.
pub(super) async fn store(
    image: Image,
    place: &Place,
    path: &str,
    metrics: &Arc<Metrics>,
) -> Result<u64, String> {
    let mut storing = Storing {
        place,
        path,
        upload: None,
        metrics: &metrics.work.backups,
        bytes: 0,
    };
    let mut taker = image.taker;
    loop {
        match taker.next().await {
            Some(Piece::Length(length)) => storing.begin(length)?,
            Some(Piece::Pages(pages)) => storing.write(pages).await?,
            Some(Piece::Rest(rest)) => storing.write_rest(rest).await?,
            Some(Piece::Digest(digest)) => {
                storing.write(Bytes::copy_from_slice(&digest)).await?;
                let bytes = storing.bytes;
                storing.finish().await?;
                return Ok(bytes);
            }
            Some(Piece::Failed(reason)) => return Err(reason),
            None => return Err("the snapshot stream ended unexpectedly".to_owned()),
        }
    }
}

/// An image on its way to its place.
struct Storing<'a> {
    place: &'a Place,
    path: &'a str,
    upload: Option<Upload>,
    metrics: &'a BackupMetrics,
    bytes: u64,
}

impl Storing<'_> {
    fn begin(&mut self, length: u64) -> Result<(), String> {
        // With the digest behind it, as `snapshot save` has it.
        let upload = self.place.begin(self.path, length + 32);
        self.upload = Some(upload.map_err(|error| error.to_string())?);
        Ok(())
    }

    async fn write(&mut self, content: Bytes) -> Result<(), String> {
        let length = content.len() as u64;
        let upload = self.upload.as_mut().expect("the length comes first");
        let written = upload.write(content).await;
        written.map_err(|error| error.to_string())?;
        self.metrics.bytes.add(length);
        self.bytes += length;
        Ok(())
    }

    /// What was put aside while the place was slow.
    async fn write_rest(&mut self, mut rest: File) -> Result<(), String> {
        loop {
            let mut piece = vec![0; PIECE_BYTES];
            let read = rest.read(&mut piece).map_err(|error| error.to_string())?;
            if read == 0 {
                return Ok(());
            }
            piece.truncate(read);
            self.write(piece.into()).await?;
        }
    }

    async fn finish(self) -> Result<(), String> {
        let upload = self.upload.expect("the length comes first");
        upload.finish().await.map_err(|error| error.to_string())
    }
}
