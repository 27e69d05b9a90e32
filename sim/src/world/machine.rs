//! The state of a simulated machine: its disk, its clocks and the member process that runs on it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_core::auth::Identity;
use quorate_core::boundary::{Input, MembersChange, Output, Request, RequestIds};
use quorate_core::checkpoint::{Job, SnapshotFileWriter};
use quorate_core::disk::{Content, Disk as _, DiskError};
use quorate_core::error::RequestError;
use quorate_core::mvcc::Compressor;
use quorate_core::node::Node;
use quorate_core::replica::{Offloader, Replica, Work};
use quorate_core::types::{Index, MemberId, Revision, Ticket, Time};
use quorate_core::watch::{Hub, StreamId};

use super::event::ProcessEvent;
use super::lifecycle::StartupState;
use super::links::PeerLinks;
use super::workload::call::Call;
use super::workload::client::PROBE;
use crate::clock::Clock;
use crate::disk::{DiskFaults, SimDisk};
use crate::member_map::MemberMap;
use crate::options::Options;
use crate::random::{Purpose, Stream};

/// The maximum latency of a disk operation, not counting a stalled-disk fault.
const DISK_NS_MAX: u64 = 3_000_000_000;

/// The machines of all past and present members.
pub(crate) type Machines = MemberMap<Machine>;

/// A simulated machine that hosts one member.
pub(crate) struct Machine {
    /// The member's 1-based number, as in the name `m1`.
    pub(super) number: u64,
    pub(super) disk: SimDisk,
    pub(super) clock: Clock,
    pub(super) timing: Stream,
    /// The number of snapshots that this machine has started to store.
    pub(super) snapshots_received: u64,
    /// Incremented whenever the process exits, so that events for an earlier process can be
    /// dropped.
    pub(super) incarnation: u64,
    pub(super) process: Option<Process>,
    /// The state that the member recovered from disk at startup. It is held here while the member
    /// compares its KV hash with the hashes of its peers.
    pub(super) startup: Option<Box<StartupState>>,
    /// Whether the member's most recent startup failed because its hash differed from a peer's.
    pub(super) failed_initial_check: bool,
    pub(super) is_paused: bool,
    /// Events that became due while the process was paused.
    pub(super) deferred: Vec<ProcessEvent>,
    /// The factor by which disk latency is multiplied.
    pub(super) disk_delay_factor: u64,
    /// The time until which a stalled disk blocks all operations.
    pub(super) stalled_until_ns: u64,
    /// Whether the machine must stay off until all faults heal.
    pub(super) is_off: bool,
    /// Whether the machine is outside the cluster: permanently gone, or a replacement that has not
    /// been added yet.
    pub(super) is_lost: bool,
    /// Whether the member joins an existing cluster instead of being an initial member.
    pub(super) joins: bool,
    /// Randomness for the delay before an automatic restart.
    pub(super) restart_stream: Stream,
    /// The number of checkpoints written on this machine.
    pub(super) checkpoints: u64,
    /// The applied index of the last checkpoint written.
    pub(super) checkpoint_index: u64,
    /// The number of snapshots installed on this machine.
    pub(super) snapshots: u64,
}

