//! Starts and ends the members' processes, runs their tasks and carries their Raft messages.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{Config, GatheredHashes, Input, Output};
use quorate_core::corruption::{
    MemberHash, PeerHash, PeerHashError, compare_at_start, find_divergence,
};
use quorate_core::error::RequestError;
use quorate_core::mvcc::View;
use quorate_core::node::REMOVED;
use quorate_core::repair::{Cause, DamagedData, ValueCopy};
use quorate_core::types::{MemberId, Revision};
use quorate_proto::raftpb::Message;

use super::faults::Moment;
use super::site::{Machine, ProcessState, address, index_of};
use super::{Event, LocalEvent, MILLISECOND_NS, World};
use crate::disaster::component::{REJOIN, REPAIR, UNKNOWN};
use crate::disaster::journal::{Checked, violation};
use crate::machine::{Boot, Effect, Exit, ReceiveError, StartupState, Task};
use crate::network::Delivery;

/// The typical time until a supervisor restarts a process.
const RESTART_NS: u64 = 300 * MILLISECOND_NS;

impl World {
    pub(super) fn boot(&mut self, index: usize) -> Checked {
        let (config, machine) = (self.config(index), &mut self.sites[index].machine);
        if machine.is_off || machine.is_up() || machine.joiner.is_some() {
            return Ok(());
        }
        let startup = match machine.open_or_rejoin(config) {
            Ok(Boot::Node(startup)) => startup,
            Ok(Boot::Joiner(journal)) => return self.start_joiner(index, journal),
            Err(error) => return self.on_disk_error(index, error),
        };
        let mismatched_peer = match self.run_initial_check(index, &startup) {
            Some((_, Some(cause))) => return self.condemn(index, cause),
            failed => failed.map(|(peer, _)| peer),
        };
        self.start_node(index, *startup)?;
        let machine = &mut self.sites[index].machine;
        if let Some(peer) = mismatched_peer.filter(|_| machine.is_up()) {
            machine.process_mut().node.on_hash_mismatch(peer);
        }
        Ok(())
    }

    pub(super) fn config(&self, index: usize) -> Config {
        let site = &self.sites[index];
        let (id, incarnation) = (site.machine.id, site.machine.incarnation);
        self.setup.config(site.member, id, incarnation)
    }

    /// Runs the initial corruption check. Returns a peer with another hash, and the reason to rejoin
    /// if a quorum outvotes this member.
    fn run_initial_check(
        &mut self,
        index: usize,
        startup: &StartupState,
    ) -> Option<(MemberId, Option<Cause>)> {
        let view = startup.recovered.view();
        if !self.setup.has_corruption_checks || !view.is_hash_comparable_at(view.revision()) {
            return None;
        }
        let own = hash(&view, Revision(0)).ok()?.hash;
        let members = startup.recovered.members();
        let voters = members.iter().filter(|it| !it.is_learner);
        let voters: Vec<_> = voters.map(|it| it.id).collect();
        let hashes = self.peer_hashes(index, &voters, own.hash_revision);
        let findings = compare_at_start(own, &hashes);
        let mismatch = findings.iter().find(|it| it.kind.is_corruption())?;
        Some((mismatch.member, find_divergence(own, &hashes, &voters)))
    }

    pub(super) fn start_node(&mut self, index: usize, startup: StartupState) -> Checked {
        self.drive(index, |it, now_ns| {
            it.start(now_ns, startup, ProcessState::default());
        });
        let site = &mut self.sites[index];
        site.machine.process_mut().node.stop_if_diverged();
        site.data.owner = Some(site.machine.id);
        let details = format!("{:x}", site.machine.id.0);
        self.note(index, "starts", &details);
        self.on_node_started(index)
    }

    /// Ends the site's process. A supervisor restarts it after a while.
    pub(super) fn restart(&mut self, index: usize, exit: Exit) {
        let machine = &mut self.sites[index].machine;
        machine.end_process(exit);
        let after_ns = machine.restart_stream.with_tail(RESTART_NS);
        self.schedule_local(after_ns, index, LocalEvent::Boot);
    }

    pub(super) fn restart_if_powered_off(&mut self, index: usize) {
        let site = &self.sites[index];
        if !site.machine.disk.is_powered_off() {
            return;
        }
        let name = match site.node() {
            None => "loses power during a rejoin or a start",
            Some(node) if !node.damage().is_empty() => "loses power during a local repair",
            Some(_) => "loses power during a disk operation",
        };
        self.note(index, name, "");
        self.restart(index, Exit::PowerLoss);
    }

    /// Fails the run unless a power loss explains `error`. No other fault makes an operation fail.
    pub(super) fn on_disk_error(&self, index: usize, error: impl std::fmt::Display) -> Checked {
        let site = &self.sites[index];
        if site.machine.disk.is_powered_off() {
            return Ok(());
        }
        let evidence = format!("{site} exited instead of repairing itself: {error}");
        violation("Unexpected exit", REPAIR, evidence)
    }

