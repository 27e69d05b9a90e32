//! A member: its disk, and the process on it while there is one. What the server's threads do, an event at a time.

use std::collections::BTreeMap;
use std::task::Waker;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{
    APPEND_BYTES_MAX, Config, Input, Output, Request, RequestIds, Response,
};
use quorate_core::checkpoint::Job;
use quorate_core::lease;
use quorate_core::mvcc::Packer;
use quorate_core::node::{Node, Recovered};
use quorate_core::replica::{self, Opened, Replica, Work};
use quorate_core::types::{MemberId, Ticket, Time};
use quorate_core::wal::{self, Metadata};
use quorate_core::watch::{Hub, HubConfig};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::{Ask, Error, Event, Outcome, State, judged};
use crate::disk::{DiskFaults, SimDisk};
use crate::random::{Purpose, Stream, mix};

/// The wall clock when a cluster begins.
const BEGAN_UNIX_MS: u64 = 1_700_000_000_000;
/// Small, so that a short test has several.
const SEGMENT_BYTES: u64 = 256 << 10;
const CHECKPOINT_BYTES_MIN: u64 = 64 << 10;
/// How long a checkpoint takes: the log grows meanwhile.
const CHECKPOINT_NS: u64 = 50_000_000;
/// Why its disk never refuses.
pub(super) const INTACT: &str = "writes to a simulated disk without faults cannot fail";
/// Why it can always be read.
const KEPT: &str = "a simulated disk without faults keeps all fsynced data";

pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) disk: SimDisk,
    /// Counts its processes.
    life: u64,
    pub(super) process: Option<Process>,
    pub(super) is_paused: bool,
    /// Its machine was taken away.
    pub(super) is_gone: bool,
    /// What was due while it stood still.
    deferred: Vec<Event>,
}

pub(super) struct Process {
    pub(super) node: Node,
    replica: Replica<SimDisk>,
    pub(super) hub: Hub,
    /// Packs all that is in its store.
    packer: Packer,
    inbox: Vec<Input>,
    /// When its next turn is.
    turn_at_ns: Option<u64>,
    log_work: Vec<Work>,
    /// Whether a batch is written, and not yet synced.
    syncs: bool,
    /// The checkpoint that is being written.
    checkpoint: Option<Box<Job>>,
    ids: RequestIds,
    /// The calls that it has not answered.
    open: BTreeMap<Ticket, (u64, Option<pb::RangeRequest>)>,
    /// Watches that wait for something to happen.
    pub(super) watchers: Vec<Waker>,
}

impl Member {
    pub(super) fn new(seed: u64, place: usize, id: MemberId) -> Self {
        let stream = Stream::new(seed, Purpose::Disk, place as u64 + 1);
        Self {
            id,
            disk: SimDisk::new(stream, DiskFaults::default()),
            life: 0,
            process: None,
            is_paused: false,
            is_gone: false,
            deferred: Vec::new(),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Tells its processes apart.
    pub(super) fn life(&self) -> u64 {
        self.life
    }

    pub(super) fn leads(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.node.is_leader())
    }
}

impl State {
    fn now(&self) -> Time {
        Time(self.now_ns)
    }

    /// Starts a process on a machine that has none.
    pub(super) fn boot(&mut self, place: usize) {
        if self.members[place].is_up() || self.members[place].is_gone {
            return;
        }
        let how = match self.members[place].life {
            0 => "is founded",
            _ => "restarts",
        };
        self.tell_of(place, how, 0);
        let (recovered, replica) = self.begin(place);
        let member_id = self.members[place].id;
        let ids_begin_ms = recovered.request_ids_begin_ms(
            member_id,
            self.unix_ms(),
            mix(self.seed ^ mix(member_id.0 ^ self.members[place].life)),
        );
        let (config, now) = (self.node_config(place, ids_begin_ms), self.now());
        let hub = HubConfig {
            response_bytes_max: 2 << 20,
            progress_interval: config.tick * 20,
            seed: config.seed,
        };
        let member = &mut self.members[place];
        let node = Node::new(config, recovered, now);
        member.process = Some(Process {
            packer: node.view().packer().eager(),
            node,
            replica,
            hub: Hub::new(hub),
            inbox: Vec::new(),
            turn_at_ns: None,
            log_work: Vec::new(),
            syncs: false,
            checkpoint: None,
            ids: RequestIds::new(member.id, ids_begin_ms, 1, 2),
            open: BTreeMap::new(),
            watchers: Vec::new(),
        });
        self.turn_at(place, self.now_ns);
    }

