//! The consensus thread: owns the `Node`, feeds it batches of inputs and routes its outputs.
//!
//! ```text
//! inputs ─► handle (each) ─► flush ─┬► writes, to the WAL thread
//!                                   └► publish status ─┬► messages, to peers
//!                                                      └► replies, to event loops
//! ```
//!
//! The outputs of one batch are grouped by destination, so each destination is woken at most once
//! per batch. The consensus thread does no file IO. It also runs the established Raft streams (see
//! `io::peer`), so a Raft message passes through no other thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorate_core::decisions::policy::Decision;
use quorate_core::machine::node::space::SpaceStatus;
use quorate_core::machine::node::{Node, ProposalBatcher, Status};
use quorate_core::machine::replica;
use quorate_core::primitives::repair::{FileDamage, is_rejoining_voter};
use quorate_core::primitives::types::Time;
use quorate_core::protocol::interface::{Applied, Input, Output, StopReason};
use quorate_core::state::member::version::major_minor;
use tracing::{error, info, warn};

use super::availability::AvailabilityReporter;
use super::corruption_check::{self, HashQuery};
use super::elections::ElectionDetector;
use super::events::{self, HeartbeatReporter};
use super::peers::{PeerOutbox, PeerTask};
use super::tickets::slot_of;
use super::{checkpointer, repair, space};
use crate::config::ETCD_VERSION;
use crate::event_loop::mailbox::{Mailbox, Reply};
use crate::host::Worker;
use crate::host::clock::{Clock, stopwatch};
use crate::host::queue::Queue;
use crate::state::ServerState;
use crate::telemetry::log::lines;

/// The destinations of the Raft node's outputs.
#[derive(Debug)]
pub(crate) struct OutputSinks {
    /// The mailboxes through which the event loops receive replies. [`slot_of`] maps a request ID
    /// to an index in this vector.
    pub(crate) mailboxes: Vec<Arc<Mailbox>>,
    pub(crate) wal: Arc<Queue<replica::Work>>,
    pub(crate) checkpoints: Arc<Queue<checkpointer::Work>>,
    pub(crate) peers: PeerOutbox,
    pub(crate) peer_tasks: tokio::sync::mpsc::UnboundedSender<PeerTask>,
    /// Reports to the main thread why the Raft node has stopped itself.
    pub(crate) stop: tokio::sync::mpsc::UnboundedSender<StopReason>,
}

/// The state of the consensus thread.
#[derive(Debug)]
pub(crate) struct Consensus {
    node: Node,
    clock: Clock,
    state: Arc<ServerState>,
    sinks: OutputSinks,
    batcher: ProposalBatcher,
    /// The replies of the current batch, with one vector per event loop, in the order of
    /// `sinks.mailboxes`. The vectors are reused.
    replies: Vec<Vec<Reply>>,
    /// The current batch's work for the WAL thread.
    wal_work: Vec<replica::Work>,
    /// A reusable buffer for the node's outputs.
    outputs: Vec<Output>,
    store_advanced: bool,
    published: Status,
    availability: AvailabilityReporter,
    heartbeats: HeartbeatReporter,
    elections: ElectionDetector,
    space: SpaceStatus,
    /// The unrepaired damage that has been logged.
    damage: Vec<FileDamage>,
}

impl Worker for Consensus {
    type Item = Input;

    fn on_start(&self) {
        self.state.vitals.waits.watch("consensus");
    }

    fn deadline(&self) -> Option<Instant> {
        let deadline = self.node.deadline().min(self.batcher.deadline());
        self.clock.instant(deadline)
    }

    fn items_awaited(&self) -> usize {
        self.batcher.missing()
    }

    fn work(&mut self, inputs: &mut Vec<Input>) {
        let now = self.clock.now();
        let work = &self.state.metrics.work;
        work.consensus_batch.observe_units(inputs.len() as u64);
        let is_timer_due = inputs.is_empty() || self.node.deadline() <= now;
        self.batch_requests(now, inputs);
        if is_timer_due || !inputs.is_empty() {
            self.step(now, is_timer_due, inputs);
        }
        // Check again whether the held batch can be released. The inputs above may have completed
        // the other requests in flight.
        self.batch_requests(now, inputs);
        if !inputs.is_empty() {
            self.step(now, false, inputs);
        }
    }

    fn on_close(self) {
        for mailbox in &self.sinks.mailboxes {
            mailbox.stopped();
        }
    }
}

impl Consensus {
    pub(crate) fn new(
        node: Node,
        clock: Clock,
        state: Arc<ServerState>,
        sinks: OutputSinks,
    ) -> Self {
        assert!(
            sinks.mailboxes.len().is_power_of_two(),
            "the number of ticket slots must be a power of two"
        );
        let replies = sinks.mailboxes.iter().map(|_| Vec::new()).collect();
        let published = node.status();
        events::log_election(state.member, None, &published);
        events::log_alarms(&[], &published.alarms);
        let space = node.space();
        state.vitals.space.publish(space);
        Self {
            node,
            clock,
            state,
            sinks,
            batcher: ProposalBatcher::default(),
            replies,
            wal_work: Vec::new(),
            outputs: Vec::new(),
            store_advanced: false,
            published,
            availability: AvailabilityReporter::default(),
            heartbeats: HeartbeatReporter::default(),
            elections: ElectionDetector::default(),
            space,
            damage: Vec::new(),
        }
    }

