//! The node: one member's sans-IO state machine, which turns inputs into outputs. Its caller, the
//! *driver*, performs the I/O.
//!
//! [`Node`] ties together Raft, the applied state and the pending requests, and decides the order
//! of all work. [`Node::handle`] queues proposals and reads, and passes peer messages to
//! Raft. [`Node::flush`] then repeats these steps until Raft has no more work:
//!
//! - Run background work, such as timeouts, compaction and checkpoints.
//! - Submit the queued proposals, and start a ReadIndex round for the queued reads.
//! - Step Raft, which emits messages and WAL writes. A message that depends on a write is held
//!   until the driver reports [`Input::Written`].
//! - Apply the committed entries and reply to their requests. A request that scans or deletes many
//!   keys continues in later flushes (see `backlog`).
//!
//! Only `flush` releases outputs. Safety does not depend on how quickly the driver executes
//! them.
//!
//! The node delegates most work to its fields. Each field is a component that keeps its own state
//! private, and whose methods receive the shared `Context`. Six other modules implement parts of
//! `Node`: `applying.rs` passes committed entries to the components, `repair` handles damage
//! reports and rejoin requests, `availability.rs` exchanges health reports, `space` handles
//! shortages of disk space and memory, and `status.rs` and `check.rs` only read the node's state.
//!
//! Invariant: the node's only clock is the `now` passed to `handle`. After the driver stalls,
//! the node catches up on the missed Raft ticks, but on no more than one election timeout's worth.

mod announcer;
mod applying;
mod availability;
mod backlog;
mod batching;
mod check;
mod checkpoints;
mod context;
mod force_new_cluster;
mod leadership;
mod leases;
mod lifecycle;
mod measure;
mod membership;
pub(crate) mod phases;
mod policies;
mod promotion;
mod proposals;
mod purges;
mod queries;
pub(crate) mod reads;
mod recover;
mod repair;
mod snapshots;
pub mod space;
mod status;
mod storage_version;
mod upkeep;
mod versions;

use std::time::Duration;

pub use quorate_proto::ETCD_VERSION;
use quorate_proto::raftpb;

pub use batching::ProposalBatcher;
pub use force_new_cluster::ForcedNewCluster;
pub use measure::{Counts, LEASE_TTL_BOUNDS};
pub use phases::Phase;
pub use phases::PhaseStart;
pub use recover::Recovered;
pub use status::Status;

use crate::bugs::failpoint;
use crate::decisions::availability::Extension;
use crate::decisions::timeouts::FORWARDED_RENEWAL;
use crate::primitives::error::RequestError;
use crate::primitives::types::{MemberId, Ticket, Time};
pub use crate::protocol::consensus::LogContents;
use crate::protocol::consensus::Proposal;
pub use crate::protocol::interface::{Applied, REMOVED};
use crate::protocol::interface::{Config, Input, MembersChange, Output, Request, Response};
use crate::state::apply::State;
pub use crate::state::apply::{ReceivedSnapshot, RecoverError};
use crate::state::auth;
use announcer::Announcer;
use availability::Adaptive;
use backlog::Backlog;
use checkpoints::Checkpoints;
use context::Context;
use leadership::Leadership;
use leases::Leases;
use membership::Reconfiguration;
use policies::Automation;
use promotion::Promotion;
use queries::{Queries, Query};
use reads::ReadPurpose;
use repair::corruption::CorruptionChecks;
use repair::lost_state;
use repair::replacement::Replacements;
use repair::values::ValueRepairs;
use snapshots::Snapshots;
use space::Space;
use upkeep::Upkeep;
use versions::Versions;

/// The limit on pending proposals and reads. Further requests fail with `too many requests`.
const OPEN_REQUESTS_MAX: usize = 1 << 16;