/// The in-memory state of a running member, which is lost when it crashes.
pub(crate) struct Process {
    pub(super) member: MemberId,
    pub(super) node: Node,
    pub(super) replica: Replica<SimDisk>,
    pub(super) hub: Hub,
    /// Compresses the values in the member's store.
    pub(super) compressor: Compressor,
    /// Replaces incompressible values in memory with references into the member's WAL and
    /// checkpoint files. `None` in runs that do not use this feature.
    pub(super) offloader: Option<Offloader<SimDisk>>,
    /// The inputs that wait for the next step of the Raft state machine, `node`.
    pub(super) inbox: Vec<Input>,
    /// A reusable buffer for the outputs of one run (step) of the Raft state machine. The buffer is
    /// empty between steps.
    pub(super) outputs: Vec<Output>,
    /// The time of the next node step, if one is scheduled.
    pub(super) next_step_ns: Option<u64>,
    /// The times at which the event queue holds a step (one run of the Raft node) for this process.
    /// If a step is rescheduled to an earlier time, the original event stays in the queue but does
    /// nothing.
    pub(super) queued_steps_ns: Vec<u64>,
    /// Work queued for the WAL writer.
    pub(super) wal_work: Vec<Work>,
    pub(super) wal_is_busy: bool,
    /// The number of `Work::Copy` requests in the WAL writer's current batch. Each such request
    /// reads WAL entries for a backup.
    pub(super) wal_copies_requested: usize,
    /// Whether a WAL segment is being preallocated.
    pub(super) is_preallocating: bool,
    /// The checkpoint job that is waiting to be written.
    pub(super) checkpoint: Option<Box<Job>>,
    /// The ID generator for client requests.
    pub(super) ids: RequestIds,
    /// The index range of the entries that were recovered from the WAL at startup.
    pub(super) recovered_entries: Range<u64>,
    /// Client requests that have no response yet.
    pub(super) pending: BTreeMap<Ticket, PendingRequest>,
    /// Pending requests to promote a learner. Each request waits until this member has applied
    /// every entry that was committed when the request arrived.
    pub(super) promotions: Vec<Promotion>,
    pub(super) links: PeerLinks,
    /// Whether the simulator has run the Raft node at least once since this process started.
    pub(super) has_stepped: bool,
    /// The index of the watcher that owns each watch stream.
    pub(super) streams: BTreeMap<StreamId, usize>,
    /// The store's revision at the last serializable read on this member. Later reads must not see
    /// an older revision.
    pub(super) last_read_revision: i64,
    /// The applied index before the Raft node handled the current batch of inputs.
    pub(super) applied_before: u64,
    /// Whether the member was the leader before its Raft node handled the current batch of inputs.
    pub(super) was_leader: bool,
    /// The database size before the Raft node started to process its current batch of inputs. It is
    /// tracked only in runs with a storage quota.
    pub(super) size_before_step: SizeBeforeStep,
    /// Whether the simulator repaired a corrupted disk while this process was running. The process
    /// might still hold corrupted data that it read before the repair.
    pub(super) was_corrupted: bool,
}

/// A member's database size and compact revision. The simulator saves them just before each step of
/// the member's Raft state machine, and uses them to check quota enforcement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SizeBeforeStep {
    pub(super) bytes: u64,
    compacted: Revision,
    /// Whether the database may have shrunk since `bytes` was measured, because of a compaction or
    /// an installed snapshot.
    pub(super) may_have_shrunk: bool,
}

/// A pending request to promote a learner to voter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promotion {
    pub(super) ticket: Ticket,
    pub(super) learner: MemberId,
    /// The commit index that the member handling the request had when the request arrived. That
    /// member accepts or rejects the promotion once it has applied this index.
    pub(super) after: Index,
}

/// A client request that awaits a response. It also records the cluster's state at the time the
/// request arrived, which the checkers need in order to verify the response.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    pub(super) client: usize,
    pub(super) operation: u64,
    pub(super) call: Call,
    /// The cluster's commit index when the request arrived.
    pub(super) commit_at_arrival: u64,
    /// The user that sent the request.
    pub(super) identity: Identity,
    /// The newest term that had a leader at the time that the request arrived. The leader can be
    /// any member.
    pub(super) latest_leader_term: u64,
    /// The member's term when the request arrived, if the member was leader at that time.
    pub(super) own_leader_term: Option<u64>,
    /// The simulation time at which the request arrived.
    pub(super) arrived_ns: u64,
    /// The time on the member's own clock at which its Raft node handled the request. Zero while
    /// the request has not been handled yet.
    pub(super) handled_at: Time,
    /// The member's database size when the request arrived, or 0 in runs without a quota.
    pub(super) size_bytes: u64,
    /// The error with which the member must reject this membership change, if any.
    pub(super) expected_rejection: Option<RequestError>,
}

