//! Rebuilds the cluster membership when Quorate starts from a `db` file that etcd wrote.
//!
//! The membership in such a file is unreliable. etcd 3.5 and older never read the `members` bucket.
//! Instead, they rebuild the membership at every start from the last Raft snapshot and the conf
//! changes after it. Errors in the bucket therefore go unnoticed and survive upgrades (see
//! `docs/guides/migrate.md`). The `confState` key is also unreliable: a snapshot restore leaves the
//! old cluster's value in place, and etcd 3.4 does not write the key.
//!
//! A data directory from etcd 3.5 or older can have other irregularities:
//!
//! - The WAL contains conf changes that etcd rejected when it applied them.
//! - The `db` file records no term.
//! - The consistent index is behind the applied entries, or ahead of the commit index or the WAL.
//!
//! [`reconcile`] rebuilds the membership in the same way as those etcd versions. It uses only
//! replicated data, so every member gets the same result. If the files do not prove which members
//! are voters, `reconcile` returns an error instead of guessing.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, Snapshot};

use super::{RecoverError, State, v2};
use crate::files::checkpoint::snap::V2Contents;
use crate::files::checkpoint::{Contents, MemberRecord};
use crate::primitives::types::{Index, MemberId, Term};
use crate::state::member::Membership;
use crate::state::member::version::major_minor;

/// The cluster membership in a `db` file that etcd wrote: the `members` bucket and the `confState`
/// key. Both can be wrong, because some etcd versions do not keep them accurate.
#[derive(Clone, Debug)]
pub(crate) struct UnverifiedMembership {
    bucket: Membership,
    /// The value of the `confState` key in the `db` file. Empty if the file has no such key.
    conf_state: ConfState,
    index: Index,
    term: Term,
    /// Whether the `db` file could have been written by etcd 3.5 or older.
    is_legacy: bool,
}

/// The Raft snapshot that precedes the log entries in the WAL.
#[derive(Clone, Debug, Default)]
pub(crate) struct BaseSnapshot {
    index: Index,
    term: Term,
    /// The voters and learners as of this snapshot. Both lists are empty if the snapshot's index is
    /// 0, or if the Raft configuration is unknown.
    conf_state: ConfState,
    pub(crate) store: Option<V2Contents>,
}

/// The cluster membership, as rebuilt from a Raft snapshot and the log entries that follow that
/// snapshot.
#[derive(Debug)]
pub(crate) struct Reconciled {
    pub(crate) membership: Membership,
    /// The index of the last entry that `membership` reflects. This index can be lower than the
    /// `db` file's consistent index (its last applied entry). That happens if etcd applied entries
    /// before its WAL recorded them as committed.
    pub(crate) index: Index,
    /// The term of the last Raft entry that was applied to the `db` file, which is the entry at the
    /// file's consistent index. If that entry's term cannot be determined from the WAL, this is the
    /// highest known term of any earlier entry.
    pub(crate) term: Term,
    pub(crate) report: Reconciliation,
}

/// The differences between the membership recorded in etcd's `db` file and the actual Raft
/// configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reconciliation {
    /// The errors that were found in the `members` bucket of the `db` file, sorted by member ID.
    pub corrections: Vec<Correction>,
    /// The top-level keys and directories that the Raft snapshot holds for etcd's v2 API. Quorate
    /// discards them.
    pub dropped_v2_keys: Vec<String>,
    /// Whether the `db` file's membership is wrong, so that a new checkpoint should replace the
    /// file.
    pub(crate) is_file_stale: bool,
}

/// One error that was found in the `members` bucket of a `db` file that etcd wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Correction {
    /// The `members` bucket listed this member as a learner, but the member is a voter.
    Voter(MemberId),
    /// The member is a learner, but the bucket wrongly listed it as a voter.
    Learner(MemberId),
    /// The `members` bucket listed a member that is not in the cluster.
    Zombie(MemberId),
    /// A current member was missing from the `members` bucket.
    Missing(MemberId),
    /// The bucket listed a member as removed, although the member is still in the cluster.
    NotRemoved(MemberId),
    /// The member's peer URLs in the `members` bucket were out of date. The second field holds the
    /// current URLs.
    PeerUrls(MemberId, Vec<String>),
    /// The name or the client URLs were out of date.
    Attributes(MemberId),
}

