//! The discrete-event simulation of one cluster run.
//!
//! [`World`] owns the event queue, the machines, the network, the clients and the checkers, and
//! executes each node's `Output` values as the server would. It uses no threads and no async code.
//! Each step pops one event and queues the events that result from it, so the queue order (by time,
//! then by insertion) determines everything.
//!
//! ```text
//!   queue ──► event ──► inbox ──► Node ──► outputs ──► network, WAL writer, checkpoints,
//!     ▲                                                clients, watches
//!     └──────────────────── later events ◄─────────────────┘
//! ```
//!
//! The checkers observe every stage of this loop.

mod auth;
mod backups;
mod bit_rot;
mod bulk;
mod checks;
mod clients;
mod compression;
mod convergence;
mod coverage;
mod data_corruption;
mod faults;
mod hash_queries;
mod inspection;
mod lifecycle;
mod links;
mod liveness;
mod machine;
mod node_step;
mod queue;
mod quorum_loss;
mod quota;
mod reads;
mod recording;
mod replace;
mod sessions;
mod snapshots;
mod storage;
mod watchers;
mod workload;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasherDefault;

use quorate_core::boundary::{Input, Output};
use quorate_core::checkpoint::{MemberRecord, SharedJob};
use quorate_core::lease;
use quorate_core::member::cluster_id;
use quorate_core::policy::Policies;
use quorate_core::types::{ClusterId, MemberId, Revision};

use crate::check::corruption::Corruption;
use crate::check::history::Recorder;
use crate::check::lease::Leases;
use crate::check::ledger::Ledger;
use crate::check::lock::Locks;
use crate::check::purging;
use crate::check::raft::Raft;
use crate::check::snapshot;
use crate::check::state::Hashes;
use crate::check::{Facts, Violation};
use crate::decisions;
use crate::initial_members::initial_members;
pub(crate) use crate::initial_members::name;
use crate::load::{Load, Work};
use crate::member_map::MemberMap;
use crate::model::Model;
use crate::names::NameHasher;
use crate::network::{Delivery, Network, NetworkCounts};
use crate::options::Options;
use crate::random::{Purpose, Stream};
use crate::record;
use crate::trace::{Trace, TraceHash, line};

pub use crate::compat::world::*;
use clients::Client;
use convergence::Phase;
use coverage::CoverageState;
use faults::FaultState;
use hash_queries::{HashQuery, HashQueryStep};
pub use inspection::StepKind;
use machine::{Machine, WalStage};
use queue::EventQueue;
use replace::Replacement;
use snapshots::SnapshotTransfer;
use watchers::Watcher;

/// The maximum number of events in a run. A run that exceeds it fails as non-terminating.
const EVENTS_MAX: u64 = 3_000_000;

/// The fraction of runs that enable the strict reconfiguration check (the server's default), in
/// parts per million.
const STRICT_RECONFIG_PPM: u32 = 600_000;

/// The complete state of one simulation run.
pub struct World {
    seed: u64,
    options: Options,
    policies: Policies,
    now_ns: u64,
    queue: EventQueue<Event>,
    cluster: ClusterId,
    /// The initial cluster configuration, which every initial member starts with.
    initial_members: Vec<MemberRecord>,
    machines: MemberMap<Machine>,
    network: Network,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    /// The member replacements that have started, including finished ones.
    replacements: Vec<Replacement>,
    /// The number of membership changes observed so far.
    membership_changes_seen: usize,
    /// Randomness for the simulated operator who handles NOSPACE alarms.
    operator_stream: Stream,
    owes_alarm: BTreeSet<MemberId>,
    /// The pending hash queries of corruption checks, by query number.
    hash_queries: BTreeMap<u64, HashQuery>,
    hash_query_count: u64,
    hash_query_stream: Stream,
    /// Whether a leader must still start a full corruption check before the cluster counts as
    /// converged.
    awaits_corruption_check: bool,
    /// Randomness for the time that clients take to download a backup.
    backup_stream: Stream,
    /// Reusable buffers for a node step's inputs and outputs. They are empty between steps.
    inputs: Vec<Input>,
    outputs: Vec<Output>,
    phase: Phase,
    /// The number of convergence phases that have started.
    convergence_rounds: i64,
    faults: Vec<FaultState>,
    /// The plan indexes of the faults that are waiting for a condition to start or end.
    conditional_faults: Vec<usize>,
    /// The (member, incarnation) of the last process in which bit rot hit a file-backed value.
    rotted_process: Option<(MemberId, u64)>,
    /// Randomness for choosing which members heal first.
    heal_stream: Stream,
    audit_stream: Stream,
    /// Randomness for choosing which checkpoints are read back and verified.
    checkpoint_audit_stream: Stream,
    /// The checker for Raft's invariants. The following fields hold the other checkers' state.
    raft: Raft,
    ledger: Ledger,
    hashes: Hashes,
    /// The checker that tracks the index of each member's checkpoint.
    checkpoints: purging::CheckpointIndexes,
    snapshots: snapshot::CheckpointChecker,
    corruption: Corruption,
    locks: Locks,
    leases: Leases,
    /// Whether leaders checkpoint the remaining TTL of long leases in the Raft log.
    lease_checkpoints: bool,
    /// Whether members reject a membership change if too few members are connected.
    strict_reconfig_check: bool,
    recorder: Recorder,
    coverage: CoverageState,
    facts: Facts,
    /// Counters of faults and coverage events. No behavior depends on this map's iteration order.
    counts: HashMap<&'static str, u64, BuildHasherDefault<NameHasher>>,
    trace: Trace,
}

