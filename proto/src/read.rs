//! Reading messages as Go's protobuf reads them, so that no member chokes on what etcd has accepted.
//!
//! prost is stricter in two ways: it refuses a message in which a known number stands with another wire type, where Go
//! keeps such a field with the unknown ones and passes it on; and it refuses more than 100 messages inside one another,
//! which nested transactions reach, where Go takes 10,000. So [`decode`] lets prost read first, which is all that
//! ordinary messages ever need, and reads once more, field by field, what prost has refused.
//!
//! The second reading takes a nested message out of the bytes and reads it by itself. What it must know of the fields
//! the build script writes down ([`Fields`]).

use std::error::Error;
use std::fmt;

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use prost::{DecodeError, Message};

/// So many messages may stand inside one another, the outermost included, in what clients and members send. A transaction
/// nested `n` deep takes `2n + 4` in the log: 254 are let in, where etcd with its own settings takes 127. Reading,
/// checking and dropping them is recursive, on threads with the usual stack.
pub const LEVELS_MAX: u32 = 512;

/// Go's own limit. An etcd that was told to take more (`--max-txn-ops`) may have put that into the log.
pub const LEVELS_MAX_OF_GO: u32 = 10_000;

/// So many groups of unknown fields may; Go's number.
const GROUPS_MAX: usize = 10_000;

/// Why bytes are not read as a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// They are none.
    Malformed(DecodeError),
    /// More messages stand inside one another than are let in.
    TooDeep,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(error) => error.fmt(f),
            Self::TooDeep => f.write_str("too many messages inside one another"),
        }
    }
}

impl Error for ReadError {}

/// Reads a message; `bytes` fields are slices of the input.
///
/// # Errors
/// If Go would refuse it, or at [`LEVELS_MAX`].
pub fn decode<M: Fields>(bytes: impl Into<Bytes>) -> Result<M, ReadError> {
    decode_within(LEVELS_MAX, bytes)
}

/// The same with another limit, for threads with room for it.
///
/// # Errors
/// If Go would refuse it, or at the limit.
pub fn decode_within<M: Fields>(levels_max: u32, bytes: impl Into<Bytes>) -> Result<M, ReadError> {
    let bytes = bytes.into();
    M::decode(bytes.clone()).or_else(|error| decode_fallback(levels_max, bytes, error))
}

#[cold]
fn decode_fallback<M: Fields>(
    levels_max: u32,
    bytes: Bytes,
    error: DecodeError,
) -> Result<M, ReadError> {
    let mut message = M::default();
    match merge(&mut message, bytes, levels_max) {
        Ok(()) => Ok(message),
        Err(Trouble::TooDeep) => Err(ReadError::TooDeep),
        Err(Trouble::Malformed) => Err(ReadError::Malformed(error)),
    }
}

/// What the second reading must know of a message.
pub trait Fields: Message + Default {
    /// What stands on the wire for a field.
    #[doc(hidden)]
    fn wire(_tag: u32) -> Wire {
        Wire::Unknown
    }

    /// Merges the content of a field that is a message itself.
    #[doc(hidden)]
    fn merge_message(&mut self, _tag: u32, _bytes: Bytes, _levels: u32) -> Result<(), Trouble> {
        Err(Trouble::Malformed)
    }
}

/// The forms of fields; lists of numbers come one by one or packed.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    Unknown,
    Varint,
    VarintList,
    EightBytes,
    EightBytesList,
    FourBytes,
    FourBytesList,
    Bytes,
    Message,
}

impl Wire {
    fn accepts(self, wire_type: WireType) -> bool {
        match wire_type {
            WireType::Varint => matches!(self, Self::Varint | Self::VarintList),
            WireType::SixtyFourBit => matches!(self, Self::EightBytes | Self::EightBytesList),
            WireType::ThirtyTwoBit => matches!(self, Self::FourBytes | Self::FourBytesList),
            WireType::LengthDelimited => !matches!(
                self,
                Self::Unknown | Self::Varint | Self::EightBytes | Self::FourBytes
            ),
            WireType::StartGroup | WireType::EndGroup => false,
        }
    }
}

/// Why the second reading gives up.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Malformed,
    TooDeep,
}

impl From<DecodeError> for Trouble {
    fn from(_: DecodeError) -> Self {
        Self::Malformed
    }
}

/// Merges what the bytes say into a message that may be one of `levels` inside one another.
fn merge<M: Fields>(message: &mut M, mut bytes: Bytes, levels: u32) -> Result<(), Trouble> {
    let levels = levels.checked_sub(1).ok_or(Trouble::TooDeep)?;
    while bytes.has_remaining() {
        let (tag, wire_type) = decode_key(&mut bytes)?;
        match M::wire(tag) {
            wire if !wire.accepts(wire_type) => skip(tag, wire_type, &mut bytes)?,
            Wire::Message => {
                message.merge_message(tag, take_length_delimited(&mut bytes)?, levels)?
            }
            _ => message.merge_field(tag, wire_type, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok(())
}

/// Adds a message to a list.
fn merge_next<M: Fields>(list: &mut Vec<M>, bytes: Bytes, levels: u32) -> Result<(), Trouble> {
    list.push(M::default());
    match list.last_mut() {
        Some(message) => merge(message, bytes, levels),
        None => Err(Trouble::Malformed),
    }
}

/// The bytes after a length.
fn take_length_delimited(bytes: &mut Bytes) -> Result<Bytes, Trouble> {
    let length = prost::decode_length_delimiter(&mut *bytes)?;
    if length > bytes.len() {
        return Err(Trouble::Malformed);
    }
    Ok(bytes.split_to(length))
}

/// Passes over a field, however many groups it opens: without recursion, since any client can send them.
fn skip(mut tag: u32, mut wire_type: WireType, bytes: &mut Bytes) -> Result<(), Trouble> {
    let mut groups = Vec::new();
    loop {
        match wire_type {
            WireType::StartGroup if groups.len() == GROUPS_MAX => return Err(Trouble::TooDeep),
            WireType::StartGroup => groups.push(tag),
            WireType::EndGroup if groups.pop() == Some(tag) => {}
            _ => skip_field(wire_type, tag, bytes, DecodeContext::default())?,
        }
        if groups.is_empty() {
            return Ok(());
        }
        (tag, wire_type) = decode_key(&mut *bytes)?;
    }
}

mod fields {
    //! What the build script has written down.

    use bytes::Bytes;

    use super::{Fields, Trouble, Wire, merge, merge_next};

    include!(concat!(env!("OUT_DIR"), "/fields.rs"));
}
