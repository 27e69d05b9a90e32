//! When members are compared, and what follows: the leader asks at fixed intervals, and has the alarm raised for those
//! whose data differ.
//!
//! Two comparisons, as in etcd: one of everything at the newest revision, one of the hashes that compactions left behind.
//! One goes on at a time. What the hashes mean is decided in [`crate::corruption`].
//!
//! ```text
//!   everything:   gather own + others' ─► linearizable read ─► gather own ─► compare
//!   compactions:  newest one not settled: gather others' ─► compare ─► all have it: settled
//!                                                              └─► not all: the one before it
//! ```

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::Node;
use super::waiting::ReadPurpose;
use crate::boundary::{GatheredHashes, Output};
use crate::corruption::{
    CompactionAgreement, Finding, InitialHash, PeerHash, compare_compaction, compare_with_leader,
};
use crate::mvcc::HashKv;
use crate::types::{MemberId, Revision, Ticket, Time};

/// The comparisons of this member.
#[derive(Debug)]
pub(super) struct CorruptionChecks {
    full_check_due: Time,
    compaction_check_due: Time,
    /// Names what is gathered; an answer to an earlier question means nothing.
    request_number: u64,
    stage: Stage,
    /// Compactions up to here are equal on all members.
    verified_revision: Revision,
}

#[derive(Debug)]
enum Stage {
    Idle,
    /// Everything: own hash and the others'.
    FirstHash,
    /// Everything: the read that makes this member's revision the newest.
    ReadIndex(InitialHash, Vec<PeerHash>),
    /// Everything: own hash again.
    SecondHash(InitialHash, Vec<PeerHash>),
    /// Compactions: the last of the list is asked for, the others are older.
    Compactions(Vec<HashKv>),
}

impl CorruptionChecks {
    pub(super) fn new(
        now: Time,
        full_interval: Duration,
        compaction_interval: Option<Duration>,
    ) -> Self {
        Self {
            full_check_due: match full_interval {
                Duration::ZERO => Time::NEVER,
                interval => now.after(interval),
            },
            compaction_check_due: compaction_interval
                .map_or(Time::NEVER, |interval| now.after(interval)),
            request_number: 0,
            stage: Stage::Idle,
            verified_revision: Revision(0),
        }
    }
}

impl Node {
    /// Begins a comparison whose time has come.
    pub(super) fn check_corruption_when_due(&mut self) {
        let checks = &mut self.corruption_checks;
        let is_idle = matches!(checks.stage, Stage::Idle);
        if checks.full_check_due <= self.now && is_idle {
            checks.full_check_due = self.now.after(self.config.corrupt_check_interval);
            if self.consensus.is_leader() {
                self.corruption_checks.stage = Stage::FirstHash;
                self.request_hashes(None, self.others());
            }
            return;
        }
        if checks.compaction_check_due <= self.now && is_idle {
            let interval = self.config.compact_hash_check_interval;
            checks.compaction_check_due = self.now.after(interval.expect("it was due"));
            if self.consensus.is_leader() {
                let verified_revision = checks.verified_revision;
                let mut hashes = self.state.store.view().compaction_hashes();
                hashes.retain(|hash| hash.hash_revision > verified_revision);
                hashes.sort_unstable_by_key(|hash| hash.hash_revision);
                self.request_compaction_hashes(hashes);
            }
        }
    }

    /// The shell has gathered what it was asked for.
    pub(super) fn on_hashes_gathered(&mut self, gathered: GatheredHashes) {
        if gathered.number != self.corruption_checks.request_number {
            return;
        }
        let stage = std::mem::replace(&mut self.corruption_checks.stage, Stage::Idle);
        match (stage, gathered.own) {
            (Stage::FirstHash, Some(Ok(own))) => {
                let ticket = Ticket(self.ids.take());
                self.reads
                    .enqueue(self.now, ticket, ReadPurpose::CorruptionCheck);
                let first = InitialHash {
                    hash: own.hash,
                    // Where no key is left the hashes of equal members may differ.
                    is_telling: self.view().is_hash_comparable_at(own.hash.hash_revision),
                };
                self.corruption_checks.stage = Stage::ReadIndex(first, gathered.peers);
            }
            (Stage::SecondHash(first, peers), Some(Ok(second))) => {
                let leader = self.config.member;
                let findings = compare_with_leader(leader, first, second, &peers);
                let corruption = findings.iter().find(|finding| finding.kind.is_corruption());
                if let Some(member) = corruption.map(|finding| finding.member) {
                    self.raise_corrupt(member);
                }
                self.report(findings);
            }
            (Stage::Compactions(hashes), _) => {
                self.check_compaction_hashes(hashes, &gathered.peers)
            }
            // The store could not be hashed: the next time will show.
            _ => {}
        }
    }

    /// The read of a comparison may go on. There is one at a time, and nothing else ends its stage.
    pub(super) fn on_corruption_read_confirmed(&mut self) {
        let stage = std::mem::replace(&mut self.corruption_checks.stage, Stage::Idle);
        if let Stage::ReadIndex(first, peers) = stage {
            self.corruption_checks.stage = Stage::SecondHash(first, peers);
            self.request_hashes(None, Vec::new());
        }
    }

    /// The read of a comparison waited for too long.
    pub(super) fn abort_corruption_check(&mut self) {
        self.corruption_checks.stage = Stage::Idle;
    }

    fn check_compaction_hashes(&mut self, mut hashes: Vec<HashKv>, peers: &[PeerHash]) {
        let own = hashes.pop().expect("one was asked for");
        match compare_compaction(self.config.member, own, peers) {
            CompactionAgreement::All if !peers.is_empty() => {
                let verified_revision = &mut self.corruption_checks.verified_revision;
                *verified_revision = own.hash_revision.max(*verified_revision);
            }
            CompactionAgreement::All | CompactionAgreement::Incomplete => {
                self.request_compaction_hashes(hashes)
            }
            CompactionAgreement::Broken(findings) => {
                for finding in &findings {
                    self.raise_corrupt(finding.member);
                }
                self.report(findings);
            }
        }
    }

    /// Asks the others for the newest of these.
    fn request_compaction_hashes(&mut self, hashes: Vec<HashKv>) {
        let others = self.others();
        match hashes.last() {
            Some(newest) if !others.is_empty() => {
                let revision = newest.hash_revision;
                self.corruption_checks.stage = Stage::Compactions(hashes);
                self.request_hashes(Some(revision), others);
            }
            _ => self.corruption_checks.stage = Stage::Idle,
        }
    }

    fn request_hashes(&mut self, revision: Option<Revision>, peers: Vec<MemberId>) {
        self.corruption_checks.request_number += 1;
        self.out.push(Output::GatherHashes {
            number: self.corruption_checks.request_number,
            revision,
            peers,
        });
    }

    fn report(&mut self, findings: Vec<Finding>) {
        if !findings.is_empty() {
            self.out.push(Output::Compared(findings));
        }
    }

    /// All members but this one, learners too, by id.
    fn others(&self) -> Vec<MemberId> {
        let members = self.state.membership.members().map(|member| member.id);
        members.filter(|id| *id != self.config.member).collect()
    }

    /// Zero is the whole cluster.
    fn raise_corrupt(&mut self, member: MemberId) {
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: member.0,
            alarm: pb::AlarmType::Corrupt as i32,
        };
        self.propose_internal(pb::InternalRaftRequest {
            alarm: Some(alarm),
            ..Default::default()
        });
    }
}
