//! Simulated TCP sockets with fault injection, built on madsim's streams.
//!
//! madsim delivers the bytes and models ordering, latency and network partitions. This module adds
//! the following kernel behavior:
//!
//! ```text
//!   backpressure   a sender blocks if its peer does not read
//!   short I/O      a read or write may transfer fewer bytes than it could
//!   half-close     one direction ends while the other stays open
//!   silence        a black hole: nothing arrives, and sent bytes are lost
//!   reset          both ends fail immediately, and bytes in flight are lost
//! ```
//!
//! A link (one TCP connection) is identified by the addresses of its two ends. Links are kept in a
//! thread-local table, because the whole simulation runs on one thread. Tests inject faults with
//! [`reset`] and [`silence`], and can install a callback for all traffic with [`observe`].

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::future::poll_fn;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::ToSocketAddrs;

/// Maximum bytes in flight in one direction before the sender blocks. Roughly the size of a kernel
/// socket buffer.
const IN_FLIGHT_MAX: usize = 256 * 1024;

/// A blocked sender resumes only when the bytes in flight have fallen to this low watermark, as
/// with a real kernel's socket buffer. Each write takes one simulated millisecond. If the sender
/// resumed whenever the receiver read a byte, its many tiny writes would make transfers extremely
/// slow.
const IN_FLIGHT_LOW: usize = IN_FLIGHT_MAX / 2;

/// Size of one read from the underlying madsim stream.
const READ_BYTES: usize = 16 * 1024;

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

#[derive(Default)]
struct World {
    /// All simulated TCP connections, keyed by client address and server address.
    links: BTreeMap<(SocketAddr, SocketAddr), Weak<Link>>,
    observer: Option<Box<dyn Events>>,
}

/// An event at one end of a simulated connection.
#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    /// Address of the socket at which the event occurred.
    pub local: SocketAddr,
    /// Address of the remote socket.
    pub peer: SocketAddr,
    /// The kind of event.
    pub end: End<'a>,
}