/// The result of a simulation run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The hash of the run's event trace.
    pub hash: TraceHash,
    /// The number of events in the trace.
    pub events: u64,
    /// The simulated duration of the run.
    pub simulated_ns: u64,
    /// The number of checks made for each property.
    pub facts: Facts,
    /// The number of injected faults and other notable events, by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// The property violation that ended the run, if any.
    pub violation: Option<Violation>,
}

/// An event in the simulator's queue.
#[derive(Debug)]
enum Event {
    /// A Raft message arrives.
    Deliver(Delivery),
    /// A snapshot arrives.
    Snapshot(Box<SnapshotTransfer>),
    /// An event inside a member's process. It is dropped if that incarnation has exited.
    Process {
        member: MemberId,
        incarnation: u64,
        event: ProcessEvent,
    },
    /// Starts the member's process, unless another incarnation has started since.
    Boot { member: MemberId, incarnation: u64 },
    /// The client with this index starts its next operation.
    ClientStarts(usize),
    /// A client's request arrives at a member.
    RequestArrives { client: usize, operation: u64 },
    /// A client's request times out.
    ClientTimesOut { client: usize, operation: u64 },
    /// The watcher with this index connects to a member.
    WatcherConnects(usize),
    /// The fault with this index in the plan starts.
    FaultBegins(usize),
    /// A multi-step fault, such as a rolling restart, takes its next step.
    FaultSteps(usize),
    /// The fault with this index in the plan ends.
    FaultEnds(usize),
    /// Notifies each member of the peer links that have gone up or down.
    PollLinks,
    /// The operator takes the next step of the member replacement with this index.
    Replace(usize),
    /// The operator checks for NOSPACE alarms.
    OperatorStep,
    /// A hash query for a corruption check advances.
    HashQuery(Box<HashQueryStep>),
    /// A corrupted disk is repaired.
    Repair { member: MemberId, incarnation: u64 },
    /// The workload and the faults stop, and the cluster must start to recover.
    Heal,
    /// Checks whether the cluster has recovered from the faults.
    CheckConvergence,
}

/// An event inside a member's process. It is deferred while the process is paused.
#[derive(Debug)]
enum ProcessEvent {
    /// The node processes its inbox.
    NodeStep,
    /// The WAL writer takes its next step.
    Wal(WalStage),
    /// The next WAL segment is preallocated.
    PreallocateSegment(quorate_core::wal::SegmentRequest),
    /// The pending checkpoint is written.
    Checkpoint,
    /// The watcher with this index reads from its watch stream.
    ReadWatchStream(usize),
    /// A hash query for a corruption check advances.
    HashQuery(Box<HashQueryStep>),
    /// A client finishes downloading a backup. The revision is the member's compact revision when
    /// the backup started.
    Backup(SharedJob, Revision),
}

