//! Tests that send raw HTTP/2 frames, in order to reproduce frame sequences that well-behaved
//! clients produce only under load.

use std::time::Duration;

use bytes::BufMut as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{EchoServer, TEST_TIMEOUT, put};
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

/// The ID of the setting for each stream's initial flow-control window.
const INITIAL_WINDOW_SIZE: u16 = 4;

/// An HTTP/2 client that reads and writes individual frames.
struct RawClient {
    stream: TcpStream,
    /// The encoded frames that the next `send` writes at once.
    outgoing: Vec<u8>,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl RawClient {
    async fn connect(echo: &EchoServer) -> Self {
        let stream = TcpStream::connect(echo.address).await;
        let mut client = Self {
            stream: stream.unwrap(),
            outgoing: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        };
        client.push(SETTINGS, 0, 0, &[]);
        client
    }

    fn push(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u64::try_from(payload.len()).unwrap();
        self.outgoing.put_uint(length, 3);
        self.outgoing.extend([kind, flags]);
        self.outgoing.put_u32(stream);
        self.outgoing.extend_from_slice(payload);
    }

    /// Queues the HEADERS frame of a gRPC call.
    fn push_call(&mut self, stream: u32, path: &str) {
        self.push_post(stream, path, "application/grpc");
    }

    fn push_post(&mut self, stream: u32, path: &str, content_type: &str) {
        // Build the HPACK header block. The first two bytes are the static table indexes of
        // `:method: POST` and `:scheme: http`. The other headers are encoded as literal names and
        // values.
        let mut block = vec![0x83, 0x86];
        for (name, value) in [(":path", path), ("content-type", content_type)] {
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).unwrap());
                block.extend_from_slice(text.as_bytes());
            }
        }
        self.push(HEADERS, END_HEADERS, stream, &block);
    }

    async fn send(&mut self) {
        let outgoing = std::mem::take(&mut self.outgoing);
        self.stream.write_all(&outgoing).await.unwrap();
    }

    async fn receive(&mut self) -> Frame {
        let frame = self.receive_any().await;
        if frame.kind == GOAWAY {
            let why = String::from_utf8_lossy(&frame.payload[8..]);
            panic!("unexpected GOAWAY: {why}");
        }
        frame
    }

    /// Returns the next frame of the given kind, and skips all others.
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
            let mut payload = vec![0; usize::try_from(length).unwrap()];
            self.stream.read_exact(&mut payload).await?;
            Ok::<_, std::io::Error>(Frame {
                kind: head[3],
                flags: head[4],
                stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]),
                payload,
            })
        };
        let frame = timeout(TEST_TIMEOUT, reading).await.unwrap();
        frame.unwrap()
    }

    /// Sends the queued frames and a ping, then waits for the acknowledgment. Panics if the server
    /// closes the connection.
    async fn assert_alive(&mut self) {
        self.push(PING, 0, 0, b"are you?");
        self.send().await;
        loop {
            let frame = self.receive().await;
            if frame.kind == PING && frame.flags == ACK {
                return;
            }
        }
    }

    /// Returns the initial stream window that the server advertises, in bytes.
    async fn stream_window(&mut self) -> usize {
        self.send().await;
        let settings = self.receive().await;
        assert_eq!(settings.kind, SETTINGS, "the first frame must be SETTINGS");
        let mut settings = settings.payload.chunks(6);
        let window = settings
            .find(|setting| setting[..2] == INITIAL_WINDOW_SIZE.to_be_bytes())
            .unwrap();
        let window = u32::from_be_bytes(window[2..].try_into().unwrap());
        usize::try_from(window).unwrap()
    }
}

/// Returns the IDs of a client's first `count` streams.
fn streams(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|number| 2 * number + 1)
}

