//! Overloads a member with reads that stay pending, until it rejects further requests.
//!
//! The requests are written as raw HTTP/2 frames, because a client library would spend far more CPU
//! time on them than the member does.

use std::io;
use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// A member accepts 20,000 pending requests. Each connection stays within HTTP/2's initial
/// flow-control window of 65,535 bytes.
const CONNECTIONS: usize = 3;
const REQUESTS_PER_CONNECTION: u32 = 6_700;
/// A gRPC message with a linearizable `RangeRequest` for the key `a`.
const MESSAGE: &[u8] = b"\0\0\0\0\x03\x0a\x01a";
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Frame types, each with the flags that it is sent with: END_STREAM, END_HEADERS and none.
const DATA: [u8; 2] = [0, 1];
const HEADERS: [u8; 2] = [1, 4];
const SETTINGS: [u8; 2] = [4, 0];

/// Floods the member at `socket`, which must be cut off from its peers. The connections stay open
/// until the returned tasks are dropped.
pub(super) async fn flood(socket: &Path) -> io::Result<JoinSet<()>> {
    let bytes = reads(REQUESTS_PER_CONNECTION);
    let mut tasks = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let (mut reader, mut writer) = UnixStream::connect(socket).await?.into_split();
        let bytes = bytes.clone();
        tasks.spawn(async move {
            let mut sink = tokio::io::sink();
            let discard = tokio::io::copy(&mut reader, &mut sink);
            let _ = tokio::join!(writer.write_all(&bytes), discard);
        });
    }
    Ok(tasks)
}

/// Sends one read ahead of a flood. The returned future completes when the member gives up on that
/// read, which shows that the reads of the flood are about to time out too.
pub(super) async fn first_timeout(
    socket: &Path,
) -> io::Result<impl Future<Output = io::Result<()>>> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(&reads(1)).await?;
    Ok(async move {
        let mut head = [0; 9];
        while head[3] != HEADERS[0] {
            stream.read_exact(&mut head).await?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            stream.read_exact(&mut vec![0; length as usize]).await?;
        }
        Ok(())
    })
}

/// Returns everything that a new connection sends for `count` reads.
fn reads(count: u32) -> Vec<u8> {
    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Range"),
        (":authority", "member"),
        ("content-type", "application/grpc"),
    ] {
        // An HPACK literal without indexing. Both lengths fit in seven bits.
        headers.extend([0, name.len() as u8].iter().chain(name.as_bytes()));
        headers.extend([value.len() as u8].iter().chain(value.as_bytes()));
    }
    let mut bytes = PREFACE.to_vec();
    push_frame(&mut bytes, SETTINGS, 0, &[]);
    for stream in (0..count).map(|number| 2 * number + 1) {
        push_frame(&mut bytes, HEADERS, stream, &headers);
        push_frame(&mut bytes, DATA, stream, MESSAGE);
    }
    bytes
}

fn push_frame(bytes: &mut Vec<u8>, kind: [u8; 2], stream: u32, payload: &[u8]) {
    bytes.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    bytes.extend_from_slice(&kind);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}
