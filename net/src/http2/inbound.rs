//! Finds the header blocks in the bytes from a client, and passes them through a [`FieldFilter`].
//!
//! All other frames are forwarded as they arrive. The bytes of an ordinary client stay in the
//! reader's buffer, and are copied only if a read ends inside a frame header or a header block.

use std::borrow::Cow;

use super::HEADER_BYTES_MAX;
use super::frame::{
    CONTINUATION, END_HEADERS, END_STREAM, HEADERS, Head, PADDED, PAYLOAD_BYTES_MAX, PRIORITY,
};
use super::hpack::FieldFilter;

/// The length of the connection preface, which precedes the first frame.
const PREFACE_BYTES: usize = 24;

/// The length of the priority fields in a HEADERS frame.
const PRIORITY_BYTES: usize = 5;

/// The limit on a header block's frames. It is above `HEADER_BYTES_MAX`, so that slightly
/// larger headers fail only their request, and not the connection.
const BLOCK_BYTES_MAX: usize = HEADER_BYTES_MAX as usize / 4 * 5;

/// An error after which the header compression state is unknown, so the connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("the client sent a malformed HTTP/2 header block")]
    Malformed,
    #[error("the client sent an HTTP/2 frame inside a header block")]
    Interleaved,
    #[error("the headers of a request exceed {HEADER_BYTES_MAX} bytes")]
    TooLarge,
}

/// Filters the bytes of one connection, from its preface on.
#[derive(Debug)]
pub(super) struct InboundFilter {
    fields: FieldFilter,
    /// The number of further bytes to forward before the next frame starts.
    opaque_bytes: usize,
    /// The start of an incomplete frame header, HEADERS frame or CONTINUATION frame.
    incomplete: Vec<u8>,
    block: Option<PartialBlock>,
}

/// A header block that awaits a CONTINUATION frame.
#[derive(Debug)]
struct PartialBlock {
    first: Head,
    fragments: Vec<u8>,
    /// The total size of the block's frames, including their headers, so that empty frames count.
    frame_bytes: usize,
}

/// The result of filtering one read: the first `in_place` bytes of the read, followed by `copied`.
#[derive(Debug, Default)]
pub(super) struct Filtered {
    pub(super) in_place: usize,
    pub(super) copied: Vec<u8>,
    pub(super) violation: Option<Violation>,
    /// Whether the output has stopped being a prefix of the read.
    has_diverged: bool,
}

impl Filtered {
    /// Appends the next bytes of the input.
    fn forward(&mut self, bytes: &[u8]) {
        if self.has_diverged {
            self.copied.extend_from_slice(bytes);
        } else {
            self.in_place += bytes.len();
        }
    }

    /// Appends the frames of a header block that replaces some of the input.
    fn write_block(&mut self, first: Head, mut block: &[u8]) {
        self.has_diverged = true;
        let mut head = Head {
            flags: first.flags & END_STREAM,
            ..first
        };
        loop {
            let (fragment, rest) = block.split_at(block.len().min(PAYLOAD_BYTES_MAX));
            head.payload_bytes = fragment.len();
            if rest.is_empty() {
                head.flags |= END_HEADERS;
            }
            head.write(&mut self.copied);
            self.copied.extend_from_slice(fragment);
            if rest.is_empty() {
                return;
            }
            head.kind = CONTINUATION;
            head.flags = 0;
            block = rest;
        }
    }
}

impl InboundFilter {
    pub(super) fn new() -> Self {
        Self {
            fields: FieldFilter::default(),
            opaque_bytes: PREFACE_BYTES,
            incomplete: Vec::new(),
            block: None,
        }
    }

    /// Filters the next bytes from the client. Must not be called again after a violation.
    pub(super) fn filter(&mut self, read: &[u8]) -> Filtered {
        let mut output = Filtered::default();
        let mut joined = std::mem::take(&mut self.incomplete);
        let mut unread = read;
        if !joined.is_empty() {
            output.has_diverged = true;
            joined.extend_from_slice(read);
            unread = &joined;
        }
        output.violation = self.read_frames(&mut unread, &mut output).err();
        self.incomplete = match unread.len() == joined.len() && !joined.is_empty() {
            // A frame that arrives byte by byte is not copied again for each.
            true => joined,
            false => unread.to_vec(),
        };
        output
    }