impl World {
    /// Creates the run for `seed` and `options`, without processing any event.
    pub fn new(seed: u64, options: Options, verbose: bool) -> Self {
        let members = initial_members(options.members);
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let ttl_min = lease::Config::new(options.tick, options.election_ticks, false).ttl_min;
        let lease_checkpoints = Stream::new(seed, Purpose::Options, 2).chance(500_000);
        let machines = (1..)
            .zip(&ids)
            .map(|(number, &id)| (id, Machine::new(seed, number, &options)));
        let mut world = Self {
            now_ns: 0,
            queue: EventQueue::default(),
            cluster: cluster_id(&ids),
            machines: machines.collect(),
            network: Network::new(seed, options.network),
            clients: clients(seed, &options.load),
            watchers: watchers(seed, &options.load),
            replacements: Vec::new(),
            membership_changes_seen: 0,
            operator_stream: Stream::new(seed, Purpose::Operator, 1),
            owes_alarm: BTreeSet::new(),
            hash_queries: BTreeMap::new(),
            hash_query_count: 0,
            hash_query_stream: Stream::new(seed, Purpose::Compare, 1),
            awaits_corruption_check: false,
            backup_stream: Stream::new(seed, Purpose::Backup, 1),
            inputs: Vec::new(),
            outputs: Vec::new(),
            phase: Phase::FaultInjection,
            convergence_rounds: 0,
            faults: (0..options.plan.len())
                .map(|number| FaultState::new(seed, number))
                .collect(),
            conditional_faults: Vec::new(),
            rotted_process: None,
            heal_stream: Stream::new(seed, Purpose::Heal, 0),
            audit_stream: Stream::new(seed, Purpose::Audit, 0),
            checkpoint_audit_stream: Stream::new(seed, Purpose::Audit, 2),
            raft: Raft::new(&ids, ids.len() as u64),
            ledger: Ledger::new(Model::new(ttl_min)),
            hashes: Hashes::default(),
            checkpoints: purging::CheckpointIndexes::default(),
            snapshots: snapshot::CheckpointChecker::default(),
            corruption: Corruption::default(),
            locks: Locks::default(),
            leases: leases(&options, lease_checkpoints),
            lease_checkpoints,
            strict_reconfig_check: Stream::new(seed, Purpose::Options, 3)
                .chance(STRICT_RECONFIG_PPM),
            recorder: Recorder::default(),
            coverage: CoverageState::default(),
            facts: Facts::new(),
            counts: HashMap::default(),
            trace: Trace::new(verbose),
            seed,
            options,
            policies: Policies::default(),
            initial_members: members,
        };
        world.record_start();
        world.schedule_initial_events(&ids);
        world
    }

    /// Sets the leaders' policies for automatic membership management.
    #[must_use]
    pub fn with_policies(self, policies: Policies) -> Self {
        Self { policies, ..self }
    }

    /// Runs the simulation to completion.
    pub fn run(mut self) -> Outcome {
        let violation = self.run_until(u64::MAX);
        self.finish(violation)
    }

    /// Runs the simulation until it ends or reaches `events_max` trace events. Returns the
    /// violation, if any.
    pub(crate) fn run_until(&mut self, events_max: u64) -> Option<Violation> {
        self.run_while(|world| world.events() < events_max)
    }

    /// Runs the simulation until it ends or `should_continue`, called before each step, returns
    /// `false`. Returns the violation, if any.
    pub(crate) fn run_while(
        &mut self,
        mut should_continue: impl FnMut(&mut Self) -> bool,
    ) -> Option<Violation> {
        while should_continue(self) {
            decisions::on_event(self.trace.events());
            match self.step() {
                Ok(true) => {}
                // After injected data corruption, the client history is not expected to be
                // linearizable.
                Ok(false) if self.corruption.any_altered() => return None,
                Ok(false) => return self.check_client_history().err(),
                Err(violation) => return Some(violation),
            }
        }
        None
    }

    /// Consumes the world and returns the run's outcome.
    pub(crate) fn finish(mut self, violation: Option<Violation>) -> Outcome {
        self.collect_fault_counts();
        // A failed run stops before the history check, so save the history for the report here.
        let unchecked = self.recorder.take();
        if !unchecked.0.is_empty() {
            record::add(|record| record.registers = unchecked);
        }
        Outcome {
            hash: self.trace.hash(),
            events: self.trace.events(),
            simulated_ns: self.now_ns,
            facts: self.facts,
            counts: self.counts.into_iter().collect(),
            violation,
        }
    }

