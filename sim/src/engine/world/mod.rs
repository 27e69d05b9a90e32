//! The discrete-event simulation of one cluster run.
//!
//! [`World`] is the event loop. It executes each node's `Output` values as the server would,
//! without threads or async code. Each step pops one event and queues the events that result from
//! it, so the queue order (by time, then by insertion) determines everything.
//!
//! For example, the arrival of a message adds an input to a member's inbox. A later event passes
//! the inbox to the member's `Node`. The node's outputs go to the simulated network, WAL writer,
//! checkpoint writer, clients and watches, and each of those leads to further events.
//!
//! All state belongs to the components that `World`'s fields name. A component never sees `World`
//! or the queue; the event handlers (the `impl World` blocks) pass data between components and
//! schedule the next events.

pub(crate) mod application;
mod auto_compaction;
mod availability;
mod backup;
mod batching;
mod cancellation;
mod checks;
mod drills;
mod event;
mod faults;
mod hash_queries;
mod healing;
mod inspection;
mod lifecycle;
mod links;
mod machine;
mod majority;
mod node_step;
mod observation;
mod offline;
mod operator;
mod recorder;
mod recover;
mod rejoin;
mod requests;
mod setup;
mod slow_reads;
mod snapshots;
mod solo;
mod storage;
mod watch_admission;
mod watches;
mod workload;

use std::collections::BTreeMap;

use quorate_core::policy::Policies;
use quorate_core::types::MemberId;

use crate::case::options::Options;
use crate::check::{Facts, Violation};
use crate::engine::machine::Task;
use crate::runtime::decisions;
use crate::runtime::initial_members::initial_members;
use crate::runtime::network::{Delivery, Network};
use crate::runtime::queue::EventQueue;
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record;
use crate::runtime::trace::TraceHash;
use checks::Checkers;
use event::{Event, ProcessEvent};
use faults::state::Faults;
use hash_queries::HashQueries;
use healing::state::Healing;
use machine::{Machine, Machines};
use operator::Operator;
use recorder::Recorder;
use setup::Setup;
use workload::Workload;

pub use crate::compat::world::*;
pub use event::StepKind;

pub(crate) use backup::script_name;
pub(crate) use inspection::Reference;

/// The maximum number of events in a run. A run that exceeds it fails as non-terminating.
const EVENTS_MAX: u64 = 3_000_000;

/// The complete state of one simulation run.
pub struct World {
    now_ns: u64,
    queue: EventQueue<Event>,
    setup: Setup,
    machines: Machines,
    network: Network,
    workload: Workload,
    application: Option<application::Application>,
    faults: Faults,
    operator: Operator,
    backups: Option<backup::BackupRun>,
    hash_queries: HashQueries,
    rejoins: rejoin::Rejoins,
    majority: majority::Majority,
    /// Whether the run has reached a state that no property covers.
    is_over: bool,
    healing: Healing,
    checks: Checkers,
    recorder: Recorder,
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

impl World {
    /// Creates the run for `seed` and `options`, without processing any event.
    pub(crate) fn create(seed: u64, options: Options, verbose: bool) -> Self {
        // Keep this line first, although its value is used only by `Setup::new` below. The
        // simulator's debugger numbers a run's random choices in the order in which they are made,
        // so moving this line would renumber them.
        let lease_checkpoints = Stream::new(seed, Purpose::Options, 2).chance(500_000);
        let members = initial_members(options.members);
        let machine = |(id, number)| (id, Machine::with_options(id, seed, number, &options));
        let ids = members.iter().map(|member| member.id);
        let machines = ids.zip(1..).map(machine).collect();
        let workload = Workload::new(seed, &options.load);
        let setup = Setup::new(seed, options, members, lease_checkpoints);
        let mut world = Self {
            now_ns: 0,
            queue: EventQueue::default(),
            machines,
            network: Network::new(seed, setup.options.network),
            workload,
            application: None,
            faults: Faults::new(seed, &setup.options.plan),
            operator: Operator::new(seed),
            backups: None,
            hash_queries: HashQueries::new(seed),
            rejoins: rejoin::Rejoins::new(&setup),
            majority: majority::Majority::default(),
            is_over: false,
            healing: Healing::new(seed),
            checks: Checkers::new(&setup),
            recorder: Recorder::new(&setup, verbose),
            setup,
        };
        world.schedule_initial_events();
        world
    }

