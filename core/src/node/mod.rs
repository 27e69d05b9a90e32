//! The node: one member's sans-IO state machine, which turns inputs into outputs.
//!
//! [`Node`] ties together Raft, the applied state and the pending requests, and decides the order
//! of all work. Outputs are released only by [`Node::flush`], and stay safe however slowly the
//! driver executes them.
//!
//! ```text
//!   handle(now, input)* ──► proposals, reads, Raft
//!   flush(out)          ──► loop: upkeep · propose · start a ReadIndex round · step Raft
//!                                 └─ committed entries ─► apply ─► replies
//!                                 └─ log changes ───────► Write ... Written ─► held messages
//! ```
//!
//! Invariant: the node's only clock is the `now` passed to `handle`. After the driver stalls, the
//! node catches up on at most one election timeout of ticks.

mod applying;
mod check;
mod checkpoints;
mod corruption;
mod force_new_cluster;
mod leadership;
mod measure;
mod membership;
mod policies;
mod queries;
mod recover;
mod renewals;
mod snapshots;
mod timeouts;
mod upkeep;
mod versions;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

pub use quorate_proto::ETCD_VERSION;

pub use force_new_cluster::ForcedNewCluster;
pub use measure::{Applied, Counts, LEASE_TTL_BOUNDS};
pub use membership::REMOVED;
pub use recover::{LogContents, Recovered};

use crate::apply::State;
pub use crate::apply::{ReceivedSnapshot, RecoverError};
use crate::auth::{self, AuthView};
use crate::boundary::{Config, Input, MembersChange, Output, Request, RequestIds, Response};
use crate::checkpoint::Downgrade;
pub use crate::compat::node::*;
use crate::consensus::{self, Consensus, Proposal};
use crate::error::RequestError;
use crate::member::version::{MajorMinor, major_minor};
use crate::mvcc::View;
use crate::types::{Index, MemberId, Revision, Term, Ticket, Time};
use checkpoints::Checkpoints;
use corruption::CorruptionChecks;
use leadership::Leadership;
use policies::Automation;
use queries::{Queries, Query};
use renewals::Renewals;
use snapshots::{AcceptedState, IncomingSnapshot, OutgoingSnapshot};
use upkeep::{COMPACT_INTERVAL, Upkeep};
use waiting::{Proposals, ReadPurpose, Reads};

/// The limit on pending proposals and reads. Further requests fail with `too many requests`.
const OPEN_REQUESTS_MAX: usize = 1 << 16;
/// The timeout after which a ReadIndex round is retried, as in etcd.
const READ_RETRY: Duration = Duration::from_millis(500);

/// One member's state machine.
#[derive(Debug)]
pub struct Node {
    config: Config,
    consensus: Consensus,
    /// The replicated state, built by applying the log.
    state: State,
    /// Pending proposals.
    proposals: Proposals,
    /// Pending linearizable reads.
    reads: Reads,
    /// Pending lease renewals. An unconfirmed renewal also has an entry in `reads`.
    renewals: Renewals,
    /// Queries that wait for the applied state to catch up.
    queries: Queries,
    /// The replies to physical compactions, held until their rows are removed.
    compactions: Vec<(Ticket, Response)>,
    /// The current leader and any pending leadership transfers.
    leadership: Leadership,
    /// The timers and flags for the node's internal proposals.
    upkeep: Upkeep,
    /// The state of the opt-in leader policies, such as automatic learner promotion.
    automation: Automation,
    /// The checkpoint schedule and the requests that wait for a checkpoint.
    checkpoints: Checkpoints,
    /// The state of the periodic corruption checks.
    corruption_checks: CorruptionChecks,
    /// A received snapshot that has not been passed to Raft yet.
    incoming_snapshot: Option<IncomingSnapshot>,
    /// The state of a snapshot that Raft has accepted, held until the log is reset.
    accepted_snapshot: Option<Box<AcceptedState>>,
    /// Snapshot transfers that are in progress or recently finished, by receiver.
    outgoing_snapshots: BTreeMap<MemberId, OutgoingSnapshot>,
    /// The time at which each connected peer became reachable.
    active_since: BTreeMap<MemberId, Time>,
    /// When this member will exit, if it was removed. Until then it rejects clients but still
    /// exchanges Raft messages.
    exit_at: Option<Time>,
    /// The ID generator for internal proposals and ReadIndex contexts.
    ids: RequestIds,
    /// The time of the latest input. Never decreases.
    now: Time,
    /// When the next tick is due.
    tick_due: Time,
    metrics: measure::NodeMetrics,
    /// The outputs that the next `flush` will return.
    out: Vec<Output>,
    /// The (revision, compact revision) at the last [`Output::StoreAdvanced`].
    announced: (Revision, Revision),
    /// The member and alarm lists for [`Status`], cached and rebuilt on each change.
    members: Arc<Vec<pb::Member>>,
    removed: Arc<Vec<MemberId>>,
    alarms: Arc<Vec<pb::AlarmMember>>,
    /// Each member's server version, as reported by the driver. `None` for an unreachable member.
    member_versions: BTreeMap<u64, Option<MajorMinor>>,
    /// The last index that was already in the log at startup.
    recovered_last: Index,
    /// Whether the node has stopped for good and ignores all input.
    stopped: bool,
}

