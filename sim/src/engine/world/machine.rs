//! The machines of a run, and the state that the checkers keep for each running process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::decisions::availability::Availability;
use quorate_core::machine::node::Node;
use quorate_core::machine::node::space::SpaceStatus;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::is_rejoining_voter;
use quorate_core::primitives::types::{Index, MemberId, Revision, Ticket, Time};
use quorate_core::protocol::interface::{Input, MembersChange, Output, Request};
use quorate_core::state::auth::Identity;
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;

use super::event::ProcessEvent;
use super::setup::progress_interval;
use crate::case::options::Options;
use crate::case::plan::Action;
use crate::engine::clients::workload::call::Call;
use crate::engine::clients::workload::client::PROBE;
use crate::engine::machine::{self, Settings};
use crate::engine::members::auto_compaction::AutoCompactor;
use crate::engine::members::batching::HeldRequests;
use crate::engine::members::links::PeerLinks;
use crate::engine::members::volumes::Pressure;
use crate::runtime::member_map::MemberMap;
use crate::runtime::random::{Purpose, Stream};

/// Long enough that a restart or a WAL read often finds damage before the scrubber does.
const SCRUB_INTERVAL: Duration = Duration::from_secs(4);

/// The machines of all past and present members.
pub(crate) type Machines = MemberMap<Machine>;
pub(crate) type Machine = machine::Machine<ProcessState, ProcessEvent>;
pub(crate) type Process = machine::Process<ProcessState>;

/// The world's state for one running member. It is lost when the member crashes.
#[derive(Default)]
pub(crate) struct ProcessState {
    /// Client requests that have no response yet.
    pub(crate) pending: BTreeMap<Ticket, PendingRequest>,
    /// The pending requests that batching may hold, and that the node has not received.
    pub(crate) held: BTreeSet<Ticket>,
    /// Pending requests to promote a learner. Each request waits until this member has applied
    /// every entry that was committed when the request arrived.
    pub(crate) promotions: Vec<Promotion>,
    pub(crate) held_requests: HeldRequests,
    pub(crate) links: PeerLinks,
    /// The node's condition and adaptive actions as of its latest step.
    pub(crate) availability: Availability,
    /// When the node last handled a Raft message from each peer, in runs with `--auto-rejoin`.
    pub(crate) last_heard: MemberMap<Time>,
    /// Whether a query for a damaged value has reached a quorum of other voters.
    pub(crate) was_dispensable: bool,
    /// Whether the simulator has run the Raft node at least once since this process started.
    pub(crate) has_stepped: bool,
    /// The index of the watcher that owns each watch stream.
    pub(crate) streams: BTreeMap<StreamId, usize>,
    /// The store's revision at the last serializable read on this member. Later reads must not see
    /// an older revision.
    pub(crate) last_read_revision: i64,
    /// The database size before the Raft node started to process its current batch of inputs. It is
    /// tracked only in runs with a storage quota.
    pub(crate) size_before_step: SizeBeforeStep,
    /// How little space or memory the member had before its latest step, and what it then decided.
    pub(crate) pressure: Pressure,
    pub(crate) space_status: SpaceStatus,
    /// The latest time for which a slow client has scheduled a read of its open response.
    pub(crate) slow_read_ns: u64,
    /// Whether the latest pause came from CPU throttling.
    pub(crate) is_throttled: bool,
    /// Since when the member has stored no entries, although there is no quorum without it.
    pub(crate) blocks_quorum_ns: Option<u64>,
    pub(crate) auto_compactor: Option<AutoCompactor>,
}

/// A member's database size and compact revision. The simulator saves them just before each step of
/// the member's Raft state machine, and uses them to check quota enforcement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SizeBeforeStep {
    pub(crate) bytes: u64,
    /// The size without the writes of a request that was partly applied by then.
    pub(crate) least_bytes: u64,
    compacted: Revision,
    /// Whether the database may have shrunk since `bytes` was measured, because of a compaction or
    /// an installed snapshot.
    pub(crate) may_have_shrunk: bool,
}

/// A pending request to promote a learner to voter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promotion {
    pub(crate) ticket: Ticket,
    pub(crate) learner: MemberId,
    /// The commit index that the member handling the request had when the request arrived. That
    /// member accepts or rejects the promotion once it has applied this index.
    pub(crate) after: Index,
}