/// The state machine of one cluster member. It combines Raft, the applied state and the pending
/// requests, and performs no I/O.
#[derive(Debug)]
pub struct Node {
    cx: Context,
    /// When the next Raft tick is due.
    tick_due: Time,
    adaptive: Option<Adaptive>,
    announcer: Announcer,
    automation: Automation,
    backlog: Backlog,
    checkpoints: Checkpoints,
    corruption_checks: CorruptionChecks,
    leadership: Leadership,
    leases: Leases,
    observer: Option<phases::Observer>,
    promotion: Promotion,
    queries: Queries,
    reconfiguration: Reconfiguration,
    replacements: Replacements,
    snapshots: Snapshots,
    space: Space,
    upkeep: Upkeep,
    value_repairs: ValueRepairs,
    versions: Versions,
}

impl Node {
    /// Creates a node from its recovered or initial state.
    pub fn new(config: Config, mut recovered: Recovered, now: Time) -> Self {
        let reconciliation = recovered.reconciliation.take();
        let mut cx = Context::new(config, recovered, now);
        let mut node = Self {
            tick_due: now.after(cx.config.tick),
            adaptive: cx
                .config
                .adaptive_availability
                .then(|| Adaptive::new(&cx.config)),
            announcer: Announcer::new(&mut cx),
            automation: Automation::new(&cx.config),
            backlog: Backlog::new(cx.config.rows_per_flush.get()),
            checkpoints: Checkpoints::new(&mut cx, reconciliation.as_ref()),
            corruption_checks: CorruptionChecks::new(&cx),
            leadership: Leadership::new(&cx),
            leases: Leases::default(),
            observer: None,
            promotion: Promotion::new(&cx),
            queries: Queries::default(),
            reconfiguration: Reconfiguration::default(),
            replacements: Replacements::default(),
            snapshots: Snapshots::default(),
            space: Space::new(&cx),
            upkeep: Upkeep::default(),
            value_repairs: ValueRepairs::default(),
            versions: Versions::new(&cx),
            cx,
        };
        node.prepare_first_election();
        node
    }

    fn prepare_first_election(&mut self) {
        let Context {
            config, consensus, ..
        } = &mut self.cx;
        if config.pre_vote && config.advances_election_ticks {
            // Leave one tick of the election timeout.
            for _ in 1..config.election_ticks {
                consensus.tick();
            }
        }
        if config.auto_rejoin {
            consensus.pre_vote_at_bootstrap();
        }
    }

    /// Returns whether committed entries are waiting for later calls to [`Self::flush`],
    /// because a request needs more work than one call may do.
    pub fn has_apply_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Handles one input. Any resulting outputs are buffered until [`Node::flush`].
    pub fn handle(&mut self, now: Time, input: Input) {
        self.enter_input(&input);
        let cx = &mut self.cx;
        cx.now = cx.now.max(now);
        cx.consensus.set_time(cx.now);
        if cx.lifecycle.is_stopped() {
            return;
        }
        match input {
            Input::Wake => {}
            Input::Receive { from, message } => self.on_message(from, message),
            Input::Request { ticket, request } => self.on_request(ticket, request),
            Input::Written(number) => cx.consensus.on_written(number, &mut cx.out),
            Input::EntriesRead { first, entries } => cx.consensus.on_entries_read(first, entries),
            Input::Checkpointed { index, done: true } => {
                let purge_before = self.snapshots.purge_before(cx, index);
                self.checkpoints.on_written(cx, index, purge_before);
                self.value_repairs.on_checkpoint(cx);
                self.space.on_checkpoint_written(cx);
            }
            Input::Checkpointed { index, done: false } => self.checkpoints.on_failed(cx, index),
            Input::SnapshotReceived {
                from,
                message,
                snapshot,
            } => self.snapshots.on_received(cx, from, message, snapshot),
            Input::SnapshotSent { to, done } => {
                self.snapshots.on_sent(cx, &mut self.checkpoints, to, done)
            }
            Input::HashesGathered(gathered) => self.corruption_checks.on_hashes(cx, gathered),
            Input::Unreachable(member) => cx.consensus.report_unreachable(member),
            Input::PeerActivity { member, is_active } if is_active => {
                self.reconfiguration.on_peer_connected(member, cx.now);
                self.leadership.on_peer_connected();
            }
            Input::PeerActivity { member, .. } => self.on_peer_disconnected(member),
            Input::PeerVersion { member, version } => {
                self.versions.on_peer_version(member, version.as_deref());
            }
            Input::PeerDown(member) => self.suspect_peer(member),
            Input::Canceled(ticket) => cx.proposals.cancel(cx.now, ticket),
            Input::SpaceMeasured(space) => self.on_space_measured(space),
            Input::AlarmRecorded(exists) => self.space.alarm.on_recorded(exists),
            Input::MemoryMeasured(pressure) => self.space.memory.set_pressure(pressure),
            Input::FileDamaged(damage) => self.repair_file(damage),
            Input::ValueFetched(id, copies) => self.repair_value(id, &copies),
            Input::HashMismatch(member) => self.corruption_checks.on_dispute(member),
            Input::RejoinRequest {
                ticket,
                request,
                is_at_address,
            } => {
                let state = Box::new(self.serve_rejoin(&request, is_at_address));
                self.cx.out.push(Output::RejoinReply(ticket, state));
            }
        }
        if !self.cx.lifecycle.is_stopped() {
            self.run_ticks();
        }
    }

