//! Values and formatters that the unit tests of several modules use.

use quorate_proto::raftpb::ConfState;

use crate::checkpoint::{Contents, MemberRecord, STORAGE_VERSION};
use crate::types::{Index, MemberId, Term};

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