/// A client request that awaits a response. It also records the cluster's state at the time the
/// request arrived, which the checkers need in order to verify the response.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) client: usize,
    pub(crate) operation: u64,
    pub(crate) call: Call,
    /// The cluster's commit index when the request arrived.
    pub(crate) commit_at_arrival: u64,
    /// The user that sent the request.
    pub(crate) identity: Identity,
    /// The newest term that had a leader at the time that the request arrived. The leader can be
    /// any member.
    pub(crate) latest_leader_term: u64,
    /// The member's term when the request arrived, if the member was leader at that time.
    pub(crate) own_leader_term: Option<u64>,
    /// The simulation time at which the request arrived.
    pub(crate) arrived_ns: u64,
    /// The time on the member's own clock at which its Raft node handled the request. Zero while
    /// the request has not been handled yet.
    pub(crate) handled_at: Time,
    /// The member's database size when the request arrived, or 0 in runs without a quota.
    pub(crate) size_bytes: u64,
    /// The error with which the member must reject this membership change, if any.
    pub(crate) expected_rejection: Option<RequestError>,
    /// The member's term when the client canceled this write.
    pub(crate) canceled_in_term: Option<u64>,
    /// Whether the member may have forwarded this write without a term, so that any later leader
    /// may append it.
    pub(crate) is_unfenced: bool,
    /// Whether this is a renewal that a follower has forwarded. The follower retries a timeout.
    pub(crate) is_forwarded: bool,
}

impl PendingRequest {
    /// Returns whether this is a request that batching may hold.
    pub(crate) fn may_be_held(&self) -> bool {
        use Call::{Propose, Read, ReadTxn, Renew};
        matches!(self.call, Propose(_) | Read(_) | ReadTxn(_) | Renew(_))
    }

    /// Returns whether the request timeout applies to this request.
    pub(crate) fn has_timeout(&self) -> bool {
        match &self.call {
            Call::Checkpoint | Call::Backup | Call::Transfer | Call::ChangeMembers(_) => false,
            // A compaction request with `physical` set has no timeout, because its response is
            // delayed until the old revisions have been deleted.
            Call::Propose(request) => !request.compaction.is_some_and(|it| it.physical),
            _ => true,
        }
    }
}

impl Machines {
    /// Returns the member's process. The member must be running.
    pub(crate) fn process(&self, member: MemberId) -> &Process {
        self[&member].process()
    }

    pub(crate) fn process_mut(&mut self, member: MemberId) -> &mut Process {
        self[&member].process_mut()
    }

    pub(crate) fn is_running(&self, member: MemberId) -> bool {
        self[&member].process.is_some()
    }

    /// Returns the cluster's members. Excludes machines that are permanently gone, and replacement
    /// machines that have not been added yet.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.members_where(|_, _| true)
    }

    /// Returns the subset of [`Self::members`] that `keep` accepts.
    pub(crate) fn members_where(&self, keep: impl Fn(MemberId, &Machine) -> bool) -> Vec<MemberId> {
        let kept = self.iter().filter(|(id, it)| !it.is_lost && keep(**id, it));
        kept.map(|(id, _)| *id).collect()
    }

    pub(crate) fn running(&self) -> Vec<MemberId> {
        self.members_where(|_, machine| machine.process.is_some())
    }

    /// Call this while the members run without their backup writers.
    pub(crate) fn drop_unclaimed_snapshots(&mut self) {
        for id in self.running() {
            self[&id].drop_unclaimed_snapshots();
        }
    }

    /// Returns the members whose disks have no corrupted sectors and no missing files.
    pub(crate) fn intact(&self) -> Vec<MemberId> {
        self.members_where(|_, machine| !machine.disk.is_corrupted() && !machine.has_lost_files)
    }

    pub(crate) fn peers_of(&self, member: MemberId) -> Vec<MemberId> {
        self.members_where(|other, _| other != member)
    }

    /// Returns the member with this 1-based number.
    pub(crate) fn by_number(&self, number: u64) -> Option<MemberId> {
        let entries = self.iter().filter(|(_, machine)| machine.number == number);
        entries
            .min_by_key(|(_, machine)| machine.is_lost)
            .map(|(member, _)| *member)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.values().map(|it| it.number).max().unwrap_or(0) + 1
    }

    /// Returns whether `member` is running and has no probe pending. A probe is a request from the
    /// simulator itself, as opposed to a request from a simulated client.
    pub(crate) fn can_be_probed(&self, member: MemberId) -> bool {
        let process = self[&member].process.as_ref();
        let is_probe = |pending: &PendingRequest| pending.client == PROBE;
        process.is_some_and(|process| !process.pending.values().any(is_probe))
    }

    /// Returns whether every member runs, knows that all others have run, and is not rejoining.
    pub(crate) fn is_formed(&self) -> bool {
        let members = self.members();
        let is_settled = |it: &pb::Member| {
            let id = MemberId(it.id);
            let is_rejoining = it.is_learner && is_rejoining_voter(id);
            !is_rejoining && !it.client_urls.is_empty() && members.contains(&id)
        };
        members.iter().all(|member| {
            let listed = self.node(*member).map(|it| it.status().members);
            listed.is_some_and(|it| it.len() == members.len() && it.iter().all(is_settled))
        })
    }

    /// Returns the member's node, or `None` if the member is not running.
    pub(crate) fn node(&self, member: MemberId) -> Option<&Node> {
        Some(&self.get(&member)?.process.as_ref()?.node)
    }

    /// Returns whether a fault has damaged a value of the member's running process.
    pub(crate) fn has_bit_rot(&self, member: MemberId) -> bool {
        let process = self[&member].process.as_ref();
        process.is_some_and(|it| it.damage_search.has_bit_rot)
    }
}

