//! Write coalescing: a stream that buffers writes, so that the event loop can flush them together.
//!
//! HTTP/2 libraries flush after every frame. Here `poll_write` only appends to a buffer and
//! `poll_flush` does nothing. After all ready connections have run, the event loop writes each
//! non-empty buffer with one system call. If a socket does not accept everything, a background task
//! writes the rest. A full buffer blocks the writer, which bounds the memory that a slow client can
//! use.
//!
//! With TLS, encryption is deferred in the same way, which yields fewer and larger TLS records.

use std::cell::RefCell;
use std::io;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_net::rt::{ConnectionPermit, Stream, shutdown_write, tunable};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::{EventLoop, Teardown, TlsSession, scheduler};
use crate::admission::holder::{Holder, PeerWait};
use crate::admission::{Link, UNCHARGED_BYTES_MAX, accounting};
use crate::host;
use crate::telemetry::metrics::{Counter, ThreadMetrics};

/// The backpressure threshold: `poll_write` returns `Pending` while this many bytes are buffered.
const WRITE_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// The maximum size of one socket read. The event loop processes all data from a read before it can
/// switch to another connection.
const READ_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of one read while the scheduler limits the connection to short time slices.
/// Small reads keep this connection from delaying other connections. The size is enough for about a
/// dozen small RPCs.
const SLICE_BYTES_MAX: usize = 1024;

/// A connection gives up its empty write buffer if the capacity exceeds this many bytes.
const IDLE_BUFFER_BYTES_MAX: usize = 64 * 1024;

fn write_buffer_limit() -> usize {
    tunable("socket buffer", WRITE_BUFFER_BYTES_MAX, 100)
}

thread_local! {
    /// The large write buffer that a connection gave up last. A large response empties its buffer
    /// many times, and growing a new one each time would copy the response twice more.
    static SPARE_BUFFER: RefCell<BytesMut> = RefCell::default();
}

/// A connection's socket and write buffer. The connection fills the buffer, and the event loop or
/// [`drain_in_background`] writes it to the socket.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// The client is disconnected if data is waiting to be sent and the client reads none of it for
    /// this long. `None` means no limit.
    write_timeout: Option<Duration>,
    outgoing: Mutex<Outgoing>,
    /// Counts the socket against its listener's connection limit. The permit is held here because a
    /// socket with unsent data outlives its connection's task.
    _permit: Option<ConnectionPermit>,
}

#[derive(Debug, Default)]
struct Outgoing {
    buffer: BytesMut,
    /// The TLS session, which encrypts the buffer and holds unsent records. `None` for a plaintext
    /// connection.
    session: Option<TlsSession>,
    /// Whether a write of the buffer is already arranged: the socket is queued for the event loop
    /// to flush, or [`drain_in_background`] is running for it.
    scheduled: bool,
    /// The task that is waiting for the buffer to have free space, or to be empty at shutdown.
    blocked: Option<Waker>,
    /// The error that made the socket unwritable.
    failed: Option<io::ErrorKind>,
}

impl Socket {
    /// Writes the buffer to the socket. If the socket does not accept all of it, spawns a task that
    /// writes the rest. The event loop calls this method after it has polled all ready connections.
    pub(super) fn flush(self: &Arc<Self>) {
        let mut outgoing = self.lock();
        self.drain(&mut outgoing);
        let blocked = if outgoing.buffer.len() < write_buffer_limit() {
            outgoing.blocked.take()
        } else {
            None
        };
        if outgoing.is_done() {
            outgoing.scheduled = false;
        } else {
            host::spawn(drain_in_background(Arc::clone(self)));
        }
        drop(outgoing);
        if let Some(blocked) = blocked {
            blocked.wake();
        }
    }

    /// Writes until the buffer is empty or the socket would block. On failure, discards the buffer
    /// and saves the error for the connection's next write.
    fn drain(&self, outgoing: &mut Outgoing) {
        while !outgoing.is_done() {
            match outgoing.write_to(&self.stream) {
                Ok(0) => outgoing.fail(io::ErrorKind::WriteZero),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => outgoing.fail(error.kind()),
            }
        }
        outgoing.release_large_buffer();
    }

