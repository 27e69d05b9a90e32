//! Periodic corruption checks: the leader compares the members' hashes and raises the CORRUPT alarm
//! on a mismatch.
//!
//! As in etcd, there are two kinds of check:
//!
//! - A full check hashes all data at the latest revision. The leader collects its own hash and its
//!   peers' hashes, performs a linearizable read, hashes its store again and compares the results.
//! - A compaction check compares the hashes that the members computed while compacting. It starts
//!   with the newest compaction that is not verified yet, and moves to the previous compaction if
//!   some members have no hash.
//!
//! The alarm can name the wrong member. While it is active, a member that can rejoin its cluster
//! therefore runs a *self-check*, and stops if a quorum of voters agrees on another hash. As leader,
//! it clears the alarm once all members agree. The leader also compares hashes before another
//! member copies its data (see `agreement`).
//!
//! Only one check runs at a time. [`crate::decisions::corruption`] interprets the hashes.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::agreement::Agreement;
use crate::decisions::corruption::{
    CompactionAgreement, Finding, InitialHash, MemberHash, PeerHash, PeerHashError,
    compare_compaction, compare_with_leader, find_divergence,
};
use crate::machine::node::context::Context;
use crate::machine::node::reads::ReadPurpose;
use crate::primitives::types::{MemberId, Revision, Term, Ticket, Time};
use crate::protocol::interface::{GatheredHashes, InFlight, Output, StopReason};
use crate::store::mvcc::HashKv;

/// The schedule and progress of the periodic corruption checks.
#[derive(Debug)]
pub(in crate::machine::node) struct CorruptionChecks {
    full_check_due: Time,
    compaction_check_due: Time,
    /// The sequence number of the latest hash request. Responses to earlier requests are ignored.
    request_number: u64,
    stage: Stage,
    /// The revision of the latest compaction whose hash matched on all members.
    verified_revision: Revision,
    /// The time of the next self-check and the number of earlier ones during this alarm. `None` if
    /// self-checks are disabled.
    self_check: Option<(Time, u32)>,
    /// A peer whose hash differed at startup, until a CORRUPT alarm is active.
    disputed_by: Option<MemberId>,
    /// This member's hash, while the peers are asked again for a hash that is not cached.
    own_hash: Option<MemberHash>,
    pub(in crate::machine::node) agreement: Agreement,
}

#[derive(Debug)]
enum Stage {
    Idle,
    /// The first stage of a full corruption check, which hashes all data. The check is waiting for
    /// this member's hash and the peers' hashes.
    FirstHash,
    /// The full corruption check, which hashes all data, is waiting for a linearizable read. The
    /// read brings this member up to date before it hashes its store again.
    ReadIndex(InitialHash, Vec<PeerHash>),
    /// The full corruption check is waiting for this member to hash its store a second time, after
    /// the linearizable read.
    SecondHash(InitialHash, Vec<PeerHash>),
    /// The check that compares compaction hashes is waiting for the peers to respond. The vector
    /// holds this member's hash for each compaction that has not been verified yet, oldest first.
    /// The peers were asked only for the last compaction in the vector.
    Compactions(Vec<HashKv>),
    /// The self-check is waiting for this member's hash and the voters' hashes.
    SelfCheck,
    /// The leader of this term is waiting for the hashes that `agreement` needs.
    Agreement(Term),
}

impl CorruptionChecks {
    pub(in crate::machine::node) fn new(cx: &Context) -> Self {
        let after =
            |interval: Option<Duration>| interval.map_or(Time::NEVER, |it| cx.now.after(it));
        let full_interval = Some(cx.config.corrupt_check_interval).filter(|it| !it.is_zero());
        Self {
            full_check_due: after(full_interval),
            compaction_check_due: after(cx.config.compact_hash_check_interval),
            request_number: 0,
            stage: Stage::Idle,
            verified_revision: Revision(0),
            self_check: cx.config.auto_rejoin.then_some((Time(0), 0)),
            disputed_by: None,
            own_hash: None,
            agreement: Agreement::default(),
        }
    }