    /// Adds the network and disk fault counters to `counts`.
    fn collect_fault_counts(&mut self) {
        let NetworkCounts {
            lost,
            cut,
            repeated,
            overtaken,
            held,
            refused,
            reset,
            slowed,
            lost_on_bad_link,
            queued,
            sent: _,
        } = self.network.counts();
        let network = [
            ("message lost", lost),
            ("message lost in a cut", cut),
            ("message repeated", repeated),
            ("message overtaken", overtaken),
            ("message held", held),
            ("message refused: lane full", refused),
            ("message lost in a reset", reset),
            ("message slowed", slowed),
            ("message lost on a bad link", lost_on_bad_link),
            ("message waited for bandwidth", queued),
        ];
        let disks = self.machines.values().map(|machine| machine.disk.counts());
        let disks: Vec<_> = disks.flat_map(|counts| counts.kinds()).collect();
        for (kind, count) in network.into_iter().chain(disks) {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    fn schedule_initial_events(&mut self, ids: &[MemberId]) {
        for &member in ids {
            self.schedule(
                0,
                Event::Boot {
                    member,
                    incarnation: 0,
                },
            );
        }
        for client in 0..self.clients.len() {
            let pause_ns = self.clients[client].think_time_ns();
            self.schedule(pause_ns, Event::ClientStarts(client));
        }
        for watcher in 0..self.watchers.len() {
            self.schedule(
                self.options.election().as_nanos() as u64,
                Event::WatcherConnects(watcher),
            );
        }
        self.schedule_plan();
        if self.options.quota_room_bytes.is_some() {
            self.schedule(
                self.options.election().as_nanos() as u64,
                Event::OperatorStep,
            );
        }
        if self.strict_reconfig_check {
            self.schedule(0, Event::PollLinks);
        }
        self.schedule(self.options.safety_ns, Event::Heal);
    }

    /// Processes the next event. Returns `false` when the run is over.
    fn step(&mut self) -> Result<bool, Violation> {
        let Some((at_ns, event)) = self.queue.pop() else {
            return Err(Violation::new(
                "converge.live",
                "the simulation has no pending events",
            ));
        };
        assert!(at_ns >= self.now_ns, "simulation time must not go backward");
        self.now_ns = at_ns;
        if self.trace.events() > EVENTS_MAX {
            return Err(Violation::new(
                "converge.live",
                format!("the run did not finish within {EVENTS_MAX} events"),
            ));
        }
        match self.member_with_bit_rot() {
            Some(member) => self.handle_with_bit_rot(member, event),
            None => self.handle(event),
        }
    }

    fn handle(&mut self, event: Event) -> Result<bool, Violation> {
        match event {
            Event::Deliver(delivery) => self.on_delivery(delivery),
            Event::Snapshot(transfer) => self.on_snapshot(*transfer)?,
            Event::Process {
                member,
                incarnation,
                event: process_event,
            } => self.on_process(member, incarnation, process_event)?,
            Event::Boot {
                member,
                incarnation,
            } => self.boot(member, incarnation)?,
            Event::ClientStarts(client) => self.start_client_operation(client),
            Event::RequestArrives { client, operation } => {
                self.on_request_arrival(client, operation)?
            }
            Event::ClientTimesOut { client, operation } => {
                self.on_client_timeout(client, operation)?;
            }
            Event::WatcherConnects(watcher) => self.watcher_connects(watcher),
            Event::FaultBegins(fault) => self.begin_fault(fault)?,
            Event::FaultSteps(fault) => self.step_fault(fault)?,
            Event::FaultEnds(fault) => self.end_fault(fault),
            Event::PollLinks => self.poll_links(),
            Event::Replace(number) => self.advance_replacement(number)?,
            Event::OperatorStep => self.run_operator()?,
            Event::HashQuery(step) => self.advance_hash_query(*step)?,
            Event::Repair {
                member,
                incarnation,
            } => self.repair(member, incarnation),
            Event::Heal => self.heal()?,
            Event::CheckConvergence => return self.poll_convergence(),
        }
        Ok(true)
    }

    fn on_process(
        &mut self,
        member: MemberId,
        incarnation: u64,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        if machine.incarnation != incarnation || machine.process.is_none() {
            return Ok(());
        }
        if machine.is_paused {
            machine.deferred.push(event);
            return Ok(());
        }
        match event {
            ProcessEvent::NodeStep => self.step_node(member),
            ProcessEvent::Wal(stage) => self.run_wal_stage(member, stage),
            ProcessEvent::PreallocateSegment(order) => self.preallocate_segment(member, &order),
            ProcessEvent::Checkpoint => self.write_checkpoint(member),
            ProcessEvent::ReadWatchStream(watcher) => self.read_watch_stream(member, watcher),
            ProcessEvent::HashQuery(step) => self.advance_hash_query(*step),
            ProcessEvent::Backup(job, compacted) => self.end_backup(member, &job, compacted),
        }
    }

    /// Schedules `event` at `at_ns`, or immediately if that time has passed.
    fn schedule(&mut self, at_ns: u64, event: Event) {
        self.queue.push(at_ns.max(self.now_ns), event);
    }

    /// Schedules `event` in the member's current process.
    fn schedule_in_process(&mut self, at_ns: u64, member: MemberId, event: ProcessEvent) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule(
            at_ns,
            Event::Process {
                member,
                incarnation,
                event,
            },
        );
    }

    fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
    }