    fn fetch_values(&mut self, index: usize) -> Checked {
        let process = self.sites[index].machine.process_mut();
        let (queries, is_real) = (process.node.take_value_queries(), process.awaits_values());
        if process.damage_search.repaired_values > 0 {
            self.note(index, "repairs a damaged value", "");
        }
        for query in queries {
            if !is_real {
                let evidence = format!(
                    "{} has no damaged value, but sent {query:?}",
                    self.sites[index]
                );
                return violation("False alarm", REPAIR, evidence);
            }
            let respond = |&member: &MemberId| {
                let peer = self.reach(index, member);
                (
                    member,
                    peer.map_or(ValueCopy::Unavailable, |it| it.copy_value(&query)),
                )
            };
            let copies = query.members.iter().map(respond).collect();
            let time = (self.now_ns, 2 * self.setup.network.delay_ns);
            self.sites[index]
                .machine
                .finish_value_query(time, &query, copies);
        }
        Ok(())
    }

    /// Returns the machine on which `member` runs, if the site at `from` can reach it.
    fn reach(&self, from: usize, member: MemberId) -> Option<&Machine> {
        let to = self.safety.site_of(member)?;
        let is_linked = from == to || self.network.is_linked(address(from), address(to));
        let site = &self.sites[to];
        (is_linked && site.running_id() == Some(member)).then_some(&site.machine)
    }

    fn condemn(&mut self, index: usize, cause: Cause) -> Checked {
        self.check_cause(index, &cause)?;
        let name = match cause {
            Cause::Diverged(_) if self.sites[index].node().is_none() => "diverges at its start",
            Cause::Diverged(_) => "diverges while running",
            _ => "learns that it has lost entries",
        };
        self.note(index, name, &cause.with_remedy());
        match self.sites[index].machine.condemn(cause) {
            Ok(()) => self.restart(index, Exit::Crash),
            Err(error) => self.on_disk_error(index, error)?,
        }
        Ok(())
    }

    /// Calls `work` with the site's machine and the current time, and queues the machine's new tasks.
    fn drive<T>(&mut self, index: usize, work: impl FnOnce(&mut Machine, u64) -> T) -> T {
        let result = work(&mut self.sites[index].machine, self.now_ns);
        while let Some((at_ns, task)) = self.sites[index].machine.next_scheduled() {
            self.schedule_local(at_ns - self.now_ns, index, LocalEvent::Task(task));
        }
        result
    }

    pub(super) fn push_input(&mut self, index: usize, input: Input) {
        self.drive(index, |it, now_ns| it.push_input(now_ns, input));
    }

    pub(super) fn run_task(&mut self, index: usize, task: Task) -> Checked {
        let result = match task {
            Task::NodeStep => return self.step_node(index),
            Task::Checkpoint => return self.write_checkpoint(index),
            Task::AppendWal => self.drive(index, Machine::append_wal_batch),
            Task::PurgeSegment => self.drive(index, Machine::purge_segment),
            Task::FinishWal => {
                let (completions, finished) = self.drive(index, Machine::finish_wal_batch);
                for completion in completions {
                    self.push_input(index, completion);
                }
                finished
            }
            Task::PreallocateSegment(request) => {
                self.sites[index].machine.preallocate_segment(&request);
                Ok(())
            }
        };
        result.or_else(|error| self.on_disk_error(index, error))
    }

    fn write_checkpoint(&mut self, index: usize) -> Checked {
        let machine = &mut self.sites[index].machine;
        let checkpointed = machine.write_checkpoint();
        if !checkpointed.is_written && !machine.process().awaits_values() {
            return self.on_disk_error(index, "a checkpoint failed");
        }
        if checkpointed.is_written && !machine.process().node.damage().is_empty() {
            self.note(index, "writes a checkpoint as a repair", "");
        }
        self.push_input(index, checkpointed.completion);
        for (to, message) in checkpointed.snapshots {
            self.send_snapshot(index, to, message);
        }
        Ok(())
    }

    fn step_node(&mut self, index: usize) -> Checked {
        let machine = &mut self.sites[index].machine;
        let stepped = machine.step(self.now_ns, |state, _, input, now| {
            if let Input::Receive { from, .. } = input {
                state.last_heard.insert(*from, now);
            }
        });
        let Some(mut outputs) = stepped else {
            return Ok(());
        };
        self.on_damage_reports(index)?;
        self.fetch_values(index)?;
        self.check_step(index)?;
        for output in outputs.drain(..) {
            if let Output::Write(write) = &output {
                self.check_write(index, write)?;
            }
            if let Some(effect) = self.drive(index, |it, now_ns| it.execute(now_ns, output)) {
                self.carry_out(index, effect)?;
            }
            let machine = &self.sites[index].machine;
            if !machine.is_up() || machine.disk.is_powered_off() {
                return Ok(());
            }
        }
        self.drive(index, |it, now_ns| it.finish_step(now_ns, outputs));
        Ok(())
    }

    fn on_damage_reports(&mut self, index: usize) -> Checked {
        let search = &self.sites[index].machine.process().damage_search;
        for damage in search.reported.clone() {
            self.check_cause(index, &Cause::Damaged(damage.to_string()))?;
            let name = match damage.data {
                DamagedData::Checkpoint => "finds a damaged checkpoint",
                _ => "finds a damaged WAL segment",
            };
            self.note(index, name, &damage.to_string());
            self.trigger_fault(index, Moment::LocalRepair);
        }
        Ok(())
    }

