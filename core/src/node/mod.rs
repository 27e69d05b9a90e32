//! The node: one member's state machine, from input to output.
//!
//! [`Node`] joins consensus, the applied state and the requests that wait. It decides what happens next and in which
//! order; the parts compute. Nothing leaves before [`Node::flush`], and what leaves is safe to carry out in any tempo.
//!
//! ```text
//!   handle(now, input)* ──► proposals, reads, consensus
//!   flush(out)          ──► loop: upkeep · propose what is queued · begin a read round · one step of consensus
//!                                 └─ committed entries ─► apply ─► replies
//!                                 └─ log changes ───────► Write ... Written ─► messages that depended on it
//! ```
//!
//! Architecture invariant: time is only what `handle` was told; a stall of the driver is not time (at most one
//! election timeout of ticks is made up).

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

/// Unanswered proposals and reads of clients; more are refused with `too many requests`.
const OPEN_REQUESTS_MAX: usize = 1 << 16;
/// A read round without an answer for this long is begun anew; etcd's value.
const READ_RETRY: Duration = Duration::from_millis(500);

/// One member's state machine.
#[derive(Debug)]
pub struct Node {
    /// Fixed.
    config: Config,
    /// The Raft group.
    consensus: Consensus,
    /// What the log has built.
    state: State,
    /// Proposals without an answer.
    proposals: Proposals,
    /// Linearizable reads without an answer.
    reads: Reads,
    /// Renewals without an answer. Each unconfirmed one is among the reads, too.
    renewals: Renewals,
    /// Questions that wait until the state is new enough.
    queries: Queries,
    /// Physical compactions whose rows are still being removed.
    compactions: Vec<(Ticket, Response)>,
    /// Leader changes.
    leadership: Leadership,
    /// What the member does by itself.
    upkeep: Upkeep,
    /// What it does by itself only if an operator wants that.
    automation: Automation,
    /// Checkpoints.
    checkpoints: Checkpoints,
    /// Comparisons of the members' data.
    corruption_checks: CorruptionChecks,
    /// A snapshot that raft has not seen yet.
    incoming_snapshot: Option<IncomingSnapshot>,
    /// The state of the snapshot that raft has taken, until the log begins anew.
    accepted_snapshot: Option<Box<AcceptedState>>,
    /// Snapshots that were sent lately.
    outgoing_snapshots: BTreeMap<MemberId, OutgoingSnapshot>,
    /// Since when the links to other members are up.
    active_since: BTreeMap<MemberId, Time>,
    /// When this member ends, once it was removed; until then it serves no client, but tells the others what it knows.
    exit_at: Option<Time>,
    /// Ids of the requests that the node makes itself.
    ids: RequestIds,
    /// The time of the last input; never goes back.
    now: Time,
    /// When the next tick is due.
    tick_due: Time,
    /// What metrics want to know.
    metrics: measure::NodeMetrics,
    /// What `flush` will hand out.
    out: Vec<Output>,
    /// (revision, compact revision) that the watch hubs were last told of.
    announced: (Revision, Revision),
    /// The lists of members and alarms as clients see them, made once per change.
    members: Arc<Vec<pb::Member>>,
    removed: Arc<Vec<MemberId>>,
    alarms: Arc<Vec<pb::AlarmMember>>,
    /// What the members run, as the shell learned of the others; `None` for one that cannot be reached.
    member_versions: BTreeMap<u64, Option<MajorMinor>>,
    /// Entries up to here were in the log before this process began.
    recovered_last: Index,
    /// Set once: nothing happens any more.
    stopped: bool,
}

