//! A minimal, blocking HTTP/2 gRPC client for load generation with very low CPU overhead.
//!
//! One thread drives one connection. It alternates between writing all queued frames to the socket
//! and reading from the socket once. The client implements only the parts of HTTP/2 that servers
//! require: preface, settings, flow control and pings. It does not use the HPACK dynamic table and
//! does not decode response headers. Callers recognize a gRPC error as a stream that ends without a
//! message.

mod calls;
pub(crate) mod frame;
mod send_window;

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::error::Context as _;
pub(crate) use calls::{Call, Pace, decode};
use frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS,
    WINDOW_UPDATE,
};
use send_window::{DEFAULT_WINDOW, SendWindows};

const FRAME_HEADER_BYTES: usize = 9;
const MESSAGE_HEADER_BYTES: usize = 5;
/// The largest flow control window that HTTP/2 allows. The client uses it as the initial receive
/// window of every stream.
///
/// The client sends a `WINDOW_UPDATE` for a stream only after that stream has received
/// [`WINDOW_STEP`] bytes, with no data for another stream in between.
const WINDOW_MAX: u32 = (1 << 31) - 1;
/// Longer messages are sent in pieces of this size. A server may delay its `WINDOW_UPDATE` until
/// half of a window is used, so a larger piece could wait forever.
const PIECE_BYTES_MAX: usize = DEFAULT_WINDOW as usize / 2;
/// The number of bytes to receive before sending a `WINDOW_UPDATE`.
const WINDOW_STEP: u32 = 1 << 29;
/// Upper bound on stream IDs. No benchmark runs long enough to reach it.
const STREAM_MAX: u32 = (1 << 31) - 2;
/// The longest time to wait for data from the server.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The HPACK-encoded request headers of a gRPC method.
pub(crate) struct Method(Vec<u8>);

/// A message or end-of-stream notification received on a stream.
pub(crate) struct Event {
    pub(crate) stream: u32,
    pub(crate) kind: EventKind,
}

pub(crate) enum EventKind {
    /// A response message. If the connection was opened with `keeps_messages` set to false, the
    /// payload is empty, and the event occurs once per DATA frame instead of once per message.
    Message(Bytes),
    End,
}

/// An HTTP/2 connection to a gRPC server.
pub(crate) struct Connection {
    socket: TcpStream,
    authority: String,
    keeps_messages: bool,
    token: Option<String>,
    deadline: Option<Instant>,
    out: Vec<u8>,
    /// Reusable buffer for encoding a message.
    scratch: Vec<u8>,
    next_stream: u32,
    send_windows: SendWindows,
    /// Data that waits for flow control, as (stream ID, data, whether it ends the stream).
    blocked: VecDeque<(u32, Vec<u8>, bool)>,
    /// Bytes received since the connection's last `WINDOW_UPDATE`.
    received: u32,
    /// The ID of the stream that last received data, and a count of the bytes that this stream has
    /// received. The count restarts when data arrives for a different stream, and when a
    /// `WINDOW_UPDATE` is sent for this stream.
    last_stream: (u32, u32),
    /// Partially received messages, by stream ID.
    partial: HashMap<u32, Vec<u8>>,
    buffer: Vec<u8>,
    filled: usize,
}

impl Connection {
    /// Connects to `address`. With `keeps_messages` set to false, response payloads are discarded,
    /// which suits callers that only count responses.
    pub(crate) fn open(address: &str, keeps_messages: bool) -> Result<Self, String> {
        let socket = TcpStream::connect(address).context(address)?;
        socket.set_nodelay(true).context(address)?;
        socket
            .set_read_timeout(Some(READ_TIMEOUT))
            .context(address)?;
        let mut connection = Self {
            socket,
            authority: address.to_owned(),
            keeps_messages,
            token: None,
            deadline: None,
            out: Vec::with_capacity(1 << 20),
            scratch: Vec::new(),
            next_stream: 1,
            send_windows: SendWindows::new(),
            blocked: VecDeque::new(),
            received: 0,
            last_stream: (0, 0),
            partial: HashMap::new(),
            buffer: vec![0; 1 << 18],
            filled: 0,
        };
        connection.send_preface();
        Ok(connection)
    }

