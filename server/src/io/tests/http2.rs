//! HTTP/2 by hand: what well-behaved clients send when they are busy, in an order that no library would repeat.

use std::time::Duration;

use bytes::BufMut as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Echo, PATIENCE, put};
use crate::state::Limits;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The setting that says how much may be sent on a stream before it is read.
const INITIAL_WINDOW_SIZE: u16 = 4;

/// A connection whose frames are written one by one.
struct Wire {
    stream: TcpStream,
    /// The frames that leave together.
    outgoing: Vec<u8>,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Wire {
    async fn connect(echo: &Echo) -> Self {
        let stream = TcpStream::connect(echo.address).await;
        let mut wire = Self {
            stream: stream.expect("it listens"),
            outgoing: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        };
        wire.push(SETTINGS, 0, 0, &[]);
        wire
    }

    fn push(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u64::try_from(payload.len()).expect("frames are small");
        self.outgoing.put_uint(length, 3);
        self.outgoing.extend([kind, flags]);
        self.outgoing.put_u32(stream);
        self.outgoing.extend_from_slice(payload);
    }

    /// The headers of a gRPC call.
    fn push_call(&mut self, stream: u32, path: &str) {
        // POST and http, by their numbers in the static table; then names and values as they are.
        let mut block = vec![0x83, 0x86];
        for (name, value) in [(":path", path), ("content-type", "application/grpc")] {
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).expect("it is short"));
                block.extend_from_slice(text.as_bytes());
            }
        }
        self.push(HEADERS, END_HEADERS, stream, &block);
    }

    async fn send(&mut self) {
        let outgoing = std::mem::take(&mut self.outgoing);
        self.stream.write_all(&outgoing).await.expect("it reads");
    }

    async fn receive(&mut self) -> Frame {
        let frame = self.receive_any().await;
        if frame.kind == GOAWAY {
            let why = String::from_utf8_lossy(&frame.payload[8..]);
            panic!("the connection ends: {why}");
        }
        frame
    }

    /// Skips frames of other kinds.
    async fn receive_next(&mut self, kind: u8) -> Frame {
        loop {
            let frame = self.receive_any().await;
            if frame.kind == kind {
                return frame;
            }
        }
    }

    async fn receive_any(&mut self) -> Frame {
        let reading = async {
            let mut head = [0; 9];
            self.stream.read_exact(&mut head).await?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; usize::try_from(length).expect("it fits")];
            self.stream.read_exact(&mut payload).await?;
            Ok::<_, std::io::Error>(Frame {
                kind: head[3],
                flags: head[4],
                stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]),
                payload,
            })
        };
        let frame = timeout(PATIENCE, reading).await.expect("it answers");
        frame.expect("the connection is open")
    }

    /// Sends what was pushed, and waits until the server has worked it off, which must not end the connection.
    async fn must_last(&mut self) {
        self.push(PING, 0, 0, b"are you?");
        self.send().await;
        loop {
            let frame = self.receive().await;
            if frame.kind == PING && frame.flags == ACK {
                return;
            }
        }
    }

    /// How much the server takes on a stream that it does not read.
    async fn stream_window(&mut self) -> usize {
        self.send().await;
        let settings = self.receive().await;
        assert_eq!(settings.kind, SETTINGS, "they come first");
        let mut settings = settings.payload.chunks(6);
        let window = settings
            .find(|setting| setting[..2] == INITIAL_WINDOW_SIZE.to_be_bytes())
            .expect("it has its own");
        let window = u32::from_be_bytes(window[2..].try_into().expect("four bytes"));
        usize::try_from(window).expect("it fits")
    }
}

/// The ids of a client's first streams.
fn streams(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|number| 2 * number + 1)
}