/// What a member knows of itself and its cluster, for services, metrics and health.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether this member has made its name and client URLs known, which is when it may serve clients.
    pub is_published: bool,
    /// The current term.
    pub term: Term,
    /// The commit index.
    pub committed: Index,
    /// The applied index.
    pub applied: Index,
    /// The revision of the store at that index.
    pub revision: Revision,
    /// The last entry of the log, with its term.
    pub last: (Index, Term),
    /// Alarms raised anywhere in the cluster, sorted.
    pub alarms: Arc<Vec<pb::AlarmMember>>,
    /// All members, sorted by id.
    pub members: Arc<Vec<pb::Member>>,
    /// Ids that were members once, ascending.
    pub removed: Arc<Vec<MemberId>>,
    /// The cluster version (`X.Y.0`), once decided.
    pub cluster_version: Option<String>,
    /// The last downgrade that was begun or ended.
    pub downgrade: Option<Downgrade>,
    /// Whether this member's disk holds nothing of the version from which the cluster is going down.
    pub is_ready_for_downgrade: bool,
    /// Bytes counted against the quota.
    pub size_bytes: u64,
    /// Bytes in use after compaction.
    pub size_in_use_bytes: u64,
    /// Proposals waiting for their answer.
    pub proposals_pending: usize,
    /// Leader changes seen, the first leader included.
    pub leader_changes: u64,
}

impl Node {
    /// A member as it stood when it last stopped, or a new one.
    pub fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        let mut node = Self::without_tick_advance(config, recovered, now);
        node.shorten_first_election();
        node
    }

    /// The same, which waits for a leader as long at its start as at any other time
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
        // Not the commit index: it reaches the disk later than what it commits.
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
            entries: consensus::entries_in(entries).expect("recovery has looked at every entry"),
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

    /// Takes one input. Nothing leaves before [`Node::flush`].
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

    /// Moves everything that may leave now into `out`, in order. Call once per batch of inputs.
    pub fn flush(&mut self, out: &mut Vec<Output>) {
        while !self.stopped {
            self.run_upkeep();
            self.process_incoming_snapshot();
            // A promotion that waited is proposed at once.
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

    /// When to call `handle(Wake)` at the latest: the only timer.
    pub fn deadline(&self) -> Time {
        if self.stopped {
            return Time::NEVER;
        }
        // A compaction that waits for a reader is tried again at the next tick: until then it would only spin.
        if self.state.store.is_compacting() && !self.state.store.is_compaction_blocked() {
            return self.now.after(COMPACT_INTERVAL);
        }
        let read_retry = match self.reads.newest_round_start() {
            Some(started_at) if self.can_confirm_reads() => started_at.after(READ_RETRY),
            _ => Time::NEVER,
        };
        // Leases that end while nothing can be proposed are seen to at the next tick after that.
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

    /// A handle to read the store with.
    pub fn view(&self) -> View {
        self.state.store.view()
    }

    /// A handle for checks of permissions.
    pub fn auth(&self) -> AuthView {
        self.state.auth.view()
    }

    /// What the outside may know.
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

    /// The index up to which the state has applied the log.
    pub fn applied(&self) -> Index {
        self.state.index
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }

    /// Voters and learners, as Raft counts them at this moment.
    pub fn conf_state(&self) -> quorate_proto::raftpb::ConfState {
        self.consensus.conf_state()
    }

    /// The leases that the log has granted and not ended, by id.
    pub fn leases(&self) -> impl Iterator<Item = quorate_proto::leasepb::Lease> + '_ {
        self.state.lessor.export()
    }

    fn on_message(&mut self, from: MemberId, message: quorate_proto::raftpb::Message) {
        // The transport knows the sender; a message that claims another sender is not from a member.
        if message.from == from.0 && !self.state.membership.is_removed(from) {
            self.record_peer_message(from);
            // What cannot be understood is dropped, as if the network had lost it.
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

    /// Gives everything that is queued to consensus, as one batch.
    fn propose_queued(&mut self) {
        let may_change = !self.consensus.has_pending_change();
        let proposals = self.proposals.queued(may_change);
        if !proposals.is_empty() && self.consensus.propose(proposals) {
            self.proposals.on_accepted(may_change);
        }
    }

    /// Proposes something of this member's own.
    fn propose_internal(&mut self, request: pb::InternalRaftRequest) {
        let id = self.ids.take();
        let ends_lease = request.lease_revoke.is_some();
        let header = Some(self.state.auth.internal_request_header(id, ends_lease));
        let payload = pb::InternalRaftRequest { header, ..request }.encode_to_vec();
        self.proposals.queue(Ticket(id), Bytes::from(payload));
    }

    /// Confirms leadership for all reads that wait, in one round of heartbeats.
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

    /// Whether there is a leader that answers.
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
    u64::try_from(duration.as_nanos()).expect("a short duration")
}
