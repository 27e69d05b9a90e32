//! Encoder and incremental decoder for the two stream formats of etcd's peer protocol (rafthttp).
//!
//! In the frame layouts below, the first byte of a msgapp frame is its type. `size`, `n` and
//! `commit` are big-endian `u64`s, and `Message` and `Entry` are protobuf.
//!
//! ```text
//! message stream   any frame   size | Message
//! msgapp stream    heartbeat   00
//!                  delta       01 | n | n times (size | Entry) | commit
//!                  full        02 | size | Message
//! ```
//!
//! A heartbeat on the message stream is a `MsgHeartbeat` whose `from` and `to` are 0.
//!
//! A full frame can carry any `MsgApp`. A delta frame continues the stream's previous `MsgApp`. It
//! omits the term and the previous index, because both ends remember them. This encoder writes only
//! full frames, which are always valid. That is the safe choice, because etcd exits if it cannot
//! decode a frame.
//!
//! The decoder's buffer grows as bytes arrive. However long a frame claims to be, the decoder
//! reserves at most [`BUFFER_STEP_BYTES`] in advance. No input makes it panic.

use bytes::{Buf, BufMut, BytesMut};
use prost::Message as _;
use quorate_proto::raftpb::{Entry, Message, MessageType};
use quorate_proto::read::{ReadError, decode};
use thiserror::Error;

use super::limits::{BUFFER_STEP_BYTES, MESSAGE_BYTES_MAX};
use quorate_core::primitives::types::MemberId;

const KIND_HEARTBEAT: u8 = 0;
const KIND_DELTA: u8 = 1;
const KIND_FULL: u8 = 2;

/// Size of every length and integer field in a frame.
const U64_BYTES: usize = 8;

/// Maximum number of entries in a delta frame. A delta frame is the compact encoding for a `MsgApp`
/// that directly follows the previous `MsgApp`. etcd never reaches this limit, because it sends at
/// most 1 MiB of entries per `MsgApp` and an entry takes at least four bytes.
const DELTA_ENTRIES_MAX: u64 = 1 << 20;

/// One of the two long-lived HTTP streams on which a member sends Raft messages to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stream {
    /// Carries only `MsgApp` (append) messages.
    MsgApp,
    /// Carries all other message types. Also carries `MsgApp` messages while the `MsgApp` stream is
    /// down.
    Message,
}

impl Stream {
    /// Both stream kinds.
    pub const ALL: [Self; 2] = [Self::MsgApp, Self::Message];

    /// Returns the stream's name in URL paths and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::MsgApp => "msgapp",
            Self::Message => "message",
        }
    }

    /// Appends the frame for `message` to `out`.
    pub fn encode(self, message: &Message, out: &mut BytesMut) {
        let size = message.encoded_len();
        out.reserve(1 + U64_BYTES + size);
        if self == Self::MsgApp {
            out.put_u8(KIND_FULL);
        }
        out.put_u64(size as u64);
        message.encode_raw(out);
    }

    /// Appends a heartbeat frame, which keeps an idle stream alive.
    pub fn encode_heartbeat(self, out: &mut BytesMut) {
        match self {
            Self::MsgApp => out.put_u8(KIND_HEARTBEAT),
            Self::Message => {
                let heartbeat = Message {
                    r#type: MessageType::MsgHeartbeat.into(),
                    ..Message::default()
                };
                self.encode(&heartbeat, out);
            }
        }
    }
}

/// Error from decoding a stream. Its only effect is that the connection is closed.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// A frame's size exceeds [`MESSAGE_BYTES_MAX`].
    #[error("a frame of {0} bytes exceeds the limit")]
    TooLarge(u64),
    /// A delta frame declares more entries than etcd would ever send. A delta frame is the compact
    /// encoding for a `MsgApp` that directly follows the previous `MsgApp` on the stream.
    #[error("a frame of {0} entries exceeds the limit")]
    TooManyEntries(u64),
    /// A msgapp frame starts with an unknown type byte.
    #[error("unknown frame type {0} in the msgapp stream")]
    UnknownKind(u8),
    /// The stream's first `MsgApp` arrived as a delta frame. A delta frame omits the term and the
    /// previous index, so it can be decoded only after an earlier `MsgApp` on the same stream.
    #[error("received a delta frame before the first full frame")]
    DeltaFirst,
    /// A delta frame's entry indexes overflow `u64`.
    #[error("the index of an entry overflows")]
    IndexOverflow,
    /// The msgapp stream contains a message other than `MsgApp`.
    #[error("unexpected message type {0} in the msgapp stream")]
    NotAnAppend(i32),
    /// A frame's payload is not valid protobuf.
    #[error("cannot unmarshal the message: {0}")]
    Protobuf(#[from] ReadError),
}

