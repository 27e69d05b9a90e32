//! The consensus thread and the watch timer of the IO threads.
//!
//! A *node step* mirrors one iteration of the server's consensus thread. The host calls
//! [`Machine::step`], then [`Machine::execute`] for each output, then [`Machine::finish_step`].

use quorate_core::decisions::corruption::Finding;
use quorate_core::files::wal::WalError;
use quorate_core::machine::node::{ETCD_VERSION, Node, ProposalBatcher};
use quorate_core::machine::replica::Work;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::PeerState;
use quorate_core::primitives::types::{MemberId, Revision, Ticket, Time};
use quorate_core::protocol::interface::{Input, Output, Peer, Response, StopReason};
use quorate_core::store::watch::StreamId;
use quorate_proto::raftpb::Message;

use super::process::Process;
use super::{Machine, Task};
use crate::runtime::random::mix;

/// The minimum time between two node steps, and the delay of [`Machine::wake`].
const STEP_NS_MIN: u64 = 1_000;

/// An output that a machine cannot carry out alone. See [`Output`] for the variants.
#[derive(Debug)]
pub(crate) enum Effect {
    Send(MemberId, Message),
    /// The host gets the file from [`Machine::open_snapshot`].
    SendSnapshot(MemberId, Message),
    Reply(Ticket, Result<Response, RequestError>),
    GatherHashes {
        number: u64,
        revision: Option<Revision>,
        peers: Vec<MemberId>,
    },
    Compared(Vec<Finding>),
    RejoinReply(Ticket, Box<PeerState>),
    Peers(Vec<Peer>),
    Stop(StopReason),
}

impl<S, E> Machine<S, E> {
    /// Adds `input` to the inbox and schedules a node step. The input is dropped if the member is
    /// not running.
    pub(crate) fn push_input(&mut self, now_ns: u64, input: Input) {
        let Some(process) = &mut self.process else {
            return;
        };
        let may_hold = ProposalBatcher::may_hold(&input);
        process.inbox.push(input);
        // As in the server, a request that cannot complete the held batch waits for the next step.
        if may_hold && process.inbox.len() < process.batcher.missing() {
            return;
        }
        let latency_ns = self
            .timing
            .between(STEP_NS_MIN, self.settings.storage.turn_ns);
        self.schedule_step(now_ns + latency_ns);
    }

    /// Like [`Self::push_input`] for a running member, but with the shortest latency.
    pub(crate) fn push_urgent_input(&mut self, now_ns: u64, input: Input) {
        self.process_mut().inbox.push(input);
        self.wake(now_ns);
    }

    /// Schedules a node step as early as possible, if the member is running.
    pub(crate) fn wake(&mut self, now_ns: u64) {
        self.schedule_step(now_ns + STEP_NS_MIN);
    }

