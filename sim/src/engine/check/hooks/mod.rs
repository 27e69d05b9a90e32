//! Connects the simulation to the pure checkers in the parent module.
//!
//! [`Checkers`] owns the reference model and all checker state. It can read the state of the
//! simulated machines, but never changes that state and never schedules an event.

mod auth;
mod coverage;
mod detection;
mod durable;
mod quota;
mod reads;
mod responses;
mod steps;
mod timeliness;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::decisions::corruption::{Finding, MemberHash, PeerHash};
use quorate_core::primitives::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use crate::engine::check::client::{Condition, Contract};
use crate::engine::check::corruption::Corruption;
use crate::engine::check::history::{self, Recorder as HistoryRecorder, TamperVerdict};
use crate::engine::check::lease::Leases;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::lock::{LockAcquisition, Locks};
use crate::engine::check::metadata::Metadata;
use crate::engine::check::outcome::Checked;
use crate::engine::check::purging::CheckpointIndexes;
use crate::engine::check::raft::Raft;
use crate::engine::check::scrubbing::Scrubbing;
use crate::engine::check::snapshot::CheckpointChecker;
use crate::engine::check::state::Hashes;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, exemptions, show};
use crate::engine::clients::workload::call::Call;
use crate::engine::clients::workload::client::ClientResult;
use crate::engine::world::machine::{Machine, Machines};
use crate::engine::world::recorder::Recorder;
use crate::engine::world::setup::{RETRY_NS, Setup};
use crate::engine::world::trace_event::MemberEvent;
use crate::oracle::model::Model;
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record;
use coverage::Coverage;
use timeliness::Timeliness;

/// The reference model and the checkers of a run.
pub(crate) struct Checkers {
    /// A copy of the settings with which the run started.
    setup: Setup,
    pub(crate) facts: Facts,
    pub(crate) coverage: Coverage,
    pub(crate) raft: Raft,
    pub(crate) ledger: Ledger,
    pub(crate) checkpoints: CheckpointIndexes,
    pub(crate) corruption: Corruption,
    pub(crate) leases: Leases,
    pub(crate) history: HistoryRecorder,
    /// Whether the storage quota is ignored, so that writes are not rejected for lack of space.
    /// This is set while the run tests corruption detection. In that phase, the CORRUPT alarm must
    /// be raised, and writes must then be rejected because of that alarm.
    pub(crate) is_quota_bypassed: bool,
    pub(crate) contract: Contract,
    /// Each member's latest shortage, and the time by which its alarm must have ended.
    shortages: BTreeMap<MemberId, (Condition, u64)>,
    /// The members with an alarm for the quota, and whether only an operator may clear it.
    quota_alarms: BTreeMap<MemberId, bool>,
    /// The largest size of any store so far, in runs with finite volumes.
    pub(crate) data_bytes_max: u64,
    pub(crate) timeliness: Timeliness,
    hashes: Hashes,
    metadata: Metadata,
    /// The members that have loaded a checkpoint or snapshot and have not been audited since.
    unaudited: BTreeSet<MemberId>,
    snapshots: CheckpointChecker,
    locks: Locks,
    scrubbing: Scrubbing,
    /// The members that applied a write while over their storage quota, and that must still raise
    /// the NOSPACE alarm.
    owes_alarm: BTreeSet<MemberId>,
    /// Randomness for choosing when the expensive checks run.
    audit_stream: Stream,
    /// Randomness for choosing which checkpoints are read back and verified.
    checkpoint_audit_stream: Stream,
}

impl Checkers {
    pub(crate) fn new(setup: &Setup) -> Self {
        let ids: Vec<_> = setup.initial_members.iter().map(|it| it.id).collect();
        let options = &setup.options;
        // etcd's rule. With the core's own value, the model could not tell a wrong one.
        let shortest = options.tick * (3 * options.election_ticks / 2);
        let ttl_min = shortest.as_nanos().div_ceil(1_000_000_000) as i64;
        Self {
            setup: setup.clone(),
            facts: Facts::new(),
            coverage: Coverage::default(),
            raft: Raft::new(&ids, ids.len() as u64),
            ledger: Ledger::new(Model::new(ttl_min)),
            checkpoints: CheckpointIndexes::default(),
            corruption: Corruption::default(),
            leases: lease_checker(setup),
            history: HistoryRecorder::default(),
            is_quota_bypassed: false,
            contract: Contract::new(setup.election_ns(), 2 * setup.election_ns() + RETRY_NS),
            shortages: BTreeMap::new(),
            quota_alarms: BTreeMap::new(),
            data_bytes_max: 0,
            timeliness: Timeliness::new(setup),
            hashes: Hashes::default(),
            metadata: Metadata::default(),
            unaudited: BTreeSet::new(),
            snapshots: CheckpointChecker::default(),
            locks: Locks::default(),
            scrubbing: Scrubbing::default(),
            owes_alarm: BTreeSet::new(),
            audit_stream: Stream::new(setup.seed, Purpose::Audit, 0),
            checkpoint_audit_stream: Stream::new(setup.seed, Purpose::Audit, 2),
        }
    }

