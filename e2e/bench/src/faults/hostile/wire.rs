//! Builds raw HTTP/2 frames, including frames that a conforming library would not send.

use std::io;

use prost::encoding::encode_varint;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

pub(super) use crate::http2::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS,
    WINDOW_UPDATE, grpc_message,
};
use crate::http2::frame::{preface, put_data, put_frame, put_header};

/// A frame type that no standard defines.
pub(super) const UNKNOWN: u8 = 0xfa;

/// Encodes a frame whose length field matches `payload`.
pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_frame(&mut bytes, kind, flags, stream, payload);
    bytes
}

/// Encodes the nine-byte frame header for a payload of `length` bytes.
pub(super) fn frame_header(length: u32, kind: u8, flags: u8, stream: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_header(&mut bytes, length, kind, flags, stream);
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
    bytes.push(number.min(127) as u8);
    if let Some(rest) = number.checked_sub(127) {
        encode_varint(rest as u64, bytes);
    }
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

/// Encodes all frames of a unary gRPC call.
pub(super) fn unary_call(stream: u32, path: &str, bytes: &[u8]) -> Vec<u8> {
    let mut frames = frame(HEADERS, END_HEADERS, stream, &request_headers(path));
    put_data(&mut frames, stream, &grpc_message(bytes), true);
    frames
}

/// Sends the connection preface and a SETTINGS frame with these (identifier, value) pairs.
pub(super) async fn send_preface(
    stream: &mut TcpStream,
    settings: &[(u16, u32)],
) -> io::Result<()> {
    stream.write_all(&preface(settings)).await
}

/// Encodes a length-delimited protobuf field.
pub(super) fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![(number << 3 | 2) as u8];
    encode_varint(bytes.len() as u64, &mut field);
    field.extend_from_slice(bytes);
    field
}