impl Machine {
    pub(crate) fn set_throttled(&mut self, is_throttled: bool) {
        if let Some(process) = &mut self.process {
            process.is_throttled = is_throttled;
        }
    }

    /// Creates the machine of the member `id`, whose 1-based number is `number`.
    pub(crate) fn with_options(id: MemberId, seed: u64, number: u64, options: &Options) -> Self {
        // A crash-point test runs the same seed many times, and cuts power at a different disk
        // operation each time. Mix that operation's number into the seed of the disk's random
        // stream, so that different unsynced data survives in each run.
        let point = options.crash_point.map_or(0, |point| point.operation + 1);
        let disk_stream = Stream::new(seed, Purpose::Disk, number + (point << 8));
        let scrub_interval = options.actions().find_map(|action| match action {
            Action::Scrub { interval } => Some(Duration::from_nanos(interval)),
            _ => None,
        });
        let settings = Settings {
            seed,
            is_production: options.deployment.is_production,
            is_measured: options.is_measured(),
            storage: options.storage.clone(),
            disk: options.disk,
            clock_rate_ppm: options.clocks.rate_ppm,
            watch_response_bytes_max: options.load.watch_response_bytes_max,
            watch_progress_interval: progress_interval(options),
            scrub_interval: scrub_interval.unwrap_or(SCRUB_INTERVAL),
        };
        let mut machine = Self::new(id, number, settings, disk_stream);
        machine.offloads = options.actions().any(|it| it == Action::Offload);
        if let Some(point) = options.crash_point.filter(|it| it.member == number) {
            machine.disk.set_crash_point(point.operation);
        }
        machine
    }
}

impl ProcessState {
    /// Records an input that the node of `member` is about to handle.
    pub(crate) fn on_input(&mut self, member: MemberId, node: &Node, input: &Input, now: Time) {
        if let Input::Request { ticket, request } = input {
            let arrived_ns = |ticket: &Ticket| self.pending.get(ticket).map(|it| it.arrived_ns);
            // Tickets increase, so the first one has waited longest.
            let oldest_ns = self.held.first().and_then(arrived_ns);
            self.held_requests.was_overtaken |=
                oldest_ns.is_some() && oldest_ns < arrived_ns(ticket);
            self.held.remove(ticket);
            self.on_request(member, node, (*ticket, request), now);
        }
        self.links.on_input(input, now);
    }

    /// Records the state at the moment when the node handles a request, for later use by the
    /// checkers:
    ///
    /// - The current time.
    /// - For a membership change, whether the node must reject it.
    /// - For a learner promotion, the commit index.
    fn on_request(
        &mut self,
        member: MemberId,
        node: &Node,
        (ticket, request): (Ticket, &Request),
        now: Time,
    ) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.handled_at = now;
            if let Request::ChangeMembers(change) = request {
                pending.expected_rejection =
                    self.links.expected_rejection(member, change, node, now);
            }
        }
        if let Request::ChangeMembers(MembersChange::Promote(learner)) = *request {
            self.promotions.push(Promotion {
                ticket,
                learner,
                after: node.committed(),
            });
        }
    }
}

impl Process {
    /// Removes and returns the learner promotions that the node has accepted or rejected by now,
    /// because it has applied every entry that was committed when it handled them.
    pub(crate) fn take_decided_promotions(&mut self) -> Vec<Promotion> {
        let applied = self.node.applied();
        let decided = self.promotions.extract_if(.., |it| it.after <= applied);
        let decided = decided.collect();
        // The node decides nothing in the middle of a request, so the outcome is unknown.
        match self.node.has_apply_backlog() {
            true => Vec::new(),
            false => decided,
        }
    }

    /// Saves the database size before a node step, for the quota checks.
    pub(crate) fn save_size_before_step(&mut self) {
        let (view, bytes) = (self.node.view(), self.node.size_bytes());
        let unfinished = Some(self.size_before_step).filter(|_| self.node.is_mid_request());
        self.host.size_before_step = SizeBeforeStep {
            bytes,
            least_bytes: unfinished.map_or(view.size_bytes(), |it| it.least_bytes),
            compacted: view.compact_revision(),
            may_have_shrunk: self.node.counts().is_compacting
                || unfinished.is_some_and(|it| it.may_have_shrunk),
        };
    }

    /// Records whether the database may have shrunk while the node processed its latest batch of
    /// inputs, which produced `outputs`. A compaction or a snapshot installation can shrink it.
    pub(crate) fn track_shrinking(&mut self, outputs: &[Output]) {
        let view = self.node.view();
        let is_install =
            |output: &Output| matches!(output, Output::Write(write) if write.install.is_some());
        let before = &mut self.size_before_step;
        before.may_have_shrunk |=
            view.compact_revision() != before.compacted || outputs.iter().any(is_install);
    }
}