/// The kind of event that occurred at one end of a connection.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// The socket was opened.
    Opened,
    /// The application wrote these bytes.
    Sent(&'a [u8]),
    /// The application read these bytes.
    Received(&'a [u8]),
    /// The socket was dropped.
    Closed,
}

/// Observer of all simulated traffic. It also chooses the size of each read and write.
pub trait Events {
    /// Handles one socket event.
    fn on(&mut self, event: Observed<'_>);

    /// Chooses how many bytes one read or write transfers, to simulate partial reads and writes.
    /// `bytes` is the most that the operation could transfer. The result must be at least 1.
    fn piece(&mut self, bytes: usize) -> usize;

    /// Returns the extra time that `_bytes` bytes need to arrive, during which later bytes wait.
    fn delay(&mut self, _from: SocketAddr, _to: SocketAddr, _bytes: usize) -> Duration {
        Duration::ZERO
    }
}

/// Installs the observer for all later socket events.
pub fn observe(observer: Box<dyn Events>) {
    WORLD.with_borrow_mut(|world| world.observer = Some(observer));
}

/// Returns the client and server address of every open connection.
pub fn links() -> Vec<(SocketAddr, SocketAddr)> {
    open_links(|_, _| true)
        .into_iter()
        .map(|(ends, _)| ends)
        .collect()
}

/// Resets each connection for which `selected(client, server)` is true. Returns how many
/// connections were reset.
pub fn reset(selected: impl Fn(SocketAddr, SocketAddr) -> bool) -> usize {
    set_condition(selected, Condition::Reset)
}

/// Turns each connection for which `selected(client, server)` is true into a black hole: neither
/// end receives anything more, not even EOF. Returns the number of affected connections.
pub fn silence(selected: impl Fn(SocketAddr, SocketAddr) -> bool) -> usize {
    set_condition(selected, Condition::Abandoned)
}

/// Resets all connections that [`silence`] has turned into black holes, as a kernel does after its
/// retransmission timeout. Returns their number.
pub fn give_up_silent() -> usize {
    reset_silent(|_, _| true)
}

fn reset_silent(selected: impl Fn(SocketAddr, SocketAddr) -> bool) -> usize {
    let silent = open_links(selected)
        .into_iter()
        .filter(|(_, link)| link.lock().condition == Condition::Abandoned)
        .map(|(ends, _)| ends);
    let silent: Vec<_> = silent.collect();
    reset(|from, to| silent.contains(&(from, to)))
}

fn set_condition(selected: impl Fn(SocketAddr, SocketAddr) -> bool, condition: Condition) -> usize {
    let links = open_links(selected);
    for (_, link) in &links {
        let mut state = link.lock();
        state.condition = state.condition.max(condition);
        let wakers = state.take_wakers();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
    links.len()
}

/// Returns the open connections for which `selected(client, server)` is true, ordered by address.
fn open_links(
    selected: impl Fn(SocketAddr, SocketAddr) -> bool,
) -> Vec<((SocketAddr, SocketAddr), Arc<Link>)> {
    WORLD.with_borrow_mut(|world| {
        world.links.retain(|_, link| link.strong_count() > 0);
        let selected = world
            .links
            .iter()
            .filter(|(ends, _)| selected(ends.0, ends.1));
        selected
            .filter_map(|(ends, link)| Some((*ends, link.upgrade()?)))
            .collect()
    })
}

fn notify_observer(local: SocketAddr, peer: SocketAddr, end: End<'_>) {
    // A stream may be dropped during thread exit, after the thread-local was destroyed.
    let _ = WORLD.try_with(|world| {
        if let Some(observer) = &mut world.borrow_mut().observer {
            observer.on(Observed { local, peer, end });
        }
    });
}

/// Returns the number of bytes that one read or write transfers when `bytes` bytes are available.
/// If the test has installed an [`Events`] callback, the callback chooses the number. Otherwise all
/// bytes are transferred.
fn piece(bytes: usize) -> usize {
    WORLD.with_borrow_mut(|world| match &mut world.observer {
        Some(observer) if bytes > 1 => observer.piece(bytes).clamp(1, bytes),
        _ => bytes,
    })
}

fn concat(slices: &[io::IoSlice<'_>]) -> Vec<u8> {
    slices.iter().map(|it| &**it).collect::<Vec<_>>().concat()
}

/// State shared by both ends of a connection.
#[derive(Debug, Default)]
struct Link {
    state: Mutex<LinkState>,
}

#[derive(Debug, Default)]
struct LinkState {
    condition: Condition,
    /// The state of each direction: index 0 is client to server, and index 1 is server to client.
    directions: [Direction; 2],
}

#[derive(Debug, Default)]
struct Direction {
    /// Bytes sent but not yet read.
    in_flight: usize,
    /// Whether the sender has shut down this direction.
    finished: bool,
    /// Whether the sender is blocked until `in_flight` falls to `IN_FLIGHT_LOW`.
    full: bool,
    sender: Option<Waker>,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    #[default]
    Open,
    Abandoned,
    Reset,
}

impl Link {
    fn lock(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LinkState {
    fn take_wakers(&mut self) -> Vec<Waker> {
        let both = self.directions.iter_mut();
        both.flat_map(|direction| [direction.sender.take(), direction.reader.take()])
            .flatten()
            .collect()
    }

    fn check(&self) -> io::Result<()> {
        match self.condition {
            Condition::Reset => Err(io::ErrorKind::ConnectionReset.into()),
            Condition::Open | Condition::Abandoned => Ok(()),
        }
    }
}

/// One end of a simulated TCP connection.
pub struct TcpStream {
    local: SocketAddr,
    peer: SocketAddr,
    link: Arc<Link>,
    /// Which end this is: 0 for the client, 1 for the server. This end sends in
    /// `LinkState::directions[side]`.
    side: usize,
    inner: Mutex<Inner>,
}

struct Inner {
    stream: tokio::net::TcpStream,
    received: BytesMut,
    /// A timer that must expire before `received` can be read.
    delay: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The packets that have arrived during `delay`. [`IN_FLIGHT_MAX`] bounds their size.
    queued: VecDeque<BytesMut>,
    /// Whether the underlying stream has reached EOF because the remote end was dropped.
    ended: bool,
}

impl TcpStream {
    /// Opens a connection.
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = tokio::net::TcpStream::connect(address).await?;
        let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        // As in TCP, a client that reuses its port ends the server's half-open connection.
        reset_silent(|from, to| (from, to) == (local, peer));
        let link = Arc::new(Link::default());
        let weak_link = Arc::downgrade(&link);
        WORLD.with_borrow_mut(|world| world.links.insert((local, peer), weak_link));
        Ok(Self::new(stream, local, peer, link, 0))
    }

    fn new(
        stream: tokio::net::TcpStream,
        local: SocketAddr,
        peer: SocketAddr,
        link: Arc<Link>,
        side: usize,
    ) -> Self {
        notify_observer(local, peer, End::Opened);
        let inner = Inner {
            stream,
            received: BytesMut::new(),
            delay: None,
            queued: VecDeque::new(),
            ended: false,
        };
        Self {
            local,
            peer,
            link,
            side,
            inner: Mutex::new(inner),
        }
    }

    /// Has no effect, because simulated sockets have no Nagle delay. Fails if the connection was
    /// reset.
    pub fn set_nodelay(&self, _: bool) -> io::Result<()> {
        self.link.lock().check()
    }

    /// Returns the local address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    /// Returns the remote address.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }

    /// Polls for read readiness: data, EOF or an error.
    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        {
            let mut state = self.link.lock();
            state.check()?;
            state.directions[1 - self.side].reader = Some(context.waker().clone());
            if state.condition == Condition::Abandoned {
                return Poll::Pending;
            }
            let direction = &state.directions[1 - self.side];
            if direction.finished && direction.in_flight == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        let mut inner = self.lock();
        if !inner.ended && inner.received.is_empty() {
            inner.received = match inner.queued.pop_front() {
                Some(packet) => packet,
                None => ready!(inner.poll_packet(context))?,
            };
            inner.ended = inner.received.is_empty();
            let delay = WORLD.with_borrow_mut(|world| {
                Some(
                    world
                        .observer
                        .as_mut()?
                        .delay(self.peer, self.local, inner.received.len()),
                )
            });
            inner.delay = delay
                .filter(|it| !it.is_zero())
                .map(|it| Box::pin(tokio::time::sleep(it)));
        }
        if let Some(delay) = &mut inner.delay
            && delay.as_mut().poll(context).is_pending()
        {
            inner.queue_arrivals(context)?;
            return Poll::Pending;
        }
        inner.delay = None;
        Poll::Ready(Ok(()))
    }

    /// Reads available bytes without blocking. Returns 0 at EOF.
    pub fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut inner = self.lock();
        let mut state = self.link.lock();
        state.check()?;
        let direction = &mut state.directions[1 - self.side];
        if inner.received.is_empty() || inner.delay.is_some() {
            let at_end = inner.ended || (direction.finished && direction.in_flight == 0);
            return if at_end || into.is_empty() {
                Ok(0)
            } else {
                Err(io::ErrorKind::WouldBlock.into())
            };
        }
        let length = piece(inner.received.len().min(into.len()));
        into[..length].copy_from_slice(&inner.received[..length]);
        inner.received.advance(length);
        direction.in_flight = direction.in_flight.saturating_sub(length);
        direction.full &= direction.in_flight > IN_FLIGHT_LOW;
        let sender = if direction.full {
            None
        } else {
            direction.sender.take()
        };
        drop((state, inner));
        notify_observer(self.local, self.peer, End::Received(&into[..length]));
        if let Some(sender) = sender {
            sender.wake();
        }
        Ok(length)
    }

    /// Writes without blocking. The write can be partial, because a connection has a limit on the
    /// bytes in flight in each direction (`IN_FLIGHT_MAX`).
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        let mut inner = self.lock();
        let mut state = self.link.lock();
        state.check()?;
        let silent = state.condition == Condition::Abandoned;
        let direction = &mut state.directions[self.side];
        if direction.finished {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if direction.full {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let capacity = IN_FLIGHT_MAX - direction.in_flight;
        let length_max = bytes.len().min(capacity);
        // Simulate a short write: `piece` chooses how many bytes are written. Always write at least
        // half of `length_max`. Each write takes a simulated millisecond, so tiny writes would make
        // transfers extremely slow.
        let length = piece(length_max).max(length_max.div_ceil(2));
        direction.in_flight += length;
        direction.full = direction.in_flight == IN_FLIGHT_MAX;
        drop(state);
        if !silent {
            inner.send(&bytes[..length])?;
        }
        drop(inner);
        notify_observer(self.local, self.peer, End::Sent(&bytes[..length]));
        Ok(length)
    }

    /// Like [`Self::try_write`], with several buffers.
    pub fn try_write_vectored(&self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.try_write(&concat(slices))
    }

    /// Waits for write readiness.
    pub async fn writable(&self) -> io::Result<()> {
        poll_fn(|context| self.poll_writable(context)).await
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.link.lock();
        state.check()?;
        let direction = &mut state.directions[self.side];
        if !direction.full {
            return Poll::Ready(Ok(()));
        }
        direction.sender = Some(context.waker().clone());
        Poll::Pending
    }

    /// Shuts down the write half, so that the remote end reads EOF.
    pub fn shutdown_write(&self) -> io::Result<()> {
        let mut state = self.link.lock();
        state.check()?;
        let direction = &mut state.directions[self.side];
        direction.finished = true;
        let reader = direction.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Reads the next packet from the madsim stream. An empty packet means EOF.
    fn poll_packet(&mut self, context: &mut Context<'_>) -> Poll<io::Result<BytesMut>> {
        let mut bytes = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut bytes);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().into()))
    }

    /// Keeps receiving during a delay. madsim delivers one packet per millisecond, and only to a
    /// stream that is being polled, so the delay would otherwise also lower the link's throughput.
    fn queue_arrivals(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while !self.queued.back().unwrap_or(&self.received).is_empty()
            && let Poll::Ready(packet) = self.poll_packet(context)
        {
            self.queued.push_back(packet?);
        }
        Ok(())
    }

    /// Writes `bytes` to the madsim stream, which never blocks.
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut context = Context::from_waker(Waker::noop());
        let stream = Pin::new(&mut self.stream);
        let Poll::Ready(taken) = stream.poll_write(&mut context, bytes) else {
            unreachable!("a madsim write never blocks");
        };
        assert_eq!(taken?, bytes.len(), "a madsim write is never short");
        match Pin::new(&mut self.stream).poll_flush(&mut context) {
            Poll::Ready(sent) => sent,
            Poll::Pending => unreachable!("a madsim flush never blocks"),
        }
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_read_ready(context))?;
            match self.try_read(into.initialize_unfilled()) {
                Ok(length) => {
                    into.advance(length);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return Poll::Ready(done),
            }
            ready!(self.poll_writable(context))?;
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write(context, &concat(slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.link.lock().check())
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

impl fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TcpStream({} to {})", self.local, self.peer)
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        notify_observer(self.local, self.peer, End::Closed);
        // Wake the remote sender if it is blocked, so that it notices the close. Bytes that were
        // already sent still arrive.
        let sender = self.link.lock().directions[1 - self.side].sender.take();
        if let Some(sender) = sender {
            sender.wake();
        }
    }
}

/// A simulated TCP listener.
#[derive(Clone, Debug)]
pub struct TcpListener {
    inner: Arc<tokio::net::TcpListener>,
}

impl TcpListener {
    /// Binds a listener to `address`.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let inner = Arc::new(tokio::net::TcpListener::bind(address).await?);
        Ok(Self { inner })
    }

    /// Returns another handle to the same socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(self.clone())
    }

    /// Accepts the next connection.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let (stream, peer) = self.inner.accept().await?;
            let local = stream.local_addr()?;
            let link = WORLD.with_borrow(|world| world.links.get(&(peer, local)).cloned());
            // If the connection's shared state, `link`, no longer exists, the client has already
            // dropped the connection. Skip it and wait for the next connection.
            if let Some(link) = link.and_then(|link| link.upgrade()) {
                return Ok((TcpStream::new(stream, local, peer, link, 1), peer));
            }
        }
    }

    /// Returns the listening address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}