    /// Adds an event at `member` to the trace and, if the run is being recorded, to the record.
    fn trace_member_event(&mut self, kind: &'static str, member: MemberId, detail: u64) {
        let digest = kind
            .bytes()
            .fold(0_u64, |sum, byte| sum.wrapping_mul(31) + u64::from(byte));
        self.trace
            .event(self.now_ns, &[digest, member.0, detail], &[], || {
                let (description, details) = record::summary::note(kind, detail);
                line(&name(member), description, details)
            });
        self.record_member_event(kind, member, detail);
    }

    /// Returns all members, except those whose machines are permanently gone or have not joined
    /// yet.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        let is_present = |(_, machine): &(&MemberId, &Machine)| !machine.is_lost;
        let present = self.machines.iter().filter(is_present);
        present.map(|(member, _)| *member).collect()
    }

    /// Returns the member that acts as leader in the highest term, if any.
    fn leader(&self) -> Option<MemberId> {
        self.leaders()
            .max_by_key(|member| self.raft.position(*member).term)
    }

    /// Returns all running members that act as leader, including deposed leaders that have not seen
    /// the new term yet.
    fn leaders(&self) -> impl Iterator<Item = MemberId> {
        let leads = |(member, machine): &(&MemberId, &Machine)| {
            machine.process.is_some() && self.raft.position(**member).leads
        };
        self.machines
            .iter()
            .filter(leads)
            .map(|(member, _)| *member)
    }
}

/// Creates the lease checker. With lease checkpoints, a fault-free run gets a stricter expiry
/// check, because a new leader then knows each lease's remaining TTL.
fn leases(options: &Options, lease_checkpoints: bool) -> Leases {
    let election_ns = options.election().as_nanos() as u64;
    let has_fault_free_ending = !options.core_first && !options.final_power_loss;
    match lease_checkpoints {
        true => Leases::with_checkpoints(
            (options.is_fault_free() && has_fault_free_ending).then_some(election_ns),
        ),
        false => Leases::default(),
    }
}

/// Creates the workload's clients, except the watchers.
fn clients(seed: u64, load: &Load) -> Vec<Client> {
    let groups = load.groups.iter();
    let acting = groups.filter(|group| !matches!(group.work, Work::Watch(_)));
    let each = acting.flat_map(|group| (0..group.clients).map(move |_| group));
    (0..)
        .zip(each)
        .map(|(number, group)| Client::new(seed, number, group))
        .collect()
}

/// Creates the workload's watchers.
fn watchers(seed: u64, load: &Load) -> Vec<Watcher> {
    let watching = load.groups.iter().filter_map(|group| match group.work {
        Work::Watch(work) => Some((group, work)),
        _ => None,
    });
    let each = watching.flat_map(|(group, work)| (0..group.clients).map(move |_| (group, work)));
    (0..)
        .zip(each)
        .map(|(number, (group, work))| Watcher::new(seed, number, group, work))
        .collect()
}
