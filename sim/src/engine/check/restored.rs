//! The oracle for a restored state: a cluster's log, the reference model's state after each entry,
//! and the time at which each entry was first applied.

use std::collections::BTreeMap;

use quorate_core::maintenance::offline::Replay;
use quorate_core::protocol::interface::Response;
use quorate_core::store::lease;
use quorate_core::store::mvcc::View;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::Entry;

use super::ledger::Ledger;
use crate::oracle::model::Model;

/// A replay compares the whole state after each entry, which takes quadratic time.
const REPLAYED_ENTRIES_MAX: usize = 100;

pub(crate) struct History {
    /// The model before the first of `entries`, which follows the index `base_index`.
    base: Model,
    base_index: u64,
    entries: Vec<Entry>,
    model: Model,
    /// The state at `base_index` and after each entry. The model itself keeps all keys' versions.
    states: Vec<State>,
    /// The time at which any member first applied each index, starting with index 0.
    applied_at_ms: Vec<u64>,
}

struct State {
    revision: i64,
    compacted: i64,
    lease_ttls: BTreeMap<i64, i64>,
}

impl History {
    /// Starts the history of a new, empty cluster.
    pub(crate) fn new(lease_ttl_min: i64) -> Self {
        Self::starting_at(Model::new(lease_ttl_min), BTreeMap::new(), 0)
    }

    fn starting_at(model: Model, lease_ttls: BTreeMap<i64, i64>, base_index: u64) -> Self {
        Self {
            states: vec![State {
                revision: model.revision(),
                compacted: model.compacted(),
                lease_ttls,
            }],
            base: model.clone(),
            base_index,
            entries: Vec::new(),
            model,
            applied_at_ms: vec![0],
        }
    }

    /// Returns the history of a copy of this cluster that shares the log up to `index`.
    pub(crate) fn copied_at(&self, index: u64) -> Self {
        let lease_ttls = self.states[0].lease_ttls.clone();
        let mut copy = Self::starting_at(self.base.clone(), lease_ttls, self.base_index);
        let shared = self.entries.iter().take_while(|it| it.index <= index);
        shared.for_each(|entry| copy.append(entry.clone()));
        copy
    }

    /// Returns the history of a cluster that was restored to the state at `index`. Its log starts
    /// with one entry for each of its `members`.
    pub(crate) fn restored_at(&self, index: u64, members: usize) -> Self {
        let lease_ttls = self.state(index).lease_ttls.clone();
        Self::starting_at(self.copied_at(index).model, lease_ttls, members as u64)
    }