    pub(in crate::machine::node) fn on_dispute(&mut self, peer: MemberId) {
        self.self_check = Some((Time(0), 0));
        self.disputed_by = Some(peer);
    }

    /// Returns whether a snapshot could spread corruption, after which a self-check would stop a
    /// correct member.
    pub(in crate::machine::node) fn must_withhold_snapshots(&mut self, cx: &Context) -> bool {
        self.self_check.is_some()
            && cx.state.has_alarm(pb::AlarmType::Corrupt)
            && (self.agreement.poll(cx))
                .is_none_or(|it| !it.is_confirmed && !it.different.is_empty())
    }

    /// Returns whether to start a self-check now. Each one hashes all data on every voter, so their
    /// interval doubles while the alarm stays active.
    fn is_self_check_due(&mut self, cx: &mut Context) -> bool {
        let Some((due, count)) = &mut self.self_check else {
            return false;
        };
        let (has_alarm, timeout) = (
            cx.state.has_alarm(pb::AlarmType::Corrupt),
            cx.config.election_timeout(),
        );
        if !has_alarm && self.disputed_by.is_none() {
            *due = cx.now;
            *count = 0;
            return false;
        }
        self.disputed_by.take_if(|_| has_alarm);
        if cx.now < *due {
            return false;
        }
        if let Some(peer) = self.disputed_by {
            cx.raise_alarm(peer, pb::AlarmType::Corrupt);
            *due = cx.now.after(timeout);
            return false;
        }
        *due = cx.now.after(timeout * (2 << (*count).min(8)));
        *count += 1;
        true
    }

    /// Starts a corruption check if one is due and this member is the leader. If both are due, the
    /// one that has waited longer starts. Otherwise, a full check that takes longer than its
    /// interval, for example because a peer times out, would starve the compaction check.
    pub(in crate::machine::node) fn start_when_due(&mut self, cx: &mut Context) {
        if !matches!(self.stage, Stage::Idle) {
            return;
        }
        if self.is_self_check_due(cx) {
            self.stage = Stage::SelfCheck;
            self.request_hashes(cx, None, other_members(cx));
        } else if self.agreement.is_wanted(cx) {
            self.stage = Stage::Agreement(cx.consensus.term());
            let revision = self.agreement.earlier.map(|it| it.hash.hash_revision);
            self.request_hashes(cx, revision, other_members(cx));
        } else if self.full_check_due <= cx.now.min(self.compaction_check_due) {
            self.full_check_due = cx.now.after(cx.config.corrupt_check_interval);
            if cx.consensus.is_leader() {
                self.stage = Stage::FirstHash;
                self.request_hashes(cx, None, other_members(cx));
            }
        } else if self.compaction_check_due <= cx.now {
            let interval = cx.config.compact_hash_check_interval;
            self.compaction_check_due = cx.now.after(interval.expect("the check is enabled"));
            if cx.consensus.is_leader() {
                let mut hashes = cx.state.store.view().compaction_hashes();
                hashes.retain(|hash| hash.hash_revision > self.verified_revision);
                hashes.sort_unstable_by_key(|hash| hash.hash_revision);
                self.request_compaction_hashes(cx, hashes);
            }
        }
    }