/// Rebuilds the membership by replaying `entries` on top of `base`, the Raft snapshot that precedes
/// them. Then compares the result with `stored`, the membership in the `db` file. Entries up to
/// index `commit` are known to be committed.
pub(crate) fn reconcile(
    stored: &UnverifiedMembership,
    base: &BaseSnapshot,
    entries: &[Entry],
    commit: Index,
) -> Result<Reconciled, RecoverError> {
    let has_history = match base.index {
        Index(0) => !entries.is_empty() || stored.index == Index(0),
        _ => !base.conf_state.voters.is_empty(),
    };
    if !has_history {
        return stored.without_history();
    }
    // Look for a log entry with the same index and term as the last entry applied to the `db` file.
    // If there is one, Raft's log matching property guarantees that the file was built from
    // `entries`.
    let logged = entries.iter().find(|entry| entry.index == stored.index.0);
    let is_covered = logged.is_some_and(|entry| entry.term == stored.term.0);
    let index = match is_covered {
        true => stored.index,
        false => stored.index.min(commit),
    };
    let (applied, later) = entries.split_at(entries.partition_point(|it| it.index <= index.0));

    let mut replay = MembershipReplay::new(stored, base, entries);
    applied.iter().for_each(|entry| replay.apply(entry));
    let membership = replay.membership.clone();
    let is_complete = index == stored.index;
    // `membership` was rebuilt by replaying the Raft log. It is known to be exact only if both
    // conditions hold:
    //
    // - etcd 3.5 or older wrote the files. etcd 3.6 generates its v2 store from the `members`
    //   bucket, so its v2 store repeats any errors in that bucket.
    // - The replay started from the v2 store or from the beginning of the Raft log.
    //
    // Otherwise, the code below decides whether to check `membership` against the `db` file.
    let is_exact = stored.is_legacy && (base.store.is_some() || base.index == Index(0));
    let needs_confirmation = if is_complete {
        !is_exact && applied.iter().any(|entry| conf_change(entry).is_some())
    } else {
        // The replay stopped before the `db` file's Raft index, so `membership` might be outdated.
        // If the WAL lacks the remaining entries, a follower will get them from its leader. A sole
        // voter has no leader to get them from, and would elect itself with the outdated
        // membership. For a sole voter, `membership` must therefore match the membership in the
        // `db` file.
        let last = entries.last().map_or(base.index.0, |entry| entry.index);
        last < stored.index.0 && membership.voters().count() == 1
    };
    if needs_confirmation {
        stored.confirm(&membership)?;
    }
    if let Some(member) = membership.members().find(|it| it.peer_urls.is_empty()) {
        return Err(conflict(format!(
            "member {:x} is in the Raft configuration, but no file has its peer URLs",
            member.id.0
        )));
    }

    // etcd 3.4 writes the `members` bucket before it advances its consistent index, so the bucket
    // may already include changes from the Raft entries after that index. Do not report a
    // difference that disappears once those later entries are replayed.
    let mut corrections = corrections(&stored.bucket, &membership);
    let is_file_stale = membership != stored.bucket || membership.conf_state() != stored.conf_state;
    if !corrections.is_empty() {
        later.iter().for_each(|entry| replay.apply(entry));
        let remaining = self::corrections(&stored.bucket, &replay.membership);
        corrections.retain(|correction| remaining.contains(correction));
    }
    let logged_term = applied.last().map_or(base.term, |entry| Term(entry.term));
    let keys = base.store.as_ref().map(|store| store.client_keys.clone());
    Ok(Reconciled {
        membership,
        index,
        term: match is_complete {
            true => logged_term,
            false => logged_term.max(stored.term),
        },
        report: Reconciliation {
            corrections,
            dropped_v2_keys: keys.unwrap_or_default(),
            is_file_stale,
        },
    })
}

impl UnverifiedMembership {
    /// Returns the membership records in `contents` if they need to be verified, and `None` if they
    /// can be trusted. They are trusted if both of these hold:
    ///
    /// - The file was written by Quorate, or by etcd 3.6 or newer.
    /// - The file's `members` bucket agrees with its `confState` key.
    pub(crate) fn from_contents(contents: &Contents) -> Option<Self> {
        let removed = contents.members_removed.clone();
        let stored = Self {
            bucket: Membership::restore(contents.members.clone(), removed),
            conf_state: sorted(&contents.conf_state),
            index: contents.consistent_index,
            term: contents.term,
            is_legacy: is_legacy(contents),
        };
        let bucket = &stored.bucket;
        let is_consistent = bucket.conf_state() == stored.conf_state
            && !bucket.members().any(|member| bucket.is_removed(member.id));
        (stored.is_legacy || !is_consistent).then_some(stored)
    }