#[tokio::test]
async fn rapid_cancellations_do_not_close_the_connection() {
    let limits = Limits {
        concurrent_streams_max: 10,
        ..Limits::default()
    };
    let echo = EchoServer::with_limits(1, limits);
    let mut client = RawClient::connect(&echo).await;
    for stream in streams(300) {
        client.push_call(stream, "/etcdserverpb.KV/Range");
        client.push(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    }
    client.assert_alive().await;
}

#[tokio::test]
async fn request_bodies_after_the_response_are_ignored() {
    let echo = EchoServer::start(1);
    let mut client = RawClient::connect(&echo).await;
    let calls = 1_200;
    for stream in streams(calls) {
        client.push_call(stream, "/no.Such/Call");
    }
    client.send().await;
    let mut responses = 0;
    while responses < calls {
        let frame = client.receive().await;
        responses += u32::from(frame.kind == HEADERS && frame.flags & END_STREAM != 0);
        assert!(frame.stream < 2 * calls);
    }
    for stream in streams(calls) {
        client.push(DATA, END_STREAM, stream, &[0; 5]);
    }
    client.assert_alive().await;
}

#[tokio::test]
async fn rejected_http_request_is_read_for_a_while_before_its_stream_is_reset() {
    let echo = EchoServer::start(1);
    let mut client = RawClient::connect(&echo).await;
    let window = client.stream_window().await;
    client.push(SETTINGS, ACK, 0, &[]);
    client.push_post(1, "/no/such/page", "application/json");
    (0..window / 1000).for_each(|_| client.push(DATA, 0, 1, &[0; 1000]));
    client.send().await;
    let mut kinds = Vec::new();
    while kinds.last() != Some(&RST_STREAM) {
        let frame = client.receive().await;
        kinds.extend((frame.stream == 1).then_some(frame.kind));
    }
    assert!(kinds.contains(&DATA), "{kinds:?}");
    // The server releases flow-control capacity only for the data that it reads.
    assert!(kinds.contains(&WINDOW_UPDATE), "{kinds:?}");
}

#[tokio::test]
async fn full_window_of_tiny_frames_does_not_close_the_connection() {
    let echo = EchoServer::start(1);
    let mut client = RawClient::connect(&echo).await;
    let window = client.stream_window().await;
    client.push_call(1, "/etcdserverpb.Lease/LeaseKeepAlive");
    // The fake Raft node never replies to the first lease keepalive, so the server leaves the later
    // messages unread and they fill the flow-control window.
    let message = [0; 5];
    for _ in 0..window / message.len() {
        client.push(DATA, 0, 1, &message);
    }
    client.assert_alive().await;
}

#[tokio::test]
async fn a_long_token_is_read() {
    let echo = EchoServer::start(1);
    let mut client = echo.client().await;
    let mut call = tonic::Request::new(put(10));
    let token = "t".repeat(2_000_000).parse().unwrap();
    call.metadata_mut().insert("authorization", token);
    client.put(call).await.unwrap();
}

async fn connect_with_fast_keepalive(ping_timeout: Duration) -> (EchoServer, RawClient) {
    let limits = Limits {
        keepalive_interval: Some(Duration::from_millis(10)),
        keepalive_timeout: Some(ping_timeout),
        ..Limits::default()
    };
    let echo = EchoServer::with_limits(1, limits);
    let mut client = RawClient::connect(&echo).await;
    client.send().await;
    (echo, client)
}

#[tokio::test]
async fn idle_client_is_pinged_repeatedly() {
    let (_echo, mut client) = connect_with_fast_keepalive(TEST_TIMEOUT).await;
    for _ in 0..3 {
        let ping = client.receive_next(PING).await;
        client.push(PING, ACK, 0, &ping.payload);
        client.send().await;
    }
    client.assert_alive().await;
}

#[tokio::test]
async fn unacknowledged_ping_closes_the_connection() {
    let (_echo, mut client) = connect_with_fast_keepalive(Duration::from_millis(10)).await;
    client.receive_next(GOAWAY).await;
    let mut rest = Vec::new();
    let ended = timeout(TEST_TIMEOUT, client.stream.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the server must close the connection");
}

#[tokio::test]
async fn response_respects_the_flow_control_window() {
    let echo = EchoServer::start(1);
    let mut client = RawClient::connect(&echo).await;
    let no_window = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &[0; 4]].concat();
    client.push(SETTINGS, 0, 0, &no_window);
    // Cover both ways of sending a response: `Put` is sent directly as a single message, and the
    // health check is streamed from an HTTP body.
    for (stream, path, message) in [
        (1, "/etcdserverpb.KV/Put", &b"\0\0\0\0\x03\x0a\x01k"[..]),
        (3, "/grpc.health.v1.Health/Check", &[0; 5]),
    ] {
        client.push_call(stream, path);
        client.push(DATA, END_STREAM, stream, message);
        client.send().await;
        assert_eq!(client.receive_next(HEADERS).await.flags, END_HEADERS);
        client.push(PING, 0, 0, b"no data?");
        client.send().await;
        assert_eq!(client.receive().await.kind, PING);
        client.push(WINDOW_UPDATE, 0, stream, &1_000_u32.to_be_bytes());
        client.send().await;
        let (data, trailers) = (client.receive().await, client.receive().await);
        assert_eq!((data.kind, data.stream), (DATA, stream));
        assert_eq!(usize::from(data.payload[4]), data.payload.len() - 5);
        assert_eq!(trailers.flags, END_HEADERS | END_STREAM);
    }
}
