//! Hosts the simulated machines of an embedded cluster: queues their tasks, and connects them to
//! each other and to the clients.

use std::collections::BTreeMap;
use std::task::Waker;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{
    APPEND_BYTES_MAX, Config, Input, Output, Request, RequestIds, Response,
};
use quorate_core::error::RequestError;
use quorate_core::node::REMOVED;
use quorate_core::types::{MemberId, Ticket};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::{ClientRequest, Error, Event, Options, Outcome, Route, State, classify_error};
use crate::machine::{Effect, Exit, Machine, Settings, Task};
use crate::options::{DiskOptions, StorageOptions};
use crate::random::{Purpose, Stream, mix};

/// `expect` message for disk writes. This simulator injects no disk errors.
pub(super) const WRITES_SUCCEED: &str = "writes to a simulated disk without faults cannot fail";
/// `expect` message for recovery. This simulator damages only unsynced data.
const SYNCED_DATA_SURVIVES: &str = "a simulated disk without faults keeps all fsynced data";

pub(super) type Member = Machine<Clients, Task>;

/// The clients that are waiting for a member's process.
#[derive(Default)]
pub(super) struct Clients {
    /// The client requests that await a response, by request ID. The `u64` identifies the request's
    /// entry in `State::calls`. A read also stores its range request, which is served once
    /// ReadIndex completes.
    pending: BTreeMap<Ticket, (u64, Option<pb::RangeRequest>)>,
    /// Wakers of the watches that are waiting for a response from this member.
    pub(super) watchers: Vec<Waker>,
}

impl Member {
    /// Creates the machine with the zero-based `index`.
    pub(super) fn embedded(seed: u64, index: usize, id: MemberId, options: &Options) -> Self {
        let settings = Settings {
            seed,
            // The sizes are small, so that even a short test uses several segments and checkpoints.
            storage: StorageOptions {
                checkpoint_bytes_min: 64 << 10,
                log_bytes_in_memory_max: 1 << 20,
                append_bytes_max: APPEND_BYTES_MAX,
                segment_bytes: 256 << 10,
                prepares_segments: true,
                turn_ns: 20_000,
            },
            disk: DiskOptions {
                write_ns: 2_000,
                sync_ns: options.sync.as_nanos() as u64,
                stall_ppm: 0,
                torn_ppm: 500_000,
            },
            clock_rate_ppm: 0,
            watch_response_bytes_max: 2 << 20,
            watch_progress_interval: options.heartbeat * 20,
            // No fault damages a file.
            scrub_interval: std::time::Duration::from_secs(3600),
        };
        let number = index as u64 + 1;
        Self::new(
            id,
            number,
            settings,
            Stream::new(seed, Purpose::Disk, number),
        )
    }

    pub(super) fn is_leader(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.node.is_leader())
    }
}

impl State {
    /// Calls `work` with the member's machine and the current time, and queues the tasks that the
    /// machine schedules.
    pub(super) fn drive<T>(&mut self, index: usize, work: impl FnOnce(&mut Member, u64) -> T) -> T {
        let result = work(&mut self.members[index], self.now_ns);
        while let Some((at_ns, task)) = self.members[index].next_scheduled() {
            self.schedule_task(at_ns - self.now_ns, index, task);
        }
        result
    }

    fn schedule_task(&mut self, after_ns: u64, index: usize, task: Task) {
        let incarnation = self.members[index].incarnation;
        self.schedule(after_ns, Event::Task(index, incarnation, task));
    }

    /// Starts a member's process, unless it is already running or has been shut down for good.
    pub(super) fn boot(&mut self, index: usize) {
        if self.members[index].is_up() || self.members[index].is_lost {
            return;
        }
        let event = match self.members[index].incarnation {
            0 => "is founded",
            _ => "restarts",
        };
        self.record_member_event(index, event, 0);
        let config = self.node_config(index);
        let opened = self.members[index].open(config, &self.initial_members);
        let startup = opened.expect(SYNCED_DATA_SURVIVES);
        self.drive(index, |it, now_ns| {
            it.start(now_ns, startup, Clients::default())
        });
    }

