//! Performs the model's actions on real nodes, and compares the results.
//!
//! The model decides when each write, checkpoint and message completes, so this module holds those
//! outputs back from the harness. Each node has its own clock, which never reaches a Raft tick.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::decisions::availability::Extension;
use quorate_core::machine::node::Recovered;
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, Output, Request, SnapshotRecord, Write};
use quorate_core::store::lease;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::raftpb::{self, Entry, HardState, MessageType};

use super::cluster::{Cluster, Disk, member};
use super::mapping::{self, Mapping, Position};
use super::same;
use crate::spec::{
    Action, Body, Command, Event, Id, Member, Message, NEW_ID, Role, Spec, State, rejoin_changes,
};

/// These two timers of `core/src/protocol/consensus` expire within a step.
const BYPASS_DELAY: Duration = Duration::from_millis(20);
const COMMIT_WRITE_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Nodes {
    cluster: Cluster,
    mapping: Mapping,
    drivers: BTreeMap<u64, Driver>,
    /// Every message that a node has sent, as the model sees it and as it was.
    sent: Vec<(Message, raftpb::Message)>,
    /// The number of those that the model has allowed.
    sent_checked: usize,
    put_tickets: [u64; 2],
    read_ticket: u64,
    /// Identifies the first ReadIndex round. The messages of any retry are lost.
    read_context: Option<Bytes>,
    conf_changes: Vec<Entry>,
}

/// One node's clock and unfinished IO.
#[derive(Default)]
struct Driver {
    now: Time,
    wal: (HardState, Position),
    /// Each write in flight, with the contents of the WAL after it.
    unsynced: VecDeque<(Write, (HardState, Position))>,
    checkpoint_job: Option<Output>,
    checkpoint: Option<SnapshotRecord>,
}

impl Nodes {
    pub(super) fn new(start: &State) -> Self {
        let mut cluster = Cluster::new(0);
        cluster.tick = Duration::from_secs(3600);
        let is_adaptive = |id: &u64| !start.members[usize::from(mapping::id(*id))].is_etcd;
        cluster.adaptive = (1..=3).filter(is_adaptive).collect();
        for id in 1..=3 {
            cluster.disks.insert(id, Disk::default());
            cluster.start(
                id,
                Recovered::fresh(&[1, 2, 3].map(member), lease::Config::default()),
            );
            cluster.flush(id);
            cluster.introduce_peers(id);
        }
        cluster.campaign(1);
        cluster.run_for(3 * COMMIT_WRITE_DELAY);
        let (now, disk) = (cluster.now, &cluster.disks[&1]);
        let (state, log) = (disk.hard_state, disk.entries.values().cloned().collect());
        let wal = (state, (state.commit, state.term));
        Self {
            mapping: Mapping::new(state.term, log),
            drivers: [1, 2, 3]
                .map(|id| {
                    (
                        id,
                        Driver {
                            now,
                            wal,
                            ..Driver::default()
                        },
                    )
                })
                .into(),
            cluster,
            sent: Vec::new(),
            sent_checked: 0,
            put_tickets: [0; 2],
            read_ticket: 0,
            read_context: None,
            conf_changes: Vec::new(),
        }
    }

