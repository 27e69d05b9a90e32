//! The checks that run after each step of a member. In one step, the member's state machine
//! (`Node`) processes its queued inputs and produces outputs.

use std::collections::BTreeMap;

use quorate_core::primitives::types::{MemberId, Revision, Time};
use quorate_core::protocol::interface::Output;
use quorate_core::store::mvcc::View;
use quorate_proto::{decode, etcdserverpb as pb};

use super::Checkers;
use crate::engine::check::convergence::{self, FinalState};
use crate::engine::check::members::Members;
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::raft::Position;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Checked, Facts, configuration, contract, exemptions, show, state};
use crate::engine::clients::workload::watcher::{Watcher, watcher_on};
use crate::engine::world::machine::{Machine, Machines, PendingRequest, Process, Promotion};
use crate::engine::world::recorder::Recorder;
use crate::engine::world::trace_event::MemberEvent;

/// The probability, in parts per million, of a full store check after a member has processed a
/// batch of inputs. The check compares the member's whole store with the reference model.
const AUDIT_CONTENT_PPM: u32 = 5_000;
/// The probability of a WAL durability check after a member has processed a batch of inputs, in
/// parts per million. The check verifies that the WAL would keep all synced entries if power were
/// lost.
const AUDIT_DURABLE_PPM: u32 = 300;
/// How often a member's internal invariants are checked. After a member has processed a batch of
/// inputs, the checks run if the number of simulation events so far is a multiple of this value. On
/// average, they therefore run once per this many batches.
const INVARIANT_CHECK_INTERVAL: u64 = 16;
/// The same interval for the node's bookkeeping, and for derived data. A wrong counter or a
/// forgotten operation usually stays wrong, so a sample of the steps finds it.
const BOOKKEEPING_CHECK_INTERVAL: u64 = 8;
const DERIVED_CHECK_INTERVAL: u64 = 256;
/// Each of these checks reads a member's whole history, which a measured run never compacts. Such a
/// run spaces them out as its log grows, so that its CPU time stays linear in its requests.
const ENTRIES_PER_STRIDE: u64 = 64;

impl Checkers {
    /// Checks the WAL writes in `outputs`, which the member's node emitted for one batch of inputs.
    pub(crate) fn check_writes(&mut self, member: MemberId, outputs: &[Output]) -> Checked {
        for output in outputs {
            let Output::Write(write) = output else {
                continue;
            };
            let last = self.raft.shadow(member).memory.last();
            if write.entries.first().is_some_and(|it| it.index <= last) {
                self.count("entries overwritten");
            }
            if let Some(install) = &write.install {
                self.unaudited.insert(member);
                if !install.replaces_database() {
                    self.count("snapshot older than the checkpoint");
                }
            }
            let facts = &mut self.facts;
            self.raft
                .on_write(facts, member, write)
                .shows(Symptom::InvalidWalWrite)?;
            self.checkpoints.check_wal_write(facts, member, write)?;
            if let Some(state) = write.hard_state {
                self.check_written_commit(member, state.commit)?;
            }
        }
        Ok(())
    }

    /// Checks that a restart right after a WAL write would commit only the right entries.
    fn check_written_commit(&mut self, member: MemberId, commit: u64) -> Checked {
        let log = &self.raft.shadow(member).memory;
        let index = commit.min(log.last()).min(self.ledger.last());
        let is_right = self
            .ledger
            .get(index)
            .is_none_or(|it| log.term(index) == Some(it.entry.term));
        self.expect("raft.committed-immutable", is_right, || {
            let member = show::member(member);
            format!("{member} wrote a commit index that covers its stale entry {index}")
        })
    }

