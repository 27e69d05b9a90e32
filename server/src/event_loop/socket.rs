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

use super::{Ending, EventLoop, Session, turn};
use crate::clients;
use crate::metrics::{Counter, ThreadMetrics};

/// A writer with this much waiting must wait itself.
const WAITING_BYTES_MAX: usize = 256 * 1024;

/// Bytes that are read at once: what is read is worked off before anybody looks whose turn it is.
const READ_BYTES_MAX: usize = 16 * 1024;

/// Of those, so many are passed on at once in a slice of a turn: they may be a dozen calls.
const SLICE_BYTES_MAX: usize = 1024;

/// A buffer that grew beyond this is given back when it is empty.
const BUFFER_KEPT_MAX: usize = 64 * 1024;

/// One connection's socket.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// How long the client may take nothing of what waits; none is forever.
    patience: Option<Duration>,
    outgoing: Mutex<Outgoing>,
    /// Held here because a socket with unsent data outlives its connection's task.
    _permit: Option<ConnectionPermit>,
}

#[derive(Debug, Default)]
struct Outgoing {
    waiting: BytesMut,
    /// Makes records of what waits, and keeps those that the socket did not take; none in plain text.
    session: Option<Session>,
    /// In the event loop's list of dirty sockets, or held by a draining task: `waiting` will be written.
    scheduled: bool,
    /// The task that waits for room in the buffer, or for it to be empty.
    blocked: Option<Waker>,
    /// Why no byte can be written any more.
    failed: Option<io::ErrorKind>,
}

impl Socket {
    /// Writes what waits; for the tick.
    pub(super) fn write_waiting(self: &Arc<Self>) {
        let mut outgoing = self.lock();
        self.drain(&mut outgoing);
        let blocked = if outgoing.waiting.len() < WAITING_BYTES_MAX {
            outgoing.blocked.take()
        } else {
            None
        };
        if outgoing.is_over() {
            outgoing.scheduled = false;
        } else {
            tokio::spawn(drain_slowly(Arc::clone(self)));
        }
        drop(outgoing);
        if let Some(blocked) = blocked {
            blocked.wake();
        }
    }

    /// Writes as much as the socket takes now; a failure drops the rest and is kept for the writer.
    fn drain(&self, outgoing: &mut Outgoing) {
        while !outgoing.is_over() {
            match outgoing.write_to(&self.stream) {
                Ok(0) => outgoing.fail(io::ErrorKind::WriteZero),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => outgoing.fail(error.kind()),
            }
        }
        if outgoing.waiting.capacity() > BUFFER_KEPT_MAX {
            outgoing.waiting = BytesMut::new();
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
    fn is_over(&self) -> bool {
        self.failed.is_some()
            || (self.waiting.is_empty()
                && self
                    .session
                    .as_ref()
                    .is_none_or(|session| !session.wants_write()))
    }

    /// Writes some of what waits; gives how many bytes the socket took.
    fn write_to(&mut self, stream: &Stream) -> io::Result<usize> {
        let Some(session) = &mut self.session else {
            let written = stream.try_write(&self.waiting)?;
            self.waiting.advance(written);
            return Ok(written);
        };
        let encrypted = session.encrypt(&self.waiting)?;
        self.waiting.advance(encrypted);
        session.send(stream)
    }

    fn fail(&mut self, kind: io::ErrorKind) {
        self.failed = Some(kind);
        self.waiting.clear();
    }
}

/// Writes on whenever the socket takes more, until nothing waits.
async fn drain_slowly(socket: Arc<Socket>) {
    end_if_untaken(&socket.stream, socket.patience);
    loop {
        let writable = socket.stream.writable().await;
        let mut outgoing = socket.lock();
        match writable {
            Ok(()) => socket.drain(&mut outgoing),
            Err(error) => outgoing.fail(error.kind()),
        }
        let blocked = if outgoing.waiting.len() < WAITING_BYTES_MAX {
            outgoing.blocked.take()
        } else {
            None
        };
        let over = outgoing.is_over();
        if over {
            outgoing.scheduled = false;
            end_if_untaken(&socket.stream, None);
        }
        drop(outgoing);
        if let Some(blocked) = blocked {
            blocked.wake();
        }
        if over {
            return;
        }
    }
}

/// When the last bytes came from a client.
#[derive(Clone, Debug)]
pub(crate) struct Heard(Arc<Mutex<Instant>>);

impl Heard {
    pub(crate) fn last(&self) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }
}

/// The connection's side of a [`Socket`]: what HTTP reads from and writes to.
#[derive(Debug)]
pub(crate) struct Coalesced {
    event_loop: EventLoop,
    socket: Arc<Socket>,
    /// Bytes read ahead: to tell HTTP/2 from HTTP/1, or beyond what a slice takes.
    read_ahead: Bytes,
    /// Whether its bytes are those of a gRPC client, which are counted.
    is_grpc: bool,
    /// Whether the socket carries TLS.
    is_session: bool,
    /// Where its end is told first; none if it may be told to all at once.
    ending: Option<Ending>,
    heard: Heard,
}

impl Coalesced {
    /// With a session if its bytes are TLS.
    pub(crate) fn new(
        event_loop: EventLoop,
        stream: Stream,
        session: Option<Session>,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let is_session = session.is_some();
        let outgoing = Outgoing {
            session,
            ..Outgoing::default()
        };
        let socket = Socket {
            stream,
            patience: event_loop.state().limits.patience(),
            outgoing: Mutex::new(outgoing),
            _permit: permit,
        };
        Self {
            event_loop,
            socket: Arc::new(socket),
            read_ahead: Bytes::new(),
            is_grpc: false,
            is_session,
            ending: None,
            heard: Heard(Arc::new(Mutex::new(Instant::now()))),
        }
    }