    /// Queues this socket for the event loop to flush. Does nothing if the socket is already
    /// queued, or if a background task is already writing its buffer.
    fn schedule(self: &Arc<Self>, event_loop: &EventLoop, mut outgoing: MutexGuard<'_, Outgoing>) {
        if !mem::replace(&mut outgoing.scheduled, true) {
            drop(outgoing);
            event_loop.schedule_write(Arc::clone(self));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Outgoing> {
        self.outgoing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Link for Socket {
    fn refused_for(&self) -> Option<Duration> {
        // Pings and small responses must not hide a stream that is left unread.
        host::backlog_refused_for(&self.stream, UNCHARGED_BYTES_MAX)
    }
}

impl Outgoing {
    /// Returns whether all data has been written or the socket has failed.
    fn is_done(&self) -> bool {
        self.failed.is_some()
            || (self.buffer.is_empty()
                && self
                    .session
                    .as_ref()
                    .is_none_or(|session| !session.wants_write()))
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.buffer.capacity() == 0 {
            self.buffer = SPARE_BUFFER.take();
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Passes the buffer, which must be empty, on to the thread's other connections if it is large.
    fn release_large_buffer(&mut self) {
        // Unlike `capacity`, this counts the space of the data that has been sent.
        if self.buffer.try_reclaim(IDLE_BUFFER_BYTES_MAX + 1) {
            SPARE_BUFFER.set(mem::take(&mut self.buffer));
        }
    }

    /// Writes to the socket once, and returns the number of bytes that the socket accepted.
    fn write_to(&mut self, stream: &Stream) -> io::Result<usize> {
        let Some(session) = &mut self.session else {
            let written = stream.try_write(&self.buffer)?;
            self.buffer.advance(written);
            return Ok(written);
        };
        let encrypted = session.encrypt(&self.buffer)?;
        self.buffer.advance(encrypted);
        session.send(stream)
    }

    fn fail(&mut self, kind: io::ErrorKind) {
        self.failed = Some(kind);
        self.buffer.clear();
    }
}

/// Writes whenever the socket becomes writable, until the buffer is empty or the socket fails.
async fn drain_in_background(socket: Arc<Socket>) {
    let timeout = host::set_user_timeout(&socket.stream, socket.write_timeout);
    loop {
        let writable = socket.stream.writable();
        let writable = match timeout {
            Some(timeout) => tokio::time::timeout(timeout, writable)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
            None => writable.await,
        };
        let mut outgoing = socket.lock();
        match writable {
            Ok(()) => socket.drain(&mut outgoing),
            Err(error) => outgoing.fail(error.kind()),
        }
        let blocked = if outgoing.buffer.len() < write_buffer_limit() {
            outgoing.blocked.take()
        } else {
            None
        };
        let is_done = outgoing.is_done();
        if is_done {
            outgoing.scheduled = false;
            host::set_user_timeout(&socket.stream, None);
        }
        drop(outgoing);
        if let Some(blocked) = blocked {
            blocked.wake();
        }
        if is_done {
            return;
        }
    }
}

/// A shared timestamp of the most recent read from a client.
#[derive(Clone, Debug)]
pub(crate) struct LastRead(Arc<Mutex<Instant>>);

impl LastRead {
    pub(crate) fn get(&self) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn touch(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }
}

/// A connection's byte stream, as the HTTP server sees it. Writes are buffered in a [`Socket`].
#[derive(Debug)]
pub(crate) struct CoalescingStream {
    event_loop: EventLoop,
    socket: Arc<Socket>,
    /// Bytes that were read from the socket but not yet returned to the caller. They are left over
    /// from detecting the HTTP version, or from a socket read that exceeded [`Self::read_limit`].
    read_ahead: Bytes,
    /// Whether the traffic counts toward the gRPC client byte metrics.
    is_grpc: bool,
    /// Whether the socket carries TLS.
    is_tls: bool,
    /// Controls when the HTTP/2 library learns that the socket has closed. With `Some`, the library
    /// is told only after the connection's HTTP/2 streams have been dropped. With `None`, it is
    /// told immediately.
    teardown: Option<Teardown>,
    last_read: LastRead,
    /// Set while an HTTP/1 response is blocked. HTTP/2 tracks each stream by itself.
    blocked: Option<PeerWait>,
}

impl CoalescingStream {
    /// Wraps `stream`. `session` is the established TLS session, or `None` for plaintext.
    pub(crate) fn new(
        event_loop: EventLoop,
        stream: Stream,
        session: Option<TlsSession>,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let is_tls = session.is_some();
        let outgoing = Outgoing {
            session,
            ..Outgoing::default()
        };
        let socket = Arc::new(Socket {
            stream,
            write_timeout: event_loop.state().limits.write_timeout(),
            outgoing: Mutex::new(outgoing),
            _permit: permit,
        });
        let link = Arc::downgrade(&socket);
        accounting::current_probe().link.get_or_init(|| link);
        Self {
            event_loop,
            socket,
            read_ahead: Bytes::new(),
            is_grpc: false,
            is_tls,
            teardown: None,
            blocked: None,
            last_read: LastRead(Arc::new(Mutex::new(Instant::now()))),
        }
    }

    /// Returns a handle to the time of the most recent read from the client.
    pub(crate) fn last_read(&self) -> LastRead {
        self.last_read.clone()
    }

    /// Defers the notification of a disconnect. If the socket closes, the HTTP/2 library does not
    /// see the closure until the caller marks the returned [`Teardown`] as finished. This gives the
    /// caller time to drop the open HTTP/2 streams a few at a time.
    pub(crate) fn enable_teardown(&mut self) -> Teardown {
        self.teardown.insert(Teardown::default()).clone()
    }

    /// Records that the socket has closed. Returns `true` if the close must be hidden from the
    /// HTTP/2 library for now, because the connection still has open HTTP/2 streams. In that case,
    /// also wakes the task that drops those streams.
    fn must_defer_close(&self, context: &Context<'_>) -> bool {
        let must_wait = self
            .teardown
            .as_ref()
            .is_some_and(|teardown| !teardown.on_disconnect());
        if must_wait {
            context.waker().wake_by_ref();
        }
        must_wait
    }

    /// Pushes back the bytes that were consumed to detect the HTTP version, so that they are read
    /// again.
    pub(crate) fn unread(mut self, first: Bytes, is_grpc: bool) -> Self {
        self.read_ahead = [first, self.read_ahead].concat().into();
        self.is_grpc = is_grpc;
        self
    }

    /// Reads from a plaintext socket.
    fn poll_read_plain(
        &self,
        context: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.stream.poll_read_ready(context))?;
            match self.socket.stream.try_read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return Poll::Ready(other),
            }
        }
    }

    /// Reads plaintext from the TLS session, receiving more TLS records as needed.
    fn poll_read_tls(&self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut outgoing = self.socket.lock();
            let session = outgoing
                .session
                .as_mut()
                .expect("a TLS connection has a session");
            match session.read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return Poll::Ready(other),
            }
            ready!(self.socket.stream.poll_read_ready(context))?;
            let received = session.receive(&self.socket.stream);
            // A received TLS record may require a reply: a key update, or an alert for an invalid
            // record.
            if session.wants_write() {
                self.socket.schedule(&self.event_loop, outgoing);
            }
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => _ = other?,
            }
        }
    }