    /// Checks the membership changes that a leader proposed, and the learner promotions that it
    /// accepted, while it processed its latest batch of inputs.
    pub(crate) fn check_membership_proposals(
        &mut self,
        process: &Process,
        outputs: &[Output],
        promotions: &[Promotion],
    ) -> Checked {
        let member = process.member;
        let node = &process.node;
        if !node.is_leader() {
            return Ok(());
        }
        let position = (node.term().0, node.applied().0);
        for output in outputs {
            if let Output::Write(write) = output {
                self.raft
                    .check_proposed(&mut self.facts, member, position, &write.entries)?;
            }
        }
        for promotion in promotions {
            let is_response = |output: &Output| match output {
                Output::Reply { ticket, .. } => *ticket == promotion.ticket,
                _ => false,
            };
            // Check a learner promotion only if the leader accepted it. A rejection would be a
            // reply in `outputs`. Also skip a request that is no longer pending, because it might
            // have timed out.
            let is_pending = process.pending.contains_key(&promotion.ticket);
            if is_pending && !outputs.iter().any(is_response) {
                self.raft
                    .check_promotion(&mut self.facts, member, promotion.learner)?;
            }
        }
        Ok(())
    }

    /// Checks the Raft node's term, role, commit index and applied index against the safety
    /// invariants. Returns these four values as a `Position`.
    pub(crate) fn check_position(&mut self, now_ns: u64, process: &Process) -> Checked<Position> {
        let (member, node) = (process.member, &process.node);
        let applied = node.applied().0;
        let position = Position {
            term: node.term().0,
            committed: node.committed().0,
            applied,
            leads: node.is_leader(),
        };
        let before = self.raft.position(member);
        if position.leads && !before.leads {
            self.count("Raft leader elected");
            self.leases.on_leader(now_ns);
        }
        let (facts, ledger) = (&mut self.facts, &mut self.ledger);
        self.raft.check_position(facts, ledger, member, position)?;
        let view = node.view();
        if !self.corruption.is_altered(member) {
            state::check_revisions(facts, ledger, member, applied, &view)?;
        }
        self.checkpoints
            .check_applied(facts, member, applied)
            .shows(Symptom::CheckpointAheadOfApplied)?;
        if applied != before.applied {
            let history = &self.raft.history;
            // The applied index is zero after a restart, which can bring back an older configuration.
            if before.applied == 0 || history.at(before.applied) != history.at(applied) {
                let confirmations = &mut self.raft.confirmations;
                confirmations.on_configuration(member, now_ns, applied);
            }
            self.check_configuration(process)?;
        }
        Ok(position)
    }

    /// Checks each newly committed entry. If `member` has just become the leader, also counts that
    /// in the run's coverage statistics.
    ///
    /// Called after the member's Raft state machine has processed a batch of inputs. `before` holds
    /// the member's term, role, commit index and applied index from before that batch.
    pub(crate) fn on_progress(
        &mut self,
        now_ns: u64,
        machines: &Machines,
        member: MemberId,
        before: Position,
    ) -> Checked {
        let position = self.raft.position(member);
        if position.leads && !before.leads {
            let leaders = self.leaders(machines).count();
            self.coverage.on_new_leader(member, leaders);
        }
        let mut indexes = self.coverage.newly_committed(self.ledger.last());
        indexes.try_for_each(|index| self.on_committed(now_ns, index, position))
    }

    fn on_committed(&mut self, now_ns: u64, index: u64, position: Position) -> Checked {
        let committed = self.ledger.get(index).expect("the index is committed");
        let entry = &committed.entry;
        let is_of_earlier_term = position.leads && entry.term < position.term;
        let data = entry.data.clone().filter(|_| committed.applied.is_some());
        let request = data.and_then(|data| decode::<pb::InternalRaftRequest>(data).ok());
        if is_of_earlier_term && index > self.setup.options.members {
            self.count("entries of an earlier term committed");
        }
        let Some(request) = request else {
            return Ok(());
        };
        if request.lease_revoke.is_some() {
            // A client's revocation has an even request ID. An odd ID means that a member generated
            // the request itself, because the lease expired.
            match request.header.as_ref().is_some_and(|it| it.id % 2 == 1) {
                true => self.count("lease expired"),
                false => self.count("lease revoked"),
            }
        }
        if request.lease_checkpoint.is_some() {
            self.count("lease checkpointed");
        }
        if request.compaction.is_some() {
            self.count("compaction done");
        }
        if let Some(alarm) = &request.alarm {
            self.check_alarm(now_ns, &request, alarm)?;
        }
        Ok(())
    }

