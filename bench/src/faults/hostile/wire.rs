//! Builds raw HTTP/2 frames, including frames that a conforming library would not send.

use std::io;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Frame types (RFC 9113, section 6).
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;
/// A frame type that no standard defines.
pub(super) const UNKNOWN: u8 = 0xfa;

/// Frame flags.
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;

/// Encodes a frame whose length field matches `payload`.
pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = frame_header(payload.len() as u32, kind, flags, stream);
    bytes.extend_from_slice(payload);
    bytes
}

/// Encodes the nine-byte frame header for a payload of `length` bytes.
pub(super) fn frame_header(length: u32, kind: u8, flags: u8, stream: u32) -> Vec<u8> {
    let mut bytes = length.to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes
}

/// Encodes an HPACK literal header field without indexing (RFC 7541, section 6.2.2).
pub(super) fn header(name: &str, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    for part in [name.as_bytes(), value] {
        integer(&mut bytes, part.len());
        bytes.extend_from_slice(part);
    }
    bytes
}

/// Appends an HPACK integer with a 7-bit prefix (RFC 7541, section 5.1).
pub(super) fn integer(bytes: &mut Vec<u8>, number: usize) {
    let Some(mut rest) = number.checked_sub(127) else {
        bytes.push(number as u8);
        return;
    };
    bytes.push(127);
    while rest >= 128 {
        bytes.push(rest as u8 | 128);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

/// Encodes the header block of a gRPC call to `path`.
pub(super) fn request_headers(path: &str) -> Vec<u8> {
    [
        header(":method", b"POST"),
        header(":scheme", b"http"),
        header(":path", path.as_bytes()),
        header(":authority", b"hostile"),
        header("content-type", b"application/grpc"),
        header("te", b"trailers"),
    ]
    .concat()
}

/// Adds the gRPC length prefix to an uncompressed message.
pub(super) fn grpc_message(bytes: &[u8]) -> Vec<u8> {
    let mut framed = vec![0];
    framed.extend((bytes.len() as u32).to_be_bytes());
    framed.extend_from_slice(bytes);
    framed
}

/// Encodes all frames of a unary gRPC call. The message is split into 16 KiB frames, which every
/// server must accept.
pub(super) fn unary_call(stream: u32, path: &str, bytes: &[u8]) -> Vec<u8> {
    let mut frames = frame(HEADERS, END_HEADERS, stream, &request_headers(path));
    let framed = grpc_message(bytes);
    let mut pieces = framed.chunks(16 * 1024).peekable();
    while let Some(piece) = pieces.next() {
        let flags = if pieces.peek().is_none() {
            END_STREAM
        } else {
            0
        };
        frames.extend(frame(DATA, flags, stream, piece));
    }
    frames
}

/// Sends the connection preface and a SETTINGS frame with these (identifier, value) pairs.
pub(super) async fn send_preface(
    stream: &mut TcpStream,
    settings: &[(u16, u32)],
) -> io::Result<()> {
    let mut payload = Vec::new();
    for (identifier, value) in settings {
        payload.extend(identifier.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &payload));
    stream.write_all(&bytes).await
}

/// Encodes a length-delimited protobuf field.
pub(super) fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![(number << 3 | 2) as u8];
    let mut rest = bytes.len();
    while rest >= 128 {
        field.push(rest as u8 | 128);
        rest >>= 7;
    }
    field.push(rest as u8);
    field.extend_from_slice(bytes);
    field
}
