//! HTTP uploads that time out when they make no progress, however long they take in total.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

/// A request body that records when the connection last consumed a chunk.
#[derive(Debug)]
pub struct Upload {
    /// The unsent data, or `None` once it has been revoked.
    parts: Arc<Parts>,
    chunk_bytes: usize,
    processing_time: Duration,
    progress: Progress,
    /// Whether the data can be a mapped file, so that reading it can wait for a disk.
    is_mapped: bool,
    /// The next chunk of such data, while the blocking pool copies it.
    copying: Option<JoinHandle<Bytes>>,
}

type Parts = Mutex<Option<VecDeque<Bytes>>>;

/// Frees the unsent data of an [`Upload`] when dropped. A stalled connection keeps its body even
/// after the request is canceled, and that body may map a large file.
#[derive(Debug)]
pub(crate) struct RevokeOnDrop(Arc<Parts>);

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        let parts = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Unmapping a deleted file waits for the file system.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(parts));
        }
    }
}

/// The time at which an [`Upload`] last made progress.
#[derive(Clone, Debug)]
pub struct Progress(Arc<Mutex<Instant>>);

impl Upload {
    /// Creates a body that sends `parts` in order, at most `chunk_bytes` at a time.
    pub fn new(parts: impl IntoIterator<Item = Bytes>, chunk_bytes: usize) -> Self {
        let parts = parts.into_iter().filter(|it| !it.is_empty()).collect();
        Self {
            parts: Arc::new(Mutex::new(Some(parts))),
            chunk_bytes,
            processing_time: Duration::ZERO,
            progress: Progress(Arc::new(Mutex::new(Instant::now()))),
            is_mapped: false,
            copying: None,
        }
    }

    /// Reads the data on the blocking pool, so that a page fault delays no other connection.
    pub(crate) fn mapped(mut self) -> Self {
        self.is_mapped = true;
        self
    }

    /// Gives the receiver `time` to process the complete body, before the upload counts as idle.
    pub(crate) fn with_processing_time(mut self, time: Duration) -> Self {
        self.processing_time = time;
        self
    }

    pub(crate) fn revoke_on_drop(&self) -> RevokeOnDrop {
        RevokeOnDrop(Arc::clone(&self.parts))
    }

    /// Returns a handle that follows this body's progress.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    fn take_chunk(&self) -> Poll<Option<Bytes>> {
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        // A revoked body must not end, or the receiver would take it to be complete.
        let Some(parts) = &mut *parts else {
            return Poll::Pending;
        };
        let Some(mut chunk) = parts.pop_front() else {
            return Poll::Ready(None);
        };
        if chunk.len() > self.chunk_bytes {
            let rest = chunk.split_off(self.chunk_bytes);
            parts.push_front(rest);
        }
        let mut idle_from = Instant::now();
        if parts.is_empty() {
            idle_from += self.processing_time;
        }
        let last = self.progress.0.lock();
        *last.unwrap_or_else(PoisonError::into_inner) = idle_from;
        Poll::Ready(Some(chunk))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut copying = match self.copying.take() {
            Some(copying) => copying,
            None => {
                let Some(chunk) = ready!(self.take_chunk()) else {
                    return Poll::Ready(None);
                };
                // A slice in the connection's buffer would keep all of the data alive.
                let copy = move || Bytes::copy_from_slice(&chunk);
                if !self.is_mapped {
                    return Poll::Ready(Some(Ok(Frame::data(copy()))));
                }
                spawn_blocking(copy)
            }
        };
        match Pin::new(&mut copying).poll(cx) {
            Poll::Ready(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
            // The runtime is shutting down. Nothing may follow the lost chunk.
            Poll::Ready(Err(_)) => drop(self.revoke_on_drop()),
            Poll::Pending => self.copying = Some(copying),
        }
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        self.copying.is_none() && parts.as_ref().is_some_and(VecDeque::is_empty)
    }
}

impl Progress {
    /// Returns the time since the last chunk was consumed, or else since the body was created.
    pub fn idle_time(&self) -> Duration {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Instant::now().saturating_duration_since(*last)
    }

    /// Waits for the `response` to the upload. Returns `None` once the idle time reaches `limit`.
    pub async fn unless_stalled<F: Future>(
        &self,
        limit: Duration,
        response: F,
    ) -> Option<F::Output> {
        let mut response = pin!(response);
        loop {
            let left = limit.saturating_sub(self.idle_time());
            if left.is_zero() {
                return None;
            }
            if let Ok(output) = timeout(left, &mut response).await {
                return Some(output);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_revoked_body_frees_its_data_and_never_ends() {
        let data = Bytes::from(vec![7; 10]);
        let mut body = Upload::new([data.clone()], 1).mapped();
        let _buffered = body.frame().await;
        drop(body.revoke_on_drop());
        assert!(timeout(Duration::from_secs(1), body.frame()).await.is_err());
        assert!(data.is_unique() && !body.is_end_stream());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn peer_connections_limit_their_unsent_bytes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = crate::rt::TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let socket = socket2::SockRef::from(&stream).try_clone().unwrap();
        crate::peer::Connection::new(stream.into(), Duration::MAX).unwrap();
        assert_eq!(socket.tcp_notsent_lowat().unwrap(), 128 << 10);
    }

    #[tokio::test(start_paused = true)]
    async fn processing_time_applies_only_after_the_last_chunk() {
        for (chunks, expected_seconds) in [(1, 60), (2, 160)] {
            let body = Upload::new([Bytes::from("ab")], 1);
            let mut body = body.with_processing_time(Duration::from_secs(100));
            for _ in 0..chunks {
                body.frame().await;
            }
            let (start, never) = (Instant::now(), std::future::pending::<()>());
            body.progress()
                .unless_stalled(Duration::from_secs(60), never)
                .await;
            assert_eq!(start.elapsed().as_secs(), expected_seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_pause_times_out() {
        for (pause_seconds, expected) in [(59, Some(b"abcdefg".to_vec())), (61, None)] {
            let mut body = Upload::new(["abc", "", "defg"].map(Bytes::from), 2);
            let progress = body.progress();
            let receive = async {
                let mut received = Vec::new();
                while let Some(Ok(frame)) = body.frame().await {
                    received.extend(frame.into_data().unwrap());
                    tokio::time::sleep(Duration::from_secs(pause_seconds)).await;
                }
                received
            };
            let limit = Duration::from_secs(60);
            assert_eq!(progress.unless_stalled(limit, receive).await, expected);
        }
    }
}
