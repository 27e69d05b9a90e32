//! The parts of a run that all components share.

use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, Request};

use super::event::{Event, ProcessEvent};
use super::machine::{Machine, Machines};
use super::recorder::Recorder;
use super::setup::Setup;
use super::trace_event::{ClusterEvent, MemberEvent};
use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::hooks::Checkers;
use crate::engine::check::members::Members;
use crate::engine::machine::Task;
use crate::engine::members::slow_disk;
use crate::runtime::network::{Delivery, LinkFault, Network};
use crate::runtime::queue::EventQueue;
use crate::runtime::record::notes::Note;

/// The clock, the simulated hardware and the observers of a run. It contains no component, and its
/// methods handle no event: starting or ending a process takes a [`Command`](super::Command).
pub(crate) struct Context {
    pub(crate) now_ns: u64,
    pub(crate) queue: EventQueue<Event>,
    pub(crate) setup: Setup,
    pub(crate) machines: Machines,
    pub(crate) network: Network,
    pub(crate) checks: Checkers,
    pub(crate) recorder: Recorder,
    /// Whether the workload and the faults are still running.
    pub(crate) is_injecting_faults: bool,
    /// Whether the run has reached a state that no property covers.
    pub(crate) is_over: bool,
}

impl Context {
    /// Schedules `event` at `at_ns`, or immediately if that time has passed.
    pub(crate) fn schedule(&mut self, at_ns: u64, event: Event) {
        self.observe_scheduled(at_ns.max(self.now_ns), &event);
        self.queue.push(at_ns.max(self.now_ns), event);
    }

    pub(crate) fn schedule_after(&mut self, delay_ns: u64, event: Event) {
        self.schedule(self.now_ns + delay_ns, event);
    }

