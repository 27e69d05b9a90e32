//! The specification: the cluster's states, and the actions that lead from one to the next.
//!
//! `member.rs` has the protocol's rules, and `properties.rs` has its guarantees. Nothing in this
//! directory may depend on the core. There is no clock: a timeout can expire at any moment.

mod log;
mod member;
mod network;
pub(crate) mod properties;

pub(crate) use log::{Command, Log};
pub(crate) use member::{Member, RaftState, Role};
use member::{Put, Step};
pub(crate) use network::{Body, Message, Messages};
use properties::History;
use stateright::{Model, Property};

pub(crate) type Id = u8;
pub(crate) type Index = u8;
pub(crate) type Term = u8;

/// The initial members are 0, 1 and 2. A member that loses its disk rejoins with this ID.
pub(crate) const NEW_ID: Id = 3;
/// There are always two or three voters.
const QUORUM: usize = 2;

#[derive(Clone)]
pub(crate) struct Spec {
    pub(crate) bounds: Bounds,
    /// The safeguard to leave out, to show that it is necessary.
    pub(crate) without: Option<Safeguard>,
    pub(crate) properties: Vec<Property<Self>>,
}

/// The number of special members, and the most events of each kind on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Bounds {
    pub(crate) slow_disks: u8,
    pub(crate) etcd_members: u8,
    pub(crate) writes: u8,
    pub(crate) reads: u8,
    pub(crate) campaigns: u8,
    pub(crate) crashes: u8,
    pub(crate) checkpoints: u8,
    pub(crate) lost_disks: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// A change of term or vote is written to the WAL.
    DurableVote,
    /// A vote or acknowledgment waits for all earlier WAL writes.
    ResponseAfterSync,
    /// The WAL's commit index never covers entries that a later write brings.
    CommitAfterEntries,
    /// The leader confirms each read with a quorum.
    ReadQuorum,
    /// A member that bypasses its disk applies only committed entries.
    ApplyAfterCommit,
    /// A checkpoint waits until the WAL has all of its entries.
    CheckpointAfterWal,
    /// A receipt does not count toward a commit.
    ReceiptIsNoAck,
    /// Only the leader of the term that a proposal names appends it.
    TermFence,
    /// A member retries a write only after it has applied an entry of a later term.
    RetryAfterApply,
    /// A member does not retry a write that an installed snapshot may include.
    NoRetryAfterSnapshot,
    /// A member that has lost its disk never runs under its old ID.
    NewId,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) members: [Member; 4],
    pub(crate) network: Messages,
    pub(crate) history: History,
    /// The number of events so far.
    used: Bounds,
}

/// An event at one member.
pub(crate) type Action = (Id, Event);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Put(u8),
    Read,
    Campaign,
    Receive(Message),
    /// The oldest WAL write becomes durable.
    Sync,
    StartCheckpoint,
    /// The checkpoint becomes durable, optionally in the same batch of inputs as an append.
    FinishCheckpoint(Option<Message>),
    /// The member receives the checkpoint of this leader.
    InstallSnapshot(Id),
    /// The member loses power and restarts. Downtime is the same as receiving nothing.
    Crash,
    /// A crash that keeps the entries of the oldest write, but not its term, vote or commit index.
    TornCrash,
    LoseDisk,
    /// The leader appends the next conf change of a rejoin.
    Reconfigure(Command),
    /// The member starts on an empty disk.
    Join,
}

