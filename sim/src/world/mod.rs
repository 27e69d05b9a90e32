//! The world: one run, hand-stepped from event to event.
//!
//! It owns the queue of events, the machines, the network, the clients and the oracles, and carries out what nodes
//! want done as the boundary says. No threads, no async: an event is taken, what it causes is queued, and the order of
//! the queue (time, then number) is the only order there is.
//!
//! ```text
//!   queue ──► event ──► machine: inbox ─turn─► Node ──► outputs ──► network, log writer, checkpoint, clients, watches
//!     ▲                                                    │             │
//!     └────────────────── later events ────────────────────┴─────────────┘            oracles look on everywhere
//! ```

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

/// Events that a run may have; a run with more is one that does not end.
const EVENTS_MAX: u64 = 3_000_000;

/// Runs in which changes of the members are checked as servers do by default, in a million.
const STRICT_RECONFIG_PPM: u32 = 600_000;

/// One run.
pub struct World {
    seed: u64,
    options: Options,
    policies: Policies,
    now_ns: u64,
    queue: EventQueue<Event>,
    cluster: ClusterId,
    /// The first members, as each of them is told.
    initial_members: Vec<MemberRecord>,
    machines: MemberMap<Machine>,
    network: Network,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    /// Members that are gone, and what becomes of their places.
    replacements: Vec<Replacement>,
    /// How often the members have changed.
    membership_changes_seen: usize,
    /// The operator who looks after the quota, and the members that have still to raise the alarm.
    operator_stream: Stream,
    owes_alarm: BTreeSet<MemberId>,
    /// Hashes that members wait for, and how many they ever asked for.
    hash_queries: BTreeMap<u64, HashQuery>,
    hash_query_count: u64,
    hash_query_stream: Stream,
    /// Whether a leader has still to have everything compared before the cluster counts as one that works.
    awaits_corruption_check: bool,
    /// How long clients take to have a backup.
    backup_stream: Stream,
    /// Room for the inputs and outputs of a turn, which has nothing between two of them.
    inputs: Vec<Input>,
    outputs: Vec<Output>,
    phase: Phase,
    /// How often it was to settle.
    convergence_rounds: i64,
    faults: Vec<FaultState>,
    /// Faults whose beginning or end waits for something.
    conditional_faults: Vec<usize>,
    /// The last member, and its life, of which a borrowed value has rotted.
    rotted_process: Option<(MemberId, u64)>,
    /// Draws which members heal first.
    heal_stream: Stream,
    audit_stream: Stream,
    /// Draws which images are looked into.
    checkpoint_audit_stream: Stream,
    /// What the oracles know.
    raft: Raft,
    ledger: Ledger,
    hashes: Hashes,
    /// Where the image of each member is, and what images held.
    checkpoints: purging::CheckpointIndexes,
    snapshots: snapshot::CheckpointChecker,
    corruption: Corruption,
    locks: Locks,
    leases: Leases,
    /// Whether leaders note in the log how much of long leases is left.
    lease_checkpoints: bool,
    /// Whether members refuse changes of the members for which too few of them are connected.
    strict_reconfig_check: bool,
    recorder: Recorder,
    coverage: CoverageState,
    facts: Facts,
    /// Nothing depends on its order.
    counts: HashMap<&'static str, u64, BuildHasherDefault<NameHasher>>,
    trace: Trace,
}

/// What a run came to.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The hash of its trace.
    pub hash: TraceHash,
    /// Events in it.
    pub events: u64,
    /// Simulated time.
    pub simulated_ns: u64,
    /// Facts compared.
    pub facts: Facts,
    /// Faults injected and other things that happened, by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// What was wrong.
    pub violation: Option<Violation>,
}

/// Something that will happen.
#[derive(Debug)]
enum Event {
    /// A message arrives.
    Deliver(Delivery),
    /// A snapshot arrives.
    Snapshot(Box<SnapshotTransfer>),
    /// Something happens in a process; void when that process is gone.
    Process {
        member: MemberId,
        incarnation: u64,
        event: ProcessEvent,
    },
    /// A machine without a process gets one.
    Boot { member: MemberId, incarnation: u64 },
    /// A client acts.
    ClientStarts(usize),
    /// A client's request arrives at a member.
    RequestArrives { client: usize, operation: u64 },
    /// A client has waited long enough.
    ClientTimesOut { client: usize, operation: u64 },
    /// A watcher connects.
    WatcherConnects(usize),
    /// A fault of the plan begins.
    FaultBegins(usize),
    /// It does something more.
    FaultSteps(usize),
    /// It ends.
    FaultEnds(usize),
    /// Members are told which links are up.
    PollLinks,
    /// An operator goes on with a replacement.
    Replace(usize),
    /// The operator looks.
    OperatorStep,
    /// Hashes are asked for.
    HashQuery(Box<HashQueryStep>),
    /// A damaged disk is repaired.
    Repair { member: MemberId, incarnation: u64 },
    /// Load and faults end; what follows is judged by whether it heals.
    Heal,
    /// Looks whether it has healed.
    CheckConvergence,
}