    /// Performs an action, and checks that it leads to the `expected` state.
    pub(super) fn step(
        &mut self,
        spec: &Spec,
        (member, event): Action,
        expected: &mut State,
    ) -> Result<(), String> {
        let id = self.mapping.real_id(member);
        self.cluster.now = self.driver(id).now;
        match event {
            Event::Put(put) => {
                self.put_tickets[usize::from(put)] =
                    self.cluster.start_put(id, &put.to_string(), "");
            }
            Event::Read => self.read_ticket = self.cluster.request(id, Request::ReadIndex),
            Event::Campaign => self.cluster.campaign(id),
            Event::Receive(message) => self.deliver(id, message),
            Event::Sync => self.sync(id),
            Event::StartCheckpoint => _ = self.cluster.request(id, Request::Checkpoint),
            Event::FinishCheckpoint(append) => {
                append.into_iter().for_each(|it| self.deliver(id, it));
                let job = self.driver(id).checkpoint_job.take();
                self.cluster
                    .execute(id, job.expect("the previous step compared the jobs"));
            }
            Event::InstallSnapshot(leader) => self.send_snapshot(self.mapping.real_id(leader), id),
            Event::Crash | Event::TornCrash => self.crash(id, event == Event::TornCrash),
            Event::LoseDisk => return self.lose_disk(member),
            Event::Reconfigure(change) => {
                let mut proposal = message(MessageType::MsgProp, 0);
                proposal.entries.clone_from(&self.conf_changes);
                proposal
                    .entries
                    .retain(|it| mapping::command(it) == Some(change));
                self.cluster.receive(id, id, proposal);
            }
            Event::Join => {
                self.cluster.adaptive.push(id);
                self.cluster.disks.insert(id, Disk::default());
                self.cluster
                    .start(id, Recovered::joining(lease::Config::default()));
            }
        }
        let model = &expected.members[usize::from(member)];
        self.flush(id, model.has_slow_disk);
        // A leader starts a checkpoint by itself if it has none that the new member would accept.
        if self.cluster.node(id).checkpoint_in_progress().is_some()
            && !model.is_replacing_checkpoint()
            && model.role == Role::Leader
            && model.applied.has_member(NEW_ID)
        {
            *expected = spec.step(expected, (member, Event::StartCheckpoint));
        }
        self.compare_member(id, &expected.members[usize::from(member)])?;
        self.compare_outputs(expected)?;
        self.cluster.node(id).check();
        Ok(())
    }

    fn compare_member(&self, id: u64, model: &Member) -> Result<(), String> {
        let (node, driver, map) = (&self.cluster.nodes[&id], &self.drivers[&id], &self.mapping);
        let status = node.status();
        let log_to =
            |index: quorate_core::primitives::types::Index| map.log((index.0, status.last.1.0));
        same("the exit reason", self.cluster.stopped.get(&id), None)?;
        same("the term", mapping::term(status.term.0), model.raft.term)?;
        same(
            "the leader",
            status.leader.map(|it| mapping::id(it.0)),
            model.leader,
        )?;
        same("the Raft log", log_to(status.last.0), model.raft.log)?;
        same(
            "the commit index",
            log_to(status.committed).len(),
            model.raft.commit,
        )?;
        same("the applied entries", log_to(status.applied), model.applied)?;
        for put in 0..2_u8 {
            let request = RangeRequest {
                key: put.to_string().into(),
                ..Default::default()
            };
            let found = node.view().range(&request).expect("the store is intact");
            let version = found.kvs.first().map_or(0, |it| it.version as usize);
            same(
                "a key's version",
                version,
                model.applied.count(Command::Put(put)),
            )?;
        }
        if status.applied.0 > 0 {
            let voters = Vec::from_iter(node.conf_state().voters.into_iter().map(mapping::id));
            let expected = (0..=NEW_ID).filter(|it| model.applied.has_voter(*it));
            same("the voters", voters, expected.collect())?;
        }
        same("the WAL", map.raft_state(driver.wal), model.wal)?;
        let writes = Vec::from_iter(driver.unsynced.iter().map(|it| map.raft_state(it.1)));
        same(
            "the WAL writes",
            writes,
            model.unsynced.iter().map(|it| it.wal).collect(),
        )?;
        let job = driver
            .checkpoint_job
            .as_ref()
            .and(node.checkpoint_in_progress());
        same("the checkpoint job", job.map(log_to), model.checkpoint_job)
    }

    fn compare_outputs(
        &mut self,
        State {
            network, history, ..
        }: &State,
    ) -> Result<(), String> {
        let sent = || self.sent.iter().map(|it| &it.0);
        let extra = sent()
            .skip(self.sent_checked)
            .find(|it| !network.covers(it));
        // Flow control may hold back appends and receipts.
        let is_required = |it: &&Message| !matches!(it.body, Body::Append(..) | Body::Receipt(_));
        let mut required = network.0.iter().filter(is_required);
        let missing = required.find(|it| sent().all(|sent| sent != *it));
        same("the sent messages", extra, missing)?;
        self.sent_checked = self.sent.len();

        let is_ok = |ticket| self.cluster.responses.get(&ticket).map(Result::is_ok);
        let acknowledged = history.acknowledged.map(|it| it.and(Some(true)));
        same(
            "the responses to writes",
            self.put_tickets.map(is_ok),
            acknowledged,
        )?;
        same(
            "the response to the read",
            is_ok(self.read_ticket),
            history.read_saw.and(Some(true)),
        )
    }