impl Spec {
    fn has(&self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    /// Visits the events that can happen at the running member `me`, apart from deliveries.
    fn local_events(&self, state: &State, me: &Member, mut visit: impl FnMut(Event)) {
        let mut allow = |event, is_enabled: bool| is_enabled.then(|| visit(event));
        let (used, max) = (state.used, self.bounds);

        let serves = me.id != NEW_ID && me.leader.is_some();
        let can_read = me.role == Role::Follower || me.is_established();
        allow(Event::Put(used.writes), used.writes < max.writes && serves);
        allow(Event::Read, used.reads < max.reads && serves && can_read);

        let committed = me.raft.log.prefix(me.raft.commit);
        let can_campaign = used.campaigns < max.campaigns
            && me.role != Role::Leader
            && me.applied.has_voter(me.id)
            && !me.is_installing()
            && !(committed.commands_after(me.applied.len())).any(Command::is_conf_change);
        allow(Event::Campaign, can_campaign);

        allow(Event::Sync, !me.unsynced.is_empty());
        allow(Event::FinishCheckpoint(None), me.checkpoint_job.is_some());
        if !me.is_replacing_checkpoint() {
            // The entries before the initial state are in no checkpoint yet.
            let is_stale = me.applied != me.checkpoint || used.checkpoints == 0 && me.id != NEW_ID;
            let is_due = is_stale && used.checkpoints < max.checkpoints;
            allow(Event::StartCheckpoint, is_due);
            for leader in state.leaders().filter(|it| it.raft.term >= me.raft.term) {
                let snapshot = leader.checkpoint;
                let is_needed = !me.raft.log.starts_with(snapshot) && snapshot.has_member(me.id);
                allow(Event::InstallSnapshot(leader.id), is_needed);
            }
        }

        if used.crashes < max.crashes {
            let write = me.unsynced.first().filter(|it| !it.installs_snapshot);
            allow(Event::Crash, true);
            allow(
                Event::TornCrash,
                write.is_some_and(|it| it.wal.log != me.wal.log),
            );
        }
        allow(
            Event::LoseDisk,
            used.lost_disks < max.lost_disks && !me.is_etcd,
        );
        if let Some(change) = state.next_conf_change(me) {
            // The learner proposes its own promotion, which etcd accepts too.
            allow(
                Event::Reconfigure(change),
                !me.is_etcd || change == Command::Promote,
            );
        }
    }

    /// Returns the state after an enabled action.
    pub(crate) fn step(&self, before: &State, (id, event): Action) -> State {
        let mut state = before.clone();
        let (me, used) = (&mut state.members[usize::from(id)], &mut state.used);
        let mut step = Step {
            spec: self,
            flushed: me.raft,
            stable: me.raft.commit.min(me.persisted),
            me,
            network: &mut state.network,
            history: &mut state.history,
            etcd: before.members.iter().find(|it| it.is_etcd).map(|it| it.id),
        };
        match event {
            Event::Put(put) => {
                used.writes += 1;
                step.me.puts.push((put, Put::Queued));
            }
            Event::Read => {
                used.reads += 1;
                step.start_read();
            }
            Event::Campaign => {
                used.campaigns += 1;
                step.campaign();
            }
            Event::Receive(message) | Event::FinishCheckpoint(Some(message)) => {
                let response = step.receive(message);
                if matches!(event, Event::FinishCheckpoint(_)) {
                    step.finish_checkpoint();
                }
                if let Some(response) = response {
                    step.send_when_durable(Some(message.from), response);
                }
            }
            Event::Sync => step.sync(),
            Event::StartCheckpoint => {
                used.checkpoints += 1;
                step.start_checkpoint();
            }
            Event::FinishCheckpoint(None) => step.finish_checkpoint(),
            Event::InstallSnapshot(leader) => {
                let leader = &before.members[usize::from(leader)];
                step.install_snapshot(leader.id, leader.raft.term, leader.checkpoint);
            }
            Event::Crash | Event::TornCrash => {
                used.crashes += 1;
                if event == Event::TornCrash {
                    step.me.wal.log = step.me.unsynced[0].wal.log;
                }
                step.restart();
            }
            Event::LoseDisk => {
                used.lost_disks += 1;
                step.me.wal = RaftState::default();
                step.me.checkpoint = Log::default();
                step.me.reset(Role::Lost);
                return state;
            }
            Event::Reconfigure(change) => step.me.raft.log.push(step.me.raft.term, change),
            Event::Join => step.restart(),
        }
        step.flush();
        state
    }
}

impl Model for Spec {
    type State = State;
    type Action = Action;

