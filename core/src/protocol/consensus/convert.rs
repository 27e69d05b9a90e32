//! Conversion between etcd's Raft protobuf types (`raftpb`) and those of raft-rs (`eraftpb`).
//!
//! Both use the same enum values, except in `ConfChangeType`. In etcd, 2 means "update" and 3 means
//! "add learner". In raft-rs, 2 means "add learner". Bytes from the network or disk are therefore
//! always parsed as etcd's types, and then converted.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb;
use raft::eraftpb;

use super::{conf_change_tag, is_conf_change};

/// The reason that a peer's message cannot be passed to raft-rs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// A message, entry or conf change has an unknown type.
    #[error("unknown {what} {number}")]
    UnknownType {
        /// The name of the enum, such as `entry type`.
        what: &'static str,
        /// The unknown value.
        number: i32,
    },
    /// The message type is local to a member and must not come from a peer.
    #[error("message type {0} is local and cannot come from a peer")]
    LocalMessage(i32),
    /// A proposal or ReadIndex request has no entries, which would make raft-rs panic.
    #[error("message of type {0} has no entry")]
    NoEntry(i32),
}

fn unknown(enum_name: &'static str, number: i32) -> ConvertError {
    ConvertError::UnknownType {
        what: enum_name,
        number,
    }
}

/// Converts an entry from etcd's type to the raft-rs type. The payload is not copied, unless the
/// entry is a conf change.
pub(super) fn entry_in(entry: raftpb::Entry) -> Result<eraftpb::Entry, ConvertError> {
    let entry_type = match entry.r#type.unwrap_or_default() {
        0 => eraftpb::EntryType::EntryNormal,
        1 => eraftpb::EntryType::EntryConfChange,
        number => return Err(unknown("entry type", number)),
    };
    let mut converted = eraftpb::Entry {
        term: entry.term,
        index: entry.index,
        ..eraftpb::Entry::default()
    };
    converted.set_entry_type(entry_type);
    let data = entry.data.unwrap_or_default();
    converted.data = match entry_type {
        eraftpb::EntryType::EntryConfChange => conf_change_tag::hide_type(&data),
        _ => data,
    };
    Ok(converted)
}

/// Converts a raft-rs entry to etcd's type. The payload is not copied, except for a conf change,
/// whose encoding must be adjusted.
pub(crate) fn entry_out(entry: &eraftpb::Entry) -> raftpb::Entry {
    let number = entry.get_entry_type() as i32;
    raftpb::Entry {
        r#type: (number != 0).then_some(number),
        term: entry.term,
        index: entry.index,
        data: (!entry.data.is_empty()).then(|| payload(entry)),
    }
}

/// Returns the payload of a raft-rs entry in etcd's encoding.
pub(super) fn payload(entry: &eraftpb::Entry) -> Bytes {
    match entry.get_entry_type() {
        eraftpb::EntryType::EntryConfChange => conf_change_tag::restore_type(&entry.data),
        _ => entry.data.clone(),
    }
}

/// Converts a raft-rs hard state to etcd's type.
pub(super) fn hard_state_out(state: &eraftpb::HardState) -> raftpb::HardState {
    raftpb::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}

/// Converts an etcd hard state to raft-rs.
pub(super) fn hard_state_in(state: &raftpb::HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..Default::default()
    }
}

/// Converts an etcd `ConfState` to raft-rs.
pub(super) fn conf_state_in(state: &raftpb::ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        ..Default::default()
    }
}

/// Converts a raft-rs `ConfState` to etcd's type, with sorted IDs.
pub(super) fn conf_state_out(state: &eraftpb::ConfState) -> raftpb::ConfState {
    raftpb::ConfState::simple(sorted(&state.voters), sorted(&state.learners))
}

pub(crate) fn sorted(ids: &[u64]) -> Vec<u64> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids
}