    /// Runs the pending work and appends the outputs to `out`, in order. Call once per batch of
    /// inputs. If a large request is left unfinished, [`Self::deadline`] is due immediately.
    pub fn flush(&mut self, out: &mut Vec<Output>) {
        self.run_pending_work();
        out.extend(self.automation.take_decisions().map(Output::Decided));
        let queries = self.next_value_queries().into_iter();
        out.extend(queries.map(Box::new).map(Output::FetchValue));
        let samples: Vec<_> = self.cx.metrics.take_applied().collect();
        out.extend((!samples.is_empty()).then_some(Output::Measured(samples)));
        out.append(&mut self.cx.out);
    }

    fn run_pending_work(&mut self) {
        if !self.cx.lifecycle.is_stopped() {
            if !self.backlog.is_empty() {
                self.expire_requests();
            }
            self.apply_backlog();
        }
        while !self.cx.lifecycle.is_stopped() {
            self.run_background_work();
            if self.cx.lifecycle.is_stopped() {
                break;
            }
            // Promoting a learner and renewing a lease can both create a proposal. They run first,
            // so that the proposal does not have to wait for the next flush.
            self.enter(Phase::ReadIndex);
            self.release_reads();
            self.enter(Phase::Background);
            self.leases.retry_renewals(&mut self.cx, &self.backlog);
            self.enter(Phase::Raft);
            let cx = &mut self.cx;
            cx.proposals
                .retry_before(cx.state.term.min(cx.consensus.term()));
            for ticket in cx.proposals.take_withdrawn() {
                cx.reply(ticket, Err(RequestError::Canceled));
            }
            let adaptive = self.adaptive.as_ref();
            let is_fenced = adaptive.is_some_and(|it| it.has_adaptive_leader(cx));
            cx.proposals.submit_admissible(&mut cx.consensus, is_fenced);
            cx.reads
                .begin_when_due(cx.now, &cx.config, &mut cx.consensus, &mut cx.ids);
            cx.consensus.notify_commit();
            let Some(outcome) = cx.consensus.step(&mut cx.out) else {
                if self.report_health_when_due() {
                    continue;
                }
                break;
            };
            if outcome.is_restored {
                self.restore_snapshot();
            }
            for (context, index) in outcome.reads {
                for ticket in self.cx.reads.confirm(&context, index) {
                    self.leases.on_read_confirmed(self.cx.now, ticket, index);
                }
            }
            self.apply_committed(outcome.committed);
        }
        self.cx.consensus.request_old_entries(&mut self.cx.out);
        self.enter(Phase::Background);
        let cx = &mut self.cx;
        self.queries.list_leases_without_leader(cx);
        self.announcer.announce_store(cx);
        if Snapshots::are_queued(cx) && self.corruption_checks.must_withhold_snapshots(cx) {
            self.snapshots.withhold(cx);
        }
        self.snapshots.track_outgoing(&cx.out);
        cx.lifecycle.exit_when_due(cx.now, &mut cx.out);
        self.enter(Phase::Idle);
    }