impl PendingRequest {
    /// Returns whether the request timeout applies to this request.
    pub(super) fn has_timeout(&self) -> bool {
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
    pub(super) fn process(&self, member: MemberId) -> &Process {
        self[&member].process()
    }

    pub(super) fn process_mut(&mut self, member: MemberId) -> &mut Process {
        self[&member].process_mut()
    }

    pub(super) fn is_running(&self, member: MemberId) -> bool {
        self[&member].process.is_some()
    }

    /// Returns the cluster's members. Excludes machines that are permanently gone, and replacement
    /// machines that have not been added yet.
    pub(super) fn members(&self) -> Vec<MemberId> {
        self.members_where(|_, _| true)
    }

    /// Returns the subset of [`Self::members`] that `keep` accepts.
    pub(super) fn members_where(&self, keep: impl Fn(MemberId, &Machine) -> bool) -> Vec<MemberId> {
        let kept = self.iter().filter(|(id, it)| !it.is_lost && keep(**id, it));
        kept.map(|(id, _)| *id).collect()
    }

    pub(super) fn running(&self) -> Vec<MemberId> {
        self.members_where(|_, machine| machine.process.is_some())
    }

    /// Returns the members whose disks have no corrupted sectors.
    pub(super) fn intact(&self) -> Vec<MemberId> {
        self.members_where(|_, machine| !machine.disk.is_corrupted())
    }

    pub(super) fn peers_of(&self, member: MemberId) -> Vec<MemberId> {
        self.members_where(|other, _| other != member)
    }

    /// Returns the member with this 1-based number.
    pub(super) fn by_number(&self, number: u64) -> Option<MemberId> {
        let found = self.iter().find(|(_, machine)| machine.number == number);
        found.map(|(member, _)| *member)
    }

    /// Returns whether `member` is running and has no probe pending. A probe is a request from the
    /// simulator itself, as opposed to a request from a simulated client.
    pub(super) fn can_be_probed(&self, member: MemberId) -> bool {
        let process = self[&member].process.as_ref();
        let is_probe = |pending: &PendingRequest| pending.client == PROBE;
        process.is_some_and(|process| !process.pending.values().any(is_probe))
    }
}

impl Machine {
    pub(super) fn new(seed: u64, number: u64, options: &Options) -> Self {
        // A crash-point test runs the same seed many times, and cuts power at a different disk
        // operation each time. Mix that operation's number into the seed of the disk's random
        // stream, so that different unsynced data survives in each run.
        let point = options.crash_point.map_or(0, |point| point.operation + 1);
        let stream = Stream::new(seed, Purpose::Disk, number + (point << 8));
        let faults = DiskFaults {
            torn_ppm: options.disk.torn_ppm,
            capacity_bytes: None,
        };
        let disk = SimDisk::new(stream, faults);
        if let Some(point) = options.crash_point.filter(|it| it.member == number) {
            disk.set_crash_point(point.operation);
        }
        Self {
            number,
            disk,
            clock: Clock::sample(seed, number, options.clocks.rate_ppm),
            timing: Stream::new(seed, Purpose::DiskTiming, number),
            snapshots_received: 0,
            incarnation: 0,
            process: None,
            startup: None,
            failed_initial_check: false,
            is_paused: false,
            deferred: Vec::new(),
            disk_delay_factor: 1,
            stalled_until_ns: 0,
            is_off: false,
            is_lost: false,
            joins: false,
            restart_stream: Stream::new(seed, Purpose::Restart, number),
            checkpoints: 0,
            checkpoint_index: 0,
            snapshots: 0,
        }
    }

    /// Returns the machine's process. Panics if the process is not running.
    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().expect("the member is running")
    }

