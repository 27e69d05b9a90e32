//! Values and formatters that the unit tests of several modules use.

use quorate_proto::raftpb::ConfState;

use crate::files::checkpoint::{Contents, MemberRecord, STORAGE_VERSION};
use crate::primitives::types::{ClusterId, Index, MemberId, Term};
use crate::protocol::interface::Config;

/// Returns the configuration of member 1, which sends at most one entry per append message.
pub(crate) fn config() -> Config {
    Config {
        pre_vote: false,
        append_bytes_max: 1,
        ..Config::minimal(MemberId(1), ClusterId(1))
    }
}

/// Returns the non-MVCC state of a single-member cluster at applied index `index`.
pub(crate) fn contents(index: u64) -> Contents {
    Contents {
        consistent_index: Index(index),
        term: Term(2),
        conf_state: ConfState::simple(vec![1], vec![]),
        storage_version: Some(STORAGE_VERSION.to_owned()),
        members: vec![MemberRecord {
            id: MemberId(1),
            ..MemberRecord::default()
        }],
        ..Contents::default()
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