    /// Schedules `event` for the member's current process. The event is dropped if that process
    /// exits first.
    pub(crate) fn schedule_in_process(
        &mut self,
        at_ns: u64,
        member: MemberId,
        event: ProcessEvent,
    ) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule(at_ns, Event::Process(member, incarnation, event));
    }

    /// Schedules a start of the member's process after `delay_ns`.
    pub(crate) fn schedule_boot(&mut self, delay_ns: u64, member: MemberId) {
        let incarnation = self.machines[&member].incarnation;
        self.schedule_after(delay_ns, Event::Boot(member, incarnation));
    }

    pub(crate) fn schedule_deliveries(&mut self, deliveries: impl IntoIterator<Item = Delivery>) {
        for delivery in deliveries {
            self.schedule(delivery.at_ns, Event::Deliver(delivery));
        }
    }

    /// Calls `work` with the member's machine and the current time, and queues the tasks that the
    /// machine schedules.
    pub(crate) fn drive<T>(
        &mut self,
        member: MemberId,
        work: impl FnOnce(&mut Machine, u64) -> T,
    ) -> T {
        let machine = &mut self.machines[&member];
        let stalls = machine.stalls;
        let result = work(machine, self.now_ns);
        for _ in stalls..machine.stalls {
            self.checks.coverage.count("disk stalled");
        }
        while let Some((at_ns, task)) = self.machines[&member].next_scheduled() {
            slow_disk::schedule(self, member, at_ns, task);
        }
        result
    }

    /// Schedules a restart of the member after a random delay.
    pub(crate) fn boot_later(&mut self, member: MemberId) {
        let restart_ns = self.setup.options.restart_ns;
        let machine = &mut self.machines[&member];
        let after_ns = match self.setup.options.deployment.is_production {
            true => restart_ns,
            false => machine.restart_stream.with_tail(restart_ns),
        };
        self.schedule_boot(after_ns, member);
    }

    /// Adds `input` to the member's inbox, and schedules the simulation step in which the member's
    /// Raft node processes the inbox. The input is dropped if the member is not running.
    pub(crate) fn push_input(&mut self, member: MemberId, input: Input) {
        if self.machines.is_running(member) {
            let step_ns = self.setup.options.storage.turn_ns;
            let timeliness = &mut self.checks.timeliness;
            timeliness.on_input(self.now_ns, step_ns, member, &input);
            if let Input::Request { request, .. } = &input {
                match request {
                    Request::TransferLeader(_) => self.hold(Condition::Transfer, Scope::Cluster),
                    Request::ChangeMembers(_) => {
                        self.hold(Condition::Reconfiguration, Scope::Cluster)
                    }
                    _ => {}
                }
            }
        }
        self.drive(member, |it, now_ns| it.push_input(now_ns, input));
    }

    /// If the member is running, schedules its Raft state machine to run one microsecond from now.
    pub(crate) fn wake(&mut self, member: MemberId) {
        self.drive(member, |it, now_ns| it.wake(now_ns));
    }

    /// Ends the effects of fault `number` on the network links. If a link buffered messages while
    /// it was down, schedules their delivery.
    pub(crate) fn heal_links(&mut self, number: usize) {
        let held = self.network.end_fault(self.now_ns, number);
        self.schedule_deliveries(held);
    }

    /// Applies `fault` to the links between `member` and `peers`, in both directions.
    pub(crate) fn degrade_links(
        &mut self,
        number: usize,
        member: MemberId,
        peers: &[MemberId],
        fault: LinkFault,
    ) {
        for &peer in peers {
            self.network.add_fault(number, member, peer, fault);
            self.network.add_fault(number, peer, member, fault);
        }
    }

    /// Creates the machine of a member that joins later, without starting it.
    pub(crate) fn create_machine(&mut self, member: MemberId) {
        let number = self.machines.next_number();
        let mut machine =
            Machine::with_options(member, self.setup.seed, number, &self.setup.options);
        machine.joins = true;
        self.machines.insert(member, machine);
        self.checks.raft.add(member);
        self.place(member);
    }

    /// Gives the member's links the latencies of its region, if the run has a topology.
    pub(crate) fn place(&mut self, member: MemberId) {
        let deployment = &self.setup.options.deployment;
        if deployment.topology.is_none() {
            return;
        }
        if let Some(region) = deployment.region_name(self.machines[&member].number) {
            self.recorder.region(member, region);
        }
        let region = deployment.region_of(self.machines[&member].number);
        for (&peer, machine) in self.machines.iter().filter(|(id, _)| **id != member) {
            let latency_ns = deployment.latency(region, machine.number).one_way_ns();
            self.network.set_link_latency([member, peer], latency_ns);
        }
    }

    pub(crate) fn count(&mut self, kind: &'static str) {
        self.checks.coverage.count(kind);
    }

    /// Counts and records `note`. Only the trace shows its `details`.
    pub(crate) fn note(&mut self, member: MemberId, note: Note, details: &str) {
        self.count(note.text());
        self.recorder.note(note, member, 0);
        if !details.is_empty() {
            self.recorder
                .member_event(member, MemberEvent::Reports(details));
        }
    }

    /// Ends the current healthy period.
    pub(crate) fn disturb(&mut self) {
        self.checks.timeliness.health.on_disturbance(self.now_ns);
    }

    /// Ends the run at a known limit of the product, which is counted as `exemption`.
    pub(crate) fn end_early(&mut self, exemption: &'static str) {
        self.count(exemption);
        self.recorder
            .cluster_event(ClusterEvent::EndsEarly(exemption));
        self.is_over = true;
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.checks.leader(&self.machines)
    }

    pub(crate) fn applied_membership(&self, member: MemberId) -> &Members {
        let raft = &self.checks.raft;
        raft.history.at(raft.position(member).applied)
    }

    /// Returns the current time on the member's own clock.
    pub(crate) fn read_clock(&self, member: MemberId) -> Time {
        self.machines[&member].clock.read(self.now_ns)
    }

    /// Records an event that is being scheduled for `at_ns`, which is not in the past.
    fn observe_scheduled(&mut self, at_ns: u64, event: &Event) {
        match event {
            Event::Deliver(_)
            | Event::Process(_, _, ProcessEvent::Task(Task::AppendWal | Task::FinishWal)) => {
                self.checks.timeliness.on_delay(at_ns, at_ns - self.now_ns);
            }
            Event::Process(_, _, ProcessEvent::ReadWatchStream(watcher)) => {
                self.checks.on_watch_read_scheduled(*watcher, at_ns);
            }
            _ => {}
        }
        let slow_link = |it: &Delivery| (Condition::SlowLink, Scope::Link(it.from.0, it.to.0));
        let (condition, scope) = match event {
            Event::Deliver(delivery) => slow_link(delivery),
            Event::Snapshot(transfer) => slow_link(&transfer.delivery),
            Event::Process(_, _, ProcessEvent::Task(Task::NodeStep)) => return,
            Event::Process(member, _, ProcessEvent::Task(_)) => {
                (Condition::SlowDisk, Scope::Member(member.0))
            }
            _ => return,
        };
        if at_ns - self.now_ns > self.setup.slow_ns() {
            self.checks
                .contract
                .hold(condition, scope, self.now_ns..=at_ns);
        }
    }
}
