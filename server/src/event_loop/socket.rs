//! A stream whose writes wait for the tick of its event loop.
//!
//! HTTP/2 libraries flush after each frame. Here `poll_write` only appends to a buffer and `poll_flush` does
//! nothing; the tick, which runs after all connections that were ready, writes each dirty buffer with one system
//! call. A socket that does not take it all is written on by a task of its own. Above a bound the writer waits, so
//! that a slow client costs a bounded amount of memory.
//!
//! With TLS it is the tick that makes records of what waits: as few and as large as they can be.

use std::io;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_net::rt::{ConnectionPermit, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::{EventLoop, Teardown, TlsSession, scheduler};
use crate::accounting;
use crate::metrics::{Counter, ThreadMetrics};

/// A writer with this much waiting must wait itself.
const WRITE_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// Bytes that are read at once: what is read is worked off before anybody looks whose turn it is.
const READ_BYTES_MAX: usize = 16 * 1024;

/// Of those, so many are passed on at once in a slice of a turn: they may be a dozen calls.
const SLICE_BYTES_MAX: usize = 1024;

/// A buffer that grew beyond this is given back when it is empty.
const IDLE_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// One connection's socket.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// How long the client may take nothing of what waits; none is forever.
    write_timeout: Option<Duration>,
    outgoing: Mutex<Outgoing>,
    /// Held here because a socket with unsent data outlives its connection's task.
    _permit: Option<ConnectionPermit>,
}

#[derive(Debug, Default)]
struct Outgoing {
    buffer: BytesMut,
    /// Makes records of what waits, and keeps those that the socket did not take; none in plain text.
    session: Option<TlsSession>,
    /// In the event loop's list of dirty sockets, or held by a draining task: `waiting` will be written.
    scheduled: bool,
    /// The task that waits for room in the buffer, or for it to be empty.
    blocked: Option<Waker>,
    /// Why no byte can be written any more.
    failed: Option<io::ErrorKind>,
}

impl Socket {
    /// Writes what waits; for the tick.
    pub(super) fn flush(self: &Arc<Self>) {
        let mut outgoing = self.lock();
        self.drain(&mut outgoing);
        let blocked = if outgoing.buffer.len() < WRITE_BUFFER_BYTES_MAX {
            outgoing.blocked.take()
        } else {
            None
        };
        if outgoing.is_done() {
            outgoing.scheduled = false;
        } else {
            tokio::spawn(drain_in_background(Arc::clone(self)));
        }
        drop(outgoing);
        if let Some(blocked) = blocked {
            blocked.wake();
        }
    }

    /// Writes as much as the socket takes now; a failure drops the rest and is kept for the writer.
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
        if outgoing.buffer.capacity() > IDLE_BUFFER_BYTES_MAX {
            outgoing.buffer = BytesMut::new();
        }
    }

    /// Has the tick write what there is, unless a task does already.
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

impl Outgoing {
    /// Whether nothing is left to be written, or nothing can be.
    fn is_done(&self) -> bool {
        self.failed.is_some()
            || (self.buffer.is_empty()
                && self
                    .session
                    .as_ref()
                    .is_none_or(|session| !session.wants_write()))
    }

