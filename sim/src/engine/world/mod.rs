//! The discrete-event simulation of one cluster run.
//!
//! [`World`] is the event loop. It executes each node's `Output` values as the server would,
//! without threads or async code. Each step pops one event and queues the events that result from
//! it, so the queue order (by time, then by insertion) determines everything.
//!
//! The state of a run has three layers:
//!
//! - `Context` holds what everything shares: the time, the queue, the settings, the machines, the
//!   network, the checkers and the recorder.
//! - A *component* has private state and never sees `World`: `backup`, `drills`, `hash_queries`,
//!   `healing`, `majority`, `operator`, `recover` and `rejoin`. It borrows the context, or parts of
//!   it, and returns a `Command` to start or end a process or to submit a request.
//! - `World` owns the context and the components, routes events and executes commands (`command`).
//!   Its handlers are in the engine's modules `members`, `clients` and `faults`.
//!
//! A feature whose state lives in one process, such as `auto_compaction` or `slow_reads`, is a set
//! of functions on the context.

pub(super) mod command;
pub(super) mod context;
pub(super) mod event;
pub(super) mod feedback;
pub(super) mod inspection;
pub(super) mod machine;
pub(super) mod recorder;
pub(super) mod setup;
pub(super) mod trace_event;

use std::collections::BTreeMap;

use quorate_core::decisions::policy::Policies;
use quorate_core::primitives::types::MemberId;
use quorate_sim_search::Heartbeat;

use crate::case::options::Options;
use crate::engine::backup::BackupRun;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::liveness::contract;
use crate::engine::check::liveness::healing::state::Healing;
use crate::engine::check::liveness::majority::Majority;
use crate::engine::check::outcome::violation;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Checked, Facts, Violation};
use crate::engine::clients::traffic::OpenLoop;
use crate::engine::clients::workload::Workload;
use crate::engine::clients::workload::client::OPERATOR;
use crate::engine::clients::{application, slow_reads};
use crate::engine::faults::state::Faults;
use crate::engine::machine::Task;
use crate::engine::members::hash_queries::HashQueries;
use crate::engine::members::rejoin::Rejoins;
use crate::engine::members::{auto_compaction, links, node_step, slow_disk, snapshots};
use crate::engine::operator::Operator;
use crate::engine::recovery::drills::Drill;
use crate::runtime::initial_members::initial_members;
use crate::runtime::network::Network;
use crate::runtime::queue::EventQueue;
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::trace::TraceHash;
use crate::runtime::{decisions, record};
use event::{Event, ProcessEvent};
use machine::Machine;
use recorder::Recorder;
use setup::Setup;

pub use event::StepKind;

pub(crate) use crate::engine::backup::script_name;
pub(super) use command::{Command, Commands};
pub(super) use context::Context;
pub(crate) use feedback::{Feedback, Sighting};
pub(crate) use inspection::Reference;

/// The maximum number of events in a run. A run that exceeds it fails as non-terminating.
const EVENTS_MAX: u64 = 3_000_000;
/// Each request of the open-loop clients raises that limit by this much.
const EVENTS_PER_REQUEST_MAX: u64 = 300;
/// So does each second of a measured run, whose length depends on its faults.
const EVENTS_PER_SECOND_MAX: u64 = 100_000;

/// The complete state of one simulation run.
pub struct World {
    pub(super) cx: Context,
    pub(super) workload: Workload,
    pub(super) traffic: OpenLoop,
    pub(super) application: Option<application::Application>,
    pub(super) faults: Faults,
    pub(super) operator: Operator,
    pub(super) backups: Option<BackupRun>,
    pub(super) hash_queries: HashQueries,
    pub(super) rejoins: Rejoins,
    pub(super) majority: Majority,
    pub(super) healing: Healing,
    /// The observer for a guided search.
    pub(crate) feedback: Option<Feedback>,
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
}

impl World {
    /// Creates the run for `seed` and `options`, without processing any event.
    pub(crate) fn new(seed: u64, options: Options, verbose: bool) -> Self {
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
        let mut network = Network::new(seed, setup.options.network);
        if setup.options.deployment.is_production {
            network.use_streams(setup.options.election());
        }
        let cx = Context {
            now_ns: 0,
            queue: EventQueue::default(),
            machines,
            network,
            checks: Checkers::new(&setup),
            recorder: Recorder::new(&setup, verbose),
            setup,
            is_injecting_faults: true,
            is_over: false,
        };
        let mut world = Self {
            traffic: OpenLoop::new(&cx.setup, workload.clients.len()),
            workload,
            application: None,
            faults: Faults::new(seed, &cx.setup.options.plan),
            operator: Operator::new(seed),
            backups: None,
            hash_queries: HashQueries::new(seed),
            rejoins: Rejoins::new(&cx.setup),
            majority: Majority::new(&cx.setup),
            healing: Healing::new(seed),
            feedback: None,
            cx,
        };
        world.schedule_initial_events();
        world
    }