    /// Returns the time by which the caller must send [`Input::Wake`] to this node. This deadline
    /// is the only timer that the node needs.
    pub fn deadline(&self) -> Time {
        let cx = &self.cx;
        if cx.lifecycle.is_stopped() {
            return Time::NEVER;
        }
        if self.has_apply_backlog() && !self.backlog.is_stalled() {
            return cx.now;
        }
        let compaction = self.upkeep.compaction_deadline(cx);
        // Revoking an expired lease takes a Raft proposal. If this member cannot propose right now,
        // ignore the next lease expiration when choosing the wake-up time. A later Raft tick
        // handles the expired leases.
        let leases = if cx.can_propose_internal() && !self.backlog.is_stalled() {
            Leases::deadline(cx)
        } else {
            Time::NEVER
        };
        self.tick_due
            .min(compaction)
            .min(leases)
            .min(cx.reads.deadline(&cx.config, &cx.consensus))
            .min(cx.consensus.deadline())
            .min(cx.lifecycle.deadline())
    }

    fn on_message(&mut self, from: MemberId, message: raftpb::Message) {
        if self.cx.is_valid_sender(from, message.from) {
            if let Some(adaptive) = &mut self.adaptive {
                adaptive.on_message(&self.cx, &message);
            }
            // A report does not show that its sender takes part in Raft.
            if Extension::of(&message) == Some(Extension::Report) {
                return;
            }
            self.automation.on_message(from);
            self.replacements.on_message(&self.cx, from);
            lost_state::stop_if_proven(&mut self.cx, &message);
            if self.cx.lifecycle.is_stopped() {
                return;
            }
            // A malformed message is dropped, as if the network had lost it.
            let _ = self.cx.consensus.receive(message);
        }
    }

    fn on_request(&mut self, ticket: Ticket, request: Request) {
        let cx = &mut self.cx;
        if cx.lifecycle.is_removed() {
            return cx.reply(ticket, Err(RequestError::Stopped));
        }
        if cx.proposals.open_count() + cx.reads.open_count() >= OPEN_REQUESTS_MAX {
            return cx.reply(ticket, Err(RequestError::RequestTooManyRequests));
        }
        let mut query = |query| self.queries.on_request(cx, ticket, query);
        match request {
            Request::Propose(data) if self.space.rejects(&data) => {
                cx.reply(ticket, Err(RequestError::NoSpace));
            }
            Request::Propose(data) => match self.value_repairs.check_proposal(cx, &data) {
                Ok(()) => cx.proposals.open(cx.now, ticket, Proposal::Request(data)),
                Err(error) => cx.reply(ticket, Err(error)),
            },
            Request::ReadIndex => cx.reads.enqueue(cx.now, ticket, ReadPurpose::Read),
            Request::ChangeMembers(MembersChange::Promote(id)) => query(Query::Promotion(id)),
            Request::ChangeMembers(change) => self.reconfiguration.on_request(cx, ticket, &change),
            Request::PromoteCaughtUp(id) => self.reconfiguration.promote_caught_up(cx, ticket, id),
            Request::LeaseRenew(id) => self.leases.on_renew(cx, ticket, id, None),
            Request::LeaseRenewForwarded(id) => {
                self.leases
                    .on_renew(cx, ticket, id, Some(FORWARDED_RENEWAL));
            }
            Request::LeaseTimeToLive { id, keys } => query(Query::TimeToLive { id, keys }),
            Request::LeaseLeases => query(Query::Leases),
            Request::PermitLease { who, id, writes } => {
                let State { auth, lessor, .. } = &cx.state;
                let permitted = auth::permit_lease(auth.rules(), lessor, &who, id, writes);
                cx.reply(ticket, permitted.map(|()| Response::Permitted));
            }
            Request::TransferLeader(target) => self.leadership.transfer(cx, ticket, target),
            Request::Checkpoint => self.checkpoints.request_checkpoint(ticket),
            Request::Snapshot => self.checkpoints.request_backup(ticket),
        }
    }