    /// Returns the maximum number of bytes for one read, when `length` bytes are available. The
    /// scheduler sometimes runs this connection in short time slices, so that other connections can
    /// run in between. A read is then limited to `SLICE_BYTES_MAX`.
    fn read_limit(&self, length: usize) -> usize {
        match self.event_loop.local().scheduler.is_slice() {
            true => length.min(SLICE_BYTES_MAX),
            false => length,
        }
    }

    /// Adds `bytes` to a traffic counter if this is a gRPC connection.
    fn count(&self, counter: impl Fn(&ThreadMetrics) -> &Counter, bytes: usize) {
        if self.is_grpc {
            let metrics = &self.event_loop.state().metrics;
            counter(metrics.thread()).add(bytes as u64);
        }
    }

    /// Appends `slices` to the write buffer. If the buffer is full, registers the waker and returns
    /// `Pending`.
    fn append(
        &mut self,
        context: &Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut outgoing = self.socket.lock();
        if let Some(kind) = outgoing.failed {
            if self.must_defer_close(context) {
                // The client has disconnected. Returning the error now would make h2 fail all of
                // the connection's streams at once, instead of a few at a time. Report success and
                // discard the data until all streams have been dropped.
                return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
            }
            return Poll::Ready(Err(kind.into()));
        }
        self.blocked = Holder::existing().map(Holder::wait_for_peer);
        if outgoing.buffer.len() >= write_buffer_limit() {
            outgoing.blocked = Some(context.waker().clone());
            assert!(
                outgoing.scheduled,
                "a non-empty buffer is always scheduled for writing"
            );
            return Poll::Pending;
        }
        let mut appended = 0;
        for slice in slices {
            // The buffer outlives a reclaimed connection, so it must not take a whole response.
            let slice = &slice[..slice.len().min(WRITE_BUFFER_BYTES_MAX - appended)];
            outgoing.append(slice);
            appended += slice.len();
        }
        self.blocked.take().inspect(PeerWait::on_progress);
        accounting::count_sent(appended);
        self.count(|thread| &thread.client_sent_bytes, appended);
        if appended > 0 {
            self.socket.schedule(&self.event_loop, outgoing);
        }
        Poll::Ready(Ok(appended))
    }
}