    fn carry_out(&mut self, index: usize, effect: Effect) -> Checked {
        match effect {
            Effect::Send(to, message) => {
                self.on_message_sent(index, &message);
                // The receiver would drop a proposal that is forwarded a second time.
                let is_own = message.from == self.sites[index].machine.id.0;
                if let Some(to) = self.safety.site_of(to).filter(|_| is_own).map(address) {
                    let sent = self.network.send(self.now_ns, address(index), to, &message);
                    self.schedule_deliveries([sent.first, sent.again].into_iter().flatten());
                }
            }
            Effect::SendSnapshot(to, message) => self.send_snapshot(index, to, message),
            Effect::Reply(ticket, result) => self.on_reply(index, ticket, result)?,
            Effect::GatherHashes {
                number,
                revision,
                peers,
            } => self.gather_hashes(index, number, revision, &peers),
            Effect::Compared(_) | Effect::Peers(_) => {}
            Effect::Stop(reason) => self.on_stop(index, &reason)?,
        }
        Ok(())
    }

    fn on_stop(&mut self, index: usize, reason: &str) -> Checked {
        let site = &self.sites[index];
        if let Some(cause) = site.machine.process().node.lost_state() {
            return self.condemn(index, cause.clone());
        }
        if reason != REMOVED || !site.is_retired {
            return violation("Unexpected exit", REJOIN, format!("{site}: {reason}"));
        }
        self.restart(index, Exit::Crash);
        Ok(())
    }

    fn send_snapshot(&mut self, index: usize, to: MemberId, mut message: Message) {
        let file = self.sites[index].machine.open_snapshot(&mut message).ok();
        if file.is_none() {
            self.note(index, "withholds a damaged snapshot", "");
        }
        // The receiver is not known before it has started. A cut link fails a transfer at once.
        let (from, receiver) = (address(index), self.safety.site_of(to).map(address));
        let receiver = receiver.filter(|it| file.is_some() && !self.network.is_cut(from, *it));
        let sent = receiver.and_then(|it| self.network.send(self.now_ns, from, it, &message).first);
        match sent.zip(file) {
            Some((it, file)) => self.queue.push(it.at_ns, Event::Snapshot(it, file)),
            None => self.push_input(index, Input::SnapshotSent { to, done: false }),
        }
    }

    pub(super) fn on_snapshot(&mut self, delivery: Delivery, file: &Bytes) -> Checked {
        let sender = index_of(delivery.from);
        let header = Message::decode(delivery.bytes.clone());
        let header = header.expect("the network encoded the message");
        let (from, to) = (MemberId(header.from), MemberId(header.to));
        let mut done = false;
        if let Some((index, message)) = self.arrive(delivery) {
            let site = &mut self.sites[index];
            match site.machine.receive_snapshot(from, message, file) {
                Ok((_, received)) => {
                    done = true;
                    self.note(index, "receives a snapshot", "");
                    self.on_snapshot_copied(from, index);
                    self.push_input(index, received);
                }
                Err(ReceiveError::NotStored) => self.restart_if_powered_off(index),
                Err(ReceiveError::Invalid(error)) => {
                    let evidence = format!("{site} cannot load a verified snapshot: {error}");
                    return violation("Damaged snapshot", UNKNOWN, evidence);
                }
            }
        }
        if self.sites[sender].running_id() == Some(from) {
            self.push_input(sender, Input::SnapshotSent { to, done });
        }
        Ok(())
    }

    fn gather_hashes(&mut self, index: usize, number: u64, at: Option<Revision>, of: &[MemberId]) {
        let view = self.sites[index].machine.process().node.view();
        let own = at.is_none().then(|| hash(&view, Revision(0)));
        let peers = self.peer_hashes(index, of, at.unwrap_or(view.revision()));
        let gathered = Input::HashesGathered(GatheredHashes { number, own, peers });
        let after_ns = self.random.with_tail(2 * self.setup.network.delay_ns);
        self.schedule_local(after_ns, index, LocalEvent::Input(Box::new(gathered)));
    }

    fn peer_hashes(&self, index: usize, peers: &[MemberId], revision: Revision) -> Vec<PeerHash> {
        let query = |&member: &MemberId| {
            let peer = self.reach(index, member);
            let answer = match peer.map(|it| hash(&it.process().node.view(), revision)) {
                Some(Ok(hashed)) => Ok(hashed),
                Some(Err(RequestError::FutureRev)) => Err(PeerHashError::FutureRevision),
                _ => Err(PeerHashError::NoAnswer("no hash".to_owned())),
            };
            PeerHash { member, answer }
        };
        peers.iter().map(query).collect()
    }
}

pub(super) fn hash(view: &View, revision: Revision) -> Result<MemberHash, RequestError> {
    let (hash, newest) = (view.hash_kv(revision)?, view.revision());
    Ok(MemberHash { hash, newest })
}