    /// Consumes `unread` up to the first incomplete frame that cannot be forwarded yet.
    fn read_frames(&mut self, unread: &mut &[u8], output: &mut Filtered) -> Result<(), Violation> {
        loop {
            let (opaque, rest) = unread.split_at(self.opaque_bytes.min(unread.len()));
            output.forward(opaque);
            self.opaque_bytes -= opaque.len();
            *unread = rest;
            let Some(head) = Head::parse(unread) else {
                return Ok(());
            };
            let frame_bytes = Head::BYTES + head.payload_bytes;
            if !self.is_header_frame(head)? {
                self.opaque_bytes = frame_bytes;
                continue;
            }
            let Some(frame) = unread.split_off(..frame_bytes) else {
                return Ok(());
            };
            self.read_header_frame(head, frame, output)?;
        }
    }

    fn is_header_frame(&self, head: Head) -> Result<bool, Violation> {
        let is_header_frame = match &self.block {
            None => head.kind == HEADERS,
            Some(block) if head.kind == CONTINUATION && head.stream == block.first.stream => true,
            Some(_) => return Err(Violation::Interleaved),
        };
        if is_header_frame && head.payload_bytes > PAYLOAD_BYTES_MAX {
            return Err(Violation::Malformed);
        }
        Ok(is_header_frame)
    }

    fn read_header_frame(
        &mut self,
        head: Head,
        frame: &[u8],
        output: &mut Filtered,
    ) -> Result<(), Violation> {
        let fragment = fragment(head, &frame[Head::BYTES..]).ok_or(Violation::Malformed)?;
        if head.kind == HEADERS && head.has(END_HEADERS) {
            match self.fields.filter(fragment).ok_or(Violation::Malformed)? {
                // `h2` skips the block of a stream that depends on itself, and loses its table.
                Cow::Borrowed(_) if !head.has(PRIORITY) => output.forward(frame),
                block => output.write_block(head, &block),
            }
            return Ok(());
        }
        output.has_diverged = true;
        let mut block = self.block.take().unwrap_or(PartialBlock {
            first: head,
            fragments: Vec::new(),
            frame_bytes: 0,
        });
        block.frame_bytes += frame.len();
        if block.frame_bytes > BLOCK_BYTES_MAX {
            return Err(Violation::TooLarge);
        }
        block.fragments.extend_from_slice(fragment);
        if head.has(END_HEADERS) {
            let filtered = self.fields.filter(&block.fragments);
            output.write_block(block.first, &filtered.ok_or(Violation::Malformed)?);
        } else {
            self.block = Some(block);
        }
        Ok(())
    }
}

/// Returns the header block fragment in a frame's payload, without padding and priority.
fn fragment(head: Head, mut payload: &[u8]) -> Option<&[u8]> {
    if head.kind == HEADERS && head.has(PADDED) {
        let padding = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding)?];
    }
    if head.kind == HEADERS && head.has(PRIORITY) {
        payload = payload.get(PRIORITY_BYTES..)?;
    }
    Some(payload)
}

/// Checks that the output does not depend on how `frames` is split into reads, and that filtering
/// it again changes nothing. The first byte selects the size of the reads.
///
/// # Panics
/// If one of these properties is violated.
pub fn fuzz_http2_frames(input: &[u8]) {
    let Some((&read_bytes, frames)) = input.split_first() else {
        return;
    };
    let run = |stream: &[u8], read_bytes: usize| {
        let mut filter = InboundFilter::new();
        let mut output = Vec::new();
        for read in stream.chunks(read_bytes) {
            let filtered = filter.filter(read);
            output.extend_from_slice(&read[..filtered.in_place]);
            output.extend_from_slice(&filtered.copied);
            if filtered.violation.is_some() {
                return (output, filtered.violation);
            }
        }
        (output, None)
    };
    let stream = [&[0; PREFACE_BYTES], frames].concat();
    let whole = run(&stream, stream.len());
    assert_eq!(run(&stream, usize::from(read_bytes) + 1), whole);
    assert_eq!(run(&whole.0, stream.len()), (whole.0, None));
}