    /// What the server's bootstrap does: the log and the image that are there, or a new log.
    fn begin(&self, place: usize) -> (Recovered, Replica<SimDisk>) {
        let member = &self.members[place];
        let options = wal::Options {
            segment_bytes: SEGMENT_BYTES,
            ..wal::Options::default()
        };
        let lease = lease::Config::new(self.options.heartbeat, 10, false);
        let is_founder = self.founders.iter().any(|founder| founder.id == member.id);
        let fresh = || {
            if is_founder {
                Recovered::fresh(&self.founders, lease)
            } else {
                Recovered::joining(lease)
            }
        };
        match replica::open(member.disk.clone(), options).expect(KEPT) {
            Opened::Empty(vacant) => {
                let metadata = Metadata {
                    member: member.id,
                    cluster: self.cluster,
                };
                (fresh(), vacant.begin(metadata).expect(INTACT))
            }
            Opened::Begun(found) => (fresh(), found.replica),
            Opened::Ready(found) => found.recover(lease).expect(KEPT),
        }
    }

    fn unix_ms(&self) -> u64 {
        BEGAN_UNIX_MS + self.now_ns / 1_000_000
    }

    fn node_config(&self, place: usize, ids_begin_ms: u64) -> Config {
        let member = &self.members[place];
        Config {
            member: member.id,
            cluster: self.cluster,
            seed: mix(self.seed ^ mix(place as u64 ^ member.life << 8)),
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
            name: format!("m{}", place + 1),
            client_urls: vec![format!("http://10.0.0.{}:2379", place + 1)],
            request_ids: RequestIds::new(member.id, ids_begin_ms, 0, 2),
        }
    }