    /// If a committed request raises a CORRUPT or NOSPACE alarm, checks that the alarm is
    /// justified.
    fn check_alarm(
        &mut self,
        now_ns: u64,
        request: &pb::InternalRaftRequest,
        alarm: &pb::AlarmRequest,
    ) -> Checked {
        let id = request.header.as_ref().map_or(request.id, |it| it.id);
        let is_raised = alarm.action() == pb::alarm_request::AlarmAction::Activate;
        let member = MemberId(alarm.member_id);
        match alarm.alarm() {
            pb::AlarmType::Corrupt if is_raised => {
                self.count("alarm: CORRUPT");
                let voters = self.voter_count();
                Ok(self
                    .corruption
                    .on_alarm(&mut self.facts, voters, id, member)?)
            }
            pb::AlarmType::Nospace => self.check_no_space_alarm(now_ns, request, alarm),
            _ => Ok(()),
        }
    }

    /// Checks the last peer list in `outputs`, which is the list that the Raft node gives to its
    /// transport. The list must match the cluster membership at the node's applied index.
    pub(crate) fn check_peer_list(
        &mut self,
        member: MemberId,
        outputs: &[Output],
        is_first_step: bool,
    ) -> Checked {
        let reported = outputs.iter().rev().find_map(|output| match output {
            Output::Peers(peers) => Some(peers),
            _ => None,
        });
        let Some(reported) = reported else {
            return self
                .facts
                .check(Symptom::MissingPeerList, !is_first_step, || {
                    let member = show::member(member);
                    format!("{member} started without giving its transport a peer list")
                });
        };
        let reported = reported.iter().map(|it| (it.member, it.peer_urls.clone()));
        let applied = self.raft.position(member).applied;
        let addresses = &self.raft.addresses;
        addresses.check_transport(&mut self.facts, member, applied, &reported.collect())
    }

    /// Checks that the member's Raft configuration matches the committed log at its applied index.
    fn check_configuration(&mut self, process: &Process) -> Checked {
        let member = process.member;
        let node = &process.node;
        let applied = node.applied().0;
        if !self.setup.is_bootstrapped_at(applied) {
            return Ok(());
        }
        let (found, expected) = (node.conf_state(), self.raft.history.at(applied));
        configuration::check(&mut self.facts, member, applied, &found, expected)
    }

    /// Checks the following after a member has processed a batch of inputs:
    ///
    /// - No request was committed twice.
    /// - No lease expired at the wrong time.
    /// - Each lease revocation deleted exactly the lease's keys.
    pub(crate) fn check_leases_after_step(
        &mut self,
        now_ns: u64,
        machines: &Machines,
        member: MemberId,
    ) -> Checked {
        let machine = &machines[&member];
        let process = machine.process();
        self.leases.on_rate(machine.clock.rate());
        let first_recovered_index = |id: u64| {
            let by = machines.iter().find(|(it, _)| it.0 & 0xffff == id >> 48);
            let process = by.and_then(|(_, machine)| machine.process.as_ref());
            process.map_or(0, |process| process.recovered_entries.start)
        };
        let new = self.leases.processed_index() + 1;
        contract::check_once(&mut self.facts, &self.ledger, new, first_recovered_index)?;
        self.leases.follow(&mut self.facts, now_ns, &self.ledger)?;
        let (before, applied) = (process.applied_before, process.node.applied().0);
        if applied <= before || self.exempts_altered(member) {
            return Ok(());
        }
        let view = process.node.view();
        let span = (before, applied);
        self.leases
            .check_keys(&mut self.facts, &self.ledger, member, span, &view)
            .shows(Symptom::WrongKeysAfterRevocation)
    }