    /// Runs the node until it needs another action.
    fn flush(&mut self, id: u64, has_slow_disk: bool) {
        loop {
            self.cluster.introduce_peers(id);
            let mut outputs = Vec::new();
            self.cluster.node(id).flush(&mut outputs);
            let (is_idle, deadline) = (outputs.is_empty(), self.cluster.node(id).deadline());
            let has_written = outputs.iter().any(|it| matches!(it, Output::Write(_)));
            for output in outputs {
                match output {
                    Output::Write(write) => self.hold(id, write),
                    Output::Checkpoint(_) => self.driver(id).checkpoint_job = Some(output),
                    Output::SendSnapshot { .. } => {}
                    _ => self.cluster.execute(id, output),
                }
            }
            if !has_slow_disk && !self.driver(id).unsynced.is_empty() {
                self.sync(id);
            } else if has_written {
                self.cluster.now = self.cluster.now.after(BYPASS_DELAY);
            } else if is_idle && deadline <= self.cluster.now.after(COMMIT_WRITE_DELAY) {
                self.cluster.now = deadline;
            } else if is_idle {
                break;
            }
            self.cluster.handle(id, Input::Wake);
        }
        self.driver(id).now = self.cluster.now;
        while let Some((_, _, real)) = self.cluster.network.pop_front() {
            self.record(real);
        }
    }

    fn hold(&mut self, id: u64, write: Write) {
        let driver = self.drivers.entry(id).or_default();
        let (state, mut last) = driver.unsynced.back().map_or(driver.wal, |it| it.1);
        match (&write.snapshot, &write.install) {
            (Some(record), Some(_)) => last = (record.index.0, record.term.0),
            (Some(record), None) => driver.checkpoint = Some(record.clone()),
            (None, _) => {}
        }
        let wal = (
            write.hard_state.unwrap_or(state),
            self.mapping.append(last, &write.entries),
        );
        driver.unsynced.push_back((write, wal));
    }

    fn sync(&mut self, id: u64) {
        let driver = self.driver(id);
        let (write, wal) = driver.unsynced.pop_front().expect("a write is in flight");
        driver.wal = wal;
        if write.install.is_some() {
            driver.checkpoint.clone_from(&write.snapshot);
        }
        self.cluster.execute(id, Output::Write(write));
    }

    fn record(&mut self, mut real: raftpb::Message) {
        let context = match real.kind() {
            Ok(MessageType::MsgReadIndex) => real.entries[0].data.clone(),
            Ok(MessageType::MsgHeartbeat) => Some(real.context.clone()),
            _ => None,
        };
        if context.is_some_and(|it| !it.ends_with(self.read_context.get_or_insert(it.clone()))) {
            return;
        }
        // The model sends each write in a message of its own.
        while real.term == 0 && real.entries.len() > 1 {
            let entries = real.entries.split_off(real.entries.len() - 1);
            self.record(raftpb::Message {
                entries,
                ..real.clone()
            });
        }
        self.sent
            .extend(self.mapping.message(&real).map(|it| (it, real)));
    }

    fn deliver(&mut self, id: u64, message: Message) {
        let sent = self.sent.iter().find(|it| it.0.covers(&message));
        let real = match (message.body, sent.map(|it| it.1.clone())) {
            (Body::Append(log, commit), _) => {
                let after = self.cluster.node(id).committed().0;
                self.mapping
                    .real_append(message.term, after, log.len(), commit)
            }
            (Body::Ack(index), Some(real)) => raftpb::Message {
                index: self.mapping.real_index(index, real.term),
                ..real
            },
            // In the model, appends carry the commit index.
            (Body::Heartbeat, Some(real)) => raftpb::Message { commit: 0, ..real },
            (_, Some(real)) => real,
            (Body::Receipt(_), None) => return,
            (_, None) => unreachable!("the previous step compared the messages"),
        };
        self.cluster
            .receive(self.mapping.real_id(message.from), id, real);
    }