    /// Returns the consistent index of the `db` file: the index of the last Raft entry applied to
    /// it.
    pub(crate) fn index(&self) -> Index {
        self.index
    }

    /// Determines the membership from the `db` file alone, when there is no Raft snapshot or log to
    /// replay.
    ///
    /// The file's `members` bucket can disagree with its `confState`. Only one disagreement can be
    /// fixed safely here: a learner in the bucket becomes a voter if `confState` lists it as one.
    /// That fix is correct even if `confState` is outdated, because a voter never becomes a learner
    /// again.
    fn without_history(&self) -> Result<Reconciled, RecoverError> {
        let mut members: Vec<_> = self.bucket.members().cloned().collect();
        for member in &mut members {
            member.is_learner &= !self.conf_state.voters.contains(&member.id.0);
        }
        let membership = with_removed(members, self.bucket.removed());
        let has_conf_state = !self.conf_state.voters.is_empty();
        if membership.conf_state() != self.conf_state && (has_conf_state || self.is_legacy) {
            return Err(conflict(format!(
                "the members bucket has {}, confState has {}, and the .snap file needed to resolve \
                 the conflict is missing or damaged",
                describe(&self.bucket.conf_state()),
                describe(&self.conf_state),
            )));
        }
        Ok(Reconciled {
            report: Reconciliation {
                corrections: corrections(&self.bucket, &membership),
                dropped_v2_keys: Vec::new(),
                is_file_stale: membership != self.bucket,
            },
            membership,
            index: self.index,
            term: self.term,
        })
    }

    /// Checks that `membership` has the same voters and learners as at least one of the two copies
    /// in the `db` file: the `members` bucket and `confState`.
    fn confirm(&self, membership: &Membership) -> Result<(), RecoverError> {
        let derived = membership.conf_state();
        if derived == self.conf_state || derived == self.bucket.conf_state() {
            return Ok(());
        }
        Err(conflict(format!(
            "replaying the WAL gives {}, but the members bucket has {} and confState has {}",
            describe(&derived),
            describe(&self.bucket.conf_state()),
            describe(&self.conf_state),
        )))
    }

    fn has_seen(&self, id: MemberId) -> bool {
        self.bucket.member(id).is_some()
            || self.bucket.is_removed(id)
            || self.conf_state.learners.contains(&id.0)
            || self.conf_state.voters.contains(&id.0)
    }
}

impl BaseSnapshot {
    /// Creates the base snapshot, which is the starting point for replaying the WAL's entries. The
    /// arguments come from a snapshot record in the WAL. Unlike a `.snap` file, that record does
    /// not contain etcd's v2 store, so `store` is `None`.
    pub(crate) fn new(index: Index, term: Term, conf_state: &ConfState) -> Self {
        Self {
            index,
            term,
            conf_state: sorted(conf_state),
            store: None,
        }
    }

    /// Creates the base snapshot, which is the Raft snapshot that precedes the entries in the WAL.
    /// `snapshot` comes from a `.snap` file or from a leader's snapshot message.
    pub(crate) fn from_snapshot(snapshot: &Snapshot) -> Self {
        let metadata = &snapshot.metadata;
        let (index, term) = (Index(metadata.index), Term(metadata.term));
        Self {
            store: snapshot.data.as_deref().and_then(V2Contents::decode),
            ..Self::new(index, term, &metadata.conf_state)
        }
    }
}

/// Rebuilds the cluster membership by replaying Raft entries that etcd wrote. The replay accepts a
/// conf change if and only if etcd accepted that change when it applied the entry.
struct MembershipReplay<'a> {
    stored: &'a UnverifiedMembership,
    membership: Membership,
    /// Learners that etcd wrongly lists as voters, because etcd's `member update` clears the
    /// `is_learner` flag. Raft still counts these members as learners, but etcd rejects requests to
    /// promote them.
    unpromotable: BTreeSet<MemberId>,
}

