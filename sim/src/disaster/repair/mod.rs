//! Simulates local repair and rejoins. Every member runs with `--auto-rejoin`, from its first start
//! on. Clients read and write while files are damaged, disks are lost, and members crash or are
//! partitioned. Then all faults end, and the cluster must repair itself.
//!
//! `safety.rs` has the properties that must hold at all times, and `recovery.rs` has those that
//! must hold in the end. A run that reaches a known limit of the protocol counts it under a name
//! that starts with `limit:`.

mod clients;
mod damage;
mod faults;
mod members;
mod operator;
mod polling;
mod recovery;
mod safety;
mod setup;
mod site;

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::Message;

use self::clients::Clients;
use self::faults::{Fault, Target};
use self::polling::Query;
use self::recovery::Recovery;
use self::safety::Safety;
use self::setup::Setup;
use self::site::Site;
use super::component::UNKNOWN;
use super::journal::{Checked, Journal, Report, violation};
use crate::machine::Task;
use crate::network::{Delivery, Network};
use crate::queue::EventQueue;
use crate::random::{Purpose, Stream};
use crate::run::with_panic_capture;

const MILLISECOND_NS: u64 = 1_000_000;
const SECOND_NS: u64 = 1_000 * MILLISECOND_NS;
/// A run with more events than this is in a loop. A typical run has a few thousand.
const EVENTS_MAX: u64 = 2_000_000;

struct World {
    setup: Setup,
    now_ns: u64,
    queue: EventQueue<Event>,
    /// The members' machines, followed by those that duplicate a member's flags.
    sites: Vec<Site>,
    /// The links between the sites, which are addressed by [`site::address`].
    network: Network,
    random: Stream,
    clients: Clients,
    safety: Safety,
    /// Set once the faults have ended.
    recovery: Option<Recovery>,
    is_over: bool,
    journal: Journal,
}

enum Event {
    /// An event at a site. It is dropped unless the site still has the given incarnation.
    Local(usize, u64, LocalEvent),
    Deliver(Delivery),
    /// A snapshot arrives: its message and its file.
    Snapshot(Delivery, Bytes),
    /// A rejoin request arrives.
    Query(Box<Query>),
    /// A client sends a request.
    Request,
    Fault(Fault, Target),
    /// The link faults with this number end.
    LinksHeal(usize),
    /// The operator takes the next step of a membership change.
    Operate,
    /// All faults end.
    Heal,
    CheckRecovery,
}

enum LocalEvent {
    Boot,
    Task(Task),
    Input(Box<Input>),
    /// The joiner evaluates one round of responses and starts the next.
    Poll,
}

pub(super) fn run(seed: u64, is_verbose: bool) -> Report {
    let setup = Setup::sample(seed);
    let mut world = World {
        now_ns: 0,
        queue: EventQueue::default(),
        sites: (0..setup.members.len())
            .map(|index| Site::new(&setup, index, index))
            .collect(),
        network: Network::new(seed, setup.network),
        random: Stream::new(seed, Purpose::Faults, 0),
        clients: Clients::new(seed),
        safety: Safety::new(setup.initial_members()),
        recovery: None,
        is_over: false,
        journal: Journal::new(is_verbose),
        setup,
    };
    let result = with_panic_capture(true, || world.run());
    world.journal.report(result)
}

impl World {
    fn run(&mut self) -> Checked {
        let (members, initial) = (self.sites.len(), self.setup.initial_members().len());
        self.log(format!("{members} members, {initial} of them initial"));
        for index in 0..initial {
            let after_ns = self.random.with_tail(100 * MILLISECOND_NS);
            self.schedule_local(after_ns, index, LocalEvent::Boot);
        }
        self.plan_faults();
        self.schedule(SECOND_NS, Event::Request);
        self.schedule(SECOND_NS, Event::Operate);
        self.schedule(self.setup.faults_end_ns, Event::Heal);
        for _ in 0..EVENTS_MAX {
            if self.is_over {
                (0..self.sites.len()).for_each(|index| self.count_disk_faults(index));
                return self.clients.check_history();
            }
            let event;
            (self.now_ns, event) = self.queue.pop().expect("the operator always has an event");
            self.handle(event)?;
        }
        let evidence = format!("the run did not finish within {EVENTS_MAX} events");
        violation("Livelock", UNKNOWN, evidence)
    }

    fn handle(&mut self, event: Event) -> Checked {
        match event {
            Event::Local(index, incarnation, _)
                if self.sites[index].machine.incarnation != incarnation => {}
            Event::Local(index, _, event) => self.handle_local(index, event)?,
            Event::Deliver(delivery) => {
                if let Some((index, message)) = self.arrive(delivery) {
                    let from = MemberId(message.from);
                    self.push_input(index, Input::Receive { from, message });
                }
            }
            Event::Snapshot(delivery, file) => self.on_snapshot(delivery, &file)?,
            Event::Query(query) => self.on_query(*query),
            Event::Request => self.send_next_request(),
            Event::Fault(fault, target) => self.inject(fault, target),
            Event::LinksHeal(number) => {
                let held = self.network.end_fault(self.now_ns, number);
                self.schedule_deliveries(held);
            }
            Event::Operate => self.operate(),
            Event::Heal => self.heal(),
            Event::CheckRecovery => self.check_recovery()?,
        }
        Ok(())
    }

    fn handle_local(&mut self, index: usize, event: LocalEvent) -> Checked {
        match event {
            LocalEvent::Boot => self.boot(index)?,
            LocalEvent::Task(task) => self.run_task(index, task)?,
            LocalEvent::Input(input) => self.push_input(index, *input),
            LocalEvent::Poll => self.poll(index)?,
        }
        self.restart_if_powered_off(index);
        Ok(())
    }

    /// Completes a delivery. Returns the message and its receiver, if that runs under the ID that the
    /// message is for.
    fn arrive(&mut self, delivery: Delivery) -> Option<(usize, Message)> {
        let index = site::index_of(delivery.to);
        let message = self.network.arrive(delivery)?;
        let is_receiver = self.sites[index].running_id() == Some(MemberId(message.to));
        is_receiver.then_some((index, message))
    }

    fn schedule(&mut self, after_ns: u64, event: Event) {
        self.queue.push(self.now_ns + after_ns, event);
    }

    fn schedule_local(&mut self, after_ns: u64, index: usize, event: LocalEvent) {
        let incarnation = self.sites[index].machine.incarnation;
        self.schedule(after_ns, Event::Local(index, incarnation, event));
    }

    fn schedule_deliveries(&mut self, deliveries: impl IntoIterator<Item = Delivery>) {
        for delivery in deliveries {
            self.queue.push(delivery.at_ns, Event::Deliver(delivery));
        }
    }

    /// Ends the run with the outcome, or at the known limit, that is counted as `name`.
    fn finish(&mut self, name: &'static str) {
        self.journal.count(name);
        self.log(name.to_owned());
        self.is_over = true;
    }

    fn log(&mut self, event: String) {
        self.journal.log(self.now_ns / MILLISECOND_NS, event);
    }

    /// Counts an event of the kind `name` at a site, and logs it with its `details`.
    fn note(&mut self, index: usize, name: &'static str, details: &str) {
        self.journal.count(name);
        let separator = if details.is_empty() { "" } else { ": " };
        self.log(format!("{} {name}{separator}{details}", self.sites[index]));
    }
}