    fn batch_requests(&mut self, now: Time, inputs: &mut Vec<Input>) {
        let in_flight = ProposalBatcher::in_flight(&self.node);
        self.batcher.batch(now, in_flight, inputs);
    }

    /// Passes a batch of inputs to the node and routes the resulting outputs.
    fn step(&mut self, now: Time, is_timer_due: bool, inputs: &mut Vec<Input>) {
        // Handle the timer first, so that a continuous stream of inputs cannot starve it.
        if is_timer_due {
            if self.heartbeats.has_paused(now, self.node.deadline()) {
                self.state.metrics.checks.pauses.record(stopwatch());
            }
            self.node.handle(now, Input::Wake);
        }
        #[cfg(madsim)]
        crate::host::director::with(|it| inputs.iter().for_each(|input| it.on_input(input)));
        for input in inputs.drain(..) {
            self.elections.on_input(&input);
            self.node.handle(now, input);
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.flush(&mut outputs);
        #[cfg(madsim)]
        crate::host::director::with(|it| {
            it.on_step(self.state.member, self.node.status(), &outputs)
        });
        repair::report_damage(&self.node, &mut self.damage, &self.state);
        self.apply_token_changes(&mut outputs);
        self.submit_wal_work(&mut outputs);
        self.publish();
        let can_skip = self.published.can_skip_read_index;
        let skips_read_index = &self.state.skips_read_index;
        skips_read_index.store(can_skip, Ordering::Release);
        space::publish(self.node.space(), &mut self.space, &self.state);
        self.availability
            .publish(now, self.node.availability(), &self.state);
        let counts = self.node.counts();
        let size = match counts.is_compacting {
            true => 0,
            false => self.published.size_bytes,
        };
        let compacted_size = &self.state.compacted_size_bytes;
        compacted_size.store(size, Ordering::Release);
        let is_awaited = &self.state.is_checkpoint_awaited;
        is_awaited.store(counts.is_checkpoint_awaited, Ordering::Relaxed);
        self.state.metrics.checks.leases.set(counts.leases as i64);
        self.heartbeats.after_step(now, counts.heartbeats_late);
        if let Some(took) = self.state.metrics.work.publish(counts) {
            lines::finished_compaction(self.state.view.compact_revision(), took);
            // A follower that catches up repeats old compactions in quick succession.
            if self.node.is_leader() {
                self.state.metrics.checks.compactions.record(stopwatch());
            }
        }
        for output in outputs.drain(..) {
            self.route(output);
        }
        self.outputs = outputs;
        self.flush_outputs();
    }

    /// Passes auth token changes to the authenticator and removes them from `outputs`. This must
    /// happen before the node's status is published, so that a token is valid by the time a client
    /// sees that its `Authenticate` request was applied.
    fn apply_token_changes(&self, outputs: &mut Vec<Output>) {
        outputs.retain_mut(|output| match output {
            Output::Token(change) => {
                self.state.guard.on_change(change.clone());
                false
            }
            _ => true,
        });
    }

    /// Moves the WAL thread's work from `outputs` to its queue. This must happen before the status
    /// is published: the backup reads applied entries through that queue, and an entry can be
    /// applied in the same batch that writes it.
    fn submit_wal_work(&mut self, outputs: &mut Vec<Output>) {
        use Output::{Discard, ReadEntries, Write};
        let is_wal_work =
            |it: &mut Output| matches!(it, Write(_) | ReadEntries { .. } | Discard(_));
        for output in outputs.extract_if(.., is_wal_work) {
            self.route(output);
        }
        self.sinks.wal.append(&mut self.wal_work);
    }

    /// Makes the Raft node's status (leader, term and so on) visible to the other threads. The node
    /// handles its inputs in batches. Call this before delivering any reply that the current batch
    /// produced.
    fn publish(&mut self) {
        let status = self.node.status();
        if status != self.published {
            if status.leader != self.published.leader {
                log_leader(&self.published, &status);
                events::log_election(self.state.member, self.published.leader, &status);
            }
            if self.elections.on_status(self.state.member, &status) {
                self.state.metrics.checks.elections.record(stopwatch());
            }
            if !Arc::ptr_eq(&self.published.alarms, &status.alarms) {
                events::log_alarms(&self.published.alarms, &status.alarms);
            }
            log_versions(&self.published, &status);
            // A restart replays the promotion before the member is published.
            let is_promoted = self.published.is_learner && !status.is_learner;
            if is_promoted && status.is_published && is_rejoining_voter(self.state.member) {
                info!("finished rejoining; this member is a voter again");
            }
            self.state.publish(status.clone());
            self.published = status;
        }
    }

    /// Updates the latency metrics, and logs the requests that were slow to apply.
    fn record_latencies(&self, samples: &[Applied]) {
        let (work, slow) = (&self.state.metrics.work, self.state.limits.slow_apply);
        for applied in samples {
            work.request_applied(applied, slow);
            if applied.took > slow {
                lines::slow_apply(applied, slow);
            }
        }
    }

    fn route(&mut self, output: Output) {
        match output {
            Output::Send { to, message } => self.sinks.peers.send(to, message),
            Output::Write(write) => self.wal_work.push(replica::Work::Append(write)),
            Output::ReadEntries {
                first,
                last,
                bytes_max,
            } => {
                self.wal_work.push(replica::Work::Read {
                    first,
                    last,
                    bytes_max,
                });
            }
            Output::Checkpoint(job) => self.sinks.checkpoints.push(checkpointer::Work::Write(job)),
            Output::Reply { ticket, result } => {
                let slot = slot_of(ticket, self.replies.len());
                self.replies[slot].push(Reply { ticket, result });
            }
            Output::SendSnapshot { to, message } => {
                let message = Box::new(message);
                let work = checkpointer::Work::Send { to, message };
                self.sinks.checkpoints.push(work);
            }
            Output::Discard(install) => self.wal_work.push(replica::Work::Discard(install)),
            Output::GatherHashes {
                number,
                revision,
                peers,
            } => {
                let query = HashQuery {
                    number,
                    revision,
                    peers,
                };
                self.start_peer_task(PeerTask::GatherHashes(query));
            }
            Output::FetchValue(query) => self.start_peer_task(PeerTask::FetchValue(query)),
            Output::RejoinReply(ticket, state) => {
                self.start_peer_task(PeerTask::RejoinReply(ticket, state))
            }
            Output::Decided(Decision { step, reason }) => warn!(
                reason,
                "automatic cluster management: the leader decided to {step}"
            ),
            Output::Measured(samples) => self.record_latencies(&samples),
            Output::Compared(findings) => {
                corruption_check::log_findings(self.state.member, &findings)
            }
            Output::Space(command) => self.state.space_commands.push(command),
            Output::StoreAdvanced => self.store_advanced = true,
            Output::Token(_) => unreachable!("token changes are removed before routing"),
            Output::Peers(peers) => self.sinks.peers.update(peers, &self.node.status().removed),
            Output::Stop(reason) => {
                error!(reason = %reason, "stopping the member");
                // The send fails only if the main thread is gone, in which case the process is
                // already exiting.
                let _ = self.sinks.stop.send(reason);
            }
        }
    }

    fn start_peer_task(&self, task: PeerTask) {
        // The send fails during shutdown, when no task is started anymore.
        let _ = self.sinks.peer_tasks.send(task);
    }

    /// Delivers the buffered outputs to the peers and the event loops.
    fn flush_outputs(&mut self) {
        self.sinks.peers.flush();
        let advanced = std::mem::take(&mut self.store_advanced);
        for (mailbox, replies) in self.sinks.mailboxes.iter().zip(&mut self.replies) {
            mailbox.post(replies, advanced);
        }
    }
}

fn log_leader(before: &Status, after: &Status) {
    let id = |status: &Status| {
        status
            .leader
            .map_or_else(|| "none".to_owned(), |leader| format!("{:x}", leader.0))
    };
    info!(term = after.term.0, before = %id(before), leader = %id(after), "raft leader changed");
}

/// Logs changes of the cluster version. During an upgrade or downgrade, operators wait for these
/// log lines.
fn log_versions(before: &Status, after: &Status) {
    if before.cluster_version != after.cluster_version {
        let from = before.cluster_version.as_deref().unwrap_or_default();
        let to = after.cluster_version.as_deref().unwrap_or_default();
        let message = if from.is_empty() {
            "set initial cluster version"
        } else {
            "updated cluster version"
        };
        info!(from, to, "{message}");
    }
    // Log the end of a downgrade only if its target is this server's own version. A downgrade to an
    // older version cannot complete while this server runs, because all members must first run the
    // target version. If such a downgrade ends, it was canceled.
    let target = |status: &Status| {
        let downgrade = status.downgrade.as_ref().filter(|it| it.enabled)?;
        major_minor(&downgrade.target_version)
    };
    if target(before) == major_minor(ETCD_VERSION) && target(after).is_none() {
        let version = after.cluster_version.as_deref().unwrap_or_default();
        info!(
            "cluster-version" = version,
            "the cluster has been downgraded"
        );
    }
    let downgrade = after.downgrade.as_ref();
    if after.is_ready_for_downgrade && !before.is_ready_for_downgrade {
        let target = downgrade.map_or("", |downgrade| &downgrade.target_version);
        info!(
            "target-version" = target,
            "server-version" = ETCD_VERSION,
            "The server is ready to downgrade"
        );
    }
}
