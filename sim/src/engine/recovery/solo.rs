//! Runs machines on copied or restored disks, outside the simulated cluster. Their network is
//! perfect, and the caller checks their results, because their history forks from the cluster's.

use std::error::Error;

use prost::Message as _;
use quorate_core::machine::node::{ETCD_VERSION, Node, Status};
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::{Input, Peer, Request};
use quorate_proto::etcdserverpb as pb;

use crate::engine::clients::workload::call::Reply;
use crate::engine::machine::{Effect, Exit, StartupState, Task};
use crate::engine::world::machine::{Machine, ProcessState};
use crate::runtime::queue::EventQueue;

/// The number of tasks within which a sole voter must replay its log and elect itself, which is the
/// longest wait of any drill. Applying an entry can take several tasks.
pub(crate) const TASKS_MAX: u64 = 100_000;

/// Fails if the member exits, or does not do what the caller waits for.
pub(crate) type Progress<T> = Result<T, Box<dyn Error>>;

/// The host of a single machine.
pub(crate) struct Solo {
    pub(crate) machine: Machine,
    queue: EventQueue<Task>,
    pub(crate) now_ns: u64,
    /// Whether all messages to and from this machine are dropped.
    pub(crate) is_isolated: bool,
}

impl Solo {
    pub(crate) fn new(mut machine: Machine) -> Self {
        // A slow disk could make a request time out, and drills expect requests to succeed.
        let disk = &mut machine.settings.disk;
        disk.sync_ns = disk.write_ns;
        disk.stall_ppm = 0;
        Self {
            machine,
            queue: EventQueue::default(),
            now_ns: 0,
            is_isolated: false,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.machine.process().node
    }

    /// Starts the member, and runs it until it is the leader and has applied its whole log.
    pub(crate) fn start(&mut self, startup: StartupState) -> Progress<()> {
        self.boot(self.now_ns, startup);
        self.run_until("lead and apply its log", |solo| {
            let node = solo.node();
            node.is_leader() && node.applied() == node.status().last.0
        })
    }

    /// Starts the member at `now_ns`, without running it.
    pub(crate) fn boot(&mut self, now_ns: u64, startup: StartupState) {
        self.now_ns = now_ns;
        self.machine.start(now_ns, startup, ProcessState::default());
    }

    /// Kills the member's process.
    pub(crate) fn stop(&mut self) {
        self.machine.end_process(Exit::Crash);
        self.queue = EventQueue::default();
    }

    pub(crate) fn request(&mut self, request: Request) -> Progress<Reply> {
        let ticket = self.machine.request(self.now_ns, |_| request);
        self.await_response(ticket)
    }

    /// Proposes the request that `fill` builds, as the root user.
    pub(crate) fn propose(
        &mut self,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Progress<Reply> {
        let ticket = self.begin_proposal(fill);
        self.await_response(ticket)
    }

    /// Like [`Self::propose`], but does not run the member.
    pub(crate) fn begin_proposal(
        &mut self,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Ticket {
        let mut request = pb::InternalRaftRequest::default();
        let auth_revision = self.node().auth().rules().revision();
        let header = request.header.insert(pb::RequestHeader::default());
        header.username = "root".to_owned();
        header.auth_revision = auth_revision;
        fill(&mut request);
        self.machine.request(self.now_ns, |ticket| {
            request.header.get_or_insert_default().id = ticket.0;
            Request::Propose(request.encode_to_vec().into())
        })
    }

    fn await_response(&mut self, ticket: Ticket) -> Progress<Reply> {
        self.run_until("respond", |solo| solo.machine.has_response(ticket))?;
        Ok(self
            .machine
            .take_response(ticket)
            .expect("the member has responded"))
    }

    /// Runs the member until its status satisfies `holds`. `goal` completes "the member did not".
    pub(crate) fn wait_for(&mut self, goal: &str, holds: impl Fn(&Status) -> bool) -> Progress<()> {
        self.run_until(goal, |solo| holds(&solo.node().status()))
    }

    fn run_until(&mut self, goal: &str, is_done: impl Fn(&Self) -> bool) -> Progress<()> {
        for _ in 0..TASKS_MAX {
            if is_done(self) {
                return Ok(());
            }
            // No peer is reachable.
            self.run_next_task()?;
        }
        Err(format!("the member did not {goal}").into())
    }

    fn next_task_ns(&mut self) -> Option<u64> {
        while let Some((at_ns, task)) = self.machine.next_scheduled() {
            self.queue.push(at_ns, task);
        }
        self.queue.next_ns().filter(|_| !self.machine.is_paused)
    }

    /// Runs the next task. Returns its time, and its effects on peers.
    fn run_next_task(&mut self) -> Progress<(u64, Vec<Effect>)> {
        self.next_task_ns();
        let (now_ns, task) = self.queue.pop().ok_or("the member has no timer")?;
        // A task is late after a pause.
        let now_ns = now_ns.max(self.now_ns);
        self.now_ns = now_ns;
        let mut effects = Vec::new();
        let on_effect = |machine: &mut Machine, effect| -> Progress<()> {
            match effect {
                Effect::Stop(reason) => return Err(reason.to_string().into()),
                // The cluster version rises only once the version of every member is known.
                Effect::Peers(peers) => {
                    for Peer { member, .. } in peers {
                        let version = Some(ETCD_VERSION.to_owned());
                        machine.push_input(now_ns, Input::PeerVersion { member, version });
                    }
                }
                other => effects.push(other),
            }
            Ok(())
        };
        self.machine.run_unchecked(now_ns, task, on_effect)?;
        Ok((now_ns, effects))
    }
}

/// Runs the earliest task of `members`, and delivers what it sends. Returns `false` if no task is
/// due by `until_ns`.
pub(crate) fn step_together(members: &mut [Solo], until_ns: u64) -> Progress<bool> {
    let tasks = members.iter_mut().enumerate();
    let next = tasks
        .filter_map(|(number, it)| Some((it.next_task_ns()?, number)))
        .min();
    let Some((_, sender)) = next.filter(|(at_ns, _)| *at_ns <= until_ns) else {
        return Ok(false);
    };
    let (now_ns, effects) = members[sender].run_next_task()?;
    let (from, is_isolated) = (members[sender].machine.id, members[sender].is_isolated);
    for effect in effects {
        let is_snapshot = matches!(effect, Effect::SendSnapshot(..));
        let (Effect::Send(to, mut message) | Effect::SendSnapshot(to, mut message)) = effect else {
            continue;
        };
        let is_receiver = |it: &Solo| it.machine.id == to && it.machine.is_up() && !it.is_isolated;
        let receiver = members
            .iter()
            .position(is_receiver)
            .filter(|_| !is_isolated);
        let mut file = None;
        if is_snapshot {
            let (machine, done) = (&mut members[sender].machine, receiver.is_some());
            file = Some(machine.open_snapshot(&mut message)?);
            machine.push_input(now_ns, Input::SnapshotSent { to, done });
        }
        let Some(receiver) = receiver.map(|it| &mut members[it].machine) else {
            continue;
        };
        let input = match file {
            None => Input::Receive { from, message },
            Some(file) => {
                let received = receiver.receive_snapshot(from, message, &file);
                received.map_err(|error| format!("{error:?}"))?.1
            }
        };
        receiver.push_input(now_ns, input);
    }
    Ok(true)
}
