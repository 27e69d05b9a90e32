//! Changes of the members in a form that raft-rs can read.
//!
//! raft-rs parses each change that is proposed, to see that it is one, and refuses the whole batch of proposals if it
//! does not know the type: its enum ends at 2, and etcd's goes up to 3 (add a learner). It looks at nothing else. While
//! a change is inside raft-rs, its type therefore has another field number, which raft-rs skips. Length, order and
//! everything else stay, so that what comes out is what went in, byte for byte.

use bytes::Bytes;

/// `ConfChange.type`, a varint in field 2.
const TYPE_TAG: u8 = 2 << 3;
/// The same in a field that neither side has.
const HIDDEN_TYPE_TAG: u8 = 15 << 3;

/// For raft-rs.
pub(super) fn hide_type(data: &Bytes) -> Bytes {
    replace_tag(data, TYPE_TAG, HIDDEN_TYPE_TAG)
}

/// For all others.
pub(super) fn restore_type(data: &Bytes) -> Bytes {
    replace_tag(data, HIDDEN_TYPE_TAG, TYPE_TAG)
}

/// The same message with another tag in the place of one; as it is if there is none, or if it is no message.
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

/// Where the field that begins here ends.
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
            let read = ConfChange::decode(hidden.clone()).expect("an unknown field is skipped");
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
