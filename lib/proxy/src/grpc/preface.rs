//! Reassembles the HTTP/2 connection preface. hyper's protocol detection responds to a partial
//! preface with an HTTP/1 error, instead of waiting for the rest.

use std::io::{self, Cursor};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long a client may take to send its first bytes. hyper allows as long for HTTP/1 headers.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns an equivalent stream whose first read has the whole preface, if the client sends one.
pub(super) async fn reassemble<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin> {
    let mut first = Vec::with_capacity(PREFACE.len());
    while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        if stream.read_buf(&mut first).await? == 0 {
            break;
        }
    }
    let (reader, writer) = tokio::io::split(stream);
    Ok(tokio::io::join(Cursor::new(first).chain(reader), writer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn preface_is_read_at_once_wherever_it_was_split() {
        for at in 1..PREFACE.len() {
            let (head, tail) = PREFACE.split_at(at);
            let stream = tokio::io::join(head.chain(tail), tokio::io::sink());
            let (mut stream, mut buffer) = (reassemble(stream).await.unwrap(), [0; 64]);
            let bytes = stream.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..bytes], PREFACE);
        }
    }
}