    /// Ensures that a running member's node takes a step no later than `at_ns`.
    pub(crate) fn schedule_step(&mut self, at_ns: u64) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.next_step_ns.is_none_or(|planned| at_ns < planned) {
            process.next_step_ns = Some(at_ns);
            // The member's timers request a step after every step, often for the same deadline. Do
            // not queue a second task for a time that already has one.
            if !process.queued_steps_ns.contains(&at_ns) {
                process.queued_steps_ns.push(at_ns);
                self.scheduled.push((at_ns, Task::NodeStep));
            }
        }
    }

    /// Passes the inbox to the node and returns its outputs. Calls `on_input` just before the node
    /// handles each input. Returns `None` if an earlier step has replaced this one.
    pub(crate) fn step(
        &mut self,
        now_ns: u64,
        mut on_input: impl FnMut(&mut S, &Node, &Input, Time),
    ) -> Option<Vec<Output>> {
        let now = self.clock.read(now_ns);
        let process = self.process_mut();
        process.queued_steps_ns.retain(|queued| *queued > now_ns);
        process.next_step_ns.take_if(|at| *at <= now_ns)?;
        process.applied_before = process.node.applied().0;
        process.was_leader = process.node.is_leader();
        process
            .damage_search
            .step(now, &mut process.node, &mut process.in_flight);
        self.report_space(now);
        let process = self.process_mut();
        // The server handles a released batch at once, so it never holds a request twice.
        if !process.has_released_batch {
            process.batch_requests(now);
        }
        if process.inbox.is_empty() || process.node.deadline() <= now {
            process.node.handle(now, Input::Wake);
        }
        for input in process.inbox.drain(..) {
            on_input(&mut process.host, &process.node, &input, now);
            process.in_flight.on_input(&input);
            process.node.handle(now, input);
        }
        let mut outputs = std::mem::take(&mut process.outputs);
        process.node.flush(&mut outputs);
        process.node.check();
        outputs
            .iter()
            .for_each(|it| process.in_flight.on_output(it));
        // This step may have completed the requests in flight, which can release the held one.
        process.batch_requests(now);
        process.has_released_batch = !process.inbox.is_empty();
        let rotted = process.damage_search.has_bit_rot.then_some(&process.node);
        process
            .eviction
            .step(mix(now_ns ^ process.member.0), rotted);
        Some(outputs)
    }

    /// Carries out `output`, or returns what the host must do for it.
    pub(crate) fn execute(&mut self, now_ns: u64, output: Output) -> Option<Effect> {
        match output {
            Output::Write(write) => self.queue_wal_work(now_ns, Work::Append(write)),
            Output::Discard(install) => self.queue_wal_work(now_ns, Work::Discard(install)),
            Output::ReadEntries {
                first,
                last,
                bytes_max,
            } => {
                let read = Work::Read {
                    first,
                    last,
                    bytes_max,
                };
                self.queue_wal_work(now_ns, read);
            }
            Output::Checkpoint(job) => self.queue_checkpoint(now_ns, job),
            Output::Space(command) => self.queue_space_command(command),
            Output::StoreAdvanced => self.notify_watches(now_ns),
            // Simulated clients present an identity instead of a token.
            Output::Token(_) => {}
            // A host with peers takes these before it checks the step.
            Output::FetchValue(_) | Output::Decided(_) | Output::Measured(_) => {}
            Output::RejoinReply(ticket, state) => return Some(Effect::RejoinReply(ticket, state)),
            Output::Send { to, message } => return Some(Effect::Send(to, message)),
            Output::SendSnapshot { to, message } => {
                let process = self.process_mut();
                if process.checkpoint.is_none() {
                    return Some(Effect::SendSnapshot(to, message));
                }
                process.queued_snapshots.push((to, message));
            }
            Output::Reply { ticket, mut result } => {
                // The checkers know only what a client sees, and it cannot tell these two apart.
                if result == Err(RequestError::NotProposed) {
                    result = Err(RequestError::Timeout);
                }
                match self.process_mut().responses.get_mut(&ticket) {
                    Some(response) => *response = Some(result),
                    None => return Some(Effect::Reply(ticket, result)),
                }
            }
            Output::GatherHashes {
                number,
                revision,
                peers,
            } => {
                return Some(Effect::GatherHashes {
                    number,
                    revision,
                    peers,
                });
            }
            Output::Compared(findings) => return Some(Effect::Compared(findings)),
            Output::Peers(peers) => {
                self.report_versions(now_ns, &peers);
                return Some(Effect::Peers(peers));
            }
            Output::Stop(reason) => {
                self.process_mut().stop_reason = Some(reason.clone());
                return Some(Effect::Stop(reason));
            }
        }
        None
    }

    /// Updates the watches and schedules the next step. Returns the watch streams that have new
    /// responses. `outputs` is the drained result of [`Self::step`], which is reused.
    pub(crate) fn finish_step(&mut self, now_ns: u64, outputs: Vec<Output>) -> Vec<StreamId> {
        let now = self.clock.read(now_ns);
        let process = self.process.as_mut().expect("the member is running");
        process.outputs = outputs;
        if process.watches_due_ns.is_some_and(|at| at <= now_ns) || process.hub.deadline() <= now {
            process.watches_due_ns = None;
            process.hub.advance(now, &process.node.view());
        }
        let ready = process.hub.ready();
        let deadline = process.node.deadline().min(process.hub.deadline());
        let deadline = deadline.min(process.batcher.deadline());
        let released_ns = (!process.inbox.is_empty()).then_some(now_ns);
        let due = [
            self.clock.when(deadline),
            process.watches_due_ns,
            released_ns,
        ];
        if let Some(at_ns) = due.into_iter().flatten().min() {
            self.schedule_step(at_ns.max(now_ns + STEP_NS_MIN));
        }
        self.wake_space_thread(now_ns);
        ready
    }

    /// Runs `task` for a member that no checker observes, and passes its effects to `on_effect`.
    pub(crate) fn run_unchecked<Error: From<WalError>>(
        &mut self,
        now_ns: u64,
        task: Task,
        mut on_effect: impl FnMut(&mut Self, Effect) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match task {
            Task::NodeStep => {
                if let Some(mut outputs) = self.step(now_ns, |_, _, _, _| {}) {
                    for output in outputs.drain(..) {
                        if let Some(effect) = self.execute(now_ns, output) {
                            on_effect(self, effect)?;
                        }
                    }
                    self.finish_step(now_ns, outputs);
                }
            }
            Task::AppendWal if !self.reserve_wal_space(now_ns)? => {}
            Task::AppendWal => self.append_wal_batch(now_ns)?,
            Task::FinishWal => {
                let (completions, finished) = self.finish_wal_batch(now_ns);
                for completion in completions {
                    self.push_input(now_ns, completion);
                }
                finished?;
            }
            Task::PreallocateSegment(request) => drop(self.preallocate_segment(&request)),
            Task::PurgeSegment => self.purge_segment(now_ns)?,
            Task::ManageSpace => drop(self.manage_space(now_ns)),
            Task::Checkpoint => {
                let written = self.write_checkpoint(&[]);
                self.push_input(now_ns, written.completion);
                for (to, message) in written.snapshots {
                    on_effect(self, Effect::SendSnapshot(to, message))?;
                }
            }
        }
        Ok(())
    }

    /// Tells the watches that the store has advanced. As in the server, a hub that does not follow
    /// the store is not told.
    fn notify_watches(&mut self, now_ns: u64) {
        let process = self.process.as_mut().expect("the member is running");
        if process.watches_due_ns.is_none() && process.hub.follows_store() {
            let delay_ns = match self.variation.delays_watches {
                true => self.timing.between(0, process.tick.as_nanos() as u64 / 4),
                false => 0,
            };
            process.watches_due_ns = Some(now_ns + delay_ns);
        }
    }

    /// Reports the result of querying each peer's version. All simulated members run one version.
    fn report_versions(&mut self, now_ns: u64, peers: &[Peer]) {
        for &Peer { member, .. } in peers {
            let version = (!self.variation.misses_versions).then(|| ETCD_VERSION.to_owned());
            self.push_input(now_ns, Input::PeerVersion { member, version });
        }
    }
}

impl<S> Process<S> {
    /// Moves requests from the inbox to the batcher, or back.
    fn batch_requests(&mut self, now: Time) {
        let in_flight = ProposalBatcher::in_flight(&self.node);
        self.batcher.batch(now, in_flight, &mut self.inbox);
    }
}