    /// Counts one check of `property`. If `holds` is false, returns a violation with the message
    /// that `detail` produces.
    pub(crate) fn expect(
        &mut self,
        symptom: impl Into<Symptom>,
        holds: bool,
        detail: impl FnOnce() -> String,
    ) -> Checked {
        self.facts.check(symptom, holds, detail)
    }

    /// Counts one check of `property` that has passed.
    pub(crate) fn pass(&mut self, property: &'static str) {
        let _always_ok = self.expect(property, true, String::new);
    }

    fn count(&mut self, kind: &'static str) {
        self.coverage.count(kind);
    }

    /// Returns whether to skip a check of the member's data, because a fault has altered that data.
    pub(crate) fn exempts_altered(&mut self, member: MemberId) -> bool {
        self.coverage
            .exempts(self.corruption.is_altered(member), exemptions::DAMAGED_DATA)
    }

    /// Returns the member that acts as leader in the highest term, if any.
    pub(crate) fn leader(&self, machines: &Machines) -> Option<MemberId> {
        let term = |member: &MemberId| self.raft.position(*member).term;
        self.leaders(machines).max_by_key(term)
    }

    /// Returns all running members that act as leader, including deposed leaders that have not seen
    /// the new term yet.
    fn leaders(&self, machines: &Machines) -> impl Iterator<Item = MemberId> {
        let leads = |(member, machine): &(&MemberId, &Machine)| {
            machine.process.is_some() && self.raft.position(**member).leads
        };
        machines.iter().filter(leads).map(|(member, _)| *member)
    }

    /// Returns the number of voters in the committed membership.
    pub(crate) fn voter_count(&self) -> usize {
        self.raft.history.last().voters.len()
    }

    /// Returns whether `member` is absent from the committed membership.
    pub(crate) fn is_removed(&self, member: MemberId) -> bool {
        !self.raft.history.last().contains(member)
    }

    /// Returns whether the members in `healed`, which no longer have faults, form a quorum. They
    /// must form a quorum in every Raft configuration that any member in `healed` could still be
    /// using.
    ///
    /// Several configurations can be in use, because a membership change takes effect on a member
    /// only when that member applies it. A lagging member still campaigns under the old
    /// configuration, so it does not count the vote of a newly promoted voter.
    pub(crate) fn has_quorum(&self, machines: &Machines, healed: &BTreeSet<MemberId>) -> bool {
        let oldest = healed.iter().map(|member| {
            let machine = &machines[member];
            // A restarting member begins with the configuration in its checkpoint.
            match &machine.process {
                Some(process) => process.node.applied().0,
                None => machine.checkpoint_index,
            }
        });
        let mut configurations = self.raft.history.since(oldest.min().unwrap_or(0));
        configurations.all(|members| members.have_quorum(|it| healed.contains(&it)))
    }

    /// Clears the checkers' record of a member's in-memory state, because the member's process has
    /// exited.
    pub(crate) fn on_exit(&mut self, member: MemberId) {
        self.raft.on_stop(member);
        self.timeliness.on_exit();
        self.owes_alarm.remove(&member);
    }

    /// Verifies, against the committed Raft log, a client's claim that it holds a lock or has won
    /// an election.
    pub(crate) fn on_lock_acquired(
        &mut self,
        machines: &Machines,
        client: u64,
        acquisition: &LockAcquisition,
    ) -> Checked {
        self.count(acquisition.kind);
        let terms = machines.keys().map(|it| self.raft.position(*it).term);
        self.coverage
            .on_lock_acquired(client, terms.max().unwrap_or_default());

        self.locks
            .check_acquisition(&mut self.facts, &self.ledger, client, acquisition)
    }

    /// Adds the start of an operation to the history that is checked for linearizability. Call this
    /// only for clients of the `register` workload, which treat each key as an independent
    /// read/write register.
    pub(crate) fn history_invoke(&mut self, now_ns: u64, client: u64, call: &Call) {
        let operation = match call {
            Call::Propose(request) => history::operation(client, now_ns, request),
            Call::Read(range) => Some(history::read(client, now_ns, range)),
            Call::ReadTxn(txn) => {
                let request = pb::InternalRaftRequest {
                    txn: Some(txn.clone()),
                    ..pb::InternalRaftRequest::default()
                };
                history::operation(client, now_ns, &request)
            }
            _ => None,
        };
        let operation = operation.expect("register clients only put, read, swap and delete");
        self.history.on_invoke(operation);
    }