    /// Member 0 leads an idle cluster in term 1. There is one state for each placement of the slow
    /// disks and the etcd member, apart from those that only swap the followers.
    fn init_states(&self) -> Vec<State> {
        let subsets = |size| (0..8_u8).filter(move |it| it.count_ones() == u32::from(size));
        let mut states = Vec::new();
        for slow in subsets(self.bounds.slow_disks) {
            for etcd in subsets(self.bounds.etcd_members) {
                let kind = |id| (slow >> id & 1 == 1, etcd >> id & 1 == 1);
                states.extend((kind(1) >= kind(2)).then(|| State::initial(kind)));
            }
        }
        states
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for me in &state.members {
            let mut visit = |event| actions.push((me.id, event));
            if !me.is_running() {
                let is_added = state.leaders().any(|it| it.applied.has_member(NEW_ID));
                if me.id == NEW_ID && is_added || me.id != NEW_ID && !self.has(Safeguard::NewId) {
                    visit(Event::Join);
                }
                continue;
            }
            self.local_events(state, me, &mut visit);
            for message in state.network.0.iter().filter(|it| can_receive(me, it)) {
                message.for_each_form(|form| {
                    visit(Event::Receive(form));
                    if me.checkpoint_job.is_some() && matches!(form.body, Body::Append(..)) {
                        visit(Event::FinishCheckpoint(Some(form)));
                    }
                });
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = self.step(state, action);
        self.prune(&mut next);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.properties.clone()
    }
}

impl State {
    fn initial(kind: impl Fn(Id) -> (bool, bool)) -> Self {
        let mut state = Self::default();
        for (id, member) in (0..NEW_ID).zip(&mut state.members) {
            member.id = id;
            (member.has_slow_disk, member.is_etcd) = kind(id);
            member.wal.term = 1;
            member.wal.vote = Some(0);
            member.reset(if id == 0 {
                Role::Leader
            } else {
                Role::Follower
            });
            member.leader = Some(0);
        }
        let new = &mut state.members[usize::from(NEW_ID)];
        new.id = NEW_ID;
        new.role = Role::Absent;
        let body = Body::Append(Log::default(), 0);
        state.network.insert(Message {
            from: 0,
            to: None,
            term: 1,
            body,
        });
        state
    }

    fn leaders(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| it.role == Role::Leader)
    }

    /// Returns the next step of a rejoin, if `me` leads and has applied the previous one.
    fn next_conf_change(&self, me: &Member) -> Option<Command> {
        let lost = self.members.iter().find(|it| it.role == Role::Lost)?;
        let mut unapplied = me.raft.log.commands_after(me.applied.len());
        let is_settled = me.is_established() && !unapplied.any(Command::is_conf_change);
        let mut changes = rejoin_changes(lost.id).into_iter();
        changes.find(|it| is_settled && !me.applied.contains(*it))
    }
}

/// Returns the conf changes that replace the member `lost`, in order.
pub(crate) fn rejoin_changes(lost: Id) -> [Command; 3] {
    [Command::Remove(lost), Command::AddLearner, Command::Promote]
}

/// A message that a real member would defer, forward or set aside stays in the network instead.
fn can_receive(me: &Member, message: &Message) -> bool {
    message.to.is_none_or(|to| to == me.id)
        && match message.body {
            Body::Proposal(..) => me.role == Role::Leader,
            Body::ReadIndex(_) => me.is_established(),
            Body::ReadIndexReply(_) => me.role == Role::Follower,
            Body::HeartbeatAck => me.applied.has_voter(message.from),
            Body::Ack(_) => me.applied.has_member(message.from),
            _ => message.from != me.id,
        }
}