/// Converts a snapshot to the raft-rs type. Only the metadata is copied, because raft-rs never sees
/// snapshot data.
pub(super) fn snapshot_in(snapshot: &raftpb::Snapshot) -> eraftpb::Snapshot {
    let members = conf_state_in(&snapshot.metadata.conf_state);
    snapshot_at(snapshot.metadata.index, snapshot.metadata.term, members)
}

/// Builds a raft-rs snapshot that has only metadata.
pub(super) fn snapshot_at(
    index: u64,
    term: u64,
    conf_state: eraftpb::ConfState,
) -> eraftpb::Snapshot {
    let mut converted = eraftpb::Snapshot::default();
    let metadata = converted.mut_metadata();
    metadata.index = index;
    metadata.term = term;
    metadata.set_conf_state(conf_state);
    converted
}

/// Converts a raft-rs snapshot's metadata to etcd's type.
fn snapshot_out(snapshot: &eraftpb::Snapshot) -> raftpb::Snapshot {
    let metadata = snapshot.get_metadata();
    let conf_state = conf_state_out(metadata.get_conf_state());
    raftpb::Snapshot::new(metadata.index, metadata.term, conf_state, Bytes::new())
}

/// Decodes and re-encodes a conf change, so that raft-rs parses only what our own parser accepted.
fn checked_conf_change(data: &Bytes) -> Result<Bytes, ConvertError> {
    let change = raftpb::ConfChange::decode(data.clone()).map_err(|_| unknown("conf change", 0))?;
    let encoded = change.encode_to_vec();
    Ok(if encoded == *data {
        data.clone()
    } else {
        encoded.into()
    })
}