    /// Sets the leaders' policies for automatic membership management.
    #[must_use]
    pub(crate) fn with_policies(mut self, policies: Policies) -> Self {
        self.cx.setup.policies = policies;
        self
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
        let heartbeat = Heartbeat::start(self.cx.setup.seed);
        while should_continue(self) {
            heartbeat.beat(self.events());
            decisions::on_event(self.events());
            match self.step() {
                Ok(true) => {}

                Ok(false) => {
                    // This check is no event, and can take long.
                    drop(heartbeat);
                    return self.cx.checks.check_client_history().err();
                }
                Err(violation) => return Some(violation),
            }
        }
        None
    }

    /// Consumes the world and returns the run's outcome.
    pub(crate) fn finish(mut self) -> Outcome {
        let coverage = &mut self.cx.checks.coverage;
        coverage.add_fault_counts(&self.cx.network, &self.cx.machines);
        // The linearizability check normally saves the clients' operation history for the report. A
        // failed run stops before that check, so save the history here.
        let unchecked = self.cx.checks.history.take();
        if !unchecked.0.is_empty() {
            record::add(|record| record.registers = unchecked);
        }
        Outcome {
            hash: self.cx.recorder.hash(),
            events: self.events(),
            simulated_ns: self.cx.now_ns,
            facts: self.cx.checks.facts,
            counts: self.cx.checks.coverage.into_counts(),
        }
    }

    /// Returns the number of events that the simulation has logged so far.
    pub(crate) fn events(&self) -> u64 {
        self.cx.recorder.events()
    }

    /// Returns the kind of the next step in the event queue.
    pub(crate) fn next_step_kind(&self) -> StepKind {
        let next = self.cx.queue.peek();
        next.map_or(StepKind::Other, |event| event.step_kind(&self.cx.machines))
    }