    /// Sets the leaders' policies for automatic membership management.
    #[must_use]
    pub fn with_policies(mut self, policies: Policies) -> Self {
        self.setup.policies = policies;
        self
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

    /// Runs the simulation until it ends or until `should_continue` returns `false`.
    /// `should_continue` is called before each step. Returns the violation, if any.
    pub(crate) fn run_while(
        &mut self,
        mut should_continue: impl FnMut(&mut Self) -> bool,
    ) -> Option<Violation> {
        while should_continue(self) {
            decisions::on_event(self.events());
            match self.step() {
                Ok(true) => {}

                Ok(false) => return self.checks.check_client_history().err(),
                Err(violation) => return Some(violation),
            }
        }
        None
    }

    /// Consumes the world and returns the run's outcome.
    pub(crate) fn finish(mut self, violation: Option<Violation>) -> Outcome {
        let coverage = &mut self.checks.coverage;
        coverage.add_fault_counts(&self.network, &self.machines);
        // The linearizability check normally saves the clients' operation history for the report. A
        // failed run stops before that check, so save the history here.
        let unchecked = self.checks.history.take();
        if !unchecked.0.is_empty() {
            record::add(|record| record.registers = unchecked);
        }
        Outcome {
            hash: self.recorder.hash(),
            events: self.events(),
            simulated_ns: self.now_ns,
            facts: self.checks.facts,
            counts: self.checks.coverage.into_counts(),
            violation,
        }
    }

    /// Returns the number of events that the simulation has logged so far.
    pub(crate) fn events(&self) -> u64 {
        self.recorder.events()
    }

    /// Returns the kind of the next step in the event queue.
    pub(crate) fn next_step_kind(&self) -> StepKind {
        let next = self.queue.peek();
        next.map_or(StepKind::Other, |event| event.step_kind(&self.machines))
    }

    /// Returns the current members: those whose machines have joined the cluster and are not
    /// permanently gone.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.machines.members()
    }

    /// Checks a member's WAL, checkpoint and in-memory state, without affecting the simulation. The
    /// files are checked first, because an error in a file can be the cause of an error in memory.
    /// The checks of the checkpoint and of the in-memory state are skipped if deliberately injected
    /// corruption could make them fail.
    pub(crate) fn inspect(&mut self, member: MemberId) -> Result<(), Violation> {
        let _sizes = self.setup.vary_sizes();
        let machine = &self.machines[&member];
        self.inspect_wal(member)?;
        self.inspect_checkpoint(member)?;

        match &machine.process {
            Some(process) if self.must_match_model(member) => {
                self.checks.inspect_memory(process, &self.workload.watchers)
            }
            _ => Ok(()),
        }
    }

    fn schedule_initial_events(&mut self) {
        let election_ns = self.setup.election_ns();
        for index in 0..self.setup.initial_members.len() {
            self.schedule_boot(0, self.setup.initial_members[index].id);
        }
        for client in 0..self.workload.clients.len() {
            let pause_ns = self.workload.clients[client].think_time_ns();
            self.schedule(pause_ns, Event::ClientStarts(client));
        }
        for watcher in 0..self.workload.watchers.len() {
            self.schedule(election_ns, Event::WatcherConnects(watcher));
        }
        for (number, at_ns) in self.faults.start_times().into_iter().enumerate() {
            self.schedule(at_ns, Event::FaultBegins(number));
        }
        for setting in self
            .setup
            .options
            .plan
            .iter()
            .filter(|it| it.action.is_setting())
        {
            self.checks.coverage.count(setting.action.name());
        }
        if self.setup.has_quota() {
            self.schedule(election_ns, Event::OperatorStep);
        }
        if self.setup.strict_reconfig_check {
            self.schedule(0, Event::PollLinks);
        }
        self.watch_majority();
        self.schedule_drill();
        self.schedule_backups();
        self.schedule(self.setup.options.safety_ns, Event::Heal);
    }

    /// Processes the next event. Returns `false` when the run is over.
    fn step(&mut self) -> Result<bool, Violation> {
        let _sizes = self.setup.vary_sizes();
        let Some((at_ns, event)) = self.queue.pop() else {
            let detail = "the simulation has no pending events";
            return Err(Violation::new("converge.live", detail));
        };
        assert!(at_ns >= self.now_ns, "simulation time must not go backward");
        self.now_ns = at_ns;
        self.recorder.set_time(at_ns);
        if self.events() > EVENTS_MAX && self.application.is_none() {
            let detail = format!("the run did not finish within {EVENTS_MAX} events");
            return Err(Violation::new("converge.live", detail));
        }
        self.observe_event(&event);
        let source = event.member();

        let continues = self.handle(event)?;
        self.after_step(source)?;
        Ok(continues && !self.is_over)
    }