/// A member's view of itself and its cluster, for RPCs, metrics and health checks.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether this member has published its name and client URLs, after which it may serve
    /// clients.
    pub is_published: bool,
    /// The current term.
    pub term: Term,
    /// The commit index.
    pub committed: Index,
    /// The applied index.
    pub applied: Index,
    /// The store's revision at the applied index.
    pub revision: Revision,
    /// The index and term of the last log entry.
    pub last: (Index, Term),
    /// Alarms raised anywhere in the cluster, sorted.
    pub alarms: Arc<Vec<pb::AlarmMember>>,
    /// All members, sorted by ID.
    pub members: Arc<Vec<pb::Member>>,
    /// The IDs of removed members, ascending.
    pub removed: Arc<Vec<MemberId>>,
    /// The cluster version (`X.Y.0`), once decided.
    pub cluster_version: Option<String>,
    /// The most recent downgrade, whether in progress or finished.
    pub downgrade: Option<Downgrade>,
    /// Whether this member has checkpointed at the downgrade's target version, so that an older
    /// binary can read its data.
    pub is_ready_for_downgrade: bool,
    /// Bytes counted against the quota.
    pub size_bytes: u64,
    /// Bytes in use after compaction.
    pub size_in_use_bytes: u64,
    /// The number of proposals that await a reply.
    pub proposals_pending: usize,
    /// The number of leader changes observed, counting the first leader.
    pub leader_changes: u64,
}