    /// Returns the current members: those whose machines have joined the cluster and are not
    /// permanently gone.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.cx.machines.members()
    }

    /// Checks a member's WAL, checkpoint and in-memory state, without affecting the simulation. The
    /// files are checked first, because an error in a file can be the cause of an error in memory.
    /// The checks of the checkpoint and of the in-memory state are skipped if deliberately injected
    /// corruption could make them fail.
    pub(crate) fn inspect(&mut self, member: MemberId) -> Checked {
        let _sizes = self.cx.setup.vary_sizes();
        let machine = &self.cx.machines[&member];
        self.inspect_wal(member)?;
        self.inspect_checkpoint(member)?;

        match &machine.process {
            Some(process) if self.must_match_model(member) => self
                .cx
                .checks
                .inspect_memory(process, &self.workload.watchers),
            _ => Ok(()),
        }
    }

    fn schedule_initial_events(&mut self) {
        let cx = &mut self.cx;
        let election_ns = cx.setup.election_ns();
        for index in 0..cx.setup.initial_members.len() {
            let (member, options) = (cx.setup.initial_members[index].id, &cx.setup.options);
            // Real members do not tick in step, which would make split votes more likely.
            let delay_ns = match options.deployment.is_production {
                true => cx.machines[&member]
                    .timing
                    .below(options.tick.as_nanos() as u64),
                false => 0,
            };
            cx.place(member);
            cx.schedule_boot(delay_ns, member);
        }
        for client in 0..self.workload.clients.len() {
            let pause_ns = self.workload.clients[client].think_time_ns();
            cx.schedule(pause_ns, Event::ClientStarts(client, 0));
        }
        for watcher in 0..self.workload.watchers.len() {
            cx.schedule(election_ns, Event::WatcherConnects(watcher));
        }
        for (number, at_ns) in self.faults.start_times().into_iter().enumerate() {
            cx.schedule(at_ns, Event::FaultBegins(number));
        }
        let plan = cx.setup.options.plan.iter();
        for setting in plan.filter(|it| it.action.is_setting()) {
            cx.checks.coverage.count(setting.action.name());
        }
        if cx.setup.options.can_raise_no_space() {
            cx.schedule(election_ns, Event::OperatorStep);
        }
        // A full member counts on a peer without health reports only while that peer is connected.
        if cx.setup.strict_reconfig_check || cx.setup.options.can_fill_up() {
            cx.schedule(0, Event::PollLinks);
        }
        cx.schedule(election_ns, Event::CheckMajority);
        if let Some(at_ns) = Drill::sample_time_ns(&cx.setup) {
            cx.schedule(at_ns, Event::Drill);
        }
        self.backups = BackupRun::new(cx);
        let end_ns = cx.setup.options.safety_ns;
        match cx.setup.options.overtime_ns {
            0 => cx.schedule(end_ns, Event::Heal),
            _ => cx.schedule(end_ns, Event::Overtime(end_ns)),
        }
    }

    /// Processes the next event. Returns `false` when the run is over.
    pub(super) fn step(&mut self) -> Checked<bool> {
        let cx = &mut self.cx;
        let _sizes = cx.setup.vary_sizes();
        let Some((at_ns, event)) = cx.queue.pop() else {
            let detail = "the simulation has no pending events";
            return violation("converge.live", detail.to_owned());
        };
        assert!(at_ns >= cx.now_ns, "simulation time must not go backward");
        cx.now_ns = at_ns;
        cx.recorder.set_time(at_ns);
        if self.events() > EVENTS_MAX && self.events() > self.events_max() {
            let detail = format!("the run did not finish within {} events", self.events_max());
            return violation(Symptom::EventLimit, detail);
        }
        self.observe_event(&event);
        let source = event.member();

        let continues = self.handle(event)?;
        self.after_step(source)?;
        if let Some(feedback) = &mut self.feedback {
            feedback.observe(&mut self.cx, &self.majority, source);
        }
        Ok(continues && !self.cx.is_over)
    }

    fn events_max(&self) -> u64 {
        let options = &self.cx.setup.options;
        let rate = options.deployment.request_rate();
        let per_second = EVENTS_PER_SECOND_MAX + EVENTS_PER_REQUEST_MAX * rate;
        match self.application {
            Some(_) => u64::MAX,
            None if options.is_measured() => {
                EVENTS_MAX + per_second * (options.safety_ns / 1_000_000_000)
            }
            None => EVENTS_MAX,
        }
    }

    fn handle(&mut self, event: Event) -> Checked<bool> {
        match event {
            Event::Deliver(delivery) => self.on_delivery(delivery),
            Event::Snapshot(transfer) => self.on_snapshot(*transfer)?,
            Event::Process(member, incarnation, event) => {
                self.on_process(member, incarnation, event)?
            }
            Event::Boot(member, incarnation) => self.boot(member, incarnation)?,
            Event::Application(event) => self.on_application_event(*event)?,
            Event::Traffic(event) => self.traffic.on_event(&mut self.cx, *event),
            Event::ClientStarts(client, after) => self.start_client_operation(client, after),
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
                let commands = self
                    .rejoins
                    .on_event(&mut self.cx, member, incarnation, event)?;
                self.execute(commands)?
            }
            Event::RejoinQuery(query) => self.rejoins.on_query(&mut self.cx, *query)?,
            Event::CheckMajority => {
                contract::poll(&mut self.cx)?;
                self.majority.check(&mut self.cx)?
            }
            Event::PollLinks => node_step::poll_links(&mut self.cx),
            Event::PollStreams => links::poll_streams(&mut self.cx),
            Event::Reconfigure => self.reconfigure()?,
            Event::OperatorStep => self.run_operator()?,
            Event::HashQuery(step) => self.step_hash_query(*step)?,
            Event::Repair(member, incarnation) => self.repair(member, incarnation),
            Event::Drill => Drill::run(&self.cx.setup, &self.cx.machines, &mut self.cx.checks)?,
            Event::Overtime(end_ns) => self.extend_workload(end_ns),
            Event::Heal => self.heal()?,
            Event::CheckConvergence => {
                if self.backups.is_none() {
                    self.cx.machines.drop_unclaimed_snapshots();
                }
                if !self.poll_healing()? {
                    let (backups, works) = (self.backups.as_mut(), self.healing.has_converged());
                    return Ok(backups.is_some_and(|it| it.begin_liveness(&mut self.cx, works)));
                }
            }
            Event::BackupTick => return self.tick_backups(),
        }
        Ok(true)
    }

    fn on_process(&mut self, member: MemberId, incarnation: u64, event: ProcessEvent) -> Checked {
        let Some(event) = self.cx.machines[&member].admit(incarnation, event) else {
            return Ok(());
        };
        match event {
            ProcessEvent::Task(task) => self.run_task(member, task),
            ProcessEvent::SlowTask(task) => {
                slow_disk::poll(&mut self.cx, member, task);
                Ok(())
            }
            ProcessEvent::Traffic(event) => self.on_server_event(member, *event),
            ProcessEvent::ReadWatchStream(watcher) => self.read_watch_stream(member, watcher),
            ProcessEvent::HashQuery(step) => self.step_hash_query(*step),
            ProcessEvent::Backup(download) => {
                snapshots::end_backup(&mut self.cx, member, &download)
            }
            ProcessEvent::ReadRange(read) => slow_reads::resume(&mut self.cx, member, read),
            ProcessEvent::PeerDown(peer) => {
                self.on_peer_down(member, peer);
                Ok(())
            }
            ProcessEvent::AutoCompact => match auto_compaction::poll(&mut self.cx, member)? {
                Some(call) => self.submit_as(OPERATOR, member, call),
                None => Ok(()),
            },
        }
    }

    fn run_task(&mut self, member: MemberId, task: Task) -> Checked {
        match task {
            Task::NodeStep => self.step_node(member),
            Task::AppendWal => self.append_wal_batch(member),
            Task::FinishWal => self.finish_wal_batch(member),
            Task::PreallocateSegment(request) => self.preallocate_segment(member, &request),
            Task::PurgeSegment => self.purge_segment(member),
            Task::Checkpoint => self.write_checkpoint(member),
            Task::ManageSpace => self.manage_space(member),
        }
    }
}
