//! The state shared by all tasks of a madsim run. A run uses a single thread, so the state is
//! thread-local.
//!
//! The state includes the trace, the disks, the members' Raft logs, the client history and the
//! first violation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::primitives::types::MemberId;
use quorate_server::simulated::UsageProbe;
use quorate_sim::engine::check::Violation;
use quorate_sim::engine::check::client::{Condition, Contract, Scope};
use quorate_sim::runtime::disk::{DiskFaults, SimDisk};
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::runtime::trace::Trace;
use quorate_sim::scenario::coverage::ArmedFault;
use quorate_sim_clients::member_log::MemberLog;
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::sync::Notify;

use crate::features::{Features, ROOT_PASSWORD};
use crate::machines;
use crate::member::{Member, Role};
use crate::options::Options;
use crate::peer_streams::PeerStreams;
use crate::requests::RequestTracker;
use crate::storage::Storage;
use crate::suspects::Subject;
use crate::timeline::{Location, Timeline};

/// The time in which clients must notice that a member has failed or the leader has changed.
pub(crate) const FAILOVER: Duration = Duration::from_secs(1);
/// The time for reconnecting after a fault has ended.
pub(crate) const RECOVERY: Duration = Duration::from_secs(1);
/// The time that a process needs for the work that has piled up during a fault.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

/// The state shared by all tasks of a run.
pub struct World {
    /// The options of the run.
    pub options: Options,
    /// The seed of the run.
    pub seed: u64,
    /// The event trace of the run.
    pub trace: Trace,
    /// The recorder that all clients share. It holds the history of their requests and responses.
    pub witness: Arc<HistoryRecorder>,
    /// The disk of each member, by machine index.
    pub disks: Vec<SimDisk>,
    /// The Raft entries that each member has appended.
    pub logs: BTreeMap<MemberId, MemberLog>,
    /// Maps the (term, index) of each Raft entry to the simulated time, in nanoseconds, at which a
    /// member first appended that entry.
    pub first_written: BTreeMap<(u64, u64), u64>,
    /// The latency multiplier of each member's disk. The value is 1 unless a slow-disk fault is
    /// active.
    pub disk_factor: Vec<u32>,
    /// The number of times that each member's process has started.
    pub starts: Vec<u64>,
    /// The number of injected faults, by name.
    pub faults: BTreeMap<&'static str, u64>,
    pub(crate) features: Features,
    pub(crate) members: Vec<Member>,
    pub(crate) contract: Contract,
    /// The latest time at which no member had an outage.
    pub(crate) calm_at: Duration,
    /// The latest such time that has left a member long enough to end its NOSPACE alarm.
    pub(crate) settled_at: Duration,
    /// When the last data that a slow link has delayed must have arrived.
    pub(crate) delayed_until: Duration,
    /// The end of the latest message loss or snapshot install, either of which can lose a proposal.
    pub(crate) lossy_until: Option<Duration>,
    pub(crate) storage: Storage,
    /// When each client that only records its calls last finished one.
    pub(crate) last_calls: BTreeMap<u64, Duration>,
    pub(crate) checked_calls: usize,
    /// When each change to users or roles was committed.
    pub(crate) auth_changes: Vec<Duration>,
    /// When each identity's write with a reservation was last seen waiting behind an explained delay.
    pub(crate) lost_writes: BTreeMap<u64, Duration>,
    /// The client that downloads snapshots.
    pub(crate) downloader: u64,
    pub(crate) requests: RequestTracker,
    /// The probe of each machine's latest process.
    pub(crate) usage: BTreeMap<usize, UsageProbe>,
    /// The number and description of each planned fault that was injected.
    pub(crate) injected: Vec<(usize, String)>,
    pub(crate) armed: Vec<ArmedFault>,
    /// For each kind of event, the machines on which it occurred, in order.
    pub(crate) events: BTreeMap<&'static str, Vec<usize>>,
    /// How often each property was checked during the run.
    pub(crate) checks: BTreeMap<&'static str, u64>,
    /// How often each kind of occasion for a rehearsed power loss has come up.
    pub(crate) occasions: BTreeMap<&'static str, u64>,
    /// The connections whose snapshot transfer will fail, and the bytes that arrive before that.
    pub(crate) doomed_transfers: BTreeMap<(SocketAddr, SocketAddr), usize>,
    /// The number of clients that have not finished their workload.
    pub(crate) busy_clients: usize,
    /// Notified when a fault is about to start, starts or ends, and when a leader steps down.
    pub(crate) disturbances: Arc<Notify>,
    pub(crate) network: Stream,
    pub(crate) work: Stream,
    pub(crate) timeline: Timeline,
    /// Whether a printed trace also shows socket operations and WAL writes.
    pub(crate) prints_io: bool,
    pub(crate) peer_streams: PeerStreams,
    /// When the faults and the workload ended.
    pub(crate) healed_at: Option<Duration>,
    violation: Option<Violation>,
    pub(crate) subject: Subject,
    /// When the violation occurred. A check of the history finds it later than that.
    pub(crate) violated_ns: Option<u64>,
    start: Instant,
}