    /// Advances the running corruption check with the hashes that the driver (the code that
    /// performs this node's I/O) has collected.
    pub(in crate::machine::node) fn on_hashes(
        &mut self,
        cx: &mut Context,
        mut gathered: GatheredHashes,
    ) {
        if gathered.number != self.request_number || self.bypass_cached_hashes(cx, &mut gathered) {
            return;
        }
        let stage = std::mem::replace(&mut self.stage, Stage::Idle);
        match (stage, gathered.own) {
            (Stage::FirstHash, Some(Ok(own))) => {
                let ticket = Ticket(cx.ids.take());
                cx.reads
                    .enqueue(cx.now, ticket, ReadPurpose::CorruptionCheck);
                let view = cx.state.store.view();
                let first = InitialHash {
                    hash: own.hash,
                    // If the store is empty at the hashed revision, the hash depends on whether the
                    // member has run a compaction. Even healthy members can then have different
                    // hashes, so the hashes must not be compared.
                    is_telling: view.is_hash_comparable_at(own.hash.hash_revision),
                };
                self.stage = Stage::ReadIndex(first, gathered.peers);
            }
            (Stage::SecondHash(first, peers), Some(Ok(second))) => {
                let leader = cx.config.member;
                let findings = compare_with_leader(leader, first, second, &peers);
                if let Some(finding) = findings.iter().find(|it| it.kind.is_corruption()) {
                    cx.raise_alarm(finding.member, pb::AlarmType::Corrupt);
                }
                report(cx, findings);
            }
            (Stage::Compactions(hashes), _) => {
                self.compare_compactions(cx, hashes, &gathered.peers)
            }
            (Stage::SelfCheck, Some(Ok(own))) => finish_self_check(cx, own, &gathered.peers),
            (Stage::Agreement(term), own) if term == cx.consensus.term() => {
                let own = own.map_or(self.agreement.earlier, Result::ok);
                self.agreement.on_hashes(cx, own, &gathered.peers);
                if let Some(own) = own.filter(|_| self.self_check.is_some()) {
                    finish_self_check(cx, own, &gathered.peers);
                }
            }
            // Hashing the local store failed. The next scheduled check retries.
            _ => {}
        }
    }

    /// Returns whether the peers are asked again, because their hashes cannot be compared.
    ///
    /// For the revision of a compaction, a peer returns the hash that it cached, which has the
    /// previous compact revision. An idle store stays at that revision, so waiting would block a
    /// repair until the next write. A request for revision 0 is never served from the cache.
    fn bypass_cached_hashes(&mut self, cx: &mut Context, gathered: &mut GatheredHashes) -> bool {
        if let Some(own) = self.own_hash.take() {
            gathered.own = Some(Ok(own));
            for peer in &mut gathered.peers {
                if peer
                    .answer
                    .as_ref()
                    .is_ok_and(|it| it.hash.hash_revision != own.hash.hash_revision)
                {
                    peer.answer = Err(PeerHashError::NoAnswer(
                        "the peer is at another revision".to_owned(),
                    ));
                }
            }
        } else if let (Stage::SelfCheck | Stage::Agreement(_), Some(Ok(own))) =
            (&self.stage, &gathered.own)
            && own.hash.compact_revision == own.hash.hash_revision
        {
            // A diverged member can miss the later writes, so that only the cached hashes compare.
            let mut cached = cx.state.store.view().compaction_hashes();
            cached.retain(|it| it.hash_revision == own.hash.hash_revision);
            if let Some(cached) = cached.last().filter(|_| self.self_check.is_some()) {
                stop_if_outvoted(cx, *cached, &gathered.peers);
            }
            self.own_hash = Some(*own);
            self.request_hashes(cx, Some(Revision(0)), other_members(cx));
        }
        self.own_hash.is_some()
    }

    /// Requests a second hash of the local store. A full corruption check hashes the store,
    /// performs a linearizable read and then hashes the store again. This method is called when
    /// that read completes.
    pub(in crate::machine::node) fn on_read_confirmed(&mut self, cx: &mut Context) {
        let stage = std::mem::replace(&mut self.stage, Stage::Idle);
        if let Stage::ReadIndex(first, peers) = stage {
            self.stage = Stage::SecondHash(first, peers);
            self.request_hashes(cx, None, Vec::new());
        }
    }

    /// Abandons the running corruption check, because the check's linearizable read timed out. Only
    /// the check that hashes the whole store makes such a read.
    pub(in crate::machine::node) fn on_read_timeout(&mut self) {
        self.stage = Stage::Idle;
    }

    fn compare_compactions(
        &mut self,
        cx: &mut Context,
        mut hashes: Vec<HashKv>,
        peers: &[PeerHash],
    ) {
        let own = hashes.pop().expect("a compaction hash was requested");
        match compare_compaction(cx.config.member, own, peers) {
            CompactionAgreement::All if !peers.is_empty() => {
                self.verified_revision = self.verified_revision.max(own.hash_revision);
            }
            CompactionAgreement::All | CompactionAgreement::Incomplete => {
                self.request_compaction_hashes(cx, hashes)
            }
            CompactionAgreement::Broken(findings) => {
                for finding in &findings {
                    cx.raise_alarm(finding.member, pb::AlarmType::Corrupt);
                }
                report(cx, findings);
            }
        }
    }