    /// Adds an operation's response or timeout to the linearizability history.
    pub(crate) fn history_complete(&mut self, now_ns: u64, client: u64, result: &ClientResult<'_>) {
        self.history.on_return(client, |operation| match result {
            ClientResult::Response(response) => history::with_response(operation, now_ns, response),
            ClientResult::Read(range) => history::with_read_response(operation, now_ns, range),
            ClientResult::Failed => operation,
        });
    }

    /// Checks, at the end of the run, that the clients' single-key operations are linearizable.
    /// This is a black-box check, based on the responses that the clients received.
    pub(crate) fn check_client_history(&mut self) -> Checked {
        let recorded = self.history.take();
        record::add(|record| record.registers = recorded.clone());
        if recorded.0.is_empty() {
            return Ok(());
        }
        let stream = &mut Stream::new(self.setup.seed, Purpose::Audit, 1);
        let tampered = history::check(&mut self.facts, &self.ledger, &recorded, stream)?;
        self.count("client history checked for linearizability");
        self.count(match tampered {
            TamperVerdict::Seen => "checker self-test: tampered history rejected",
            TamperVerdict::Explained => "checker self-test: tampered history still linearizable",
            TamperVerdict::Harmless => "checker self-test: tampering was harmless",
            TamperVerdict::Nothing => return Ok(()),
        });
        Ok(())
    }

    /// Checks that a member's key-value hash matches the hashes that other members computed at the
    /// same revision and compact revision.
    pub(crate) fn check_hash(&mut self, member: MemberId, hashed: MemberHash) -> Checked {
        let hash = hashed.hash;
        // Skip the check if the simulator has corrupted this member's data. Also skip it if the
        // store had no keys at the hashed revision. As in etcd, such a hash depends on whether the
        // member has compacted yet (see `core/src/store/mvcc/hash.rs`).
        let has_stable_hash = self.ledger.model().has_stable_hash_at(hash.hash_revision.0);
        if self.exempts_altered(member)
            || self
                .coverage
                .exempts(!has_stable_hash, exemptions::EMPTY_HASH)
        {
            return Ok(());
        }
        self.hashes.compare(&mut self.facts, member, hash)
    }

    /// Adds the findings of a member's corruption check to the run's event trace, and verifies that
    /// they are correct.
    pub(crate) fn check_corruption_findings(
        &mut self,
        member: MemberId,
        findings: &[Finding],
        recorder: &mut Recorder,
    ) -> Checked {
        for finding in findings {
            recorder.member_event(member, MemberEvent::ComparesHashes(finding));
            if finding.kind.is_corruption() {
                self.count("hash mismatch found");
            }
        }
        let voters = self.voter_count();
        self.corruption
            .on_compared(&mut self.facts, voters, member, findings)
    }

    /// Checks the outcome of a member's initial corruption check. The member must refuse to start
    /// if any peer reported the same compact revision but a different hash. Otherwise, the member
    /// must start.
    pub(crate) fn check_initial_hash_verdict(
        &mut self,
        member: MemberId,
        (own_hash, peers): (MemberHash, &[PeerHash]),
        starts: bool,
        recorder: &mut Recorder,
    ) -> Checked {
        let mut responses = peers.iter().filter_map(|peer| peer.answer.as_ref().ok());
        let has_mismatch = responses.any(|other| {
            other.hash.compact_revision == own_hash.hash.compact_revision
                && other.hash.hash != own_hash.hash.hash
        });
        let verdict = match starts {
            true => "passed the initial corruption check",
            false => "failed the initial corruption check",
        };
        let is_correct = starts != has_mismatch;
        self.facts.check("corruption.start", is_correct, || {
            let peers = peers.iter().map(|peer| match &peer.answer {
                Ok(other) => (peer.member, show::hash(other.hash).to_string()),
                Err(error) => (peer.member, error.to_string()),
            });
            let peers = peers.map(|(peer, response)| format!("{}: {response}", show::member(peer)));
            format!(
                "{} {verdict} with {}, but its peers reported {}",
                show::member(member),
                show::hash(own_hash.hash),
                show::list(peers)
            )
        })?;

        recorder.member_event(member, MemberEvent::InitialCheck { starts, verdict });
        Ok(())
    }
}

/// Creates the lease checker. The checker uses a stricter limit on how late a lease can expire if
/// the run has no faults and lease checkpointing is enabled. With lease checkpointing, the
/// remaining TTLs are in the Raft log, so a new leader does not restart them from the beginning.
fn lease_checker(setup: &Setup) -> Leases {
    let options = &setup.options;
    let has_fault_free_ending = !options.core_first && !options.final_power_loss;
    let is_strict = options.is_fault_free() && has_fault_free_ending;
    match setup.lease_checkpoints {
        true => Leases::with_checkpoints(is_strict.then_some(setup.election_ns())),
        false => Leases::default(),
    }
}