    /// Checks that the member times out requests promptly: after its Raft state machine has handled
    /// a batch of inputs, no pending request may be overdue by more than one heartbeat interval.
    pub(crate) fn check_pending_timeouts(&mut self, process: &Process, now: Time) -> Checked {
        let is_timed =
            |pending: &&PendingRequest| pending.has_timeout() && pending.handled_at > Time(0);
        // `pending` is ordered by request ID and IDs increase, so the first match is the oldest
        // request.
        let Some(oldest) = process.pending.values().find(is_timed) else {
            return Ok(());
        };
        let timeout = self.setup.options.request_timeout;
        let waited = now.since(oldest.handled_at);
        let in_time = waited <= timeout + self.setup.options.tick;
        self.facts.check("contract.patience", in_time, || {
            format!(
                "{} has not responded to a request ({}) after {waited:?}, but the request timeout \
                 is {timeout:?}",
                show::member(process.member),
                oldest.call
            )
        })
    }

    /// Occasionally runs the checks that are too expensive for every node step. A member that has
    /// loaded its state from a checkpoint or snapshot is always audited once it has caught up.
    pub(crate) fn audit(&mut self, machine: &Machine, recorder: &mut Recorder) -> Checked {
        let process = machine.process();
        let stride = match self.setup.options.is_measured() {
            true => 1 + self.ledger.last() / ENTRIES_PER_STRIDE,
            false => 1,
        };
        if recorder
            .events()
            .is_multiple_of(stride * INVARIANT_CHECK_INTERVAL)
        {
            process.node.check_content();
            process.hub.check();
        }
        let is_owed = self.unaudited.contains(&process.member)
            && self.is_caught_up(process)
            && self.unaudited.remove(&process.member);
        if self.audit_stream.chance(AUDIT_CONTENT_PPM / stride as u32) || is_owed {
            self.audit_content(process, recorder)?;
        }
        if self.audit_stream.chance(AUDIT_DURABLE_PPM / stride as u32) {
            self.audit_durable_wal(machine)?;
        }
        // These come last, because the checkers above describe a failure in a client's terms.
        let events = recorder.events();
        if events.is_multiple_of(stride * BOOKKEEPING_CHECK_INTERVAL) {
            process.check_flushed();
        }
        if events.is_multiple_of(stride * DERIVED_CHECK_INTERVAL) || is_owed {
            process.check_derived();
        }
        if events.is_multiple_of(stride * INVARIANT_CHECK_INTERVAL) {
            self.scrubbing
                .check(&mut self.facts, machine.id, &machine.disk, || {
                    machine.wal_options()
                })?;
        }
        Ok(())
    }

    fn is_caught_up(&self, process: &Process) -> bool {
        process.node.applied().0 == self.ledger.last() && !process.node.has_apply_backlog()
    }

    /// Compares the member's membership, auth state and store with the reference model. Skips a
    /// member whose data the simulator has deliberately corrupted.
    pub(crate) fn audit_content(&mut self, process: &Process, recorder: &mut Recorder) -> Checked {
        let member = process.member;
        if self.exempts_altered(member) {
            return Ok(());
        }
        let applied = process.node.applied().0;
        if self.setup.is_bootstrapped_at(applied) {
            let listed = process.node.status().members;
            let (learners, voters) = listed.iter().partition(|member| member.is_learner);
            let ids =
                |members: Vec<&pb::Member>| members.iter().map(|it| MemberId(it.id)).collect();
            let found = Members::new(ids(voters), ids(learners));
            let urls = |it: &pb::Member| (MemberId(it.id), it.peer_urls.clone());
            let urls = listed.iter().map(urls).collect();
            let addresses = &self.raft.addresses;
            addresses.check(&mut self.facts, member, applied, &urls)?;
            let history = &self.raft.history;
            history.check(&mut self.facts, member, applied, &found)?;
            self.check_configuration(process)?;
        }
        if self.is_caught_up(process) {
            let (facts, ledger, node) = (&mut self.facts, &self.ledger, &process.node);
            let leases: Vec<_> = node.leases().collect();
            self.metadata.check_leases(facts, ledger, member, &leases)?;
            let known = (ledger, self.raft.history.last());
            self.metadata
                .check_status(facts, known, member, &node.status())?;
        }
        self.audit_auth(process)?;
        if self
            .coverage
            .exempts(process.has_damaged_value(), exemptions::DAMAGED_DATA)
        {
            return Ok(());
        }
        let view = process.node.view();
        state::check_content(&mut self.facts, &self.ledger, member, &view)
            .shows(Symptom::WrongData)?;
        self.check_reported_size(member, &view)?;
        // Compute two hashes. The first is at the current revision, for which the argument is 0.
        // The second is at the current revision rounded down to a multiple of 8, so that members at
        // slightly different revisions can still be compared.
        let current = view.revision().0;
        for revision in [0, current / 8 * 8] {
            let at = if revision == 0 { current } else { revision };
            // Skip a revision at which the store is empty, because etcd's hash then depends on
            // timing (see core/src/store/mvcc/hash.rs).
            if !self.ledger.model().has_stable_hash_at(at) {
                continue;
            }
            let hash = self
                .hashes
                .compute(&mut self.facts, member, &view, revision)?;
            if let Some(hash) = hash {
                recorder.member_event(member, MemberEvent::ComputesHash(hash));
            }
        }
        Ok(())
    }