impl World {
    /// Creates the shared state for a run of `seed`, and stores it in a thread-local. Simulated
    /// time is measured from this call.
    pub(crate) fn begin(seed: u64, options: Options, features: Features, verbose: bool) {
        let machines = features.machines(&options);
        let disks = (0..machines)
            .map(|machine| empty_disk(seed, machine as u64, &options, &features))
            .collect();
        let members = (0..machines).map(|machine| Member {
            role: match machine.checked_sub(options.members) {
                None => Role::Voter,
                Some(0) if features.standby_learner => Role::StandbyLearner,
                Some(_) => Role::Spare,
            },
            is_installed: machine < options.members,
            ..Member::default()
        });
        let urls = (0..machines).map(machines::client_url);
        let mut witness = HistoryRecorder::new(seed, urls, options.call_timeout, |line| {
            note(|| line.to_owned());
        });
        if features.auth {
            witness.set_user("root", ROOT_PASSWORD);
        }
        let world = Self {
            seed,
            trace: Trace::new(verbose),
            witness: Arc::new(witness),
            disks,
            logs: BTreeMap::new(),
            first_written: BTreeMap::new(),
            disk_factor: vec![1; machines],
            starts: vec![0; machines],
            faults: BTreeMap::new(),
            members: members.collect(),
            features,
            contract: Contract::new(
                options.election().as_nanos() as u64,
                FAILOVER.as_nanos() as u64,
            ),
            calm_at: Duration::ZERO,
            settled_at: Duration::ZERO,
            storage: Storage::new(),
            last_calls: BTreeMap::new(),
            checked_calls: 0,
            auth_changes: Vec::new(),
            lost_writes: BTreeMap::new(),
            delayed_until: Duration::ZERO,
            lossy_until: None,
            downloader: 0,
            requests: RequestTracker::default(),
            usage: BTreeMap::new(),
            injected: Vec::new(),
            armed: Vec::new(),
            events: BTreeMap::new(),
            checks: BTreeMap::new(),
            occasions: BTreeMap::new(),
            doomed_transfers: BTreeMap::new(),
            busy_clients: 0,
            disturbances: Arc::default(),
            timeline: Timeline::default(),
            prints_io: false,
            peer_streams: PeerStreams::default(),
            healed_at: None,
            violation: None,
            subject: Subject::default(),
            violated_ns: None,
            start: Instant::now(),
            network: Stream::new(seed, Purpose::Network, 0),
            work: Stream::new(seed, Purpose::DiskTiming, 0),
            options,
        };
        WORLD.set(Some(world));
    }

    /// Returns the simulated nanoseconds since the run started.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the latency of a write. A distant member's link holds it twice, for up to a sixth of
    /// a heartbeat interval.
    pub(crate) fn write_latency(&self) -> Duration {
        let held = self
            .features
            .distant_member
            .map(|_| self.options.heartbeat / 3);
        self.options.write_latency() + held.unwrap_or_default()
    }

    pub(crate) fn machines_with(&self, role: Role) -> Vec<usize> {
        (0..self.members.len())
            .filter(|it| self.members[*it].role == role)
            .collect()
    }

    /// Records that `condition` holds from now on, for `length`.
    pub(crate) fn hold(&mut self, condition: Condition, scope: Scope, length: Duration) {
        if condition == Condition::MessageLoss {
            self.lossy_until = self.lossy_until.max(Some(self.now() + length));
        }
        let now_ns = self.now_ns();
        self.contract
            .hold(condition, scope, now_ns..=now_ns + length.as_nanos() as u64);
    }

    pub(crate) fn disturb(&mut self, condition: Condition, machine: usize) {
        self.hold(condition, Scope::Member(machine as u64), RECOVERY);
    }