impl AsyncRead for CoalescingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            if scheduler::poll_expired(&self.event_loop, context) {
                return Poll::Pending;
            }
            let length = self.read_limit(self.read_ahead.len().min(into.remaining()));
            into.put_slice(&self.read_ahead.split_to(length));
            self.count(|thread| &thread.client_received_bytes, length);
            return Poll::Ready(Ok(()));
        }
        // Fast path: return early if the socket has no data, without reading the clock or
        // initializing a buffer. This case is common, because h2 polls again after every request.
        // If the readiness check fails, ignore its error, because the read below reports the same
        // error.
        if !self.is_tls && self.socket.stream.poll_read_ready(context).is_pending() {
            return Poll::Pending;
        }
        if scheduler::poll_expired(&self.event_loop, context) {
            return Poll::Pending;
        }
        let capacity = into.remaining().min(READ_BYTES_MAX);
        let unfilled = into.initialize_unfilled_to(capacity);
        let read = if self.is_tls {
            ready!(self.poll_read_tls(context, unfilled))
        } else {
            ready!(self.poll_read_plain(context, unfilled))
        };
        if !matches!(read, Ok(1..)) && self.must_defer_close(context) {
            return Poll::Pending;
        }
        let length = read?;
        self.last_read.touch();
        accounting::count_received(length);
        let delivered = self.read_limit(length);
        self.read_ahead = Bytes::copy_from_slice(&unfilled[delivered..length]);
        into.advance(delivered);
        self.count(|thread| &thread.client_received_bytes, delivered);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CoalescingStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().append(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().append(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does not flush, because the event loop writes the buffer later. Fails if an earlier write
    /// has failed. The failure is not reported until the connection's HTTP/2 streams have been
    /// dropped, which happens a few at a time (see `must_defer_close`).
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.socket.lock().failed {
            Some(kind) if !self.must_defer_close(context) => Poll::Ready(Err(kind.into())),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outgoing = self.socket.lock();
        if let Some(kind) = outgoing.failed {
            return Poll::Ready(Err(kind.into()));
        }
        self.socket.drain(&mut outgoing);
        // Send `close_notify` only once the buffer is empty, because no data can be encrypted after
        // it.
        if let Outgoing {
            buffer,
            session: Some(session),
            ..
        } = &mut *outgoing
            && buffer.is_empty()
        {
            session.send_close_notify();
            self.socket.drain(&mut outgoing);
        }
        if !outgoing.is_done() {
            outgoing.blocked = Some(context.waker().clone());
            self.socket.schedule(&self.event_loop, outgoing);
            return Poll::Pending;
        }
        drop(outgoing);
        match shutdown_write(&self.socket.stream) {
            // The client has already closed the connection.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            other => Poll::Ready(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connection_passes_its_large_buffer_on() {
        let (mut first, mut second) = (Outgoing::default(), Outgoing::default());
        first.append(&[0; WRITE_BUFFER_BYTES_MAX]);
        first.buffer.advance(WRITE_BUFFER_BYTES_MAX);
        first.release_large_buffer();
        assert!(!first.buffer.try_reclaim(1));
        second.append(b"next");
        assert_eq!(second.buffer, b"next"[..]);
        assert!(second.buffer.capacity() >= WRITE_BUFFER_BYTES_MAX);
    }
}