    /// Sets the auth token that [`Self::method`] adds to the request headers.
    pub(crate) fn set_token(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Makes every exchange fail once `deadline` has passed. This replaces [`READ_TIMEOUT`].
    pub(crate) fn set_deadline(&mut self, deadline: Instant) -> Result<(), String> {
        self.deadline = Some(deadline);
        let left = deadline.saturating_duration_since(Instant::now());
        self.socket
            .set_write_timeout(Some(left))
            .context(&self.authority)
    }

    /// Encodes the request headers for calls to a method such as `KV/Put`. A method outside the
    /// `etcdserverpb` package needs its full path, such as `/v3lockpb.Lock/Lock`.
    pub(crate) fn method(&self, name: &str, metadata: &[(&str, &str)]) -> Method {
        let mut block = vec![0x83, 0x86]; // :method POST, :scheme http
        let mut literal = |name: &[u8], value: &str| {
            block.extend_from_slice(name);
            block.push(u8::try_from(value.len()).expect("header values are short"));
            block.extend_from_slice(value.as_bytes());
        };
        let package = if name.starts_with('/') {
            ""
        } else {
            "/etcdserverpb."
        };
        literal(&[0x04], &format!("{package}{name}"));
        literal(&[0x01], &self.authority);
        literal(&[0x0f, 0x10], "application/grpc");
        literal(&[0x00, 2, b't', b'e'], "trailers");
        let token = self.token.as_deref().map(|token| ("token", token));
        for (name, value) in metadata.iter().chain(&token) {
            let length = u8::try_from(name.len()).expect("header names are short");
            literal(&[&[0x00, length], name.as_bytes()].concat(), value);
        }
        Method(block)
    }

    /// Opens a stream for `method` and returns its ID.
    pub(crate) fn open_stream(&mut self, method: &Method) -> u32 {
        let stream = self.next_stream;
        assert!(stream < STREAM_MAX, "the connection ran out of stream IDs");
        self.next_stream += 2;
        self.frame(HEADERS, END_HEADERS, stream, &method.0);
        stream
    }

    /// Queues a call with a single request and returns its stream ID.
    pub(crate) fn call(&mut self, method: &Method, request: &impl Message) -> u32 {
        let stream = self.open_stream(method);
        self.send(stream, request, true);
        stream
    }

    /// Queues a message on an open stream. `is_last` closes the sending side of the stream.
    pub(crate) fn send(&mut self, stream: u32, request: &impl Message, is_last: bool) {
        let mut message = std::mem::take(&mut self.scratch);
        message.clear();
        message.extend_from_slice(&[0; MESSAGE_HEADER_BYTES]);
        request.encode(&mut message).expect("a Vec grows as needed");
        let length = (message.len() - MESSAGE_HEADER_BYTES) as u32;
        message[1..MESSAGE_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
        let mut pieces = message.chunks(PIECE_BYTES_MAX).peekable();
        while let Some(piece) = pieces.next() {
            let is_last = is_last && pieces.peek().is_none();
            if !(self.blocked.is_empty() && self.try_send(stream, piece, is_last)) {
                self.blocked.push_back((stream, piece.to_vec(), is_last));
            }
        }
        self.scratch = message;
    }

    /// Drops the state of a closed stream, including data that would wait forever for its window.
    fn forget(&mut self, stream: u32) {
        self.partial.remove(&stream);
        if self.send_windows.close(stream) {
            self.blocked.retain(|(blocked, ..)| *blocked != stream);
            self.send_blocked();
        }
    }

    /// Whether flow control would let another request be sent immediately.
    fn has_capacity(&self) -> bool {
        self.blocked.is_empty() && self.send_windows.connection_bytes() > 1 << 14
    }

    /// Writes all queued frames, then reads from the socket once and appends the received events to
    /// `events`.
    ///
    /// If `until` is set and no data arrives by then, the call returns successfully without events.
    /// If `until` is `None`, the call fails after [`READ_TIMEOUT`] without data.
    pub(crate) fn exchange(
        &mut self,
        until: Option<Instant>,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        self.try_exchange(until, events).context(&self.authority)
    }

    fn try_exchange(&mut self, until: Option<Instant>, events: &mut Vec<Event>) -> io::Result<()> {
        if self.deadline.is_some_and(|it| it <= Instant::now()) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.write_all(&self.out)?;
        self.out.clear();
        if let Some(until) = until.into_iter().chain(self.deadline).min() {
            let left = until.saturating_duration_since(Instant::now());
            let left = Timespec::try_from(left).map_err(io::Error::other)?;
            let mut sockets = [PollFd::new(&self.socket, PollFlags::IN)];
            match poll(&mut sockets, Some(&left)) {
                Ok(0) | Err(Errno::INTR) => return Ok(()),
                outcome => outcome?,
            };
        }
        let count = match self.socket.read(&mut self.buffer[self.filled..]) {
            Ok(0) => return Err(io::Error::other("the server closed the connection")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let seconds = READ_TIMEOUT.as_secs();
                return Err(io::Error::other(format!("no response for {seconds} s")));
            }
            outcome => outcome?,
        };
        self.filled += count;
        let buffer = std::mem::take(&mut self.buffer);
        let consumed = self.parse_frames(&buffer[..self.filled], events);
        self.buffer = buffer;
        let consumed = consumed?;
        self.buffer.copy_within(consumed..self.filled, 0);
        self.filled -= consumed;
        Ok(())
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        frame::put_frame(&mut self.out, kind, flags, stream, payload);
    }

    fn send_preface(&mut self) {
        // The settings are `HEADER_TABLE_SIZE` (1), `ENABLE_PUSH` (2) and `INITIAL_WINDOW_SIZE`
        // (4). They disable the HPACK dynamic table and server push, and give each stream the
        // largest window.
        self.out
            .extend(frame::preface(&[(1, 0), (2, 0), (4, WINDOW_MAX)]));
        let more = WINDOW_MAX - DEFAULT_WINDOW;
        self.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
    }

    fn send_blocked(&mut self) {
        while let Some((stream, message, is_last)) = self.blocked.pop_front() {
            if !self.try_send(stream, &message, is_last) {
                self.blocked.push_front((stream, message, is_last));
                return;
            }
        }
    }

    /// Queues DATA frames if flow control allows, and returns whether it did.
    fn try_send(&mut self, stream: u32, data: &[u8], is_last: bool) -> bool {
        let fits = self.send_windows.try_consume(stream, data.len(), is_last);
        if fits {
            frame::put_data(&mut self.out, stream, data, is_last);
        }
        fits
    }

    /// Handles every complete frame in `bytes`, and returns the number of bytes consumed.
    fn parse_frames(&mut self, bytes: &[u8], events: &mut Vec<Event>) -> io::Result<usize> {
        let mut at = 0;
        while let Some(header) = bytes.get(at..at + FRAME_HEADER_BYTES) {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let Some(payload) =
                bytes.get(at + FRAME_HEADER_BYTES..at + FRAME_HEADER_BYTES + length)
            else {
                break;
            };
            let stream =
                u32::from_be_bytes(header[5..9].try_into().expect("the slice has four bytes"));
            self.on_frame(header[3], header[4], stream & WINDOW_MAX, payload, events)?;
            at += FRAME_HEADER_BYTES + length;
        }
        Ok(at)
    }

    fn on_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        match kind {
            DATA => {
                self.replenish_window(stream, payload.len() as u32);
                if self.keeps_messages {
                    self.reassemble_messages(stream, payload, events);
                } else if payload.len() >= MESSAGE_HEADER_BYTES {
                    let kind = EventKind::Message(Bytes::new());
                    events.push(Event { stream, kind });
                }
            }
            SETTINGS if flags & ACK == 0 => {
                self.frame(SETTINGS, ACK, 0, &[]);
                self.send_windows.on_settings(payload);
                self.send_blocked();
            }
            PING if flags & ACK == 0 => self.frame(PING, ACK, 0, payload),
            WINDOW_UPDATE => {
                let step = u32::from_be_bytes(payload.try_into().map_err(io::Error::other)?);
                self.send_windows.on_update(stream, step & WINDOW_MAX);
                self.send_blocked();
            }
            GOAWAY => return Err(io::Error::other("the server sent GOAWAY")),
            _ => {}
        }
        let ends = matches!(kind, DATA | HEADERS | CONTINUATION) && flags & END_STREAM != 0;
        if ends || kind == RST_STREAM {
            self.forget(stream);
            let kind = EventKind::End;
            events.push(Event { stream, kind });
        }
        Ok(())
    }

    fn replenish_window(&mut self, stream: u32, received: u32) {
        self.received += received;
        if self.received >= WINDOW_STEP {
            let step = std::mem::take(&mut self.received);
            self.frame(WINDOW_UPDATE, 0, 0, &step.to_be_bytes());
        }
        if self.last_stream.0 != stream {
            self.last_stream = (stream, 0);
        }
        self.last_stream.1 += received;
        if self.last_stream.1 >= WINDOW_STEP {
            let step = std::mem::take(&mut self.last_stream.1);
            self.frame(WINDOW_UPDATE, 0, stream, &step.to_be_bytes());
        }
    }

    /// Extracts gRPC messages from a DATA payload. Message boundaries are independent of frame
    /// boundaries.
    fn reassemble_messages(&mut self, stream: u32, mut rest: &[u8], events: &mut Vec<Event>) {
        let mut buffered = self.partial.remove(&stream).unwrap_or_default();
        while !rest.is_empty() {
            fill_to(MESSAGE_HEADER_BYTES, &mut buffered, &mut rest);
            let Some(length) = buffered.get(1..MESSAGE_HEADER_BYTES) else {
                break;
            };
            let length = u32::from_be_bytes(length.try_into().expect("the slice has four bytes"));
            let end = MESSAGE_HEADER_BYTES + length as usize;
            buffered.reserve_exact(end - buffered.len());
            fill_to(end, &mut buffered, &mut rest);
            if buffered.len() == end {
                let message =
                    Bytes::from(std::mem::take(&mut buffered)).slice(MESSAGE_HEADER_BYTES..);
                let kind = EventKind::Message(message);
                events.push(Event { stream, kind });
            }
        }
        if !buffered.is_empty() {
            self.partial.insert(stream, buffered);
        }
    }
}

/// Moves bytes from `rest` to `buffered` until `buffered` holds `length` bytes or `rest` is empty.
fn fill_to(length: usize, buffered: &mut Vec<u8>, rest: &mut &[u8]) {
    let count = length.saturating_sub(buffered.len()).min(rest.len());
    let (moved, left) = rest.split_at(count);
    buffered.extend_from_slice(moved);
    *rest = left;
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Opens a connection to a listener that never responds. Tests inject frames directly.
    fn connection() -> (TcpListener, Connection) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connection = Connection::open(&address, true).unwrap();
        (listener, connection)
    }

