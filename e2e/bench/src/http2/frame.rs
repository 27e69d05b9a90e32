//! HTTP/2 frame constants and encoding (RFC 9113).

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// Frame types.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

// Frame flags.
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

/// The largest frame payload that every HTTP/2 server must accept.
const PAYLOAD_MAX: usize = 1 << 14;

/// Appends the nine-byte frame header for a payload of `length` bytes.
pub(crate) fn put_header(out: &mut Vec<u8>, length: u32, kind: u8, flags: u8, stream: u32) {
    out.extend_from_slice(&length.to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

pub(crate) fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    put_header(out, payload.len() as u32, kind, flags, stream);
    out.extend_from_slice(payload);
}

/// Appends `data` as DATA frames. With `is_last`, the final frame ends the stream.
pub(crate) fn put_data(out: &mut Vec<u8>, stream: u32, data: &[u8], is_last: bool) {
    let mut chunks = data.chunks(PAYLOAD_MAX).peekable();
    while let Some(chunk) = chunks.next() {
        let ends = is_last && chunks.peek().is_none();
        put_frame(out, DATA, if ends { END_STREAM } else { 0 }, stream, chunk);
    }
}

/// Encodes the connection preface and a SETTINGS frame with these (identifier, value) pairs.
pub(crate) fn preface(settings: &[(u16, u32)]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (identifier, value) in settings {
        payload.extend(identifier.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    let mut bytes = PREFACE.to_vec();
    put_frame(&mut bytes, SETTINGS, 0, 0, &payload);
    bytes
}

/// Adds the gRPC length prefix to an uncompressed message.
pub(crate) fn grpc_message(bytes: &[u8]) -> Vec<u8> {
    [&[0][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
