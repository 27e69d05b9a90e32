//! Tests of the client's HTTP/2 keepalive ping interval.
//!
//! etcd closes the connection of a client that pings more often than every five seconds. Any
//! long-running call on that connection then fails.
//!
//! The tests use tokio's paused clock, which jumps to the next timer when the runtime is idle. They
//! connect over a Unix socket, where written data is readable immediately. The clock therefore
//! cannot jump while data is in transit.

use std::path::Path;
use std::time::Duration;

use quorate_net::client::{Client, Config};
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;

/// HTTP/2 frame types.
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// Acts as an HTTP/2 server that accepts one connection and never responds to a request. Returns
/// the time from the client's request to its first ping.
async fn time_to_first_ping(listener: UnixListener) -> Duration {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut preface = [0; 24];
    stream.read_exact(&mut preface).await.unwrap();
    let settings = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    stream.write_all(&settings).await.unwrap();
    let mut call_started = None;
    loop {
        match next_frame(&mut stream).await {
            HEADERS => call_started = Some(Instant::now()),
            PING => return call_started.unwrap().elapsed(),
            _ => {}
        }
    }
}

async fn next_frame(stream: &mut UnixStream) -> u8 {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
    let mut rest = stream.take(u64::from(length));
    let copied = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    assert_eq!(copied.unwrap(), u64::from(length));
    head[3]
}

/// Starts a call that gets no response, from a client with the given keepalive `interval`. Returns
/// the time until the client's first ping, or `None` if it sends none within an hour.
async fn ping_delay(interval: Duration) -> Option<Duration> {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("s");
    let listener = UnixListener::bind(&socket).unwrap();
    let client = client(&socket, interval);
    tokio::select! {
        delay = time_to_first_ping(listener) => Some(delay),
        response = client.range(pb::RangeRequest::default()) => {
            response.unwrap_err();
            None
        }
    }
}

fn client(socket: &Path, interval: Duration) -> Client {
    let endpoint = format!("unix://{}", socket.display());
    Client::new(Config {
        endpoints: vec![endpoint.parse().unwrap()],
        call_timeout: Some(Duration::from_secs(3600)),
        keep_alive: Some((interval, Duration::from_secs(6))),
        ..Config::default()
    })
    .unwrap()
}

#[tokio::test(start_paused = true)]
async fn ping_interval_is_at_least_ten_seconds() {
    let seconds = Duration::from_secs;
    for (configured, expected) in [(2, 10), (10, 10), (30, 30)] {
        let delay = ping_delay(seconds(configured)).await.unwrap();
        let expected = seconds(expected)..seconds(expected + 1);
        assert!(expected.contains(&delay), "{configured} s: {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn zero_interval_disables_pings() {
    assert_eq!(ping_delay(Duration::ZERO).await, None);
}
