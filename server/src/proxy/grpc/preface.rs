//! Reassembles the HTTP/2 connection preface. hyper's protocol detection responds to a partial
//! preface with an HTTP/1 error, instead of waiting for the rest.

use std::io::{self, Cursor};
use std::time::Duration;

use quorate_net::http2::stream::Http2Stream;
use quorate_net::rejections::ConnectionLog;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long a client may take to send its first bytes. hyper allows as long for HTTP/1 headers.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// A client's stream, with or without TLS and HTTP/2 filtering.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

/// Returns a stream whose first read has the whole preface, if the client sends one. The stream is
/// then an [`Http2Stream`].
pub(super) async fn reassemble<'a>(
    mut stream: impl Duplex + 'a,
    log: ConnectionLog,
) -> io::Result<Box<dyn Duplex + 'a>> {
    let mut first = Vec::with_capacity(PREFACE.len());
    while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        if stream.read_buf(&mut first).await? == 0 {
            break;
        }
    }
    let is_http2 = first.starts_with(PREFACE);
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(Cursor::new(first).chain(reader), writer);
    Ok(match is_http2 {
        true => Box::new(Http2Stream::new(stream, log)),
        false => Box::new(stream),
    })
}

#[cfg(test)]
mod tests {
    use quorate_net::rejections::RejectionLog;
    use quorate_net::rt::Remote;

    use super::*;

    #[tokio::test]
    async fn preface_is_read_at_once_wherever_it_was_split() {
        for at in 1..PREFACE.len() {
            let (head, tail) = PREFACE.split_at(at);
            let stream = tokio::io::join(head.chain(tail), tokio::io::sink());
            let log = RejectionLog::for_clients().of(Remote::Local);
            let (mut stream, mut buffer) = (reassemble(stream, log).await.unwrap(), [0; 64]);
            let bytes = stream.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..bytes], PREFACE);
        }
    }
}
