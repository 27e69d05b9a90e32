//! Hides the type field of an encoded `ConfChange` from raft-rs by rewriting the field's protobuf
//! tag.
//!
//! raft-rs parses every proposed conf change, and rejects the whole batch of proposals if one
//! change has an unknown type. raft-rs knows only types 0 to 2, but etcd uses type 3 to add a
//! learner.
//!
//! raft-rs does not need the type, so this module gives the field an unused field number, which the
//! parser skips. The module restores the original number when raft-rs returns the change. All other
//! bytes stay the same, so the round trip is exact.

use bytes::Bytes;

/// The protobuf tag of `ConfChange.type`: field 2, varint.
const TYPE_TAG: u8 = 2 << 3;
/// The protobuf tag of field 15, varint. Neither etcd nor raft-rs defines that field in
/// `ConfChange`, so their parsers skip it.
const HIDDEN_TYPE_TAG: u8 = 15 << 3;

/// Changes the protobuf tag of the `type` field in an encoded `ConfChange`, so that raft-rs skips
/// the field. raft-rs would reject the type that etcd uses to add a learner.
pub(super) fn hide_type(data: &Bytes) -> Bytes {
    replace_tag(data, TYPE_TAG, HIDDEN_TYPE_TAG)
}

/// Reverses `hide_type` for an encoded `ConfChange` that comes from raft-rs: gives the `type` field
/// its original protobuf tag back.
pub(super) fn restore_type(data: &Bytes) -> Bytes {
    replace_tag(data, HIDDEN_TYPE_TAG, TYPE_TAG)
}

/// Finds the first protobuf field whose tag is `tag`, and changes that tag to `replacement`.
/// Returns `data` unchanged if there is no such field or the message is malformed.
fn replace_tag(data: &Bytes, tag: u8, replacement: u8) -> Bytes {
    let mut offset = 0;
    while offset < data.len() {
        if data[offset] == tag {
            let mut bytes = data.to_vec();
            bytes[offset] = replacement;
            return Bytes::from(bytes);
        }
        let Some(next) = field_end(data, offset) else {
            break;
        };
        offset = next;
    }
    data.clone()
}

/// Returns the end offset of the protobuf field that starts at `offset`.
fn field_end(data: &[u8], offset: usize) -> Option<usize> {
    let (tag, after) = varint(data, offset)?;
    match tag & 7 {
        0 => varint(data, after).map(|(_, end)| end),
        2 => {
            let (length, start) = varint(data, after)?;
            start.checked_add(usize::try_from(length).ok()?)
        }
        _ => None,
    }
}

fn varint(data: &[u8], offset: usize) -> Option<(u64, usize)> {
    let mut value = 0;
    for (position, &byte) in data.get(offset..)?.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * position as u32).min(63);
        if byte < 0x80 {
            return Some((value, offset + position + 1));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;
    use quorate_proto::raftpb::{ConfChange, ConfChangeType};

    use super::*;

    #[test]
    fn hidden_type_is_skipped_by_decoders_and_can_be_restored() {
        for kind in [
            ConfChangeType::ConfChangeAddNode,
            ConfChangeType::ConfChangeRemoveNode,
            ConfChangeType::ConfChangeUpdateNode,
            ConfChangeType::ConfChangeAddLearnerNode,
        ] {
            let change = ConfChange::new(1 << 60, kind, 7, Bytes::from_static(b"\x10\x03 {}"));
            let data = Bytes::from(change.encode_to_vec());
            let hidden = hide_type(&data);
            let read = ConfChange::decode(hidden.clone()).unwrap();
            assert_eq!((read.r#type, read.node_id), (0, 7));
            assert_eq!(read.context, change.context);
            assert_eq!(restore_type(&hidden), data);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_keep_their_length(data: Vec<u8>) {
            let data = Bytes::from(data);
            let hidden = hide_type(&data);
            if !data.contains(&HIDDEN_TYPE_TAG) {
                prop_assert_eq!(restore_type(&hidden), data);
            } else {
                prop_assert_eq!(hidden.len(), data.len());
            }
        }
    }
}