    pub(super) fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member is running")
    }

    /// Restores all corrupted sectors on the machine's disk.
    pub(super) fn repair_disk(&mut self) {
        if let Some(process) = &mut self.process {
            process.was_corrupted |= self.disk.is_corrupted();
        }
        self.disk.repair();
    }

    /// Returns whether the member's process could see corrupted data. That is possible if its disk
    /// is corrupted now, or if the disk was corrupted earlier while this process was running.
    pub(super) fn may_see_corruption(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|it| it.was_corrupted) || self.disk.is_corrupted()
    }

    /// Samples the completion time of a disk operation that starts at `now_ns`. Also returns
    /// whether the operation stalls.
    pub(super) fn disk_done_ns(
        &mut self,
        now_ns: u64,
        typical_ns: u64,
        stall_ppm: u32,
    ) -> (u64, bool) {
        let stalls = self.timing.chance(stall_ppm);
        let delay_factor = match stalls {
            true => self.disk_delay_factor.max(100),
            false => self.disk_delay_factor,
        };
        let duration_ns = (self.timing.with_tail(typical_ns) * delay_factor).min(DISK_NS_MAX);
        let begins_ns = now_ns.max(self.stalled_until_ns);
        (begins_ns + duration_ns, stalls || begins_ns > now_ns)
    }

    /// Durably stores a received snapshot file next to the member's checkpoint.
    pub(super) fn store_snapshot(
        &mut self,
        index: Index,
        snapshot_file: &Bytes,
    ) -> Result<(String, Content), DiskError> {
        self.snapshots_received += 1;
        let mut writer =
            SnapshotFileWriter::begin(self.disk.clone(), index, self.snapshots_received)?;
        for part in snapshot_file.chunks(4096) {
            writer.write(part)?;
        }
        writer.finish()
    }

    /// Returns the first Raft index of each of the member's WAL segments, in order.
    pub(super) fn segment_first_indexes(&self, directory: &str) -> Vec<u64> {
        let mut names = self.disk.list(directory).unwrap_or_default();
        names.sort_unstable();
        let first = |name: &String| {
            let (_, first) = name.strip_suffix(".wal")?.split_once('-')?;
            u64::from_str_radix(first, 16).ok()
        };
        names.iter().filter_map(first).collect()
    }
}

impl Process {
    /// Passes the queued inputs to the node (the member's Raft state machine), and calls
    /// `Node::flush`. Returns the node's outputs, and the learner promotion requests that the node
    /// now has enough information to accept or reject. The node has that information once it has
    /// applied every entry that was committed when it handled the request.
    pub(super) fn step(&mut self, now: Time) -> (Vec<Output>, Vec<Promotion>) {
        self.applied_before = self.node.applied().0;
        self.was_leader = self.node.is_leader();
        if self.inbox.is_empty() || self.node.deadline() <= now {
            self.node.handle(now, Input::Wake);
        }
        let mut inbox = std::mem::take(&mut self.inbox);
        for input in inbox.drain(..) {
            if let Input::Request { ticket, request } = &input {
                self.on_request(*ticket, request, now);
            }
            self.links.on_input(&input, now);
            self.node.handle(now, input);
        }
        self.inbox = inbox;
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.flush(&mut outputs);
        self.node.check();
        let applied = self.node.applied();
        let decided = self.promotions.extract_if(.., |it| it.after <= applied);
        (outputs, decided.collect())
    }

    /// Records the state at the moment when the node handles a request, for later use by the
    /// checkers:
    ///
    /// - The current time.
    /// - For a membership change, whether the node must reject it.
    /// - For a learner promotion, the commit index.
    fn on_request(&mut self, ticket: Ticket, request: &Request, now: Time) {
        let (links, node) = (&self.links, &self.node);
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.handled_at = now;
            if let Request::ChangeMembers(change) = request {
                pending.expected_rejection =
                    links.expected_rejection(self.member, change, node, now);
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

    /// Saves the database size before a node step, for the quota checks.
    pub(super) fn save_size_before_step(&mut self) {
        let view = self.node.view();
        self.size_before_step = SizeBeforeStep {
            bytes: view.size_bytes(),
            compacted: view.compact_revision(),
            may_have_shrunk: self.node.counts().is_compacting,
        };
    }

    /// Records whether the database may have shrunk while the node processed its latest batch of
    /// inputs, which produced `outputs`. A compaction or a snapshot installation can shrink it.
    pub(super) fn track_shrinking(&mut self, outputs: &[Output]) {
        let view = self.node.view();
        let is_install =
            |output: &Output| matches!(output, Output::Write(write) if write.install.is_some());
        let before = &mut self.size_before_step;
        before.may_have_shrunk |=
            view.compact_revision() != before.compacted || outputs.iter().any(is_install);
    }
}