    /// Runs the Raft ticks that are due. If the process has stalled, this runs at most one election
    /// timeout's worth of ticks and skips the rest. All leases are then extended by the skipped
    /// time, because clients could not renew them during the stall.
    fn run_ticks(&mut self) {
        let cx = &mut self.cx;
        let is_late = self.tick_due.after(cx.config.tick) <= cx.now;
        if is_late && cx.consensus.is_leader() {
            let followers = cx.state.membership.members().count() - 1;
            cx.metrics.counts.heartbeats_late += followers as u64;
        }
        if self.tick_due.after(cx.config.election_timeout() / 2) <= cx.now {
            cx.proposals.forgo_retries();
        }
        let mut budget = cx.config.election_ticks;
        while self.tick_due <= self.cx.now && budget > 0 {
            budget -= 1;
            self.tick_due = self.tick_due.after(self.cx.config.tick);
            self.enter(Phase::Raft);
            self.cx.consensus.tick();
            Leases::on_tick(&mut self.cx);
            self.enter(Phase::Policy);
            if let Some(adaptive) = &mut self.adaptive {
                adaptive.on_tick();
            }
            let is_replacing = self.replacements.is_active(&self.cx);
            let health = self.adaptive.as_mut().map(|it| &mut it.monitor);
            self.automation
                .on_tick(&mut self.cx, &self.reconfiguration, is_replacing, health);
        }
        let cx = &mut self.cx;
        if self.tick_due <= cx.now {
            let stall = cx.now.since(self.tick_due);
            self.tick_due = cx.now.after(cx.config.tick);
            failpoint!(RevocationPassedOn => return);
            cx.state.lessor.prolong(stall);
        }
    }

    /// Runs the work that no input triggers directly, such as request timeouts, compaction and
    /// checkpoints. [`Self::flush`] calls this each time before it steps Raft.
    fn run_background_work(&mut self) {
        self.enter(Phase::Background);
        // A change of leader comes first, because it decides the error of a request that expires.
        self.track_leader();
        self.expire_requests();
        self.release_replayed_files();

        self.enter(Phase::Compaction);
        self.upkeep
            .run_compaction_step(&mut self.cx, self.space.status.room_bytes);

        // Shortages come before checkpoints, because they decide whether one may or must start.
        self.enter(Phase::Background);
        self.handle_shortages();

        self.enter(Phase::Checkpoint);
        self.checkpoints.purges.release_due(&mut self.cx);
        // A checkpoint or a backup must not see a partly applied entry.
        if !self.backlog.is_paused() {
            self.start_checkpoint_when_due();
            self.checkpoints.serve_backups(&mut self.cx);
        }

        // The campaign comes before the proposals, which need a leader.
        self.enter(Phase::Background);
        if !self.cx.lifecycle.is_removed() {
            Leadership::campaign_if_sole_voter(&mut self.cx);
        }
        if self.cx.can_propose_internal() {
            self.run_member_duties();
            if self.cx.consensus.is_leader() && !self.backlog.is_paused() {
                self.run_leader_duties();
            }
        }

        self.snapshots.retry_when_due(&mut self.cx);
        // An incoming snapshot waits for the apply backlog, and for any checkpoint started above.
        if self.backlog.is_empty() {
            let is_checkpointing = self.checkpoints.is_writing();
            self.enter(Phase::Snapshot);
            self.snapshots.pass_to_raft(&mut self.cx, is_checkpointing);
        }
    }

    /// Reacts to a new leader, and to the loss of this member's leadership.
    fn track_leader(&mut self) {
        let has_new_leader = self.leadership.update(&mut self.cx);
        if has_new_leader {
            self.versions.on_new_leader(self.cx.now);
        }
        self.leases.demote_if_deposed(&mut self.cx);
    }

