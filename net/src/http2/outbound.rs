//! Finds the error codes in the frames that a server sends. `h2` resets an invalid request without
//! telling its caller, so these frames are the only record of it.

use super::frame::{GOAWAY, Head, RST_STREAM};

const CODE_BYTES: usize = 4;

/// In a GOAWAY frame, the error code follows a stream ID.
const GOAWAY_BYTES: usize = 4 + CODE_BYTES;

/// An error that the server has sent to the client, with its explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Stream(&'static str),
    Connection(&'static str),
}

/// Follows the bytes that a server writes to one connection.
#[derive(Debug, Default)]
pub(super) struct ErrorScanner {
    /// The start of the current frame, up to its error code if it has one.
    start: [u8; Head::BYTES + GOAWAY_BYTES],
    start_bytes: usize,
    /// The number of bytes to skip before the next frame starts.
    skipped_bytes: usize,
}

impl ErrorScanner {
    /// Scans the next bytes to the client, and passes each rejection in them to `report`.
    pub(super) fn scan(&mut self, mut written: &[u8], mut report: impl FnMut(Rejection)) {
        loop {
            let skipped = self.skipped_bytes.min(written.len());
            self.skipped_bytes -= skipped;
            written = &written[skipped..];
            if !self.fill(Head::BYTES, &mut written) {
                return;
            }
            let head = Head::parse(&self.start).expect("the array holds a frame header");
            let code_end = match head.kind {
                RST_STREAM => CODE_BYTES,
                GOAWAY => GOAWAY_BYTES,
                _ => 0,
            };
            if !self.fill(Head::BYTES + code_end, &mut written) {
                return;
            }
            let code = self.start[Head::BYTES..][..code_end].last_chunk();
            match code.and_then(|code| explain(u32::from_be_bytes(*code))) {
                Some(reason) if head.kind == GOAWAY => report(Rejection::Connection(reason)),
                Some(reason) => report(Rejection::Stream(reason)),
                None => {}
            }
            self.start_bytes = 0;
            self.skipped_bytes = head.payload_bytes.saturating_sub(code_end);
        }
    }

    /// Moves bytes from `written` to `start` until `start` has `wanted` bytes. Returns `false` if
    /// `written` ends first.
    fn fill(&mut self, wanted: usize, written: &mut &[u8]) -> bool {
        let count = wanted.saturating_sub(self.start_bytes).min(written.len());
        self.start[self.start_bytes..][..count].copy_from_slice(&written[..count]);
        self.start_bytes += count;
        *written = &written[count..];
        self.start_bytes >= wanted
    }
}

/// Explains an error code of RFC 9113. Returns `None` for codes that occur in ordinary use, such
/// as CANCEL.
fn explain(code: u32) -> Option<&'static str> {
    Some(match code {
        0x1 => {
            "PROTOCOL_ERROR: the client sent an invalid HTTP/2 frame, or a request with missing, \
             forbidden, malformed or oversized headers"
        }
        0x3 => "FLOW_CONTROL_ERROR: the client exceeded an HTTP/2 flow control window",
        0x6 => "FRAME_SIZE_ERROR: the client sent an HTTP/2 frame of an invalid size",
        0x7 => {
            "REFUSED_STREAM: the client should retry, because this member cannot serve the call now \
             or the connection has reached --max-concurrent-streams"
        }
        0x9 => "COMPRESSION_ERROR: the client sent headers that cannot be decoded",
        0xb => "ENHANCE_YOUR_CALM: the client sent too many canceled, invalid or empty frames",
        _ => return None,
    })
}