    fn messages(events: &[Event]) -> Vec<&[u8]> {
        let messages = events.iter().filter_map(|event| match &event.kind {
            EventKind::Message(message) => Some(&message[..]),
            EventKind::End => None,
        });
        messages.collect()
    }

    #[test]
    fn messages_are_reassembled_across_any_frame_split() {
        let stream = [
            &[0, 0, 0, 0, 3][..],
            b"abc",
            &[0, 0, 0, 0, 0],
            &[0, 0, 0, 0, 1],
            b"d",
        ]
        .concat();
        for first in 0..=stream.len() {
            for second in first..=stream.len() {
                let (_listener, mut connection) = connection();
                let mut events = Vec::new();
                for frame in [&stream[..first], &stream[first..second], &stream[second..]] {
                    connection.on_frame(DATA, 0, 1, frame, &mut events).unwrap();
                }
                assert_eq!(messages(&events), [&b"abc"[..], b"", b"d"]);
            }
        }
    }

    #[test]
    fn stream_window_is_replenished_after_consecutive_data() {
        let (_listener, mut connection) = connection();
        let mut take = |stream, half_steps: usize| {
            connection.out.clear();
            for _ in 0..half_steps {
                connection.replenish_window(stream, WINDOW_STEP / 2);
            }
            let frames = connection.out.chunks(FRAME_HEADER_BYTES + 4);
            frames.map(|frame| frame[8]).collect::<Vec<_>>()
        };
        assert!(take(1, 1).is_empty());
        assert_eq!(take(3, 1), [0]);
        assert_eq!(take(3, 1), [3]);
        assert_eq!(take(3, 2), [0, 3]);
    }

    #[test]
    fn exhausted_window_queues_messages_in_order() {
        let (_listener, mut connection) = connection();
        let method = connection.method("a/b", &[("hasleader", "true")]);
        let value = vec![b'v'; 20_000];
        for _ in 0..4 {
            connection.call(&method, &value);
        }
        assert_eq!(
            connection.blocked.len(),
            1,
            "only three messages fit in the default window"
        );
        assert!(!connection.has_capacity());
        connection.out.clear();
        let mut events = Vec::new();
        let step = 30_000u32.to_be_bytes();
        connection
            .on_frame(WINDOW_UPDATE, 0, 0, &step, &mut events)
            .unwrap();
        assert!(connection.blocked.is_empty());
        // The fourth message, on stream 7, has now been sent. It is split into two DATA frames, and
        // only the second frame ends the stream.
        assert_eq!(connection.out[3..9], [DATA, 0, 0, 0, 0, 7]);
        let second = FRAME_HEADER_BYTES + (1 << 14);
        assert_eq!(
            connection.out[second + 3..second + 9],
            [DATA, END_STREAM, 0, 0, 0, 7]
        );
    }
}