/// Incremental decoder that turns the bytes of one stream into Raft messages.
#[derive(Debug)]
pub struct Decoder {
    stream: Stream,
    /// This member's ID. Delta frames (the compact encoding of appends) omit the `to` field, so the
    /// decoder fills it in with this ID.
    local: MemberId,
    /// The peer's ID. A delta frame (the compact encoding of a `MsgApp`) omits the sender, so the
    /// decoder sets the message's `from` field to this ID.
    remote: MemberId,
    /// The term and last entry index of the previous `MsgApp`, or `None` before the first `MsgApp`.
    /// A delta frame (the compact encoding of a `MsgApp`) omits the `term` and `index` fields, so
    /// the decoder fills them in from this position.
    last: Option<LogPosition>,
    /// The decoded part of a delta frame (the compact encoding of a `MsgApp`), while the rest of
    /// that frame has not arrived yet.
    delta: Option<PartialDelta>,
}

/// The position that etcd's "msgapp" stream has reached. That stream carries only `MsgApp`
/// messages. The position is the term of the latest message, and the index of that message's last
/// entry.
#[derive(Clone, Copy, Debug)]
struct LogPosition {
    term: u64,
    index: u64,
}

/// A delta frame (the compact encoding of an append that continues the previous one) that has not
/// arrived completely.
#[derive(Debug)]
struct PartialDelta {
    entries: Vec<Entry>,
    entries_left: u64,
    /// Encoded size of the entries so far, checked against `MESSAGE_BYTES_MAX`.
    bytes: u64,
}

/// The result of one decoding step.
#[expect(
    clippy::large_enum_variant,
    reason = "a message is moved once, and it is the usual case"
)]
enum Step {
    /// The buffer does not hold enough bytes to decode anything more.
    Incomplete,
    /// The decoder consumed a keepalive frame or part of another frame, but has no message to
    /// return.
    Continue,
    Message(Message),
}

impl Decoder {
    /// Creates a decoder for a new stream from `remote` to `local`.
    pub fn new(stream: Stream, local: MemberId, remote: MemberId) -> Self {
        Self {
            stream,
            local,
            remote,
            last: None,
            delta: None,
        }
    }

    /// Consumes all complete frames in `buffer` and appends their messages to `out`. Stream
    /// heartbeats are skipped.
    pub fn decode(
        &mut self,
        buffer: &mut BytesMut,
        out: &mut Vec<Message>,
    ) -> Result<(), DecodeError> {
        loop {
            let step = match self.stream {
                Stream::Message => step_message(buffer)?,
                Stream::MsgApp => self.step_msgapp(buffer)?,
            };
            match step {
                Step::Incomplete => return Ok(()),
                Step::Continue => {}
                Step::Message(message) => out.push(message),
            }
        }
    }

    fn step_msgapp(&mut self, buffer: &mut BytesMut) -> Result<Step, DecodeError> {
        if let Some(delta) = self.delta.take() {
            return self.step_delta(delta, buffer);
        }
        match buffer.first().copied() {
            None => Ok(Step::Incomplete),
            Some(KIND_HEARTBEAT) => {
                buffer.advance(1);
                Ok(Step::Continue)
            }
            Some(KIND_FULL) => self.step_full(buffer),
            Some(KIND_DELTA) => {
                let Some(count) = peek_u64(buffer, 1) else {
                    return Ok(Step::Incomplete);
                };
                if count > DELTA_ENTRIES_MAX {
                    return Err(DecodeError::TooManyEntries(count));
                }
                if self.last.is_none() {
                    return Err(DecodeError::DeltaFirst);
                }
                buffer.advance(1 + U64_BYTES);
                self.delta = Some(PartialDelta {
                    entries: Vec::new(),
                    entries_left: count,
                    bytes: 0,
                });
                Ok(Step::Continue)
            }
            Some(kind) => Err(DecodeError::UnknownKind(kind)),
        }
    }