    /// Writes some of what waits; gives how many bytes the socket took.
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

/// Writes on whenever the socket takes more, until nothing waits.
async fn drain_in_background(socket: Arc<Socket>) {
    set_user_timeout(&socket.stream, socket.write_timeout);
    loop {
        let writable = socket.stream.writable().await;
        let mut outgoing = socket.lock();
        match writable {
            Ok(()) => socket.drain(&mut outgoing),
            Err(error) => outgoing.fail(error.kind()),
        }
        let blocked = if outgoing.buffer.len() < WRITE_BUFFER_BYTES_MAX {
            outgoing.blocked.take()
        } else {
            None
        };
        let is_done = outgoing.is_done();
        if is_done {
            outgoing.scheduled = false;
            set_user_timeout(&socket.stream, None);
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

/// When the last bytes came from a client.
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

/// The connection's side of a [`Socket`]: what HTTP reads from and writes to.
#[derive(Debug)]
pub(crate) struct CoalescingStream {
    event_loop: EventLoop,
    socket: Arc<Socket>,
    /// Bytes read ahead: to tell HTTP/2 from HTTP/1, or beyond what a slice takes.
    read_ahead: Bytes,
    /// Whether its bytes are those of a gRPC client, which are counted.
    is_grpc: bool,
    /// Whether the socket carries TLS.
    is_tls: bool,
    /// Where its end is told first; none if it may be told to all at once.
    teardown: Option<Teardown>,
    last_read: LastRead,
}

impl CoalescingStream {
    /// With a session if its bytes are TLS.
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
        let socket = Socket {
            stream,
            write_timeout: event_loop.state().limits.write_timeout(),
            outgoing: Mutex::new(outgoing),
            _permit: permit,
        };
        Self {
            event_loop,
            socket: Arc::new(socket),
            read_ahead: Bytes::new(),
            is_grpc: false,
            is_tls,
            teardown: None,
            last_read: LastRead(Arc::new(Mutex::new(Instant::now()))),
        }
    }

    /// Tells when its client was last heard.
    pub(crate) fn last_read(&self) -> LastRead {
        self.last_read.clone()
    }

    /// Has the calls of this connection ended before it hears of its own end.
    pub(crate) fn enable_teardown(&mut self) -> Teardown {
        self.teardown.insert(Teardown::default()).clone()
    }

    /// Whether the end of the socket has to wait, which calls have yet to be ended for.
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

    /// Begins anew with what was read to tell one protocol from the other.
    pub(crate) fn unread(mut self, first: Bytes, is_grpc: bool) -> Self {
        self.read_ahead = [first, self.read_ahead].concat().into();
        self.is_grpc = is_grpc;
        self
    }

    /// Reads in plain text.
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

    /// Reads what a session makes of the records that have arrived.
    fn poll_read_tls(&self, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut outgoing = self.socket.lock();
            let session = outgoing.session.as_mut().expect("it was looked at before");
            match session.read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return Poll::Ready(other),
            }
            ready!(self.socket.stream.poll_read_ready(context))?;
            let received = session.receive(&self.socket.stream);
            // Some records are answered: a new key is, and nonsense is.
            if session.wants_write() {
                self.socket.schedule(&self.event_loop, outgoing);
            }
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => _ = other?,
            }
        }
    }

    /// How many of the bytes that were read are passed on now.
    fn read_limit(&self, length: usize) -> usize {
        match self.event_loop.local().scheduler.is_slice() {
            true => length.min(SLICE_BYTES_MAX),
            false => length,
        }
    }

    /// Counts what came from the client, or goes to it.
    fn count(&self, counter: impl Fn(&ThreadMetrics) -> &Counter, bytes: usize) {
        if self.is_grpc {
            let metrics = &self.event_loop.state().metrics;
            counter(metrics.thread()).add(bytes as u64);
        }
    }

    /// Appends to the buffer, or notes the writer when there is no room.
    fn append(&self, context: &Context<'_>, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut outgoing = self.socket.lock();
        if let Some(kind) = outgoing.failed {
            if self.must_defer_close(context) {
                // Nobody will read it.
                return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
            }
            return Poll::Ready(Err(kind.into()));
        }
        if outgoing.buffer.len() >= WRITE_BUFFER_BYTES_MAX {
            outgoing.blocked = Some(context.waker().clone());
            assert!(outgoing.scheduled, "what waits has a writer");
            return Poll::Pending;
        }
        let mut appended = 0;
        for slice in slices {
            outgoing.buffer.extend_from_slice(slice);
            appended += slice.len();
        }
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
        // HTTP/2 looks again for each call that it has read: that is to cost neither the clock nor a buffer. A failure
        // shows again below.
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
        self.append(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.append(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing on purpose: the tick writes.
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
        // The last word: nothing that waits could be encrypted after it.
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
            // The client was faster.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            other => Poll::Ready(other),
        }
    }
}

/// Has the operating system end the connection of a client that takes nothing of what was sent for so long; none is for
/// ever. That it does not answer pings would end it, too, but for what still waits to be written to it.
///
/// This time also holds for the probes of a silent connection (`listener.rs`), which would end much later. So it is set
/// only while something waits.
#[cfg(not(madsim))]
fn set_user_timeout(stream: &Stream, timeout: Option<Duration>) {
    // Not so with unix sockets, whose other end is on this machine.
    let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(timeout);
}

#[cfg(madsim)]
fn set_user_timeout(_stream: &Stream, _time: Option<Duration>) {}

#[cfg(not(madsim))]
fn shutdown_write(stream: &Stream) -> io::Result<()> {
    socket2::SockRef::from(stream).shutdown(std::net::Shutdown::Write)
}

#[cfg(madsim)]
fn shutdown_write(stream: &Stream) -> io::Result<()> {
    stream.shutdown_write()
}