#[tokio::test]
async fn calls_that_are_cancelled_at_once_end_alone() {
    let limits = Limits {
        concurrent_streams_max: 10,
        ..Limits::default()
    };
    let echo = Echo::with_limits(1, limits);
    let mut wire = Wire::connect(&echo).await;
    for stream in streams(300) {
        wire.push_call(stream, "/etcdserverpb.KV/Range");
        wire.push(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    }
    wire.must_last().await;
}

#[tokio::test]
async fn bodies_that_come_after_the_answer_are_ignored() {
    let echo = Echo::start(1);
    let mut wire = Wire::connect(&echo).await;
    let calls = 1_200;
    for stream in streams(calls) {
        wire.push_call(stream, "/no.Such/Call");
    }
    wire.send().await;
    let mut answered = 0;
    while answered < calls {
        let frame = wire.receive().await;
        answered += u32::from(frame.kind == HEADERS && frame.flags & END_STREAM != 0);
        assert!(frame.stream < 2 * calls);
    }
    for stream in streams(calls) {
        wire.push(DATA, END_STREAM, stream, &[0; 5]);
    }
    wire.must_last().await;
}

#[tokio::test]
async fn a_window_full_of_the_smallest_messages_may_wait() {
    let echo = Echo::start(1);
    let mut wire = Wire::connect(&echo).await;
    let window = wire.stream_window().await;
    wire.push_call(1, "/etcdserverpb.Lease/LeaseKeepAlive");
    // The first one is asked about, and there is no answer.
    let message = [0; 5];
    for _ in 0..window / message.len() {
        wire.push(DATA, 0, 1, &message);
    }
    wire.must_last().await;
}

#[tokio::test]
async fn a_long_token_is_read() {
    let echo = Echo::start(1);
    let mut client = echo.client().await;
    let mut call = tonic::Request::new(put(10));
    let token = "t".repeat(200_000).parse().expect("it is ASCII");
    call.metadata_mut().insert("authorization", token);
    client
        .put(call)
        .await
        .expect("it is as good as a short one");
}

async fn asked_often(patience: Duration) -> (Echo, Wire) {
    let limits = Limits {
        keepalive_interval: Some(Duration::from_millis(10)),
        keepalive_timeout: Some(patience),
        ..Limits::default()
    };
    let echo = Echo::with_limits(1, limits);
    let mut wire = Wire::connect(&echo).await;
    wire.send().await;
    (echo, wire)
}

#[tokio::test]
async fn a_silent_client_is_asked_again_and_again_while_it_answers() {
    let (_echo, mut wire) = asked_often(PATIENCE).await;
    for _ in 0..3 {
        let ping = wire.receive_next(PING).await;
        wire.push(PING, ACK, 0, &ping.payload);
        wire.send().await;
    }
    wire.must_last().await;
}

#[tokio::test]
async fn a_client_that_answers_no_ping_is_given_up() {
    let (_echo, mut wire) = asked_often(Duration::from_millis(10)).await;
    wire.receive_next(GOAWAY).await;
    let mut rest = Vec::new();
    let ended = timeout(PATIENCE, wire.stream.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the connection ends");
}

#[tokio::test]
async fn an_answer_waits_for_the_window_of_its_client() {
    let echo = Echo::start(1);
    let mut wire = Wire::connect(&echo).await;
    let no_window = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &[0; 4]].concat();
    wire.push(SETTINGS, 0, 0, &no_window);
    // One that is sent as one message, and one that is read from a body.
    for (stream, path, message) in [
        (1, "/etcdserverpb.KV/Put", &b"\0\0\0\0\x03\x0a\x01k"[..]),
        (3, "/grpc.health.v1.Health/Check", &[0; 5]),
    ] {
        wire.push_call(stream, path);
        wire.push(DATA, END_STREAM, stream, message);
        wire.send().await;
        assert_eq!(wire.receive_next(HEADERS).await.flags, END_HEADERS);
        wire.push(PING, 0, 0, b"no data?");
        wire.send().await;
        assert_eq!(wire.receive().await.kind, PING);
        wire.push(WINDOW_UPDATE, 0, stream, &1_000_u32.to_be_bytes());
        wire.send().await;
        let (data, trailers) = (wire.receive().await, wire.receive().await);
        assert_eq!((data.kind, data.stream), (DATA, stream));
        assert_eq!(usize::from(data.payload[4]), data.payload.len() - 5);
        assert_eq!(trailers.flags, END_HEADERS | END_STREAM);
    }
}