    /// Checks each watch on the member `process`. The member tracks the next revision to deliver to
    /// the watch. That revision must be consistent with the events that the client has received.
    fn inspect_watches(&self, process: &Process, watchers: &[Watcher]) -> Checked {
        let member = process.member;
        for (stream, number) in &process.streams {
            let watcher = &watchers[*number];
            let watches = watcher.watches.iter().zip(&watcher.start_revisions);
            for (id, (watch, requested)) in (1..).zip(watches) {
                if let Some(cursor) = process.hub.cursor(*stream, id) {
                    watch
                        .check_cursor(&mut Facts::new(), &self.ledger, *requested, cursor)
                        .map_err(|it| it.with_context(&watcher_on(*number, member)))?;
                }
            }
        }
        Ok(())
    }

    /// Runs all checks of a member's in-memory state. These checks are too slow for a normal run.
    /// They are used only to find the event at which a failed run first went wrong.
    pub(crate) fn inspect_memory(&mut self, process: &Process, watchers: &[Watcher]) -> Checked {
        let (member, node) = (process.member, &process.node);
        let (applied, view) = (node.applied().0, node.view());
        let (facts, ledger) = (&mut Facts::new(), &self.ledger);
        state::check_history(facts, ledger, member, applied, &view)?;
        state::check_revisions(facts, ledger, member, applied, &view)?;
        state::check_content(facts, ledger, member, &view).shows(Symptom::WrongData)?;
        node.check_content();
        process.hub.check();
        self.inspect_watches(process, watchers)?;
        self.audit_auth(process)
    }

    /// Checks that the members, which have converged, hold equal state.
    pub(crate) fn compare_final_states(
        &mut self,
        machines: &Machines,
        recorder: &mut Recorder,
    ) -> Checked {
        let mut states = BTreeMap::new();
        for member in machines.members() {
            let process = machines.process(member);
            self.audit_content(process, recorder)?;
            self.audit_durable_wal(&machines[&member])?;
            let view = process.node.view();
            let hash = view.hash_kv(Revision(0));
            let final_state = FinalState {
                applied: self.raft.position(member).applied,
                revision: view.revision().0,
                compacted: view.compact_revision().0,
                hash: hash.expect("the current revision can be hashed").hash,
                earlier: self.earlier_hash(&view),
                alarms: process.node.status().alarms.to_vec(),
            };
            states.insert(member, final_state);
        }
        convergence::compare_states(&mut self.facts, &states)
    }

    /// Returns the revision halfway between the compact revision and the current revision, together
    /// with the store's hash at that midpoint. Returns `None` if the store had no keys at the
    /// midpoint, because the hash then depends on whether the member has compacted yet (see
    /// `core/src/store/mvcc/hash.rs`).
    fn earlier_hash(&self, view: &View) -> Option<(i64, u32)> {
        let (now, compacted) = (view.revision().0, view.compact_revision().0);
        let at = (now + compacted.max(1)) / 2;
        let has_stable_hash = at > compacted && self.ledger.model().has_stable_hash_at(at);
        let hash = view.hash_kv(Revision(at)).ok()?;
        has_stable_hash.then_some((at, hash.hash))
    }
}