    /// Records a disk fault, which also keeps a member from freeing scarce memory or space.
    pub(crate) fn disturb_disk(&mut self, machine: usize) {
        self.disturb(Condition::SlowDisk, machine);
        self.delay_checkpoints(machine);
    }

    pub(crate) fn delay_checkpoints(&mut self, machine: usize) {
        if self.members[machine].memory_pressure > 0 {
            self.disturb(Condition::LowMemory, machine);
        }
        if self.features.has_small_volumes() {
            self.disturb(Condition::FullVolume, machine);
        }
    }

    /// Returns the scope of a link. The indexes count the members first, then the clients.
    pub(crate) fn link(&self, one: usize, other: usize) -> Scope {
        match one.max(other).checked_sub(self.members.len()) {
            Some(client) => Scope::Client(client as u64 + 1),
            None => Scope::Link(one as u64, other as u64),
        }
    }

    /// Records that a fault can delay any member, or its traffic with clients, for `length`.
    pub(crate) fn slow_down(&mut self, length: Duration) {
        let end = self.now() + length;
        for member in &mut self.members {
            member.responsive_since = member.responsive_since.max(end);
        }
    }

    pub(crate) fn is_closed(&self, address: SocketAddr) -> bool {
        let member = machines::member_at(address.ip()).map(|it| &self.members[it]);
        member.is_some_and(|it| it.closed_port == Some(address.port()))
    }

    /// Gives a stopped machine an empty disk.
    pub(crate) fn replace_disk(&mut self, machine: usize) {
        self.disks[machine] = empty_disk(
            self.seed,
            self.work.next_u64(),
            &self.options,
            &self.features,
        );
        let member = &mut self.members[machine];
        (member.status, member.promises) = Default::default();
    }

    pub(crate) fn on_event(&mut self, event: &'static str, machine: usize) {
        self.events.entry(event).or_default().push(machine);
    }

    pub(crate) fn count(&mut self, check: &'static str) {
        *self.checks.entry(check).or_default() += 1;
    }

    pub(crate) fn count_fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Returns the first property violation, if any.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }
}

/// Calls `work` with the `World` of the simulation that is running on this thread.
pub fn with<R>(work: impl FnOnce(&mut World) -> R) -> R {
    WORLD.with_borrow_mut(|world| work(world.as_mut().expect("`World::begin` was called")))
}

/// Like [`with`], for destructors, which can run while the world is borrowed or gone.
pub(crate) fn try_with<R>(work: impl FnOnce(&mut World) -> R) -> Option<R> {
    WORLD
        .try_with(|world| world.try_borrow_mut().ok()?.as_mut().map(work))
        .ok()?
}

/// Counts a check of `property`, and records a violation if `result` is an error.
pub(crate) fn check(property: &'static str, result: Result<(), String>) {
    with(|world| world.count(property));
    if let Err(detail) = result {
        violated(Violation::new(property, detail));
    }
}

/// Like [`check`], for a condition. `evidence` describes its violation.
pub(crate) fn expect(property: &'static str, holds: bool, evidence: impl FnOnce() -> String) {
    check(property, holds.then_some(()).ok_or_else(evidence));
}

/// Adds a human-readable line to the trace.
pub fn note(line: impl FnOnce() -> String) {
    with(|world| world.note(Location::Cluster, line()));
}

/// Adds an event on a member's machine to the trace.
pub(crate) fn note_on(machine: usize, description: impl Into<String>) {
    with(|world| world.note(Location::Member(machine), description.into()));
}

/// Sets the subject of the next violation, unless there already is one.
pub(crate) fn blame(subject: impl Into<Subject>) {
    with(|world| {
        if world.violation.is_none() {
            world.subject = subject.into();
        }
    });
}

/// Records a property violation and stops the workload. Only the first violation is reported.
pub fn violated(violation: Violation) {
    with(|world| {
        world.note_calls();
        world.note(Location::Cluster, format!("VIOLATED {violation}"));
        world.witness.stop();
        world.violation.get_or_insert(violation);
        world.violated_ns.get_or_insert(world.now_ns());
    });
}

/// The callbacks that the simulated network and the servers invoke.
pub struct Hooks;

fn empty_disk(seed: u64, number: u64, options: &Options, features: &Features) -> SimDisk {
    let faults = DiskFaults {
        torn_ppm: options.torn_ppm,
        capacity_bytes: features.volume_bytes,
    };
    SimDisk::new(Stream::new(seed, Purpose::Disk, number), faults)
}