    /// Lets the store drop the WAL files that it replayed at startup, once the replay is over.
    fn release_replayed_files(&mut self) {
        let cx = &mut self.cx;
        let is_at_last_recovered_entry = cx.state.index == cx.recovered_last;
        if !cx.is_replaying() || is_at_last_recovered_entry {
            cx.state.store.end_replay();
        }
    }

    fn start_checkpoint_when_due(&mut self) {
        let cx = &mut self.cx;
        // After widespread damage, the checkpoint fetches the damaged values itself.
        let has_values = cx.state.store.damage().count() == 0 || self.value_repairs.is_wide();
        let advise = |cx: &Context| self.space.advice(cx);
        let has_started = self.checkpoints.start_when_due(cx, has_values, advise);
        if has_started {
            self.space.on_files_replaced(cx);
        }
    }

    /// Starts the proposals and checks that every member makes while it knows a leader.
    fn run_member_duties(&mut self) {
        let cx = &mut self.cx;
        self.upkeep.publish_when_due(cx, &self.versions);
        // Purging a damaged WAL segment can need one more entry. A publication is a harmless one.
        if self.checkpoints.needs_entry(cx) {
            self.upkeep.publish_again(cx, &self.versions);
        }
        if self.upkeep.is_published() {
            self.promotion.measure_lag_when_due(cx);
        }
        self.corruption_checks.start_when_due(cx);
    }

    /// Makes the proposals that only the leader makes. No entry may be partly applied.
    fn run_leader_duties(&mut self) {
        self.enter(Phase::LeaseTimer);
        Leases::propose_expirations(&mut self.cx);
        self.enter(Phase::Background);
        self.replacements
            .add_once_removed(&mut self.cx, &mut self.corruption_checks.agreement);
        let elected_at = self.leadership.elected_at();
        self.versions.propose_when_due(&mut self.cx, elected_at);
    }

    /// Fails the requests that have exceeded the request timeout.
    fn expire_requests(&mut self) {
        let cx = &mut self.cx;
        let timeout = nanos(cx.config.request_timeout);
        let Some(cutoff) = cx.now.0.checked_sub(timeout).map(Time) else {
            return self.leases.expire_renewals(cx, None);
        };
        for (ticket, started, was_queued) in cx.proposals.expire(cutoff) {
            let error = match was_queued && cx.consensus.leader().is_none() {
                true => RequestError::NotProposed,
                false => self.leadership.timeout_error(cx, started),
            };
            cx.reply(ticket, Err(error));
        }
        for read in cx.reads.expire(cutoff) {
            match read.purpose {
                ReadPurpose::Read => cx.reply(read.ticket, Err(RequestError::Timeout)),
                ReadPurpose::Renewal => self.leases.on_read_timeout(cx, read.ticket),
                ReadPurpose::CorruptionCheck => self.corruption_checks.on_read_timeout(),
                ReadPurpose::Promotion => self.promotion.on_read_timeout(cx),
                ReadPurpose::Query => self.queries.on_read_timeout(cx, read.ticket),
            }
        }
        self.leases.expire_renewals(cx, Some(cutoff));
    }

    /// Resumes the reads whose read index has been applied.
    fn release_reads(&mut self) {
        // A partly applied request has already changed which keys are attached to leases.
        if self.backlog.is_paused() {
            return;
        }
        let cx = &mut self.cx;
        for read in cx.reads.release(cx.state.index) {
            match read.purpose {
                ReadPurpose::Read => cx.reply(read.ticket, Ok(Response::ReadReady)),
                ReadPurpose::Renewal => unreachable!("a renewal leaves the queue when confirmed"),
                ReadPurpose::CorruptionCheck => self.corruption_checks.on_read_confirmed(cx),
                ReadPurpose::Promotion => self.promotion.on_read_confirmed(cx),
                ReadPurpose::Query => self.queries.serve(cx, read.ticket, &self.reconfiguration),
            }
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).expect("the duration fits in u64 nanoseconds")
}
