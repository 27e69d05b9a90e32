//! An in-memory test cluster that steps its nodes in virtual time. The network and disks are
//! reliable unless a test injects a fault.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use prost::Message as _;
use quorate_core::decisions::corruption::{Finding, MemberHash, PeerHash, PeerHashError};
use quorate_core::decisions::policy::Decision;
use quorate_core::files::checkpoint::{self, DATABASE, MemberRecord, SnapshotFileWriter};
use quorate_core::machine::node::{
    ForcedNewCluster, LogContents, Node, ReceivedSnapshot, RecoverError, Recovered,
};
use quorate_core::machine::replica::run_repairing_checkpoint;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::{PeerState, ValueId, ValueQuery};
use quorate_core::primitives::types::{
    ClusterId, Index, MemberId, Revision, Term, Time, WriteNumber,
};
use quorate_core::protocol::interface::{
    Applied, Config, GatheredHashes, Input, Output, RequestIds, Response, SnapshotRecord,
    SpaceCommand, StopReason, Write,
};
use quorate_core::state::auth::TokenChange;
use quorate_core::store::lease;
use quorate_core::testing::TestDisk;
use quorate_proto::raftpb;

const LEARNERS_MAX: usize = 1;
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// The persistent state of one member.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) entries: BTreeMap<u64, raftpb::Entry>,
    pub(crate) hard_state: raftpb::HardState,
    /// The latest snapshot record in the WAL.
    pub(crate) snapshot_record: Option<SnapshotRecord>,
    pub(crate) files: TestDisk,
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) now: Time,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) disks: BTreeMap<u64, Disk>,
    pub(crate) network: VecDeque<(u64, u64, raftpb::Message)>,
    pub(crate) responses: BTreeMap<u64, Result<Response, RequestError>>,
    /// Members whose disk stores writes but does not report them as durable.
    pub(crate) stalled_disks: Vec<u64>,
    pub(crate) pending_writes: Vec<(u64, WriteNumber)>,
    pub(crate) next_ticket: u64,
    pub(crate) log_bytes_in_memory_max: usize,
    pub(crate) checkpoint_bytes_min: u64,
    pub(crate) quota_bytes: i64,
    pub(crate) tick: Duration,
    /// The applied index of every checkpoint that was started, on any member.
    pub(crate) checkpoints: Vec<Index>,
    /// The number of upcoming checkpoints that will fail.
    pub(crate) failing_checkpoints: u64,
    pub(crate) strict_reconfig_check: bool,
    /// The delivered snapshots, as (receiver, index).
    pub(crate) snapshots: Vec<(u64, u64)>,
    /// Members that can neither send nor receive messages.
    pub(crate) partitioned: Vec<u64>,
    /// The delay of each slow link, by (sender, receiver).
    pub(crate) delays: BTreeMap<(u64, u64), Duration>,
    /// The links that lose every append, as (sender, receiver).
    pub(crate) lost_appends: Vec<(u64, u64)>,
    /// The messages on slow links, with their arrival times.
    pub(crate) delayed: Vec<(Time, raftpb::Message)>,
    /// The members that start with adaptive availability.
    pub(crate) adaptive: Vec<u64>,
    /// Changes the configuration of each member that starts.
    pub(crate) configure: Option<fn(&mut Config)>,
    /// The size of each member's volume, if it reports one.
    pub(crate) volumes: BTreeMap<u64, u64>,
    /// The exit reason of each member that has stopped.
    pub(crate) stopped: BTreeMap<u64, StopReason>,
    /// The value queries that have no response yet, by member.
    pub(crate) value_queries: Vec<(u64, Box<ValueQuery>)>,
    pub(crate) rejoin_reply: Option<PeerState>,
    pub(crate) decisions: Vec<Decision>,
    pub(crate) space_commands: Vec<(u64, SpaceCommand)>,
    pub(crate) latencies: Vec<Applied>,
    /// For each member, the peer IDs in its most recent `Output::Peers`.
    pub(crate) peers: BTreeMap<u64, Vec<u64>>,
    /// The number of upcoming snapshot transfers that will fail.
    pub(crate) lost_snapshots: u64,
    /// The number of received snapshots that were discarded instead of installed.
    pub(crate) discarded_snapshots: u64,
    /// Whether the periodic corruption check runs, once per second.
    pub(crate) corrupt_check: bool,
    /// Whether the compaction hash check runs, once per second.
    pub(crate) compact_hash_check: bool,
    /// If set, the (number, revision) of each hash request is stored here and gets no response.
    pub(crate) delayed_hash_requests: Option<Vec<(u64, Option<Revision>)>>,
    /// The findings of all corruption checks so far.
    pub(crate) findings: Vec<Finding>,
    /// The token changes that each member has reported.
    pub(crate) token_changes: Vec<(u64, TokenChange)>,
}