    fn send_snapshot(&mut self, from: u64, to: u64) {
        let record = self
            .driver(from)
            .checkpoint
            .clone()
            .expect("the leader has a checkpoint");
        let mut message = message(MessageType::MsgSnap, self.cluster.node(from).term().0);
        message.from = from;
        message.to = to;
        let metadata = &mut message.snapshot.get_or_insert_default().metadata;
        metadata.index = record.index.0;
        metadata.term = record.term.0;
        metadata.conf_state = record.conf_state;
        // A node ignores a time in its past, so this advances neither clock.
        let now = std::mem::take(&mut self.cluster.now);
        self.cluster.send_snapshot(from, MemberId(to), message);
        self.cluster.now = now;
    }

    fn crash(&mut self, id: u64, is_torn: bool) {
        if is_torn {
            let Driver { wal, unsynced, .. } = self.driver(id);
            let (write, (state, _)) = &mut unsynced[0];
            write.hard_state = None;
            *state = wal.0;
            self.sync(id);
        }
        let driver = self.driver(id);
        (driver.unsynced, driver.checkpoint_job) = Default::default();
        self.cluster.restart(id);
    }

    /// The leader's checks before a rejoin need real timeouts, so the protocol runs in a separate
    /// cluster. Its ID and conf changes must be the model's, and the rest of the path uses them.
    fn lose_disk(&mut self, lost: Id) -> Result<(), String> {
        let (id, mut cluster) = (self.mapping.real_id(lost), Cluster::new(3));
        self.cluster.nodes.remove(&id);
        let new_id = cluster.rejoin(id);
        same("the ID after a rejoin", mapping::id(new_id), NEW_ID)?;
        cluster.run_until("the promotion", |it| {
            it.nodes[&new_id].conf_state().voters.contains(&new_id)
        });
        let entries = cluster.disks[&new_id].entries.values();
        let changes =
            entries.filter(|it| mapping::command(it).is_some_and(Command::is_conf_change));
        self.mapping.new_id = new_id;
        self.conf_changes = changes.cloned().collect();
        let commands = self.conf_changes.iter().filter_map(mapping::command);
        same(
            "the conf changes",
            commands.collect(),
            rejoin_changes(lost).to_vec(),
        )
    }

    fn driver(&mut self, id: u64) -> &mut Driver {
        self.drivers.entry(id).or_default()
    }
}

impl Cluster {
    fn receive(&mut self, from: u64, to: u64, message: raftpb::Message) {
        let (message, from) = (
            raftpb::Message {
                from,
                to,
                ..message
            },
            MemberId(from),
        );
        self.handle(to, Input::Receive { from, message });
    }

    /// Starts an election as a leadership transfer does, without a timeout or a pre-vote. A
    /// candidate would ignore that, so it first loses its current election.
    fn campaign(&mut self, id: u64) {
        let term = self.node(id).term().0;
        for voter in self.node(id).conf_state().voters {
            let rejection = raftpb::Message {
                reject: true,
                ..message(MessageType::MsgVoteResp, term)
            };
            self.receive(voter, id, rejection);
        }
        self.receive(id, id, message(MessageType::MsgTimeoutNow, term));
    }

    /// Reports the peers' versions to member `id`, and which of them have the extensions.
    fn introduce_peers(&mut self, id: u64) {
        for peer in self.adaptive.clone().into_iter().filter(|it| *it != id) {
            let mut report = message(MessageType::MsgBeat, 0);
            report.reject_hint = Extension::Report as u64;
            self.receive(peer, id, report);
        }
        for member in (1..=3).map(MemberId) {
            let version = Some(quorate_proto::ETCD_VERSION.to_owned());
            self.handle(id, Input::PeerVersion { member, version });
        }
    }
}

fn message(kind: MessageType, term: u64) -> raftpb::Message {
    raftpb::Message {
        r#type: kind.into(),
        term,
        ..Default::default()
    }
}
