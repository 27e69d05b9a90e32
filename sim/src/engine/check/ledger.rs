//! The ledger: the checkers' own copy of the committed Raft log, with the result of applying each
//! entry to the reference model of etcd. The checkers use it as their ground truth.

use std::collections::BTreeMap;

use quorate_core::protocol::interface::Response;
use quorate_proto::raftpb::Entry;
use quorate_proto::{decode, etcdserverpb as pb};

use crate::oracle::model::{Applied, Model};

/// A committed entry and its effect on the reference model.
#[derive(Clone, Debug)]
pub struct Committed {
    /// The Raft entry.
    pub entry: Entry,
    /// The request ID and the result of applying the request to the reference model, or `None` if
    /// the entry holds no request.
    pub applied: Option<(u64, Applied)>,
    /// The store's revision after this entry.
    pub revision: i64,
    /// The compact revision after this entry.
    pub compacted: i64,
}

impl Committed {
    /// Returns the lease ID if this entry is a lease revocation request.
    pub fn revoked(&self) -> Option<i64> {
        let request = decode::<pb::InternalRaftRequest>(self.entry.payload()).ok()?;
        request.lease_revoke.map(|revoke| revoke.id)
    }

    /// Returns the reference model's response, or `None` if the entry holds no request or the
    /// request failed.
    pub(super) fn response(&self) -> Option<&Response> {
        self.applied.as_ref()?.1.as_ref().ok()
    }

    /// Decodes the request in this entry. Call this only if the entry holds a request.
    pub(crate) fn request(&self) -> pb::InternalRaftRequest {
        decode(self.entry.payload()).expect("an applied entry holds a request")
    }
}

/// All committed entries from index 1 onward, and the reference model built from them.
#[derive(Debug)]
pub struct Ledger {
    committed: Vec<Committed>,
    model: Model,
    /// The Raft indexes at which each request ID was committed. An ID has several indexes only if
    /// it was proposed more than once.
    by_id: BTreeMap<u64, Vec<u64>>,
}

impl Ledger {
    /// Creates an empty record of the committed Raft log. Each entry that is added later is applied
    /// to `model`, the reference model of the store.
    pub fn new(model: Model) -> Self {
        Self {
            committed: Vec::new(),
            model,
            by_id: BTreeMap::new(),
        }
    }

    /// Returns the last committed index.
    pub fn last(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Returns the committed entry at `index`.
    pub fn get(&self, index: u64) -> Option<&Committed> {
        self.committed
            .get(usize::try_from(index.checked_sub(1)?).ok()?)
    }

    /// Returns the entry at `index`, which must be committed.
    pub(super) fn at(&self, index: u64) -> &Committed {
        self.get(index).expect("the index is committed")
    }

    /// Returns the reference model with all committed entries applied. The model also keeps its
    /// history, so it can be read at any earlier revision.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the revision and compact revision of a store at applied index `index`, or `None` if
    /// that index is not committed.
    pub fn revisions_at(&self, index: u64) -> Option<(i64, i64)> {
        if index == 0 {
            return Some((1, -1));
        }
        self.get(index)
            .map(|entry| (entry.revision, entry.compacted))
    }

    /// Returns the indexes of the committed entries with this request ID.
    pub(crate) fn indexes_of(&self, id: u64) -> &[u64] {
        self.by_id.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Appends the next committed entry, and applies it to the reference model of the store.
    pub fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last() + 1, "the ledger has no gaps");
        let applied = self.model.apply(&entry);
        if let Some((id, _)) = applied {
            self.by_id.entry(id).or_default().push(entry.index);
        }
        self.committed.push(Committed {
            entry,
            applied,
            revision: self.model.revision(),
            compacted: self.model.compacted(),
        });
    }
}