pub(crate) fn member(id: u64) -> MemberRecord {
    let peer_urls = vec![format!("http://10.0.0.{id}:2380")];
    MemberRecord {
        id: MemberId(id),
        peer_urls,
        name: format!("m{id}"),
        ..MemberRecord::default()
    }
}

impl Cluster {
    pub(crate) fn new(size: u64) -> Self {
        Self::with_config(size, |_| {})
    }

    pub(crate) fn with_config(size: u64, configure: fn(&mut Config)) -> Self {
        let members: Vec<_> = (1..=size).map(member).collect();
        let mut cluster = Self {
            now: Time(1_000_000_000),
            disks: (1..=size).map(|id| (id, Disk::default())).collect(),
            log_bytes_in_memory_max: 1 << 20,
            checkpoint_bytes_min: u64::MAX,
            quota_bytes: 1 << 30,
            tick: TICK,
            strict_reconfig_check: true,
            next_ticket: 1 << 32,
            configure: Some(configure),
            ..Self::default()
        };
        for id in 1..=size {
            let recovered = Recovered::fresh(&members, lease::Config::default());
            cluster.start(id, recovered);
        }
        cluster.run_until("every member is published", |cluster| {
            (1..=size).all(|id| cluster.status(id).is_published)
        });
        cluster
    }

    pub(crate) fn start(&mut self, id: u64, recovered: Recovered) {
        let node = Node::new(self.config(id), recovered, self.now);
        self.nodes.insert(id, node);
    }

    pub(crate) fn config(&self, id: u64) -> Config {
        let mut config = Config {
            seed: 42,
            tick: self.tick,
            adaptive_availability: self.adaptive.contains(&id),
            quota_bytes: self.quota_bytes,
            learners_max: LEARNERS_MAX,
            corrupt_check_interval: Duration::from_secs(u64::from(self.corrupt_check)),
            compact_hash_check_interval: self.compact_hash_check.then_some(Duration::from_secs(1)),
            strict_reconfig_check: self.strict_reconfig_check,
            checkpoint_bytes_min: self.checkpoint_bytes_min,
            log_bytes_in_memory_max: self.log_bytes_in_memory_max,
            client_urls: vec![format!("http://10.0.0.{id}:2379")],
            request_ids: RequestIds::new(MemberId(id), self.now.0 / 1_000_000, 0, 2),
            ..Config::minimal(MemberId(id), ClusterId(7))
        };
        if let Some(configure) = self.configure {
            configure(&mut config);
        }
        config
    }

    /// Restarts a member from its disk, discarding its in-memory state.
    pub(crate) fn restart(&mut self, id: u64) {
        self.restart_with(id, |_| {});
    }

    /// Like [`Self::restart`], with a configuration that lasts until the next restart.
    pub(crate) fn restart_with(&mut self, id: u64, configure: impl FnOnce(&mut Config)) {
        let (recovered, mut config) = (self.recovered(id), self.config(id));
        configure(&mut config);
        self.nodes
            .insert(id, Node::new(config, recovered, self.now));
    }

    /// Restarts every running member, so that changed `Cluster` settings take effect. Waits for an
    /// election, and returns the leader's ID.
    pub(crate) fn restart_all(&mut self) -> u64 {
        self.ids().into_iter().for_each(|id| self.restart(id));
        self.wait_for_leader()
    }

    /// Destroys all other members, and restarts member `id` as with `--force-new-cluster`.
    pub(crate) fn force_new_cluster(&mut self, id: u64) -> Result<ForcedNewCluster, RecoverError> {
        self.nodes.retain(|member, _| *member == id);
        self.disks.retain(|member, _| *member == id);
        self.network.clear();
        let mut recovered = self.recovered(id);
        let forced = recovered.force_new_cluster(MemberId(id), LEARNERS_MAX)?;
        for write in forced.writes.clone() {
            self.persist(id, write);
        }
        self.start(id, recovered);
        Ok(forced)
    }

