//! One member of a simulated cluster: its disk and its process. The work that a real server does on
//! threads, such as writing the WAL, runs here as discrete simulation events.

use std::collections::BTreeMap;
use std::task::Waker;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{
    APPEND_BYTES_MAX, Config, Input, Output, Request, RequestIds, Response,
};
use quorate_core::checkpoint::Job;
use quorate_core::error::RequestError;
use quorate_core::lease;
use quorate_core::mvcc::Compressor;
use quorate_core::node::{Node, Recovered};
use quorate_core::replica::{self, Opened, Replica, Work};
use quorate_core::types::{MemberId, Ticket, Time};
use quorate_core::wal::{self, Metadata};
use quorate_core::watch::{Hub, HubConfig};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::{ClientRequest, Error, Event, Outcome, ProcessEvent, Route, State, classify_error};
use crate::disk::{DiskFaults, SimDisk};
use crate::random::{Purpose, Stream, mix};

/// Wall-clock time at the start of the simulation, in Unix milliseconds.
const START_UNIX_MS: u64 = 1_700_000_000_000;
/// WAL segment size. It is small so that even a short test uses several segments.
const SEGMENT_BYTES: u64 = 256 << 10;
const CHECKPOINT_BYTES_MIN: u64 = 64 << 10;
/// Time to write a checkpoint. The WAL keeps growing in the meantime.
const CHECKPOINT_NS: u64 = 50_000_000;
/// `expect` message for disk writes. This simulator injects no disk errors.
pub(super) const WRITES_SUCCEED: &str = "writes to a simulated disk without faults cannot fail";
/// `expect` message for recovery. This simulator injects no disk corruption.
const SYNCED_DATA_SURVIVES: &str = "a simulated disk without faults keeps all fsynced data";

pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) disk: SimDisk,
    /// Incremented whenever the process exits, so that events for an earlier process are ignored.
    incarnation: u64,
    pub(super) process: Option<Process>,
    pub(super) is_paused: bool,
    /// Whether the member has been shut down for good, so that it can never restart.
    pub(super) is_retired: bool,
    /// Events that came due while the member was paused. They run when it resumes.
    deferred: Vec<Event>,
}

pub(super) struct Process {
    pub(super) node: Node,
    replica: Replica<SimDisk>,
    pub(super) watch_hub: Hub,
    /// The store's value compressor. It is configured to compress values of any size, so that tests
    /// with little data also exercise compression.
    compressor: Compressor,
    inbox: Vec<Input>,
    /// Virtual time at which `node` is next scheduled to process its inputs, if any.
    next_step_ns: Option<u64>,
    wal_work: Vec<Work>,
    /// Whether a WAL batch has been appended and is waiting for its fsync.
    is_syncing: bool,
    ids: RequestIds,
    /// The client requests that await a response, by request ID. The `u64` identifies the request's
    /// entry in `State::calls`. A read also stores its range request, which is served once
    /// ReadIndex completes.
    pending: BTreeMap<Ticket, (u64, Option<pb::RangeRequest>)>,
    /// Wakers of the watches that are waiting for a response from this member.
    pub(super) watchers: Vec<Waker>,
}

impl Member {
    pub(super) fn new(seed: u64, index: usize, id: MemberId) -> Self {
        let stream = Stream::new(seed, Purpose::Disk, index as u64 + 1);
        Self {
            id,
            disk: SimDisk::new(stream, DiskFaults::default()),
            incarnation: 0,
            process: None,
            is_paused: false,
            is_retired: false,
            deferred: Vec::new(),
        }
    }

    /// Returns the member's process. Panics if the member is not running.
    pub(super) fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member is running")
    }

    pub(super) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns a counter that distinguishes this member's successive processes.
    pub(super) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(super) fn is_leader(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.node.is_leader())
    }
}

impl State {
    fn now(&self) -> Time {
        Time(self.now_ns)
    }

    /// Starts a member's process, unless it is already running or has been shut down for good.
    pub(super) fn boot(&mut self, index: usize) {
        if self.members[index].is_up() || self.members[index].is_retired {
            return;
        }
        let event = match self.members[index].incarnation {
            0 => "is founded",
            _ => "restarts",
        };
        self.record_member_event(index, event, 0);
        let (recovered, replica) = self.open_data_directory(index);
        let member_id = self.members[index].id;
        let entropy = mix(self.seed ^ mix(member_id.0 ^ self.members[index].incarnation));
        let unix_ms = START_UNIX_MS + self.now_ns / 1_000_000;
        let ids_begin_ms = recovered.request_ids_begin_ms(member_id, unix_ms, entropy);
        let (config, now) = (self.node_config(index, ids_begin_ms), self.now());
        let hub = HubConfig {
            response_bytes_max: 2 << 20,
            progress_interval: config.tick * 20,
            seed: config.seed,
        };
        let member = &mut self.members[index];
        let node = Node::new(config, recovered, now);
        member.process = Some(Process {
            compressor: node.view().compressor().eager(),
            node,
            replica,
            watch_hub: Hub::new(hub),
            inbox: Vec::new(),
            next_step_ns: None,
            wal_work: Vec::new(),
            is_syncing: false,
            ids: RequestIds::new(member.id, ids_begin_ms, 1, 2),
            pending: BTreeMap::new(),
            watchers: Vec::new(),
        });
        self.schedule_step(index, self.now_ns);
    }