    /// Ends a process; with `power`, its machine's power goes with it.
    pub(super) fn end_process(&mut self, place: usize, power: bool) {
        if self.members[place].is_up() {
            self.tell_end(place, power);
        }
        let member = &mut self.members[place];
        let process = member.process.take();
        member.life += 1;
        member.is_paused = false;
        member.deferred.clear();
        member.disk = if power {
            member.disk.lose_power()
        } else {
            member.disk.crash()
        };
        let watchers = process.map_or_else(Vec::new, |process| process.watchers);
        watchers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn pause(&mut self, place: usize) {
        self.members[place].is_paused = true;
        self.tell_of(place, "is paused", 0);
    }

    pub(super) fn resume(&mut self, place: usize) {
        self.members[place].is_paused = false;
        for event in std::mem::take(&mut self.members[place].deferred) {
            self.after(0, event);
        }
    }

    /// The process of an event, unless it is gone. One that stands still gets the event later.
    fn process(&mut self, place: usize, life: u64, event: Event) -> Option<&mut Process> {
        let member = &mut self.members[place];
        if member.life != life || member.process.is_none() {
            return None;
        }
        if member.is_paused {
            member.deferred.push(event);
            return None;
        }
        member.process.as_mut()
    }

    pub(super) fn give(&mut self, place: usize, input: Input) {
        if let Some(process) = &mut self.members[place].process {
            process.inbox.push(input);
            self.turn_at(place, self.now_ns + 10_000);
        }
    }

    /// Makes sure that a turn comes at this time or before.
    pub(super) fn turn_at(&mut self, place: usize, at_ns: u64) {
        let (now_ns, life) = (self.now_ns, self.members[place].life);
        let Some(process) = &mut self.members[place].process else {
            return;
        };
        if process.turn_at_ns.is_none_or(|planned| at_ns < planned) {
            process.turn_at_ns = Some(at_ns);
            let turn = Event::Turn {
                member: place,
                life,
            };
            self.after(at_ns.saturating_sub(now_ns), turn);
        }
    }

    pub(super) fn turn(&mut self, place: usize, life: u64) {
        let (now_ns, now) = (self.now_ns, self.now());
        let event = Event::Turn {
            member: place,
            life,
        };
        let packs = mix(self.seed ^ mix(now_ns ^ place as u64)).is_multiple_of(16);
        let Some(process) = self.process(place, life, event) else {
            return;
        };
        if process.turn_at_ns.is_none_or(|planned| planned > now_ns) {
            return; // Another turn came first, and has taken everything.
        }
        process.turn_at_ns = None;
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
        if packs {
            process.packer.step();
        }
        for output in outputs {
            self.carry_out(place, output);
        }
        self.tell_turn(place);
        self.serve_watches(place);
    }

    fn carry_out(&mut self, place: usize, output: Output) {
        match output {
            Output::Send { to, message } => self.send(place, to, &message),
            Output::Write(write) => {
                self.tell_write(place, &write);
                self.want_log_work(place, Work::Append(write));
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
                self.want_log_work(place, read);
            }
            Output::Checkpoint(job) => self.want_checkpoint(place, job),
            Output::Reply { ticket, result } => self.reply(place, ticket, result),
            Output::SendSnapshot { to, message } => self.send_snapshot(place, to, message),
            Output::Discard(install) => self.want_log_work(place, Work::Discard(install)),
            Output::Stop(reason) => {
                assert!(
                    reason.contains("removed"),
                    "member {place} exited unexpectedly: {reason}"
                );
                self.end_process(place, false);
                self.members[place].is_gone = true;
            }
            // Links are always there.
            Output::Peers(peers) => {
                for peer in peers {
                    let (member, is_active) = (peer.member, true);
                    self.give(place, Input::PeerActivity { member, is_active });
                }
            }
            // Watches look at the store after each turn.
            _ => {}
        }
    }

    /// The hub follows the store, and the next turn comes at the deadline.
    fn serve_watches(&mut self, place: usize) {
        let (now, now_ns) = (self.now(), self.now_ns);
        let Some(process) = &mut self.members[place].process else {
            return;
        };
        process.hub.advance(now, &process.node.view());
        if !process.hub.ready().is_empty() {
            process.watchers.drain(..).for_each(Waker::wake);
        }
        let deadline = process.node.deadline();
        if deadline != Time::NEVER {
            self.turn_at(place, deadline.0.max(now_ns + 1_000));
        }
    }

    fn send(&mut self, from: usize, to: MemberId, message: &Message) {
        let number = self.scheduled;
        let place = self.members.iter().position(|member| member.id == to);
        let place = place.filter(|place| !self.is_cut(from, *place));
        self.tell_sent((from, to, number), message, place.is_none());
        let Some(to) = place else {
            return;
        };
        let deliver = Event::Deliver {
            from,
            to,
            number,
            bytes: Bytes::from(message.encode_to_vec()),
        };
        let way_ns = self.delay_ns();
        self.after(way_ns, deliver);
    }

    pub(super) fn deliver(&mut self, (from, to, number): (usize, usize, u64), bytes: &Bytes) {
        let is_cut = self.is_cut(from, to);
        self.tell_arrival((from, to, number), is_cut);
        if is_cut {
            return;
        }
        let message = Message::decode(bytes.clone()).expect("it was encoded");
        let from = self.members[from].id;
        self.give(to, Input::Receive { from, message });
    }

    fn want_log_work(&mut self, place: usize, work: Work) {
        let Some(process) = &mut self.members[place].process else {
            return;
        };
        process.log_work.push(work);
        if process.log_work.len() == 1 && !process.syncs {
            self.log_goes_on_after(place, 0);
        }
    }

    fn log_goes_on_after(&mut self, place: usize, ns: u64) {
        let life = self.members[place].life;
        let log = Event::Log {
            member: place,
            life,
        };
        self.after(ns, log);
    }

    /// Appends all that waits; then, after the time of a sync, makes it durable and says so.
    pub(super) fn write_log(&mut self, place: usize, life: u64) {
        let event = Event::Log {
            member: place,
            life,
        };
        let sync_ns = self.options.sync.as_nanos() as u64;
        let Some(process) = self.process(place, life, event) else {
            return;
        };
        process.syncs = !process.syncs;
        if process.syncs {
            let appended = process.replica.append(&mut process.log_work);
            appended.expect(INTACT);
            self.snapshots_installed += process.replica.batch().installed.len() as u64;
            return self.log_goes_on_after(place, sync_ns);
        }
        let mut answers = Vec::new();
        process.replica.finish(&mut answers).expect(INTACT);
        if !process.log_work.is_empty() {
            self.log_goes_on_after(place, 0);
        }
        for answer in answers {
            if let Input::Written(number) = answer {
                self.tell_written(place, number.0);
            }
            self.give(place, answer);
        }
    }

    fn want_checkpoint(&mut self, place: usize, job: Box<Job>) {
        let life = self.members[place].life;
        let Some(process) = &mut self.members[place].process else {
            return;
        };
        process.checkpoint = Some(job);
        let done = Event::Checkpoint {
            member: place,
            life,
        };
        self.after(CHECKPOINT_NS, done);
    }

    pub(super) fn write_checkpoint(&mut self, place: usize, life: u64) {
        let event = Event::Checkpoint {
            member: place,
            life,
        };
        let mut disk = self.members[place].disk.clone();
        let Some(process) = self.process(place, life, event) else {
            return;
        };
        let job = process.checkpoint.take().expect("one was wanted");
        self.tell_checkpoint(place, job.index().0);
        let (_, answer) = replica::write_checkpoint(&mut disk, *job);
        self.give(place, answer);
    }

    /// A call arrives. A process that is not there refuses it at once; nothing was done.
    pub(super) fn call(&mut self, place: usize, slot: u64, ask: Ask) {
        let way_ns = self.delay_ns();
        let Some(process) = &mut self.members[place].process else {
            let answer = Err(Error::NotSent);
            return self.after(way_ns, Event::Answer { slot, answer });
        };
        let ticket = Ticket(process.ids.take());
        let (request, read) = match ask {
            Ask::Propose(mut request) => {
                request.header = Some(pb::RequestHeader {
                    id: ticket.0,
                    ..pb::RequestHeader::default()
                });
                let bytes = Bytes::from(request.encode_to_vec());
                (Request::Propose(bytes), None)
            }
            Ask::Read(range) => (Request::ReadIndex, Some(range)),
            Ask::Other(request) => (request, None),
        };
        process.open.insert(ticket, (slot, read));
        self.tell_asked(place, slot, ticket.0);
        self.give(place, Input::Request { ticket, request });
    }

    fn reply(
        &mut self,
        place: usize,
        ticket: Ticket,
        result: Result<Response, quorate_core::error::RequestError>,
    ) {
        let way_ns = self.delay_ns();
        let Some(process) = &mut self.members[place].process else {
            return;
        };
        let Some((slot, read)) = process.open.remove(&ticket) else {
            return; // The node's own.
        };
        let answer = match (result, read) {
            (Err(error), _) => Err(judged(error)),
            (Ok(_), Some(range)) => match process.node.view().range(&range) {
                Ok(response) => Ok(Outcome::Range(response)),
                Err(error) => Err(judged(error)),
            },
            (Ok(response), None) => Ok(Outcome::Response(response)),
        };
        self.tell_answer(place, slot, &answer);
        self.after(way_ns, Event::Answer { slot, answer });
    }
}