    /// Tells when its client was last heard.
    pub(crate) fn heard(&self) -> Heard {
        self.heard.clone()
    }

    /// Has the calls of this connection ended before it hears of its own end.
    pub(crate) fn end_slowly(&mut self) -> Ending {
        self.ending.insert(Ending::default()).clone()
    }

    /// Whether the end of the socket has to wait, which calls have yet to be ended for.
    fn must_wait_to_end(&self, context: &Context<'_>) -> bool {
        let must_wait = self.ending.as_ref().is_some_and(|ending| !ending.begin());
        if must_wait {
            context.waker().wake_by_ref();
        }
        must_wait
    }

    /// Begins anew with what was read to tell one protocol from the other.
    pub(crate) fn reread(mut self, first: Bytes, is_grpc: bool) -> Self {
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
    fn poll_read_session(
        &self,
        context: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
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
    fn passed_on(&self, length: usize) -> usize {
        match self.event_loop.local().turns.is_slice() {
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
            if self.must_wait_to_end(context) {
                // Nobody will read it.
                return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
            }
            return Poll::Ready(Err(kind.into()));
        }
        if outgoing.waiting.len() >= WAITING_BYTES_MAX {
            outgoing.blocked = Some(context.waker().clone());
            assert!(outgoing.scheduled, "what waits has a writer");
            return Poll::Pending;
        }
        let mut appended = 0;
        for slice in slices {
            outgoing.waiting.extend_from_slice(slice);
            appended += slice.len();
        }
        clients::count_sent(appended);
        self.count(|thread| &thread.client_sent_bytes, appended);
        if appended > 0 {
            self.socket.schedule(&self.event_loop, outgoing);
        }
        Poll::Ready(Ok(appended))
    }
}

impl AsyncRead for Coalesced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            if turn::is_over(&self.event_loop, context) {
                return Poll::Pending;
            }
            let length = self.passed_on(self.read_ahead.len().min(into.remaining()));
            into.put_slice(&self.read_ahead.split_to(length));
            self.count(|thread| &thread.client_received_bytes, length);
            return Poll::Ready(Ok(()));
        }
        // HTTP/2 looks again for each call that it has read: that is to cost neither the clock nor a buffer. A failure
        // shows again below.
        if !self.is_session && self.socket.stream.poll_read_ready(context).is_pending() {
            return Poll::Pending;
        }
        if turn::is_over(&self.event_loop, context) {
            return Poll::Pending;
        }
        let room = into.remaining().min(READ_BYTES_MAX);
        let some = into.initialize_unfilled_to(room);
        let read = if self.is_session {
            ready!(self.poll_read_session(context, some))
        } else {
            ready!(self.poll_read_plain(context, some))
        };
        if !matches!(read, Ok(1..)) && self.must_wait_to_end(context) {
            return Poll::Pending;
        }
        let length = read?;
        self.heard.note();
        clients::count_received(length);
        let passed = self.passed_on(length);
        self.read_ahead = Bytes::copy_from_slice(&some[passed..length]);
        into.advance(passed);
        self.count(|thread| &thread.client_received_bytes, passed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Coalesced {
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
            Some(kind) if !self.must_wait_to_end(context) => Poll::Ready(Err(kind.into())),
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
            waiting,
            session: Some(session),
            ..
        } = &mut *outgoing
            && waiting.is_empty()
        {
            session.say_goodbye();
            self.socket.drain(&mut outgoing);
        }
        if !outgoing.is_over() {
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
fn end_if_untaken(stream: &Stream, time: Option<Duration>) {
    // Not so with unix sockets, whose other end is on this machine.
    let _ = socket2::SockRef::from(stream).set_tcp_user_timeout(time);
}

#[cfg(madsim)]
fn end_if_untaken(_stream: &Stream, _time: Option<Duration>) {}

#[cfg(not(madsim))]
fn shutdown_write(stream: &Stream) -> io::Result<()> {
    socket2::SockRef::from(stream).shutdown(std::net::Shutdown::Write)
}

#[cfg(madsim)]
fn shutdown_write(stream: &Stream) -> io::Result<()> {
    stream.shutdown_write()
}