    fn node_config(&self, index: usize) -> Config {
        let member = &self.members[index];
        let storage = &member.settings.storage;
        Config {
            member: member.id,
            cluster: self.cluster,
            seed: mix(self.seed ^ mix(index as u64 ^ member.incarnation << 8)),
            tick: self.options.heartbeat,
            election_ticks: 10,
            pre_vote: true,
            request_bytes_max: 1_572_864,
            quota_bytes: -1,
            learners_max: 1,
            corrupt_check_interval: std::time::Duration::ZERO,
            compact_hash_check_interval: None,
            strict_reconfig_check: true,
            lease_checkpoint: false,
            checkpoint_bytes_min: storage.checkpoint_bytes_min,
            log_bytes_in_memory_max: storage.log_bytes_in_memory_max,
            append_bytes_max: storage.append_bytes_max,
            request_timeout: self.options.call_timeout,
            name: format!("m{}", index + 1),
            client_urls: vec![format!("http://10.0.0.{}:2379", index + 1)],
            request_ids: RequestIds::new(member.id, 0, 0, 2),
        }
    }

    /// Ends a member's process.
    pub(super) fn end_process(&mut self, index: usize, exit: Exit) {
        if self.members[index].is_up() {
            self.record_exit(index, exit == Exit::PowerLoss);
        }
        let clients = self.members[index].end_process(exit).unwrap_or_default();
        clients.watchers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn pause(&mut self, index: usize) {
        self.members[index].is_paused = true;
        self.record_member_event(index, "is paused", 0);
    }

    pub(super) fn resume(&mut self, index: usize) {
        for task in self.members[index].resume() {
            self.schedule_task(0, index, task);
        }
    }

    pub(super) fn run_task(&mut self, index: usize, incarnation: u64, task: Task) {
        let Some(task) = self.members[index].admit(incarnation, task) else {
            return;
        };
        match task {
            Task::NodeStep => self.step_node(index),
            Task::AppendWal => self
                .drive(index, Member::append_wal_batch)
                .expect(WRITES_SUCCEED),
            Task::FinishWal => self.finish_wal_batch(index),
            Task::PreallocateSegment(request) => {
                self.members[index].preallocate_segment(&request);
            }
            Task::PurgeSegment => self
                .drive(index, Member::purge_segment)
                .expect(WRITES_SUCCEED),
            Task::Checkpoint => self.write_checkpoint(index),
        }
    }

    pub(super) fn push_input(&mut self, index: usize, input: Input) {
        self.drive(index, |it, now_ns| it.push_input(now_ns, input));
    }

    fn step_node(&mut self, index: usize) {
        let Some(mut outputs) = self.members[index].step(self.now_ns, |_, _, _, _| {}) else {
            return;
        };
        for output in outputs.drain(..) {
            if let Output::Write(write) = &output {
                self.record_write(index, write);
            }
            if let Some(effect) = self.drive(index, |it, now_ns| it.execute(now_ns, output)) {
                self.carry_out(index, effect);
            }
            if !self.members[index].is_up() {
                return;
            }
        }
        self.record_node_step(index);
        let ready = self.drive(index, |it, now_ns| it.finish_step(now_ns, outputs));
        if !ready.is_empty() {
            let watchers = &mut self.members[index].process_mut().watchers;
            watchers.drain(..).for_each(Waker::wake);
        }
    }

    fn carry_out(&mut self, index: usize, effect: Effect) {
        match effect {
            Effect::Send(to, message) => self.send(index, to, &message),
            Effect::SendSnapshot(to, message) => self.send_snapshot(index, to, message),
            Effect::Reply(ticket, result) => self.reply(index, ticket, result),
            // This simulator does not model connections, so every peer is connected.
            Effect::Peers(peers) => {
                for peer in peers {
                    let (member, is_active) = (peer.member, true);
                    self.push_input(index, Input::PeerActivity { member, is_active });
                }
            }
            Effect::Stop(reason) => {
                assert_eq!(reason, REMOVED, "member {index} exited unexpectedly");
                self.end_process(index, Exit::Crash);
                self.members[index].is_lost = true;
            }
            Effect::GatherHashes { .. } | Effect::Compared(_) => {
                unreachable!("the members' corruption checks are disabled")
            }
        }
    }

    /// Records that `message` is being sent, for reports. Returns (sender index, receiver index,
    /// message number), or `None` if the receiver is unknown or a partition blocks the message.
    pub(super) fn route(&mut self, from: usize, to: MemberId, message: &Message) -> Option<Route> {
        let index = self.members.iter().position(|member| member.id == to);
        let index = index.filter(|index| !self.is_cut(from, *index));
        self.record_sent((from, to, self.sequence), message, index.is_none());
        Some((from, index?, self.sequence))
    }

    fn send(&mut self, from: usize, to: MemberId, message: &Message) {
        if let Some(route) = self.route(from, to, message) {
            let (latency_ns, bytes) = (self.delay_ns(), message.encode_to_vec());
            self.schedule(latency_ns, Event::Deliver(route, bytes.into()));
        }
    }

    pub(super) fn deliver(&mut self, (from, to, number): Route, bytes: Bytes) {
        let is_cut = self.is_cut(from, to);
        self.record_arrival((from, to, number), is_cut);
        if is_cut {
            return;
        }
        let message = Message::decode(bytes).expect("the sender encoded a valid message");
        let from = self.members[from].id;
        self.push_input(to, Input::Receive { from, message });
    }

    fn finish_wal_batch(&mut self, index: usize) {
        let (completions, finished) = self.drive(index, Member::finish_wal_batch);
        finished.expect(WRITES_SUCCEED);
        for completion in completions {
            if let Input::Written(number) = completion {
                self.record_write_completion(index, number.0);
            }
            self.push_input(index, completion);
        }
    }

    fn write_checkpoint(&mut self, index: usize) {
        let checkpointed = self.members[index].write_checkpoint();
        self.record_checkpoint(index, checkpointed.index.0);
        self.push_input(index, checkpointed.completion);
        for (to, message) in checkpointed.snapshots {
            self.send_snapshot(index, to, message);
        }
    }

    /// Passes a client request to a member. If the member is down, the call fails with
    /// `Error::NotSent` without waiting for the timeout.
    pub(super) fn on_request_arrival(&mut self, index: usize, slot: u64, request: ClientRequest) {
        let latency_ns = self.delay_ns();
        let Some(process) = &mut self.members[index].process else {
            let result = Err(Error::NotSent);
            return self.schedule(latency_ns, Event::Complete { slot, result });
        };
        let ticket = Ticket(process.ids.take());
        let (request, read) = match request {
            ClientRequest::Propose(mut request) => {
                request.header = Some(pb::RequestHeader {
                    id: ticket.0,
                    ..pb::RequestHeader::default()
                });
                let bytes = Bytes::from(request.encode_to_vec());
                (Request::Propose(bytes), None)
            }
            ClientRequest::Read(range) => (Request::ReadIndex, Some(range)),
            ClientRequest::Other(request) => (request, None),
        };
        process.pending.insert(ticket, (slot, read));
        self.record_request_arrival(index, slot, ticket.0);
        self.push_input(index, Input::Request { ticket, request });
    }

    fn reply(&mut self, index: usize, ticket: Ticket, result: Result<Response, RequestError>) {
        let latency_ns = self.delay_ns();
        let Some(process) = &mut self.members[index].process else {
            return;
        };
        let Some((slot, read)) = process.pending.remove(&ticket) else {
            return; // The node issued this request itself, so no client is waiting.
        };
        let result = match (result, read) {
            (Err(error), _) => Err(classify_error(error)),
            (Ok(_), Some(range)) => match process.node.view().range(&range) {
                Ok(response) => Ok(Outcome::Range(response)),
                Err(error) => Err(classify_error(error)),
            },
            (Ok(response), None) => Ok(Outcome::Response(response)),
        };
        self.record_response(index, slot, &result);
        self.schedule(latency_ns, Event::Complete { slot, result });
    }
}
