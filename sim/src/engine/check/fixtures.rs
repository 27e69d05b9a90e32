//! Builders of committed Raft logs, WAL writes and MVCC stores for the checkers' tests.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::primitives::types::{LeaseId, MemberId, WriteNumber};
use quorate_core::protocol::interface::Write;
use quorate_core::store::mvcc::Store;
use quorate_proto::etcdserverpb::InternalRaftRequest as Request;
use quorate_proto::raftpb::{Entry, HardState};

use super::Checked;
use super::ledger::Ledger;
use crate::oracle::model::Model;
pub(super) use crate::oracle::model::requests::*;

pub(super) const A: MemberId = MemberId(1);
pub(super) const B: MemberId = MemberId(2);
pub(super) const C: MemberId = MemberId(3);

/// Returns the ID of the property that a check found violated. Panics if the check passed.
#[track_caller]
pub(super) fn violated<T: Debug>(result: Checked<T>) -> &'static str {
    result.unwrap_err().property()
}

/// Returns a committed Raft log ([`Ledger`]) that holds `requests`, starting at index 1.
pub(super) fn ledger_of(requests: impl IntoIterator<Item = Request>) -> Ledger {
    let mut ledger = Ledger::new(Model::new(1));
    for request in requests {
        commit(&mut ledger, request);
    }
    ledger
}

/// Commits `request` in term 1 at the next index.
pub(super) fn commit(ledger: &mut Ledger, request: Request) {
    let payload = request.encode_to_vec().into();
    ledger.push(Entry::normal(1, ledger.last() + 1, payload));
}

pub(super) fn with_id(id: u64, request: Request) -> Request {
    Request { id, ..request }
}

/// Returns empty entries, one for each `(index, term)`.
pub(super) fn entries(positions: &[(u64, u64)]) -> Vec<Entry> {
    let entry = |&(index, term)| Entry::normal(term, index, Bytes::new());
    positions.iter().map(entry).collect()
}

pub(super) fn hard_state(term: u64, vote: u64) -> HardState {
    let commit = 0;
    HardState { term, vote, commit }
}

/// Returns a WAL write of empty entries, one for each `(index, term)`.
pub(super) fn wal_write(number: u64, positions: &[(u64, u64)], state: Option<HardState>) -> Write {
    Write {
        number: WriteNumber(number),
        entries: entries(positions),
        hard_state: state,
        must_sync: true,
        ..Write::default()
    }
}

/// Puts a key in a transaction of its own.
pub(super) fn store_put(store: &mut Store, key: &str, value: &str, lease: i64) {
    let mut write = store.begin();
    write.put(key.as_bytes(), value.as_bytes(), LeaseId(lease));
    write.end();
}

/// Deletes `keys` in one transaction.
pub(super) fn store_delete(store: &mut Store, keys: &[&str]) {
    let mut write = store.begin();
    for key in keys {
        write.delete_range(key.as_bytes(), b"", |_, _| {});
    }
    write.end();
}