    fn handle(&mut self, event: Event) -> Result<bool, Violation> {
        match event {
            Event::Deliver(delivery) => self.on_delivery(delivery),
            Event::Snapshot(transfer) => self.on_snapshot(*transfer)?,
            Event::Process(member, incarnation, event) => {
                self.on_process(member, incarnation, event)?
            }
            Event::Boot(member, incarnation) => self.boot(member, incarnation)?,
            Event::Application(event) => self.on_application_event(*event)?,
            Event::ClientStarts(client) => self.start_client_operation(client),
            Event::RequestArrives(client, operation) => {
                self.on_request_arrival(client, operation)?
            }
            Event::ClientTimesOut(client, operation) => {
                self.on_client_timeout(client, operation)?
            }
            Event::WatcherConnects(watcher) => self.watcher_connects(watcher),
            Event::FaultBegins(fault) => self.begin_fault(fault)?,
            Event::FaultSteps(fault) => self.step_fault(fault),
            Event::FaultEnds(fault) => self.end_fault(fault),
            Event::Rejoin(member, incarnation, event) => {
                self.on_rejoin_event(member, incarnation, event)?
            }
            Event::RejoinQuery(query) => self.on_rejoin_query(*query)?,
            Event::CheckMajority => self.check_majority()?,
            Event::PollLinks => self.poll_links(),
            Event::Reconfigure => self.reconfigure()?,
            Event::OperatorStep => self.run_operator()?,
            Event::HashQuery(step) => self.advance_hash_query(*step)?,
            Event::Repair(member, incarnation) => self.repair(member, incarnation),
            Event::Drill => self.run_drill()?,
            Event::Heal => self.heal()?,
            Event::CheckConvergence => {
                return Ok(self.poll_healing()? || self.begin_backup_liveness());
            }
            Event::BackupTick => return self.tick_backups(),
        }
        Ok(true)
    }

    fn on_process(
        &mut self,
        member: MemberId,
        incarnation: u64,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        let Some(event) = self.machines[&member].admit(incarnation, event) else {
            return Ok(());
        };
        match event {
            ProcessEvent::Task(task) => self.run_task(member, task),
            ProcessEvent::ReadWatchStream(watcher) => self.read_watch_stream(member, watcher),
            ProcessEvent::HashQuery(step) => self.advance_hash_query(*step),
            ProcessEvent::Backup(download) => self.end_backup(member, &download),
            ProcessEvent::ReadRange(read) => self.continue_slow_read(member, read),
            ProcessEvent::PeerDown(peer) => {
                self.on_peer_down(member, peer);
                Ok(())
            }
            ProcessEvent::AutoCompact => self.auto_compact(member),
        }
    }

    fn run_task(&mut self, member: MemberId, task: Task) -> Result<(), Violation> {
        match task {
            Task::NodeStep => self.step_node(member),
            Task::AppendWal => self.append_wal_batch(member),
            Task::FinishWal => self.finish_wal_batch(member),
            Task::PreallocateSegment(request) => self.preallocate_segment(member, &request),
            Task::PurgeSegment => self.purge_segment(member),
            Task::Checkpoint => self.write_checkpoint(member),
        }
    }

    /// Calls `work` with the member's machine and the current time, and queues the tasks that the
    /// machine schedules.
    fn drive<T>(&mut self, member: MemberId, work: impl FnOnce(&mut Machine, u64) -> T) -> T {
        let machine = &mut self.machines[&member];
        let stalls = machine.stalls;
        let result = work(machine, self.now_ns);
        for _ in stalls..machine.stalls {
            self.checks.coverage.count("disk stalled");
        }
        while let Some((at_ns, task)) = self.machines[&member].next_scheduled() {
            self.schedule_in_process(at_ns, member, ProcessEvent::Task(task));
        }
        result
    }

    /// Schedules `event` at `at_ns`, or immediately if that time has passed.
    fn schedule(&mut self, at_ns: u64, event: Event) {
        self.observe_scheduled(at_ns.max(self.now_ns), &event);
        self.queue.push(at_ns.max(self.now_ns), event);
    }

    fn schedule_after(&mut self, delay_ns: u64, event: Event) {
        self.schedule(self.now_ns + delay_ns, event);
    }

    /// Schedules `event` for the member's current process. The event is dropped if that process
    /// exits first.
    fn schedule_in_process(&mut self, at_ns: u64, member: MemberId, event: ProcessEvent) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule(at_ns, Event::Process(member, incarnation, event));
    }

    /// Schedules a start of the member's process after `delay_ns`.
    pub(crate) fn schedule_boot(&mut self, delay_ns: u64, member: MemberId) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule_after(delay_ns, Event::Boot(member, incarnation));
    }

    fn schedule_deliveries(&mut self, deliveries: impl IntoIterator<Item = Delivery>) {
        for delivery in deliveries {
            self.schedule(delivery.at_ns, Event::Deliver(delivery));
        }
    }

    fn count(&mut self, kind: &'static str) {
        self.checks.coverage.count(kind);
    }

    /// Ends the run at a known limit of the product, which is counted as `exemption`.
    fn end_early(&mut self, exemption: &'static str) {
        self.count(exemption);
        self.recorder.cluster_event(16, exemption, exemption);
        self.is_over = true;
    }

    fn leader(&self) -> Option<MemberId> {
        self.checks.leader(&self.machines)
    }
}