/// Converts an etcd conf change to raft-rs. Returns `None` for a peer URL update, which does not
/// affect Raft.
pub(crate) fn conf_change_in(
    change: &raftpb::ConfChange,
) -> Result<Option<eraftpb::ConfChange>, ConvertError> {
    use raftpb::ConfChangeType as Etcd;
    let kind = change
        .kind()
        .map_err(|_| unknown("conf change type", change.r#type))?;
    let change_type = match kind {
        Etcd::ConfChangeAddNode => eraftpb::ConfChangeType::AddNode,
        Etcd::ConfChangeRemoveNode => eraftpb::ConfChangeType::RemoveNode,
        Etcd::ConfChangeAddLearnerNode => eraftpb::ConfChangeType::AddLearnerNode,
        Etcd::ConfChangeUpdateNode => return Ok(None),
    };
    let mut converted = eraftpb::ConfChange {
        node_id: change.node_id,
        ..Default::default()
    };
    converted.set_change_type(change_type);
    Ok(Some(converted))
}

/// Validates a peer's message and converts it to raft-rs.
pub(super) fn message_in(message: raftpb::Message) -> Result<eraftpb::Message, ConvertError> {
    let msg_type = message_type_in(message.r#type)?;
    let needs_entry = matches!(
        msg_type,
        eraftpb::MessageType::MsgPropose | eraftpb::MessageType::MsgReadIndex
    );
    if needs_entry && message.entries.is_empty() {
        return Err(ConvertError::NoEntry(message.r#type));
    }
    let mut converted = eraftpb::Message {
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        ..eraftpb::Message::default()
    };
    converted.set_msg_type(msg_type);
    converted.context = message.context;
    if is_forwarded(msg_type) {
        // raft-rs panics if it has to forward a message that has a term, so clear the term.
        converted.term = 0;
    }
    let entries = message.entries.into_iter().map(entry_in);
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    if msg_type == eraftpb::MessageType::MsgPropose {
        // Validate the payload of each proposed conf change before raft-rs parses it. raft-rs
        // parses no other kind of payload.
        for entry in &mut entries {
            if is_conf_change(entry) {
                let change = checked_conf_change(&payload(entry))?;
                entry.data = conf_change_tag::hide_type(&change);
            }
        }
    }
    converted.entries = entries.into();
    if let Some(snapshot) = &message.snapshot {
        converted.set_snapshot(snapshot_in(snapshot));
    }
    Ok(converted)
}

/// Whether a follower forwards messages of this type to its leader.
fn is_forwarded(kind: eraftpb::MessageType) -> bool {
    use eraftpb::MessageType::{MsgPropose, MsgReadIndex, MsgTransferLeader};
    matches!(kind, MsgPropose | MsgReadIndex | MsgTransferLeader)
}

/// Converts a raft-rs message to etcd's type.
pub(super) fn message_out(message: eraftpb::Message) -> raftpb::Message {
    raftpb::Message {
        r#type: message.get_msg_type() as i32,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.iter().map(entry_out).collect(),
        commit: message.commit,
        snapshot: (message.get_msg_type() == eraftpb::MessageType::MsgSnapshot)
            .then(|| snapshot_out(message.get_snapshot())),
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
    }
}

fn message_type_in(number: i32) -> Result<eraftpb::MessageType, ConvertError> {
    use eraftpb::MessageType as Raft;
    use raftpb::MessageType as Etcd;
    let kind = Etcd::try_from(number).map_err(|_| unknown("message type", number))?;
    Ok(match kind {
        Etcd::MsgProp => Raft::MsgPropose,
        Etcd::MsgApp => Raft::MsgAppend,
        Etcd::MsgAppResp => Raft::MsgAppendResponse,
        Etcd::MsgVote => Raft::MsgRequestVote,
        Etcd::MsgVoteResp => Raft::MsgRequestVoteResponse,
        Etcd::MsgSnap => Raft::MsgSnapshot,
        Etcd::MsgHeartbeat => Raft::MsgHeartbeat,
        Etcd::MsgHeartbeatResp => Raft::MsgHeartbeatResponse,
        Etcd::MsgTransferLeader => Raft::MsgTransferLeader,
        Etcd::MsgTimeoutNow => Raft::MsgTimeoutNow,
        Etcd::MsgReadIndex => Raft::MsgReadIndex,
        Etcd::MsgReadIndexResp => Raft::MsgReadIndexResp,
        Etcd::MsgPreVote => Raft::MsgRequestPreVote,
        Etcd::MsgPreVoteResp => Raft::MsgRequestPreVoteResponse,
        _ => return Err(ConvertError::LocalMessage(number)),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn message_types_keep_their_numbers() {
        for number in 0..=18 {
            if let Ok(converted) = message_type_in(number) {
                assert_eq!(converted as i32, number);
            }
        }
        assert_eq!(message_type_in(0), Err(ConvertError::LocalMessage(0)));
        assert!(message_type_in(99).is_err());
    }

    #[test]
    fn conf_change_types_two_and_three_are_not_mixed_up() {
        let change = |number| raftpb::ConfChange {
            r#type: number,
            node_id: 7,
            ..Default::default()
        };
        let convert = |number| conf_change_in(&change(number)).unwrap();
        let kinds = [0, 1, 2, 3].map(|number| Some(convert(number)?.get_change_type()));
        use eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        assert_eq!(
            kinds,
            [Some(AddNode), Some(RemoveNode), None, Some(AddLearnerNode)]
        );
        assert!(conf_change_in(&change(4)).is_err());
    }

    #[test]
    fn entries_survive_the_round_trip() {
        let with_type = |number| raftpb::Entry {
            r#type: Some(number),
            ..raftpb::Entry::normal(1, 1, Bytes::from_static(b"cc"))
        };
        let put = raftpb::Entry::normal(2, 5, Bytes::from_static(b"put"));
        for entry in [put, raftpb::Entry::normal(3, 6, Bytes::new()), with_type(1)] {
            assert_eq!(entry_out(&entry_in(entry.clone()).unwrap()), entry);
        }
        assert!(entry_in(with_type(2)).is_err());
    }
}