    pub(crate) fn append(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index() + 1, "the log has no gaps");
        let mut lease_ttls = self.state(self.last_index()).lease_ttls.clone();
        if let Some((_, Ok(Response::LeaseGrant(lease)))) = self.model.apply(&entry) {
            lease_ttls.insert(lease.id, lease.ttl);
        }
        lease_ttls.retain(|id, _| self.model.leases().any(|live| live == *id));
        self.states.push(State {
            revision: self.model.revision(),
            compacted: self.model.compacted(),
            lease_ttls,
        });
        self.entries.push(entry);
    }

    /// Appends the committed entries up to `index`.
    pub(crate) fn follow(&mut self, ledger: &Ledger, index: u64) {
        for index in self.last_index() + 1..=index.min(ledger.last()) {
            self.append(ledger.at(index).entry.clone());
        }
    }

    /// Records that a member has applied the log up to `index`.
    pub(crate) fn on_applied(&mut self, index: u64, now_ms: u64) {
        let length = self.applied_at_ms.len().max(index as usize + 1);
        self.applied_at_ms.resize(length, now_ms);
    }

    /// Returns the time at which a member first applied `index`.
    pub(crate) fn applied_at_ms(&self, index: u64) -> Option<u64> {
        self.applied_at_ms.get(index as usize).copied()
    }

    pub(crate) fn keys_at(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.model.keys_at(revision)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.base_index + self.entries.len() as u64
    }

    /// Returns the highest index that any member had applied at `time_ms`.
    pub(crate) fn index_at(&self, time_ms: u64) -> u64 {
        self.applied_at_ms.partition_point(|at| *at <= time_ms) as u64 - 1
    }

    pub(crate) fn revision(&self, index: u64) -> i64 {
        self.state(index).revision
    }

    pub(crate) fn contains(&self, entry: &Entry) -> bool {
        let offset = entry.index.checked_sub(self.base_index + 1);
        let own = offset.and_then(|offset| self.entries.get(offset as usize));
        own.is_some_and(|own| own.term == entry.term && own.payload() == entry.payload())
    }

    /// Compares a restored state with the model at the same Raft index, and describes the first
    /// difference.
    pub(crate) fn compare(&self, restored: &Replay) -> Result<(), String> {
        self.compare_at(restored, restored.index().0, None)
    }

    /// Compares a restored state with the model at `index`. If the restore has `bumped` the
    /// revision, all earlier revisions must count as compacted.
    pub(crate) fn compare_at(
        &self,
        restored: &Replay,
        index: u64,
        bumped: Option<i64>,
    ) -> Result<(), String> {
        if index > self.last_index() {
            return Err(format!("the log ends at index {}", self.last_index()));
        }
        let (state, contents, view) = (self.state(index), restored.contents(), restored.view());
        let leases = contents.leases.iter();
        let lease_ttls = leases.map(|it| (it.id, it.ttl)).collect();
        let revision = bumped.unwrap_or(state.revision);
        let compacted = bumped.unwrap_or(state.compacted.max(0));
        expect_equal("revision", &restored.revision().0, &revision)?;
        expect_equal(
            "compact revision",
            &restored.compacted().0.max(0),
            &compacted,
        )?;
        expect_equal("TTL of each lease", &lease_ttls, &state.lease_ttls)?;
        self.compare_keys(&view, revision, state.revision)?;
        let oldest = compacted.max(1);
        self.compare_keys(&view, oldest, oldest.min(state.revision))
    }

    /// Replays the log from its start, without any snapshot or backup, and compares the result with
    /// the model.
    pub(crate) fn check_replay(&self, lease: lease::Config) -> Result<(), String> {
        let mut replay = Replay::begin(None, lease, usize::MAX).map_err(|it| it.to_string())?;
        if self
            .entries
            .get(1)
            .is_some_and(|it| replay.apply(it).is_ok())
        {
            return Err("an offline replay accepts a log without its first entry".to_owned());
        }
        let mut fingerprints = BTreeMap::new();
        for entry in self.entries.iter().take(REPLAYED_ENTRIES_MAX) {
            // A replay must skip an entry that it already has.
            let applied = replay.apply(entry).and_then(|()| replay.apply(entry));
            let state = self.state(entry.index);
            let leases: Vec<_> = state.lease_ttls.keys().collect();
            let visible = (state.revision, state.compacted.max(0), leases);
            let first = fingerprints.entry(replay.fingerprint());
            let first = first.or_insert_with(|| visible.clone());
            let checked = applied.map_err(|it| it.to_string());
            let checked = checked.and_then(|()| self.compare(&replay));
            let name = "revision, compact revision and leases for this fingerprint";
            let checked = checked.and_then(|()| expect_equal(name, &visible, first));
            checked
                .map_err(|it| format!("in an offline replay up to index {}, {it}", entry.index))?;
        }
        Ok(())
    }

    /// Compares the keys in `view` at `revision` with the model's keys at `model_revision`.
    pub(crate) fn compare_keys(
        &self,
        view: &View,
        revision: i64,
        model_revision: i64,
    ) -> Result<(), String> {
        let everything = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            ..pb::RangeRequest::default()
        };
        let range = view.range(&everything);
        let found = range.map_err(|error| format!("revision {revision}: {error}"))?;
        let expected: Vec<_> = self.keys_at(model_revision).collect();
        let name = format!("number of keys at revision {revision}");
        expect_equal(&name, &found.kvs.len(), &expected.len())?;
        match found.kvs.iter().zip(expected).find(|it| it.0 != it.1) {
            None => Ok(()),
            Some((found, expected)) => Err(format!(
                "at revision {revision}, key \"{}\" (mod revision {}) differs from the model's key \
                 \"{}\" (mod revision {})",
                found.key.escape_ascii(),
                found.mod_revision,
                expected.key.escape_ascii(),
                expected.mod_revision
            )),
        }
    }

    fn state(&self, index: u64) -> &State {
        let offset = index.min(self.last_index()).saturating_sub(self.base_index);
        &self.states[offset as usize]
    }
}

pub(crate) fn expect_equal<T: PartialEq + std::fmt::Debug>(
    name: &str,
    found: &T,
    expected: &T,
) -> Result<(), String> {
    match found == expected {
        true => Ok(()),
        false => Err(format!("the {name} is {found:?}, expected {expected:?}")),
    }
}