impl<'a> MembershipReplay<'a> {
    /// Starts replaying membership changes from the Raft snapshot `base`. The snapshot's
    /// `ConfState` determines which members exist and which of them are voters. Only their names
    /// and URLs come from elsewhere: from etcd's v2 store in the snapshot, or else from the
    /// `members` bucket.
    fn new(stored: &'a UnverifiedMembership, base: &BaseSnapshot, entries: &[Entry]) -> Self {
        let listed = base.store.as_ref().map_or(&[][..], |store| &store.members);
        let ConfState {
            voters, learners, ..
        } = &base.conf_state;
        let members = voters.iter().chain(learners).map(|&id| {
            let known = listed.iter().find(|member| member.id.0 == id);
            let known = known.or_else(|| stored.bucket.member(MemberId(id)));
            MemberRecord {
                id: MemberId(id),
                is_learner: learners.contains(&id),
                ..known.cloned().unwrap_or_default()
            }
        });
        let removed: Vec<_> = match &base.store {
            Some(store) => store.removed.clone(),
            None if base.index == Index(0) => Vec::new(),
            None => {
                // The `members_removed` bucket can be newer than the snapshot `base`. It can list a
                // member whose removal is in `entries`, and those entries have not been replayed
                // yet. Therefore, ignore a listed member if any conf change in `entries` refers to
                // that member.
                let changes = entries.iter().filter_map(conf_change);
                let changed: BTreeSet<_> = changes.map(|change| change.node_id).collect();
                let removed = stored.bucket.removed();
                removed.filter(|id| !changed.contains(&id.0)).collect()
            }
        };
        let unpromotable = listed
            .iter()
            .filter(|member| !member.is_learner && learners.contains(&member.id.0));
        Self {
            stored,
            membership: with_removed(members.collect(), removed.into_iter()),
            unpromotable: unpromotable.map(|member| member.id).collect(),
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let Some(change) = conf_change(entry) else {
            return v2::apply_publication(&mut self.membership, &entry.payload());
        };
        let id = MemberId(change.node_id);
        let is_promotion = change.kind() == Ok(ConfChangeType::ConfChangeAddNode);
        let was_promoted = self.stored.conf_state.voters.contains(&id.0);
        if is_promotion && self.unpromotable.contains(&id) && !was_promoted {
            return;
        }
        // Whether etcd accepted a new learner depends on its `--max-learners` flag, which no file
        // records. If the `db` file mentions the new member, etcd must have accepted that member,
        // so apply no limit. Otherwise assume the lowest possible limit, which is one learner.
        let learners_max = match self.stored.has_seen(id) {
            true => usize::MAX,
            false => 1,
        };
        let is_accepted = self.membership.apply(&change, learners_max).is_ok();
        let is_update = change.kind() == Ok(ConfChangeType::ConfChangeUpdateNode);
        if is_accepted && is_update && self.stored.is_legacy {
            self.unpromotable.insert(id);
        }
    }
}

impl State {
    /// Verifies a membership that was loaded from etcd's `db` file, because etcd can leave a wrong
    /// membership in that file. Rebuilds the membership from the Raft snapshot `base` and the log
    /// `entries`, and returns the corrections. Returns `None` if the membership needs no
    /// verification.
    pub(crate) fn reconcile(
        &mut self,
        base: &BaseSnapshot,
        entries: &[Entry],
        commit: Index,
    ) -> Result<Option<Reconciliation>, RecoverError> {
        let Some(stored) = &self.unverified else {
            return Ok(None);
        };
        let reconciled = reconcile(stored, base, entries, commit)?;
        self.unverified = None;
        self.membership = reconciled.membership;
        self.membership_index = Some(reconciled.index).filter(|index| *index < self.index);
        self.term = reconciled.term;
        Ok(Some(reconciled.report))
    }

    /// Returns the index of the last Raft entry that was applied to the cluster membership. In data
    /// that etcd wrote, this index can lag behind the store's applied index.
    pub(crate) fn membership_index(&self) -> Index {
        self.membership_index.unwrap_or(self.index)
    }

    /// Applies the committed entry at `index` to the membership only. The key-value store already
    /// reflects this entry: in data that etcd wrote, the store can be ahead of the membership.
    ///
    /// If the entry's payload, `data`, publishes a member's name and client URLs, this method
    /// applies them. If the entry is a conf change, the caller must apply the change.
    pub(crate) fn catch_up_membership(&mut self, index: Index, term: Term, data: Option<&Bytes>) {
        if let Some(data) = data {
            v2::apply_publication(&mut self.membership, data);
        }
        self.membership_index = Some(index).filter(|index| *index < self.index);
        if index == self.index {
            self.term = term;
        }
    }

