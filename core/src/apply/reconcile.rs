//! Rebuilds the cluster membership when Quorate starts from a `db` file that etcd wrote.
//!
//! etcd 3.5 and older never read the `members` bucket. They rebuild the membership at every start
//! from the last Raft snapshot and the conf changes after it, so errors in the bucket go unnoticed
//! (see `docs/guides/migrate.md`) and survive upgrades. The `confState` key is also unreliable: a
//! snapshot restore leaves the old cluster's value in place, and 3.4 does not write the key.
//!
//! The data directory of such a version can have other irregularities:
//!
//! - The WAL contains conf changes that etcd rejected when it applied them.
//! - The `db` file records no term.
//! - The consistent index is behind the applied entries, or ahead of the commit index or the WAL.
//!
//! [`reconcile`] rebuilds the membership the way those versions do. Its inputs are replicated, so
//! every member gets the same result. If the files do not prove which members are voters, it
//! returns an error instead of guessing.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, Snapshot};

use super::{RecoverError, State, v2};
use crate::checkpoint::snap::V2Contents;
use crate::checkpoint::{Contents, MemberRecord};
use crate::member::Membership;
use crate::member::version::major_minor;
use crate::types::{Index, MemberId, Term};

/// The cluster membership in a `db` file that etcd wrote: the `members` bucket and the `confState`
/// key. Both can be wrong, because some etcd versions do not keep them accurate.
#[derive(Clone, Debug)]
pub(crate) struct UnverifiedMembership {
    bucket: Membership,
    /// The file's `confState` key, or empty if the key is missing.
    conf_state: ConfState,
    index: Index,
    term: Term,
    /// Whether the `db` file could have been written by etcd 3.5 or older.
    is_legacy: bool,
}

/// The Raft snapshot from which the entries in the WAL continue.
#[derive(Clone, Debug, Default)]
pub(crate) struct BaseSnapshot {
    index: Index,
    term: Term,
    /// The voters and learners at the snapshot. Empty at index 0, or if unknown.
    conf_state: ConfState,
    store: Option<V2Contents>,
}

/// The membership rebuilt from the Raft snapshot and the entries after it.
#[derive(Debug)]
pub(crate) struct Reconciled {
    pub(crate) membership: Membership,
    /// The index of the last entry that `membership` reflects. This is lower than the consistent
    /// index in the `db` file if etcd applied entries before its WAL recorded them as committed.
    pub(crate) index: Index,
    /// The term of the last entry that was applied to the `db` file (the entry at its consistent
    /// index). If the WAL does not give the exact term, this is the highest term that is known up
    /// to that entry.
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
    /// A voter was recorded as a learner.
    Voter(MemberId),
    /// A learner was recorded as a voter.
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

/// Rebuilds the membership by replaying `entries` on top of the snapshot `base`, and compares the
/// result with `stored`, the membership in the `db` file. Entries up to `commit` are known to be
/// committed.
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
    // If the log has an entry with the `db` file's index and term, then by Raft's log matching
    // property the file was built from these entries.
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
    // The replayed membership is known to be exact only for the files of etcd 3.5 or older, and
    // only if the replay starts from the v2 store or from the beginning of the Raft log. An inexact
    // result may need to be confirmed against the `db` file. The v2 store of etcd 3.6 is not
    // trusted, because it is generated from the `members` bucket and repeats that bucket's errors.
    let is_exact = stored.is_legacy && (base.store.is_some() || base.index == Index(0));
    let needs_confirmation = if is_complete {
        !is_exact && applied.iter().any(|entry| conf_change(entry).is_some())
    } else {
        // The replay did not reach the `db` file's index, so `membership` may be outdated. If the
        // WAL lacks the remaining entries, a follower will get them from its leader. A sole voter,
        // however, would elect itself with this membership, so in that case the `db` file must
        // confirm it.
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
        // Detect a file from etcd 3.5 or older by its cluster version as well as by a missing
        // storage version. If such an etcd ran on a checkpoint that Quorate wrote, the file still
        // has Quorate's storage version.
        let cluster_version = contents.cluster_version.as_deref().and_then(major_minor);
        let stored = Self {
            bucket: Membership::restore(contents.members.clone(), removed),
            conf_state: sorted(&contents.conf_state),
            index: contents.consistent_index,
            term: contents.term,
            is_legacy: contents.storage_version.is_none()
                || matches!(cluster_version, Some((3, 4 | 5))),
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
    /// The only safe correction is then to promote a learner that `confState` lists as a voter.
    /// Promotions cannot be undone, so that member is a voter even if `confState` is outdated.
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
    /// Creates the snapshot from which the WAL's entries continue, using a snapshot record in the
    /// WAL. Unlike a `.snap` file, such a record does not contain etcd's v2 store.
    pub(crate) fn new(index: Index, term: Term, conf_state: &ConfState) -> Self {
        Self {
            index,
            term,
            conf_state: sorted(conf_state),
            store: None,
        }
    }

    /// Creates the base snapshot, from which the entries in the WAL continue. `snapshot` comes from
    /// a `.snap` file or from a leader's snapshot message.
    pub(crate) fn from_snapshot(snapshot: &Snapshot) -> Self {
        let metadata = &snapshot.metadata;
        let (index, term) = (Index(metadata.index), Term(metadata.term));
        Self {
            store: snapshot.data.as_deref().and_then(V2Contents::decode),
            ..Self::new(index, term, &metadata.conf_state)
        }
    }
}

/// Rebuilds the cluster membership by replaying Raft entries. The replay accepts exactly those conf
/// changes that etcd accepted.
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
    /// `ConfState` determines which members exist and which of them are voters. The v2 store and
    /// the `members` bucket supply only the members' names and URLs.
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
                // The `members_removed` bucket can be ahead of `base`: it can list members that are
                // removed by `entries`, which have not been replayed yet. So ignore a listed member
                // if any conf change in `entries` refers to that member.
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
        // No file records etcd's `--max-learners` flag, so infer whether etcd accepted a new
        // learner. If the `db` file mentions the member, it was accepted. Otherwise assume the
        // lowest possible limit, which is one.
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
    /// If the membership was loaded from a `db` file that etcd wrote, where it can be wrong,
    /// rebuilds it from the Raft snapshot `base` and the log `entries`. Returns the differences
    /// that were corrected, or `None` if the membership did not need this check.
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

    /// Returns the index of the last entry that the membership reflects.
    pub(crate) fn membership_index(&self) -> Index {
        self.membership_index.unwrap_or(self.index)
    }

    /// Advances the membership to the committed entry at `index`. The membership can lag behind the
    /// key-value store in data that etcd wrote, so the store already includes this entry.
    ///
    /// If `data` publishes a member's name and client URLs, this method applies them. If the entry
    /// is a conf change, the caller must apply it.
    pub(crate) fn catch_up_membership(&mut self, index: Index, term: Term, data: Option<&Bytes>) {
        if let Some(data) = data {
            v2::apply_publication(&mut self.membership, data);
        }
        self.membership_index = Some(index).filter(|index| *index < self.index);
        if index == self.index {
            self.term = term;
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

/// Builds a membership from `members` and `removed`, ignoring removed IDs that are current members.
fn with_removed(members: Vec<MemberRecord>, removed: impl Iterator<Item = MemberId>) -> Membership {
    let is_former_member = |id: &MemberId| members.iter().all(|member| member.id != *id);
    let removed = removed.filter(is_former_member).collect();
    Membership::restore(members, removed)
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
