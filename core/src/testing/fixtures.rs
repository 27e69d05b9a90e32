//! Values and formatters that the unit tests of several modules use.

use std::time::Duration;

use quorate_proto::raftpb::ConfState;

use crate::files::checkpoint::{Contents, MemberRecord, STORAGE_VERSION};
use crate::primitives::types::{ClusterId, Index, MemberId, Term};
use crate::protocol::interface::{Config, RequestIds};

/// Returns the configuration of member 1, which sends at most one entry per append message.
pub(crate) fn config() -> Config {
    Config {
        member: MemberId(1),
        cluster: ClusterId(1),
        seed: 1,
        tick: Duration::from_millis(100),
        election_ticks: 10,
        pre_vote: false,
        request_bytes_max: 1 << 20,
        quota_bytes: 0,
        learners_max: 1,
        strict_reconfig_check: true,
        corrupt_check_interval: Duration::ZERO,
        compact_hash_check_interval: None,
        lease_checkpoint: false,
        checkpoint_bytes_min: u64::MAX,
        log_bytes_in_memory_max: 1 << 20,
        append_bytes_max: 1,
        request_timeout: Duration::from_secs(7),
        name: String::new(),
        client_urls: Vec::new(),
        request_ids: RequestIds::new(MemberId(1), 0, 0, 1),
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