    /// Like [`Self::catch_up_membership`], for all entries of a `snapshot` before this state.
    pub(crate) fn catch_up_membership_to(&mut self, snapshot: &Self) {
        if self.membership_index() < snapshot.index {
            self.membership = snapshot.membership.clone();
            self.membership_index = Some(snapshot.index);
        }
    }
}

impl fmt::Display for Correction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, description) = match self {
            Self::Voter(id) => (id, "is a voter, but was recorded as a learner"),
            Self::Learner(id) => (id, "is a learner, but was recorded as a voter"),
            Self::Zombie(id) => (id, "is not in the cluster, but was recorded as a member"),
            Self::Missing(id) => (id, "is in the cluster, but was not recorded"),
            Self::NotRemoved(id) => (id, "is in the cluster, but was recorded as removed"),
            Self::Attributes(id) => (id, "had an outdated name or client URLs"),
            Self::PeerUrls(id, urls) => {
                return write!(f, "member {:x} has moved to {}", id.0, urls.join(","));
            }
        };
        write!(f, "member {:x} {description}", id.0)
    }
}

fn corrections(bucket: &Membership, actual: &Membership) -> Vec<Correction> {
    let members = bucket.members().chain(actual.members());
    let ids: BTreeSet<_> = members.map(|member| member.id).collect();
    let mut found = Vec::new();
    for id in ids {
        let Some(member) = actual.member(id) else {
            found.push(Correction::Zombie(id));
            continue;
        };
        if bucket.is_removed(id) {
            found.push(Correction::NotRemoved(id));
        }
        let Some(recorded) = bucket.member(id) else {
            found.push(Correction::Missing(id));
            continue;
        };
        match (recorded.is_learner, member.is_learner) {
            (true, false) => found.push(Correction::Voter(id)),
            (false, true) => found.push(Correction::Learner(id)),
            _ => {}
        }
        if recorded.peer_urls != member.peer_urls {
            found.push(Correction::PeerUrls(id, member.peer_urls.clone()));
        }
        if (&recorded.name, &recorded.client_urls) != (&member.name, &member.client_urls) {
            found.push(Correction::Attributes(id));
        }
    }
    found
}

/// Builds a membership from the current `members` and the IDs of the `removed` members. If an ID
/// appears in both, the member counts as current.
fn with_removed(members: Vec<MemberRecord>, removed: impl Iterator<Item = MemberId>) -> Membership {
    let is_former_member = |id: &MemberId| members.iter().all(|member| member.id != *id);
    let removed = removed.filter(is_former_member).collect();
    Membership::restore(members, removed)
}

/// Returns whether etcd 3.5 or older could have written the file. Such a file normally has no
/// storage version, but keeps one if etcd started from a checkpoint that Quorate wrote.
pub(crate) fn is_legacy(contents: &Contents) -> bool {
    let cluster_version = contents.cluster_version.as_deref().and_then(major_minor);
    contents.storage_version.is_none() || matches!(cluster_version, Some((3, 4 | 5)))
}

/// Decodes the conf change in `entry`, or returns `None` if there is none.
pub(crate) fn conf_change(entry: &Entry) -> Option<ConfChange> {
    let is_change = entry.kind() == Ok(EntryType::EntryConfChange);
    is_change.then(|| ConfChange::decode(entry.payload()).ok())?
}

fn sorted(conf_state: &ConfState) -> ConfState {
    let mut sorted = ConfState::simple(conf_state.voters.clone(), conf_state.learners.clone());
    sorted.voters.sort_unstable();
    sorted.learners.sort_unstable();
    sorted
}

fn describe(conf_state: &ConfState) -> String {
    let ConfState {
        voters, learners, ..
    } = conf_state;
    format!("voters {voters:x?} and learners {learners:x?}")
}

fn conflict(evidence: String) -> RecoverError {
    RecoverError::Mismatch(format!(
        "cannot determine the membership: {evidence}. If the cluster has a quorum, remove this \
         member and add it again with an empty data directory. Otherwise start a new cluster from \
         a copy of member/snap/db: quorateutl snapshot restore --skip-hash-check"
    ))
}