    /// Recovers from the WAL and checkpoint on the member's disk, or creates a new WAL, as the
    /// server does at startup.
    fn open_data_directory(&self, index: usize) -> (Recovered, Replica<SimDisk>) {
        let member = &self.members[index];
        let options = wal::Options {
            segment_bytes: SEGMENT_BYTES,
            ..wal::Options::default()
        };
        let lease = lease::Config::new(self.options.heartbeat, 10, false);
        let fresh = || match self.initial_members.iter().any(|it| it.id == member.id) {
            true => Recovered::fresh(&self.initial_members, lease),
            false => Recovered::joining(lease),
        };
        match replica::open(member.disk.clone(), options).expect(SYNCED_DATA_SURVIVES) {
            Opened::Empty(vacant) => {
                let metadata = Metadata {
                    member: member.id,
                    cluster: self.cluster,
                };
                (fresh(), vacant.begin(metadata).expect(WRITES_SUCCEED))
            }
            Opened::Begun(found) => (fresh(), found.replica),
            Opened::Ready(found) => found.recover(lease).expect(SYNCED_DATA_SURVIVES),
        }
    }

    fn node_config(&self, index: usize, ids_begin_ms: u64) -> Config {
        let member = &self.members[index];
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
            checkpoint_bytes_min: CHECKPOINT_BYTES_MIN,
            log_bytes_in_memory_max: 1 << 20,
            append_bytes_max: APPEND_BYTES_MAX,
            request_timeout: self.options.call_timeout,
            name: format!("m{}", index + 1),
            client_urls: vec![format!("http://10.0.0.{}:2379", index + 1)],
            request_ids: RequestIds::new(member.id, ids_begin_ms, 0, 2),
        }
    }

    /// Kills a member's process. With `lose_power`, unsynced writes may also be lost.
    pub(super) fn end_process(&mut self, index: usize, lose_power: bool) {
        if self.members[index].is_up() {
            self.record_exit(index, lose_power);
        }
        let member = &mut self.members[index];
        let process = member.process.take();
        member.incarnation += 1;
        member.is_paused = false;
        member.deferred.clear();
        member.disk = if lose_power {
            member.disk.lose_power()
        } else {
            member.disk.crash()
        };
        let watchers = process.map_or_else(Vec::new, |process| process.watchers);
        watchers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn pause(&mut self, index: usize) {
        self.members[index].is_paused = true;
        self.record_member_event(index, "is paused", 0);
    }

    pub(super) fn resume(&mut self, index: usize) {
        self.members[index].is_paused = false;
        for event in std::mem::take(&mut self.members[index].deferred) {
            self.schedule(0, event);
        }
    }

    fn schedule_in_process(&mut self, after_ns: u64, index: usize, event: ProcessEvent) {
        let incarnation = self.members[index].incarnation;
        self.schedule(after_ns, Event::Process(index, incarnation, event));
    }

    /// Handles an event of a member's process. The event is dropped if that process has since
    /// exited, and deferred if the process is paused.
    pub(super) fn on_process(&mut self, index: usize, incarnation: u64, event: ProcessEvent) {
        let member = &mut self.members[index];
        if member.incarnation != incarnation || !member.is_up() {
            return;
        }
        if member.is_paused {
            let event = Event::Process(index, incarnation, event);
            return member.deferred.push(event);
        }
        match event {
            ProcessEvent::NodeStep => self.step_node(index),
            ProcessEvent::Wal => self.run_wal_stage(index),
            ProcessEvent::Checkpoint(job) => self.write_checkpoint(index, *job),
        }
    }

    pub(super) fn push_input(&mut self, index: usize, input: Input) {
        if let Some(process) = &mut self.members[index].process {
            process.inbox.push(input);
            self.schedule_step(index, self.now_ns + 10_000);
        }
    }

    /// Schedules the member's node to process its inputs at `at_ns`, unless it is already scheduled
    /// to do so at or before that time.
    pub(super) fn schedule_step(&mut self, index: usize, at_ns: u64) {
        let Some(process) = &mut self.members[index].process else {
            return;
        };
        if process.next_step_ns.is_none_or(|planned| at_ns < planned) {
            process.next_step_ns = Some(at_ns);
            let after_ns = at_ns.saturating_sub(self.now_ns);
            self.schedule_in_process(after_ns, index, ProcessEvent::NodeStep);
        }
    }

    fn step_node(&mut self, index: usize) {
        let (now_ns, now) = (self.now_ns, self.now());
        let compresses = mix(self.seed ^ mix(now_ns ^ index as u64)).is_multiple_of(16);
        let process = self.members[index].process_mut();
        if process.next_step_ns.is_none_or(|planned| planned > now_ns) {
            return; // This event is stale: the step was rescheduled to an earlier time and has run.
        }
        process.next_step_ns = None;
        let inputs = std::mem::take(&mut process.inbox);
        if inputs.is_empty() || process.node.deadline() <= now {
            process.node.handle(now, Input::Wake);
        }
        for input in inputs {
            process.node.handle(now, input);
        }
        let mut outputs = Vec::new();
        process.node.flush(&mut outputs);
        process.node.check();
        if compresses {
            process.compressor.step();
        }
        for output in outputs {
            self.execute_output(index, output);
        }
        self.record_node_step(index);
        self.serve_watches(index);
    }

    fn execute_output(&mut self, index: usize, output: Output) {
        match output {
            Output::Send { to, message } => self.send(index, to, &message),
            Output::Write(write) => {
                self.record_write(index, &write);
                self.queue_wal_work(index, Work::Append(write));
            }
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
                self.queue_wal_work(index, read);
            }
            Output::Checkpoint(job) if self.members[index].is_up() => {
                self.schedule_in_process(CHECKPOINT_NS, index, ProcessEvent::Checkpoint(job))
            }
            Output::Reply { ticket, result } => self.reply(index, ticket, result),
            Output::SendSnapshot { to, message } => self.send_snapshot(index, to, message),
            Output::Discard(install) => self.queue_wal_work(index, Work::Discard(install)),
            Output::Stop(reason) => {
                assert!(
                    reason.contains("removed"),
                    "member {index} exited unexpectedly: {reason}"
                );
                self.end_process(index, false);
                self.members[index].is_retired = true;
            }
            // This simulator does not model connections, so tell the node that every peer is
            // connected.
            Output::Peers(peers) => {
                for peer in peers {
                    let (member, is_active) = (peer.member, true);
                    self.push_input(index, Input::PeerActivity { member, is_active });
                }
            }
            // The other outputs need no action. In particular, watches need no notification of new
            // revisions, because they read the store after every step of the node.
            _ => {}
        }
    }

    /// Brings the member's watches up to date with its store, and wakes the tasks that are waiting
    /// for watch responses. Also schedules the Raft node to run again when a timer expires.
    fn serve_watches(&mut self, index: usize) {
        let (now, now_ns) = (self.now(), self.now_ns);
        let Some(process) = &mut self.members[index].process else {
            return;
        };
        process.watch_hub.advance(now, &process.node.view());
        if !process.watch_hub.ready().is_empty() {
            process.watchers.drain(..).for_each(Waker::wake);
        }
        let deadline = process.node.deadline().min(process.watch_hub.deadline());
        if deadline != Time::NEVER {
            self.schedule_step(index, deadline.0.max(now_ns + 1_000));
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

    fn queue_wal_work(&mut self, index: usize, work: Work) {
        let Some(process) = &mut self.members[index].process else {
            return;
        };
        process.wal_work.push(work);
        if process.wal_work.len() == 1 && !process.is_syncing {
            self.schedule_in_process(0, index, ProcessEvent::Wal);
        }
    }

    /// Runs the next of the two stages of a WAL group commit. The first stage appends all queued
    /// writes. The second stage runs after the simulated fsync latency, makes the writes durable
    /// and notifies the node.
    fn run_wal_stage(&mut self, index: usize) {
        let sync_ns = self.options.sync.as_nanos() as u64;
        let process = self.members[index].process_mut();
        process.is_syncing = !process.is_syncing;
        if process.is_syncing {
            let appended = process.replica.append(&mut process.wal_work);
            appended.expect(WRITES_SUCCEED);
            self.snapshots_installed += process.replica.batch().installed.len() as u64;
            return self.schedule_in_process(sync_ns, index, ProcessEvent::Wal);
        }
        let mut completions = Vec::new();
        let finished = process.replica.finish(&mut completions);
        finished.expect(WRITES_SUCCEED);
        if !process.wal_work.is_empty() {
            self.schedule_in_process(0, index, ProcessEvent::Wal);
        }
        for completion in completions {
            if let Input::Written(number) = completion {
                self.record_write_completion(index, number.0);
            }
            self.push_input(index, completion);
        }
    }

    fn write_checkpoint(&mut self, index: usize, job: Job) {
        let mut disk = self.members[index].disk.clone();
        self.record_checkpoint(index, job.index().0);
        let (_, completion) = replica::write_checkpoint(&mut disk, job);
        self.push_input(index, completion);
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