    /// `hashes` holds this member's hash for each compaction to check, oldest first. Requests the
    /// peers' hashes at the revision of the newest one. If `hashes` is empty or there are no peers,
    /// ends the corruption check instead.
    fn request_compaction_hashes(&mut self, cx: &mut Context, hashes: Vec<HashKv>) {
        let others = other_members(cx);
        match hashes.last() {
            Some(newest) if !others.is_empty() => {
                let revision = newest.hash_revision;
                self.stage = Stage::Compactions(hashes);
                self.request_hashes(cx, Some(revision), others);
            }
            _ => self.stage = Stage::Idle,
        }
    }

    fn request_hashes(
        &mut self,
        cx: &mut Context,
        revision: Option<Revision>,
        peers: Vec<MemberId>,
    ) {
        self.request_number += 1;
        cx.out.push(Output::GatherHashes {
            number: self.request_number,
            revision,
            peers,
        });
    }

    pub(in crate::machine::node) fn check(&self, cx: &Context, in_flight: &InFlight) {
        let awaits_read = matches!(self.stage, Stage::ReadIndex(..));
        let awaits_hashes = !awaits_read && !matches!(self.stage, Stage::Idle);
        assert_eq!(
            awaits_hashes.then_some(self.request_number),
            in_flight.hash_request,
            "awaited_hashes_are_in_flight"
        );
        let reads = cx.reads.tickets(ReadPurpose::CorruptionCheck).len();
        assert_eq!(
            reads,
            usize::from(awaits_read),
            "corruption_check_has_its_read"
        );
        assert!(
            awaits_hashes || self.own_hash.is_none(),
            "own_hash_ends_with_its_check"
        );
        let interval = cx.config.corrupt_check_interval;
        assert!(
            interval.is_zero() || self.full_check_due <= cx.now.after(interval),
            "full_check_is_scheduled"
        );
        let interval = cx.config.compact_hash_check_interval;
        assert!(
            interval.is_none_or(|it| self.compaction_check_due <= cx.now.after(it)),
            "compaction_check_is_scheduled"
        );
    }
}

/// Stops this member if the voters outvote it. The leader clears the alarm once all members agree,
/// because the diverged member can also be repaired by a snapshot or lose its disk.
fn finish_self_check(cx: &mut Context, own: MemberHash, peers: &[PeerHash]) {
    let view = cx.state.store.view();
    if view.is_hash_comparable_at(own.hash.hash_revision) {
        stop_if_outvoted(cx, own.hash, peers);
    }
    if cx.consensus.is_leader() && peers.iter().all(|peer| peer.answer == Ok(own)) {
        for member in corrupt_members(cx) {
            cx.clear_alarm(member, pb::AlarmType::Corrupt);
        }
    }
}

fn stop_if_outvoted(cx: &mut Context, own: HashKv, peers: &[PeerHash]) {
    let voters: Vec<_> = cx.state.membership.voters().map(|it| it.id).collect();
    if let Some(cause) = find_divergence(own, peers, &voters) {
        cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
    }
}

/// Returns the members that the active CORRUPT alarms name.
pub(in crate::machine::node) fn corrupt_members(cx: &Context) -> Vec<MemberId> {
    let alarms = cx.state.alarms.iter();
    let corrupt = alarms.filter(|(_, kind)| *kind == pb::AlarmType::Corrupt as i32);
    corrupt.map(|(member, _)| MemberId(*member)).collect()
}

fn report(cx: &mut Context, findings: Vec<Finding>) {
    if !findings.is_empty() {
        cx.out.push(Output::Compared(findings));
    }
}

/// Returns the IDs of all other members, including learners, ascending.
fn other_members(cx: &Context) -> Vec<MemberId> {
    let members = cx.state.membership.members().map(|member| member.id);
    members.filter(|id| *id != cx.config.member).collect()
}