    fn step_full(&mut self, buffer: &mut BytesMut) -> Result<Step, DecodeError> {
        let Some(body) = take_length_prefixed(buffer, 1)? else {
            return Ok(Step::Incomplete);
        };
        let message: Message = decode(body)?;
        if message.r#type != i32::from(MessageType::MsgApp) {
            return Err(DecodeError::NotAnAppend(message.r#type));
        }
        let index = message
            .entries
            .last()
            .map_or(message.index, |entry| entry.index);
        self.last = Some(LogPosition {
            term: message.term,
            index,
        });
        Ok(Step::Message(message))
    }

    /// Decodes the next entry of a delta frame, or the commit index that ends the frame.
    fn step_delta(
        &mut self,
        mut delta: PartialDelta,
        buffer: &mut BytesMut,
    ) -> Result<Step, DecodeError> {
        if delta.entries_left > 0 {
            let before = buffer.len();
            if let Some(body) = take_length_prefixed(buffer, 0)? {
                delta.bytes += (before - buffer.len()) as u64;
                if delta.bytes > MESSAGE_BYTES_MAX {
                    return Err(DecodeError::TooLarge(delta.bytes));
                }
                delta.entries.push(decode(body)?);
                delta.entries_left -= 1;
                self.delta = Some(delta);
                return Ok(Step::Continue);
            }
        } else if let Some(commit) = peek_u64(buffer, 0) {
            buffer.advance(U64_BYTES);
            return self.finish_delta(delta, commit);
        }
        self.delta = Some(delta);
        Ok(Step::Incomplete)
    }

    fn finish_delta(&mut self, delta: PartialDelta, commit: u64) -> Result<Step, DecodeError> {
        let last = self.last.as_mut().ok_or(DecodeError::DeltaFirst)?;
        let index = last.index;
        last.index = index
            .checked_add(delta.entries.len() as u64)
            .ok_or(DecodeError::IndexOverflow)?;
        Ok(Step::Message(Message {
            r#type: MessageType::MsgApp.into(),
            to: self.local.0,
            from: self.remote.0,
            term: last.term,
            log_term: last.term,
            index,
            entries: delta.entries,
            commit,
            ..Message::default()
        }))
    }
}

fn step_message(buffer: &mut BytesMut) -> Result<Step, DecodeError> {
    let Some(body) = take_length_prefixed(buffer, 0)? else {
        return Ok(Step::Incomplete);
    };
    let message: Message = decode(body)?;
    let is_link_heartbeat = message.r#type == i32::from(MessageType::MsgHeartbeat)
        && message.from == 0
        && message.to == 0;
    Ok(if is_link_heartbeat {
        Step::Continue
    } else {
        Step::Message(message)
    })
}

/// Returns the big-endian `u64` at `offset`, or `None` if the buffer is too short.
fn peek_u64(buffer: &BytesMut, offset: usize) -> Option<u64> {
    let bytes = buffer.get(offset..offset + U64_BYTES)?;
    Some(u64::from_be_bytes(
        bytes.try_into().expect("the slice has eight bytes"),
    ))
}

/// Consumes `offset` bytes, a length prefix and the payload, and returns the payload. Consumes
/// nothing and returns `None` if the payload is incomplete.
fn take_length_prefixed(
    buffer: &mut BytesMut,
    offset: usize,
) -> Result<Option<bytes::Bytes>, DecodeError> {
    let Some(size) = peek_u64(buffer, offset) else {
        return Ok(None);
    };
    if size > MESSAGE_BYTES_MAX {
        return Err(DecodeError::TooLarge(size));
    }
    let size = usize::try_from(size).map_err(|_| DecodeError::TooLarge(size))?;
    let frame_bytes = offset + U64_BYTES + size;
    if buffer.len() < frame_bytes {
        buffer.reserve((frame_bytes - buffer.len()).min(BUFFER_STEP_BYTES));
        return Ok(None);
    }
    buffer.advance(offset + U64_BYTES);
    Ok(Some(buffer.split_to(size).freeze()))
}

#[cfg(test)]
mod tests;