impl Node {
    /// Creates a node from its recovered or initial state. With pre-vote, the first election
    /// timeout is shortened.
    pub fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        let mut node = Self::without_tick_advance(config, recovered, now);
        node.shorten_first_election();
        node
    }

    /// Like [`Self::new`], but waits a full election timeout at startup
    /// (`--initial-election-tick-advance=false`).
    pub fn without_tick_advance(config: Config, recovered: Recovered, now: Time) -> Self {
        let Recovered {
            hard_state,
            snapshot_index,
            snapshot_term,
            entries,
            older,
            state,
            is_bootstrap,
            reconciliation,
        } = recovered;
        // Use the last index, because the commit index on disk can lag behind the committed
        // entries.
        let recovered_last = entries
            .last()
            .map_or(snapshot_index, |entry| Index(entry.index));
        let bootstrap = is_bootstrap.then(|| (entries.clone(), hard_state));
        let checkpoints = Checkpoints::new(&state);
        let start = consensus::InitialState {
            hard_state,
            conf_state: state.membership.conf_state(),
            snapshot_index,
            snapshot_term,
            entries: consensus::entries_in(entries).expect("recovery validated every entry"),
            older,
        };
        let mut node = Self {
            consensus: Consensus::new(&config, start),
            proposals: Proposals::default(),
            reads: Reads::default(),
            renewals: Renewals::new(),
            queries: Queries::new(),
            compactions: Vec::new(),
            leadership: Leadership::new(now),
            upkeep: Upkeep::new(now),
            automation: Automation::default(),
            checkpoints,
            corruption_checks: CorruptionChecks::new(
                now,
                config.corrupt_check_interval,
                config.compact_hash_check_interval,
            ),
            incoming_snapshot: None,
            accepted_snapshot: None,
            outgoing_snapshots: BTreeMap::new(),
            active_since: BTreeMap::new(),
            exit_at: None,
            ids: config.request_ids.clone(),
            now,
            tick_due: now.after(config.tick),
            metrics: measure::NodeMetrics::default(),
            out: Vec::new(),
            announced: (state.store.revision(), state.store.compact_revision()),
            members: Arc::default(),
            removed: Arc::default(),
            alarms: Arc::default(),
            member_versions: BTreeMap::from([(config.member.0, major_minor(ETCD_VERSION))]),
            recovered_last,
            stopped: false,
            state,
            config,
        };
        if let Some((entries, hard_state)) = bootstrap {
            node.consensus
                .write_bootstrap(entries, hard_state, &mut node.out);
        }
        if let Some(reconciliation) = reconciliation {
            // No `.snap` file describes etcd's `db` file, so a follower must get a new checkpoint.
            node.checkpoints.record = None;
            if reconciliation.is_file_stale {
                node.make_checkpoint_due();
            }
        }
        let checkpoint = node.checkpoints.record.clone();
        node.consensus.offer_checkpoint(checkpoint.as_ref());
        if node.state.membership.is_removed(node.config.member) {
            node.schedule_exit();
        }
        node.refresh_alarms();
        node.announce_peers();
        node
    }

    /// Handles one input. Any resulting outputs are buffered until [`Node::flush`].
    pub fn handle(&mut self, now: Time, input: Input) {
        self.now = self.now.max(now);
        if self.stopped {
            return;
        }
        match input {
            Input::Wake => {}
            Input::Receive { from, message } => self.on_message(from, message),
            Input::Request { ticket, .. } if self.exit_at.is_some() => {
                self.reply(ticket, Err(RequestError::Stopped));
            }
            Input::Request { ticket, request } => self.on_request(ticket, request),
            Input::Written(number) => self.consensus.on_written(number, &mut self.out),
            Input::EntriesRead { first, entries } => self.consensus.on_entries_read(first, entries),
            Input::Checkpointed { index, done } => self.on_checkpointed(index, done),
            Input::SnapshotReceived {
                from,
                message,
                image,
            } => self.on_snapshot(from, message, image),
            Input::SnapshotSent { to, done } => self.on_snapshot_sent(to, done),
            Input::HashesGathered(gathered) => self.on_hashes_gathered(gathered),
            Input::Unreachable(member) => self.consensus.report_unreachable(member),
            Input::PeerActivity { member, is_active } => self.on_peer_activity(member, is_active),
            Input::PeerVersion { member, version } => {
                let version = version.as_deref().and_then(major_minor);
                self.member_versions.insert(member.0, version);
            }
        }
        self.run_ticks();
    }

    /// Runs all pending work and appends the outputs to `out`, in order. Call once per batch of
    /// inputs.
    pub fn flush(&mut self, out: &mut Vec<Output>) {
        while !self.stopped {
            self.run_upkeep();
            self.process_incoming_snapshot();
            // Release reads first, so that a waiting promotion is proposed in this iteration.
            self.release_reads();
            self.propose_queued();
            self.begin_read_round();
            self.consensus.notify_commit(self.now);
            let Some(progress) = self.consensus.step(&mut self.out) else {
                break;
            };
            if progress.is_restored {
                self.restore();
            }
            for (context, index) in progress.reads {
                self.reads.confirm(&context, index);
            }
            self.apply_committed(progress.committed);
        }
        self.consensus.request_old_entries(&mut self.out);
        self.list_leases_without_leader();
        self.retry_renewals();
        self.announce_store();
        self.track_outgoing_snapshots();
        self.exit_when_due();
        out.append(&mut self.out);
    }

    /// Returns the time by which the driver must pass [`Input::Wake`]. The node needs no other
    /// timer.
    pub fn deadline(&self) -> Time {
        if self.stopped {
            return Time::NEVER;
        }
        // A compaction that is blocked by a reader is retried on the next tick, to avoid spinning.
        if self.state.store.is_compacting() && !self.state.store.is_compaction_blocked() {
            return self.now.after(COMPACT_INTERVAL);
        }
        let read_retry = match self.reads.newest_round_start() {
            Some(started_at) if self.can_confirm_reads() => started_at.after(READ_RETRY),
            _ => Time::NEVER,
        };
        // While nothing can be proposed, ignore lease expirations. A later tick handles them.
        let leases = if self.can_propose_internal() {
            self.state.lessor.deadline()
        } else {
            Time::NEVER
        };
        self.tick_due
            .min(leases)
            .min(read_retry)
            .min(self.consensus.notify_deadline())
            .min(self.exit_at.unwrap_or(Time::NEVER))
    }

    /// Returns a read handle for the store.
    pub fn view(&self) -> View {
        self.state.store.view()
    }

    /// Returns a handle for permission checks.
    pub fn auth(&self) -> AuthView {
        self.state.auth.view()
    }

    /// Returns the member's current status.
    pub fn status(&self) -> Status {
        let me = self.state.membership.member(self.config.member);
        Status {
            leader: self.consensus.leader(),
            is_learner: me.is_some_and(|member| member.is_learner),
            is_published: self.upkeep.is_published,
            term: self.consensus.term(),
            committed: self.consensus.committed(),
            applied: self.state.index,
            revision: self.state.store.revision(),
            last: (self.consensus.last_index(), self.consensus.last_term()),
            alarms: Arc::clone(&self.alarms),
            members: Arc::clone(&self.members),
            removed: Arc::clone(&self.removed),
            cluster_version: self.state.cluster_version.clone(),
            downgrade: self.state.downgrade.clone(),
            is_ready_for_downgrade: self.is_ready_for_downgrade(),
            size_bytes: self.state.store.size_bytes(),
            size_in_use_bytes: self.state.store.size_bytes(),
            proposals_pending: self.proposals.open_count(),
            leader_changes: self.leadership.changes,
        }
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.consensus.term()
    }

    /// The commit index.
    pub fn committed(&self) -> Index {
        self.consensus.committed()
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.state.index
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }

    /// The voters and learners in the active Raft configuration.
    pub fn conf_state(&self) -> quorate_proto::raftpb::ConfState {
        self.consensus.conf_state()
    }

    /// Returns all leases that are granted and not yet revoked, sorted by ID.
    pub fn leases(&self) -> impl Iterator<Item = quorate_proto::leasepb::Lease> + '_ {
        self.state.lessor.export()
    }

    fn on_message(&mut self, from: MemberId, message: quorate_proto::raftpb::Message) {
        // Drop a message whose `from` field differs from the sender that the transport identified.
        if message.from == from.0 && !self.state.membership.is_removed(from) {
            self.record_peer_message(from);
            // A malformed message is dropped, as if the network had lost it.
            let _ = self.consensus.receive(message);
        }
    }

    fn on_request(&mut self, ticket: Ticket, request: Request) {
        if self.proposals.open_count() + self.reads.open_count() >= OPEN_REQUESTS_MAX {
            return self.reply(ticket, Err(RequestError::RequestTooManyRequests));
        }
        match request {
            Request::Propose(payload) => {
                self.proposals
                    .open(self.now, ticket, Proposal::Request(payload));
            }
            Request::ChangeMembers(MembersChange::Promote(learner)) => {
                self.on_query(ticket, Query::Promotion(learner));
            }
            Request::ChangeMembers(change) => self.on_membership_change(ticket, &change),
            Request::ReadIndex => self.reads.enqueue(self.now, ticket, ReadPurpose::Read),
            Request::LeaseRenew(id) => self.on_renew(ticket, id),
            Request::LeaseTimeToLive { id, keys } => {
                self.on_query(ticket, Query::TimeToLive { id, keys });
            }
            Request::LeaseLeases => self.on_query(ticket, Query::Leases),
            Request::PermitLease {
                who: identity,
                id,
                writes,
            } => {
                let State { auth, lessor, .. } = &self.state;
                let permitted = auth::permit_lease(auth.rules(), lessor, &identity, id, writes);
                self.reply(ticket, permitted.map(|()| Response::Permitted));
            }
            Request::TransferLeader(target) => self.on_transfer(ticket, target),
            Request::Checkpoint => self.checkpoints.waiting.push(ticket),
            Request::Image => self.checkpoints.backup_requests.push(ticket),
        }
    }

    fn reply(&mut self, ticket: Ticket, result: Result<Response, RequestError>) {
        self.out.push(Output::Reply { ticket, result });
    }

    /// Submits the queued proposals to Raft as one batch.
    fn propose_queued(&mut self) {
        let may_change = !self.consensus.has_pending_change();
        let proposals = self.proposals.queued(may_change);
        if !proposals.is_empty() && self.consensus.propose(proposals) {
            self.proposals.on_accepted(may_change);
        }
    }

    /// Queues a proposal that originates from this node rather than from a client.
    fn propose_internal(&mut self, request: pb::InternalRaftRequest) {
        let id = self.ids.take();
        let ends_lease = request.lease_revoke.is_some();
        let header = Some(self.state.auth.internal_request_header(id, ends_lease));
        let payload = pb::InternalRaftRequest { header, ..request }.encode_to_vec();
        self.proposals.queue(Ticket(id), Bytes::from(payload));
    }

    /// Starts one ReadIndex round for all waiting reads, if one is due.
    fn begin_read_round(&mut self) {
        let retry_cutoff = self.now.0.checked_sub(nanos(READ_RETRY)).map(Time);
        let term = self.consensus.term();
        if self.reads.may_begin(retry_cutoff, term) && self.can_confirm_reads() {
            #[cfg(feature = "museum")]
            if let Some(context) = self.reads.reuse_context(self.now, term) {
                return self.consensus.read_index(context);
            }
            let context = self.ids.take().to_be_bytes();
            let own = Bytes::copy_from_slice(&context);
            self.reads.begin(self.now, term, own);
            self.consensus.read_index(context.to_vec());
        }
    }

    /// Whether there is a leader that can serve ReadIndex requests.
    fn can_confirm_reads(&self) -> bool {
        match self.consensus.leader() {
            None => false,
            Some(leader) if leader == self.config.member => self.consensus.can_confirm_reads(),
            Some(_) => true,
        }
    }

    fn release_reads(&mut self) {
        for read in self.reads.release(self.state.index) {
            match read.purpose {
                ReadPurpose::Read => self.reply(read.ticket, Ok(Response::ReadReady)),
                ReadPurpose::Renewal => self.confirm_renewal(read.ticket),
                ReadPurpose::CorruptionCheck => self.on_corruption_read_confirmed(),
                ReadPurpose::Query => self.on_query_ready(read.ticket),
            }
        }
    }

    fn announce_store(&mut self) {
        let now = (
            self.state.store.revision(),
            self.state.store.compact_revision(),
        );
        if now != self.announced {
            self.announced = now;
            self.out.push(Output::StoreAdvanced);
        }
    }

    fn announce_peers(&mut self) {
        self.members = Arc::new(self.state.membership.to_proto());
        self.removed = Arc::new(self.state.membership.removed().collect());
        self.out.push(Output::Peers(
            self.state.membership.peers_of(self.config.member),
        ));
    }

    fn refresh_alarms(&mut self) {
        let alarms = self
            .state
            .alarms
            .iter()
            .map(|&(member_id, alarm)| pb::AlarmMember { member_id, alarm });
        self.alarms = Arc::new(alarms.collect());
    }

    fn stop(&mut self, reason: String) {
        self.stopped = true;
        self.out.push(Output::Stop(reason));
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).expect("the duration fits in u64 nanoseconds")
}