/// What happens in a process.
#[derive(Debug)]
enum ProcessEvent {
    /// The node takes its inbox.
    NodeStep,
    /// The log's writer goes on.
    Wal(WalStage),
    /// The next segment is made.
    PreallocateSegment(quorate_core::wal::SegmentRequest),
    /// The checkpoint is written.
    Checkpoint,
    /// A watcher reads its stream.
    ReadWatchStream(usize),
    /// Hashes are asked for.
    HashQuery(Box<HashQueryStep>),
    /// A client has the rest of its backup, which was begun when this was compacted.
    Backup(SharedJob, Revision),
}

impl World {
    /// The run of a seed with these options, before its first event.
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

    /// The same, with leaders that do something by themselves.
    #[must_use]
    pub fn with_policies(self, policies: Policies) -> Self {
        Self { policies, ..self }
    }

    /// Runs it to its end.
    pub fn run(mut self) -> Outcome {
        let violation = self.run_until(u64::MAX);
        self.finish(violation)
    }

    /// Runs it to its end, or until it has had so many events. What was wrong, if something was.
    pub(crate) fn run_until(&mut self, events_max: u64) -> Option<Violation> {
        self.run_while(|world| world.events() < events_max)
    }

    /// The same for as long as `goes_on` says so, which is asked before each step.
    pub(crate) fn run_while(
        &mut self,
        mut should_continue: impl FnMut(&mut Self) -> bool,
    ) -> Option<Violation> {
        while should_continue(self) {
            decisions::on_event(self.trace.events());
            match self.step() {
                Ok(true) => {}
                // What clients heard of altered data is no history of one store.
                Ok(false) if self.corruption.any_altered() => return None,
                Ok(false) => return self.check_client_history().err(),
                Err(violation) => return Some(violation),
            }
        }
        None
    }

    /// What it came to.
    pub(crate) fn finish(mut self, violation: Option<Violation>) -> Outcome {
        self.collect_fault_counts();
        // A run that fails has judged nothing yet.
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

    /// Adds what the network and the disks have counted.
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

    /// One event. `false` when the run is over.
    fn step(&mut self) -> Result<bool, Violation> {
        let Some((at_ns, event)) = self.queue.pop() else {
            return Err(Violation::new(
                "converge.live",
                "the simulation has no pending events",
            ));
        };
        assert!(at_ns >= self.now_ns, "time does not go back");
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
        let machine = self.machines.get_mut(&member).expect("a member");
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

    /// Queues an event.
    fn schedule(&mut self, at_ns: u64, event: Event) {
        self.queue.push(at_ns.max(self.now_ns), event);
    }

    /// Queues something in the present process of a member.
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

    /// Notes what happened at a member.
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

    /// All members, without those that are gone for good.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        let is_present = |(_, machine): &(&MemberId, &Machine)| !machine.is_lost;
        let present = self.machines.iter().filter(is_present);
        present.map(|(member, _)| *member).collect()
    }

    /// The member that leads, if one says so; the one of the highest term if several do.
    fn leader(&self) -> Option<MemberId> {
        self.leaders()
            .max_by_key(|member| self.raft.position(*member).term)
    }

    /// All that say that they lead; those of old terms have not heard of the new one.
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

/// How leases are judged: more closely where notes of what is left are all that a new leader needs.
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

/// The clients of a load that read and write.
fn clients(seed: u64, load: &Load) -> Vec<Client> {
    let groups = load.groups.iter();
    let acting = groups.filter(|group| !matches!(group.work, Work::Watch(_)));
    let each = acting.flat_map(|group| (0..group.clients).map(move |_| group));
    (0..)
        .zip(each)
        .map(|(number, group)| Client::new(seed, number, group))
        .collect()
}

/// Its clients that watch.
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
