//! Attacks over HTTP/1.1, such as Slowloris and unbounded headers.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::Attack;

/// The delay between the writes of a deliberately slow client.
const DRIP_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const ATTACKS: &[Attack] = &[
    Attack::new("connections that say nothing", 500, |stream| {
        Box::pin(read_until_closed(stream))
    }),
    Attack::new("connections that come and go", 50, |_stream| {
        Box::pin(async { Ok(()) })
    }),
    Attack::new("noise", 20, |stream| Box::pin(noise(stream))),
    Attack::new("headers a few bytes at a time", 500, |stream| {
        Box::pin(drip(
            stream,
            "GET /health HTTP/1.1\r\nHost: a\r\n",
            b"B: c\r\n",
        ))
    }),
    Attack::new("a body a byte at a time", 500, |stream| {
        Box::pin(drip(stream, LONG_BODY, b" "))
    }),
    Attack::new("a header without end", 8, |stream| {
        Box::pin(flood(stream, "GET /health HTTP/1.1\r\nA: ", &[b'a'; 16384]))
    }),
    Attack::new("headers without end", 8, |stream| {
        Box::pin(flood(
            stream,
            "GET /health HTTP/1.1\r\n",
            b"A: b\r\nC: d\r\n",
        ))
    }),
    Attack::new("a body without end", 8, |stream| {
        Box::pin(flood(stream, CHUNKED, b"8\r\n        \r\n"))
    }),
    Attack::new("requests whose answers nobody reads", 8, |stream| {
        let request = b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n";
        Box::pin(flood(stream, "", request))
    }),
    Attack::new("JSON nested 100,000 deep", 8, |stream| {
        Box::pin(nested(stream))
    }),
];

const LONG_BODY: &str = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: 1000000\r\n\r\n";

const CHUNKED: &str = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Reads and discards data until the server closes the connection.
pub(super) async fn read_until_closed(mut stream: TcpStream) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).await? > 0 {}
    Err(io::ErrorKind::ConnectionReset.into())
}

async fn noise(mut stream: TcpStream) -> io::Result<()> {
    let bytes: [u8; 512] = rand::random();
    stream.write_all(&bytes).await?;
    let mut buffer = [0; 4096];
    stream.read(&mut buffer).await.map(|_| ())
}

async fn drip(mut stream: TcpStream, first: &str, piece: &[u8]) -> io::Result<()> {
    stream.write_all(first.as_bytes()).await?;
    loop {
        sleep(DRIP_INTERVAL).await;
        stream.write_all(piece).await?;
    }
}

async fn flood(mut stream: TcpStream, first: &str, piece: &[u8]) -> io::Result<()> {
    stream.write_all(first.as_bytes()).await?;
    let pieces = piece.repeat((64 * 1024 / piece.len()).max(1));
    loop {
        stream.write_all(&pieces).await?;
    }
}

async fn nested(mut stream: TcpStream) -> io::Result<()> {
    let body = "{\"success\":[".repeat(50_000);
    let head = format!(
        "POST /v3/kv/txn HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    let mut buffer = [0; 4096];
    stream.read(&mut buffer).await.map(|_| ())
}
