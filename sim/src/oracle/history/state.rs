//! Represents one possible state of a group of keys during the search for a linearization. Each
//! state has a Zobrist hash, which is updated incrementally when a key changes. The search uses the
//! hash to drop duplicate states.

use std::collections::BTreeSet;

use super::compile::{ABSENT, Condition};

/// The state of one key, and what earlier responses have revealed about it.
#[derive(Clone, Debug)]
pub(super) struct KeyState {
    /// The integer ID that stands for the key's value, or [`ABSENT`] if the key does not exist.
    pub(super) value: u32,
    /// The mod revision, or 0 if the key does not exist.
    pub(super) mod_revision: i64,
    /// The revision of the key's last put or delete.
    pub(super) changed: i64,
    /// The last revision at which a response revealed the key's exact state. A write that got no
    /// response might still have taken effect. If the linearizability search assumes such a write
    /// to this key, it must order the write after this revision, so as not to contradict the
    /// revealed state.
    pub(super) observed: i64,
    /// The transaction comparisons that have been evaluated on the key since the key was last read
    /// or written. Each element is (revision, condition, whether the condition held).
    pub(super) comparisons: Vec<(i64, Condition, bool)>,
}

/// One possible state of a group of keys. The state is consistent with all responses that the
/// linearizability search has processed so far.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) keys: Vec<KeyState>,
    /// A bit set with one bit for each write that received no response. A set bit means that the
    /// write is assumed to have taken effect. `assumed_revisions` holds the revisions assigned to
    /// those writes.
    pub(super) used: Vec<u64>,
    pub(super) assumed_revisions: BTreeSet<i64>,
    /// A Zobrist hash (an XOR of one hash per element) of `keys` and of the writes marked in
    /// `used`. When a key changes, updating the hash costs only two XORs.
    pub(super) hash: u128,
}

impl State {
    pub(super) fn new(keys: usize, write_count: usize) -> Self {
        let key = KeyState {
            value: ABSENT,
            mod_revision: 0,
            changed: 0,
            observed: 0,
            comparisons: Vec::new(),
        };
        Self {
            keys: vec![key; keys],
            used: vec![0; write_count.div_ceil(64)],
            assumed_revisions: BTreeSet::new(),
            hash: 0,
        }
    }

    pub(super) fn is_used(&self, write_id: u32) -> bool {
        self.used[write_id as usize / 64] >> (write_id % 64) & 1 == 1
    }

    pub(super) fn mark_used(&mut self, write_id: u32, revision: i64) {
        self.used[write_id as usize / 64] |= 1 << (write_id % 64);
        self.assumed_revisions.insert(revision);
        self.hash ^= mix(u64::MAX, u64::from(write_id), revision as u64);
    }

    /// Updates the key at `index` for a write whose client received a successful response.
    pub(super) fn set(&mut self, index: usize, value: u32, revision: i64) {
        self.write(index, value, revision);
        self.keys[index].comparisons.clear();
    }

    /// Applies a write that received no response, on the assumption that it took effect at
    /// `revision`. Returns `false` if the version that it replaces contradicts a comparison.
    ///
    /// Another assumed write may replace the new version before any comparison sees it, so call
    /// [`Self::is_consistent`] after the last one.
    pub(super) fn set_assumed(&mut self, index: usize, value: u32, revision: i64) -> bool {
        let was_consistent = self.keys[index].is_consistent_before(revision);
        self.write(index, value, revision);
        was_consistent
    }

    /// Returns whether each key's latest version gives the comparisons since then their outcomes.
    pub(super) fn is_consistent(&self) -> bool {
        self.keys.iter().all(|it| it.is_consistent_before(i64::MAX))
    }

    fn write(&mut self, index: usize, value: u32, revision: i64) {
        let key = &mut self.keys[index];
        self.hash ^= key.zobrist_hash(index);
        key.value = value;
        key.mod_revision = if value == ABSENT { 0 } else { revision };
        key.changed = revision;
        self.hash ^= key.zobrist_hash(index);
    }
}

impl KeyState {
    fn is_consistent_before(&self, end: i64) -> bool {
        let mut comparisons = self.comparisons.iter();
        comparisons.all(|(at, condition, held)| {
            !(self.changed..end).contains(at) || self.holds(*condition) == *held
        })
    }

    pub(super) fn holds(&self, condition: Condition) -> bool {
        match condition {
            Condition::ModRevision(revision) => self.mod_revision == revision,
            Condition::Value(value) => self.value == value,
        }
    }

    pub(super) fn observe(&mut self, revision: i64) {
        self.observed = self.observed.max(revision);
        self.comparisons.clear();
    }

    pub(super) fn zobrist_hash(&self, index: usize) -> u128 {
        if self.changed == 0 {
            return 0;
        }
        let value = u64::from(self.value) << 32 | index as u64;
        mix(value, self.mod_revision as u64, self.changed as u64)
    }
}

/// Mixes three integers into a 128-bit hash.
fn mix(one: u64, two: u64, three: u64) -> u128 {
    let mut hash = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835_u128;
    for part in [one, two, three] {
        hash ^= u128::from(part);
        hash = hash.wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);
        hash ^= hash >> 64;
    }
    hash
}