    /// Stops a member and returns the state recovered from its disk.
    pub(crate) fn recovered(&mut self, id: u64) -> Recovered {
        self.nodes.remove(&id);
        self.pending_writes.retain(|(member, _)| *member != id);
        let mut disk = self.disks[&id].clone();
        let record = disk.snapshot_record.as_ref();
        let (index, term) = record.map_or((Index(0), Term(0)), |it| (it.index, it.term));
        let log = LogContents {
            hard_state: disk.hard_state,
            snapshot_index: index,
            snapshot_term: term,
            entries: disk
                .entries
                .split_off(&(index.0 + 1))
                .into_values()
                .collect(),
            ..LogContents::default()
        };
        checkpoint::recover_snapshots(&mut disk.files, index).unwrap();
        let db_file = disk.files.open(DATABASE).ok();
        let db_file = db_file.map(|file| file.content().unwrap());
        Recovered::from_disk(db_file, log, lease::Config::default()).unwrap()
    }

    pub(crate) fn step(&mut self) {
        self.now = self.now.after(Duration::from_millis(10));
        for (_, message) in self.delayed.extract_if(.., |(at, _)| *at <= self.now) {
            self.network.push_back((message.from, message.to, message));
        }
        while let Some((from, to, message)) = self.network.pop_front() {
            if self.partitioned.contains(&from) || self.partitioned.contains(&to) {
                continue;
            }
            let is_append = message.kind() == Ok(raftpb::MessageType::MsgApp);
            if is_append && self.lost_appends.contains(&(from, to)) {
                continue;
            }
            if let Some(node) = self.nodes.get_mut(&to) {
                // Encode and decode each message, as the real transport does.
                let message = raftpb::Message::decode(&message.encode_to_vec()[..]).unwrap();
                let from = MemberId(from);
                node.handle(self.now, Input::Receive { from, message });
            }
        }
        for id in self.ids() {
            self.measure_space(id);
            let node = self.nodes.get_mut(&id).unwrap();
            if node.deadline() <= self.now {
                node.handle(self.now, Input::Wake);
            }
            self.flush(id);
            self.fetch_values(id);
        }
    }

    pub(crate) fn flush(&mut self, id: u64) {
        loop {
            let mut out = Vec::new();
            let node = self.node(id);
            node.flush(&mut out);
            node.check();
            if out.is_empty() {
                return;
            }
            for output in out {
                self.execute(id, output);
            }
        }
    }

    pub(crate) fn execute(&mut self, id: u64, output: Output) {
        match output {
            Output::Send { to, message } => match self.delays.get(&(id, to.0)) {
                Some(delay) => self.delayed.push((self.now.after(*delay), message)),
                None => self.network.push_back((id, to.0, message)),
            },
            Output::Reply { ticket, result } => {
                let previous = self.responses.insert(ticket.0, result);
                assert!(previous.is_none(), "a ticket received two responses");
            }
            Output::Write(write) => self.write(id, write),
            Output::ReadEntries { first, last, .. } => {
                let entries = self.disks[&id].entries.range(first.0..=last.0);
                let entries = entries.map(|(_, entry)| entry.clone()).collect();
                self.handle(id, Input::EntriesRead { first, entries });
            }
            Output::SendSnapshot { to, message } => self.send_snapshot(id, to, message),
            Output::Discard(install) => {
                self.discarded_snapshots += 1;
                install.discard(&mut self.disk(id).files).unwrap();
            }
            Output::Stop(reason) => {
                self.stopped.insert(id, reason);
            }
            Output::Checkpoint(job) => {
                let index = job.index();
                self.checkpoints.push(index);
                if self.failing_checkpoints > 0 {
                    self.failing_checkpoints -= 1;
                    return self.handle(id, Input::Checkpointed { index, done: false });
                }
                let peers = self.nodes.iter().filter(|it| *it.0 != id);
                let views: Vec<_> = peers.map(|it| it.1.view()).collect();
                let copies =
                    |id: &ValueId| Vec::from_iter(views.iter().map(|it| it.copy_value(*id)));
                let fetch = |ids: &[ValueId]| ids.iter().flat_map(copies).collect();
                let (written, input) =
                    run_repairing_checkpoint(&mut self.disk(id).files, *job, fetch);
                assert!(
                    written.is_ok() || self.node(id).damaged_values() > 0,
                    "{written:?}"
                );
                self.handle(id, input);
            }
            Output::Peers(peers) => {
                let peers = peers.iter().map(|peer| peer.member.0).collect();
                self.peers.insert(id, peers);
            }
            Output::GatherHashes {
                number,
                revision,
                peers,
            } => match &mut self.delayed_hash_requests {
                Some(delayed) => delayed.push((number, revision)),
                None => self.collect_hashes(id, number, revision, &peers),
            },
            Output::Compared(findings) => self.findings.extend(findings),
            Output::Token(change) => self.token_changes.push((id, change)),
            Output::FetchValue(query) => self.value_queries.push((id, query)),
            Output::RejoinReply(_, state) => self.rejoin_reply = Some(*state),
            Output::Decided(decision) => self.decisions.push(decision),
            Output::Measured(samples) => self.latencies.extend(samples),
            Output::Space(command) => self.space_commands.push((id, command)),
            Output::StoreAdvanced => {}
        }
    }

