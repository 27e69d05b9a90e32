//! Periodic corruption checks: the leader compares the members' hashes and raises the CORRUPT alarm
//! on a mismatch.
//!
//! As in etcd, a full check hashes all data at the latest revision, and a compaction check compares
//! the hashes computed during compactions. Only one check runs at a time. [`crate::corruption`]
//! interprets the hashes.
//!
//! ```text
//!   full:        own and peer hashes ─► linearizable read ─► own hash again ─► compare
//!   compaction:  peer hashes of newest unverified ─► compare ─► all present: verified
//!                                                       └─► some missing: try the previous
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

/// The schedule and progress of the periodic corruption checks.
#[derive(Debug)]
pub(super) struct CorruptionChecks {
    full_check_due: Time,
    compaction_check_due: Time,
    /// The sequence number of the latest hash request. Responses to earlier requests are ignored.
    request_number: u64,
    stage: Stage,
    /// The revision of the latest compaction whose hash matched on all members.
    verified_revision: Revision,
}

#[derive(Debug)]
enum Stage {
    Idle,
    /// Full check: waiting for the local and peer hashes.
    FirstHash,
    /// Full check: waiting for a linearizable read, which brings this member up to date.
    ReadIndex(InitialHash, Vec<PeerHash>),
    /// Full check: waiting for the second local hash.
    SecondHash(InitialHash, Vec<PeerHash>),
    /// Compaction check: holds the unverified local hashes, oldest first, while peers are queried
    /// for the last.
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
    /// Starts a corruption check if one is due and this member is the leader.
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
            checks.compaction_check_due = self
                .now
                .after(interval.expect("a check is only due if it has an interval"));
            if self.consensus.is_leader() {
                let verified_revision = checks.verified_revision;
                let mut hashes = self.state.store.view().compaction_hashes();
                hashes.retain(|hash| hash.hash_revision > verified_revision);
                hashes.sort_unstable_by_key(|hash| hash.hash_revision);
                self.request_compaction_hashes(hashes);
            }
        }
    }

    /// Advances the running corruption check with the hashes that the driver collected.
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
                    // At a revision without live keys, the hashes of healthy members may differ.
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
            // Hashing the local store failed. The next scheduled check retries.
            _ => {}
        }
    }

    /// Requests the second local hash once the full check's linearizable read has completed.
    pub(super) fn on_corruption_read_confirmed(&mut self) {
        let stage = std::mem::replace(&mut self.corruption_checks.stage, Stage::Idle);
        if let Stage::ReadIndex(first, peers) = stage {
            self.corruption_checks.stage = Stage::SecondHash(first, peers);
            self.request_hashes(None, Vec::new());
        }
    }

    /// Abandons the full check after its linearizable read timed out.
    pub(super) fn abort_corruption_check(&mut self) {
        self.corruption_checks.stage = Stage::Idle;
    }

    fn check_compaction_hashes(&mut self, mut hashes: Vec<HashKv>, peers: &[PeerHash]) {
        let own = hashes.pop().expect("a compaction hash was requested");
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

    /// Queries the peers for the newest compaction in `hashes`, or ends the check if none is left.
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

    /// Returns the IDs of all other members, including learners, ascending.
    fn others(&self) -> Vec<MemberId> {
        let members = self.state.membership.members().map(|member| member.id);
        members.filter(|id| *id != self.config.member).collect()
    }

    /// Proposes a CORRUPT alarm for `member`. ID zero means the whole cluster.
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
