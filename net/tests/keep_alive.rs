//! How often the client library tests its connections. etcd's members end a connection whose client does so more often
//! than every five seconds; a call that waits for long ends with it.
//!
//! Time is tokio's, which jumps to the next timer when nothing is left to do. The socket is a Unix one, since what is
//! written there can be read at once.

use std::path::Path;
use std::time::Duration;

use quorate_net::client::{Client, Config};
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;

/// Types of HTTP/2's frames.
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// Answers no call; says how long after the first one the client tested the connection.
async fn time_to_first_ping(listener: UnixListener) -> Duration {
    let (mut stream, _) = listener.accept().await.expect("a client");
    let mut preface = [0; 24];
    stream.read_exact(&mut preface).await.expect("HTTP/2");
    let settings = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    stream.write_all(&settings).await.expect("it listens");
    let mut call_started = None;
    loop {
        match next_frame(&mut stream).await {
            HEADERS => call_started = Some(Instant::now()),
            PING => return call_started.expect("a call is under way").elapsed(),
            _ => {}
        }
    }
}

async fn next_frame(stream: &mut UnixStream) -> u8 {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.expect("a frame");
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
    let mut rest = stream.take(u64::from(length));
    let copied = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    assert_eq!(copied.expect("a frame"), u64::from(length));
    head[3]
}

/// When a connection is tested whose call gets no answer, or `None` if it is not within an hour.
async fn ping_delay(interval: Duration) -> Option<Duration> {
    let directory = tempfile::tempdir().expect("a folder");
    let socket = directory.path().join("s");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let client = client(&socket, interval);
    tokio::select! {
        delay = time_to_first_ping(listener) => Some(delay),
        response = client.range(pb::RangeRequest::default()) => {
            response.expect_err("nobody answers");
            None
        }
    }
}

fn client(socket: &Path, interval: Duration) -> Client {
    let endpoint = format!("unix://{}", socket.display());
    Client::new(Config {
        endpoints: vec![endpoint.parse().expect("an endpoint")],
        call_timeout: Some(Duration::from_secs(3600)),
        keep_alive: Some((interval, Duration::from_secs(6))),
        ..Config::default()
    })
    .expect("a client")
}

#[tokio::test(start_paused = true)]
async fn ping_interval_is_at_least_ten_seconds() {
    let seconds = Duration::from_secs;
    for (configured, expected) in [(2, 10), (10, 10), (30, 30)] {
        let delay = ping_delay(seconds(configured)).await.expect("it is tested");
        let expected = seconds(expected)..seconds(expected + 1);
        assert!(expected.contains(&delay), "{configured} s: {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn zero_interval_disables_pings() {
    assert_eq!(ping_delay(Duration::ZERO).await, None);
}