    fn collect_hashes(
        &mut self,
        id: u64,
        number: u64,
        revision: Option<Revision>,
        peers: &[MemberId],
    ) {
        let hashed = |cluster: &Self, id: u64, revision| {
            let view = cluster.nodes[&id].view();
            let newest = view.revision();
            let hash = view.hash_kv(revision)?;
            Ok(MemberHash { hash, newest })
        };
        let own = revision.is_none().then(|| hashed(self, id, Revision(0)));
        let own_hash = own.as_ref().and_then(|own| own.as_ref().ok());
        let own_revision = own_hash.map(|own| own.hash.hash_revision);
        let hash_revision = revision.or(own_revision).unwrap_or(Revision(0));
        let query = |member: &MemberId| {
            let is_reachable =
                self.nodes.contains_key(&member.0) && !self.partitioned.contains(&member.0);
            let answer = match is_reachable.then(|| hashed(self, member.0, hash_revision)) {
                Some(Ok(hashed)) => Ok(hashed),
                Some(Err(RequestError::Compacted)) => Err(PeerHashError::Compacted),
                Some(Err(_)) => Err(PeerHashError::FutureRevision),
                None => Err(PeerHashError::NoAnswer("unreachable".into())),
            };
            let member = *member;
            PeerHash { member, answer }
        };
        let peers = peers.iter().map(query).collect();
        let gathered = GatheredHashes { number, own, peers };
        self.handle(id, Input::HashesGathered(gathered));
    }

    pub(crate) fn handle(&mut self, id: u64, input: Input) {
        let now = self.now;
        self.node(id).handle(now, input);
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(crate) fn disk(&mut self, id: u64) -> &mut Disk {
        self.disks.get_mut(&id).unwrap()
    }

    /// Returns the IDs of the running members.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Stores `write` on the disk of member `id`, and tells the member that the write is durable.
    /// If the disk is stalled, the member is not told until `resume_disks` is called.
    fn write(&mut self, id: u64, write: Write) {
        let number = write.number;
        self.persist(id, write);
        if self.stalled_disks.contains(&id) {
            self.pending_writes.push((id, number));
        } else {
            self.handle(id, Input::Written(number));
        }
    }

    fn persist(&mut self, id: u64, write: Write) {
        let disk = self.disk(id);
        if let Some(install) = write.install {
            install.commit(&mut disk.files).unwrap();
            disk.entries.clear();
        }
        for entry in write.entries {
            disk.entries.split_off(&entry.index);
            disk.entries.insert(entry.index, entry);
        }
        disk.hard_state = write.hard_state.unwrap_or(disk.hard_state);
        disk.snapshot_record = write.snapshot.or(disk.snapshot_record.take());
        if let Some(before) = write.purge_before {
            disk.entries = disk.entries.split_off(&before.0);
        }
    }

    pub(crate) fn send_snapshot(&mut self, from: u64, to: MemberId, message: raftpb::Message) {
        let is_lost = self.lost_snapshots > 0;
        self.lost_snapshots -= u64::from(is_lost);
        let done = !is_lost && self.nodes.contains_key(&to.0) && !self.partitioned.contains(&to.0);
        if done {
            let metadata = &message.snapshot.as_ref().unwrap().metadata;
            assert!(
                metadata.term <= message.term,
                "the snapshot's term is higher than its sender's"
            );
            let index = Index(metadata.index);
            let db_file = self.disk(from).files.open(DATABASE);
            let db_file = db_file.unwrap().read().unwrap();
            let files = self.disks[&to.0].files.clone();
            self.snapshots.push((to.0, index.0));
            let mut writer =
                SnapshotFileWriter::begin(files, index, self.snapshots.len() as u64).unwrap();
            writer.write(&db_file).unwrap();
            let (path, content) = writer.finish().unwrap();
            let db_file = ReceivedSnapshot::load(path, content, lease::Config::default()).unwrap();
            let input = Input::SnapshotReceived {
                from: MemberId(from),
                message,
                snapshot: Box::new(db_file),
            };
            self.handle(to.0, input);
        }
        self.handle(from, Input::SnapshotSent { to, done });
    }

    /// Ends all disk stalls and reports the pending writes as durable.
    pub(crate) fn resume_disks(&mut self) {
        self.stalled_disks.clear();
        for (id, number) in std::mem::take(&mut self.pending_writes) {
            self.handle(id, Input::Written(number));
        }
    }
}
