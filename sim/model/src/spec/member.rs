//! One member's state, and the rules by which it changes.

use super::{Body, Command, Id, Index, Log, Message, Messages, QUORUM, Safeguard, Spec, Term};
use super::{History, NEW_ID};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) id: Id,
    /// Whether the member lacks the extensions.
    pub(crate) is_etcd: bool,
    /// A slow disk completes its writes in order, at any time. Other disks do so immediately.
    pub(crate) has_slow_disk: bool,

    // Durable state.
    pub(crate) wal: RaftState,
    pub(crate) checkpoint: Log,

    // Volatile state.
    pub(crate) raft: RaftState,
    pub(crate) role: Role,
    pub(crate) leader: Option<Id>,
    pub(crate) applied: Log,
    /// The entries of `raft.log` up to this index are known to be in `wal`.
    pub(crate) persisted: Index,
    pub(crate) unsynced: Vec<Write>,
    /// The checkpoint that is being written.
    pub(crate) checkpoint_job: Option<Log>,
    /// On a leader, the index that each member has acknowledged, or the commit index if higher.
    pub(crate) matched: [Index; 4],
    /// On a leader, the requester and the index of the read that a quorum has yet to confirm.
    pub(crate) read_round: Option<(Id, Index)>,
    /// The requests of this member's clients.
    pub(crate) puts: Vec<(u8, Put)>,
    pub(crate) read: Option<Read>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RaftState {
    pub(crate) term: Term,
    pub(crate) vote: Option<Id>,
    pub(crate) commit: Index,
    /// Includes the entries that a checkpoint has replaced.
    pub(crate) log: Log,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    #[default]
    Follower,
    Candidate,
    Leader,
    /// The member has not joined yet.
    Absent,
    /// The member has lost its disk.
    Lost,
}

/// A WAL write in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    /// The contents of the WAL after this write.
    pub(crate) wal: RaftState,
    pub(crate) installs_snapshot: bool,
    /// The messages and the checkpoint that wait for this write.
    pub(crate) held: Messages,
    pub(crate) held_checkpoint: Option<Log>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Put {
    Queued,
    /// Proposed with a fence, so it can be retried.
    Fenced(Term),
    /// Proposed for the last time.
    Final,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Read {
    Requested,
    Confirmed(Index),
}

impl Member {
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.role, Role::Absent | Role::Lost)
    }

    pub(crate) fn leads(&self, term: Term) -> bool {
        self.role == Role::Leader && self.raft.term == term
    }

    /// Whether this member leads, and has committed an entry in its term.
    pub(super) fn is_established(&self) -> bool {
        self.leads(self.raft.log.entry(self.raft.commit).0)
    }

    pub(super) fn is_installing(&self) -> bool {
        self.unsynced.iter().any(|it| it.installs_snapshot)
    }

    pub(crate) fn is_replacing_checkpoint(&self) -> bool {
        let is_held = self.unsynced.iter().any(|it| it.held_checkpoint.is_some());
        is_held || self.checkpoint_job.is_some() || self.is_installing()
    }

    /// Discards the volatile state.
    pub(super) fn reset(&mut self, role: Role) {
        *self = Self {
            id: self.id,
            is_etcd: self.is_etcd,
            has_slow_disk: self.has_slow_disk,
            wal: self.wal,
            checkpoint: self.checkpoint,
            raft: self.wal,
            role,
            applied: self.checkpoint,
            persisted: self.wal.log.len(),
            ..Self::default()
        };
    }
}

/// One atomic step of a member: a batch of inputs, followed by [`Self::flush`].
pub(super) struct Step<'a> {
    pub(super) spec: &'a Spec,
    pub(super) me: &'a mut Member,
    pub(super) network: &'a mut Messages,
    pub(super) history: &'a mut History,
    pub(super) etcd: Option<Id>,
    /// The value of `me.raft` whose term, vote and entries were last passed to the WAL.
    pub(super) flushed: RaftState,
    /// The last entry that was both committed and durable, as of [`Self::persist_removals`].
    pub(super) stable: Index,
}

/// Elections, replication and ReadIndex.
impl Step<'_> {
    pub(super) fn campaign(&mut self) {
        self.enter_term(self.me.raft.term + 1);
        self.me.role = Role::Candidate;
        self.me.raft.vote = Some(self.me.id);
        let log = self.me.raft.log;
        self.send_when_durable(None, Body::RequestVote(log.last_term(), log.len()));
    }

    /// Handles `message`, and returns any response that depends on the WAL.
    pub(super) fn receive(&mut self, message: Message) -> Option<Body> {
        let Message {
            from, term, body, ..
        } = message;
        self.network.on_delivered(&message);
        let is_stale = term != 0 && term < self.me.raft.term;
        if is_stale || self.me.applied.contains(Command::Remove(from)) {
            return None;
        }
        self.enter_term(term);
        let me = &mut *self.me;
        match body {
            Body::RequestVote(last_term, last_index) => {
                let log = me.raft.log;
                let is_free = me.raft.vote.map_or(me.leader.is_none(), |it| it == from);
                if is_free && (last_term, last_index) >= (log.last_term(), log.len()) {
                    me.raft.vote = Some(from);
                    return Some(Body::Vote);
                }
            }
            // The candidate and one other voter are a quorum.
            Body::Vote if me.role == Role::Candidate && me.applied.has_voter(from) => {
                me.role = Role::Leader;
                me.leader = Some(me.id);
                me.raft.log.push(term, Command::Noop);
                self.history.elections_won[usize::from(term)] += 1;
            }
            Body::Append(log, commit) => {
                me.role = Role::Follower;
                me.leader = Some(from);
                if !me.raft.log.starts_with(log) {
                    while !log.starts_with(me.raft.log.prefix(me.persisted)) {
                        me.persisted -= 1;
                    }
                    me.raft.log = log;
                }
                me.raft.commit = me.raft.commit.max(commit);
                let index = log.len().max(me.raft.commit);
                return (index > 0).then_some(Body::Ack(index));
            }
            // A receipt only prompts more appends, and the model allows those at any time.
            Body::Receipt(_) if me.is_etcd || self.spec.has(Safeguard::ReceiptIsNoAck) => {}
            Body::Ack(index) | Body::Receipt(index) if me.leads(term) => {
                let matched = &mut me.matched[usize::from(from)];
                *matched = index.max(*matched);
            }
            Body::Proposal(_, Some(_)) if me.is_etcd => {}
            Body::Proposal(_, Some(fence))
                if !me.leads(fence) && self.spec.has(Safeguard::TermFence) => {}
            Body::Proposal(put, _) => me.raft.log.push(me.raft.term, Command::Put(put)),
            // The leader and one other voter are a quorum.
            Body::ReadIndex(Some(term))
                if me.leads(term) && me.applied.has_voter(from) && !me.is_etcd =>
            {
                let index = me.raft.commit;
                self.send(Some(from), Body::ReadIndexReply(index));
            }
            Body::ReadIndex(_) => self.start_read_round(from),
            Body::Heartbeat => {
                me.role = Role::Follower;
                me.leader = Some(from);
                self.send(Some(from), Body::HeartbeatAck);
            }
            Body::HeartbeatAck => self.finish_read_round(),
            Body::ReadIndexReply(index) => {
                me.read = me.read.and(Some(Read::Confirmed(index)));
                if me.raft.log.entry(index).0 == term {
                    me.raft.commit = me.raft.commit.max(index);
                }
            }
            Body::Vote | Body::Ack(_) | Body::Receipt(_) => {}
        }
        None
    }

    pub(super) fn start_read(&mut self) {
        self.me.read = Some(Read::Requested);
        self.history.read_must_see = self.history.acknowledged.map(|it| it.is_some());
        let term = (!self.me.is_etcd).then_some(self.me.raft.term);
        match self.me.role {
            Role::Leader => self.start_read_round(self.me.id),
            _ => self.send(self.me.leader, Body::ReadIndex(term)),
        }
    }

    fn start_read_round(&mut self, reader: Id) {
        self.me.read_round = Some((reader, self.me.raft.commit));
        match self.spec.has(Safeguard::ReadQuorum) {
            true => self.send(None, Body::Heartbeat),
            false => self.finish_read_round(),
        }
    }

    fn finish_read_round(&mut self) {
        match self.me.read_round.take() {
            Some((id, index)) if id == self.me.id => self.me.read = Some(Read::Confirmed(index)),
            Some((id, index)) => self.send(Some(id), Body::ReadIndexReply(index)),
            None => {}
        }
    }

    fn enter_term(&mut self, term: Term) {
        let me = &mut *self.me;
        if term > me.raft.term {
            me.raft.term = term;
            me.raft.vote = None;
            me.role = Role::Follower;
            me.leader = None;
            me.matched = [0; 4];
            me.read_round = None;
        }
    }

    /// A leader sends entries before its own disk has them, but counts its copy only afterward.
    fn replicate(&mut self) {
        let me = &mut *self.me;
        me.matched[usize::from(me.id)] = me.persisted;
        for index in me.raft.commit + 1..=me.raft.log.len() {
            let copies = (0..=NEW_ID).filter(|id| me.matched[usize::from(*id)] >= index);
            let copies = copies.filter(|id| me.applied.has_voter(*id)).count();
            if copies >= QUORUM && me.raft.log.entry(index).0 == me.raft.term {
                me.raft.commit = index;
            }
        }
        me.matched = me.matched.map(|it| it.max(me.raft.commit));
        self.send(None, Body::Append(self.me.raft.log, self.me.raft.commit));
    }

    fn send(&mut self, to: Option<Id>, body: Body) {
        self.network.insert(self.message(to, body));
    }

    fn message(&self, to: Option<Id>, body: Body) -> Message {
        let is_forwarded = matches!(body, Body::Proposal(..) | Body::ReadIndex(_));
        let (from, term) = (self.me.id, if is_forwarded { 0 } else { self.me.raft.term });
        Message {
            from,
            to,
            term,
            body,
        }
    }
}

/// The asynchronous WAL, checkpoints and snapshots.
impl Step<'_> {
    /// Does all work that needs no further input, as `Node::flush` does.
    pub(super) fn flush(&mut self) {
        loop {
            self.propose_puts();
            if self.me.role == Role::Leader {
                self.replicate();
            }
            self.write_changes();
            self.persist_removals();
            if self.apply() {
                continue;
            }
            if self.me.unsynced.is_empty() {
                self.write_commit_index();
            }
            if self.me.has_slow_disk || self.me.unsynced.is_empty() {
                return self.serve_read();
            }
            self.sync();
        }
    }

    /// Holds a message until every write so far is durable, even if this step adds none.
    pub(super) fn send_when_durable(&mut self, to: Option<Id>, body: Body) {
        let has_entries = self.me.raft.log != self.flushed.log;
        let must_wait = has_entries || self.spec.has(Safeguard::ResponseAfterSync);
        self.write_changes();
        let message = self.message(to, body);
        let Some(write) = self.me.unsynced.last_mut().filter(|_| must_wait) else {
            return self.send(to, body);
        };
        write.held.insert(message);
        if let Body::Ack(index) = body
            && self.bypasses_disk()
        {
            self.send(to, Body::Receipt(index));
        }
    }

    fn write_changes(&mut self) {
        let (old, new) = (self.flushed, self.me.raft);
        let has_new_vote = (old.term, old.vote) != (new.term, new.vote);
        if old.log != new.log || has_new_vote && self.spec.has(Safeguard::DurableVote) {
            self.write(new);
        }
        self.flushed = new;
    }

    /// A commit index normally waits for an idle disk, but not if it removes a member.
    fn persist_removals(&mut self) {
        let stable = self.me.raft.commit.min(self.me.persisted);
        let mut new = self.me.raft.log.prefix(stable).commands_after(self.stable);
        if new.any(|it| matches!(it, Command::Remove(_))) {
            self.write_commit_index();
        }
        self.stable = stable;
    }

    fn write_commit_index(&mut self) {
        let written = self.me.unsynced.last().map_or(self.me.wal, |it| it.wal);
        if written.commit != self.me.raft.commit {
            self.write(self.me.raft);
        }
    }

    fn write(&mut self, wal: RaftState) -> &mut Write {
        self.me.unsynced.push_mut(Write {
            wal,
            ..Write::default()
        })
    }

    pub(super) fn sync(&mut self) {
        let me = &mut *self.me;
        let write = me.unsynced.remove(0);
        me.wal = write.wal;
        if write.installs_snapshot {
            me.checkpoint = me.wal.log;
            self.stable = me.wal.log.len();
        }
        if me.raft.log.starts_with(me.wal.log) && !me.is_installing() {
            me.persisted = me.wal.log.len();
        }
        me.checkpoint_job = me.checkpoint_job.or(write.held_checkpoint);
        write
            .held
            .0
            .into_iter()
            .for_each(|it| self.network.insert(it));
    }

    pub(super) fn restart(&mut self) {
        self.me.reset(Role::Follower);
        self.flushed = self.me.wal;
        // A torn write can leave entries from a term that the WAL has not recorded.
        if self.me.wal.log.len() > 0 {
            self.enter_term(self.me.wal.log.last_term());
        }
    }

    pub(super) fn start_checkpoint(&mut self) {
        let me = &mut *self.me;
        let must_wait =
            me.applied.len() > me.persisted && self.spec.has(Safeguard::CheckpointAfterWal);
        match me.unsynced.last_mut() {
            Some(write) if must_wait => write.held_checkpoint = Some(me.applied),
            _ => me.checkpoint_job = Some(me.applied),
        }
    }

    /// Records the checkpoint in the WAL. The record precedes any entries from the same step.
    pub(super) fn finish_checkpoint(&mut self) {
        self.me.checkpoint = self.me.checkpoint_job.take().expect("a job is running");
        let mut record = self.me.raft;
        record.log = self.flushed.log;
        if self.spec.has(Safeguard::CommitAfterEntries) {
            record.commit = self.flushed.commit;
        }
        self.write(record);
    }

    pub(super) fn install_snapshot(&mut self, leader: Id, term: Term, snapshot: Log) {
        self.enter_term(term);
        let me = &mut *self.me;
        me.role = Role::Follower;
        me.leader = Some(leader);
        me.persisted = me.persisted.min(me.raft.commit);
        me.raft.log = snapshot;
        me.raft.commit = snapshot.len();
        me.applied = snapshot;
        // A store does not show which requests it includes.
        for (_, put) in &mut me.puts {
            let may_be_included = matches!(*put, Put::Fenced(it) if it <= snapshot.last_term());
            if may_be_included && self.spec.has(Safeguard::NoRetryAfterSnapshot) {
                *put = Put::Final;
            }
        }
        self.flushed = me.raft;
        self.write(self.flushed).installs_snapshot = true;
        self.send_when_durable(Some(leader), Body::Ack(snapshot.len()));
    }
}

/// Apply before persist, and term fencing.
impl Step<'_> {
    fn bypasses_disk(&self) -> bool {
        self.me.has_slow_disk && !self.me.is_etcd && !self.me.unsynced.is_empty()
    }

    /// Applies entries, and acknowledges their writes. Returns whether there were any.
    fn apply(&mut self) -> bool {
        let (raft, first) = (self.me.raft, self.me.applied.len() + 1);
        let is_bypassing = self.bypasses_disk() && !self.me.is_installing();
        for index in first..=raft.log.len() {
            let (term, command) = raft.log.entry(index);
            let may_apply = if is_bypassing && !command.is_conf_change() {
                index <= raft.commit || !self.spec.has(Safeguard::ApplyAfterCommit)
            } else {
                index <= raft.commit.min(self.me.persisted)
            };
            if !may_apply {
                break;
            }
            self.me.applied.push(term, command);
            if let Command::Put(put) = command
                && self.me.puts.iter().any(|it| it.0 == put)
            {
                self.me.puts.retain(|it| it.0 != put);
                self.history.acknowledged[usize::from(put)] = Some(raft.term);
            }
        }
        if self.me.applied.starts_with(self.history.applied) {
            self.history.applied = self.me.applied;
        }
        self.me.applied.len() >= first
    }

    /// Proposes the queued writes, and those that a leader change has provably lost.
    fn propose_puts(&mut self) {
        let term = self.me.raft.term;
        let lost_before = match self.spec.has(Safeguard::RetryAfterApply) {
            true => self.me.applied.last_term(),
            false => term,
        };
        let mut puts = std::mem::take(&mut self.me.puts);
        for (number, put) in &mut puts {
            if matches!(*put, Put::Fenced(fence) if fence < lost_before) {
                *put = Put::Queued;
            }
            let leader = self.me.leader.filter(|it| self.me.applied.has_member(*it));
            if *put == Put::Queued && leader.is_some() {
                let fence = (!self.me.is_etcd && leader != self.etcd).then_some(term);
                *put = fence.map_or(Put::Final, Put::Fenced);
                match self.me.role {
                    Role::Leader => self.me.raft.log.push(term, Command::Put(*number)),
                    // Members forward proposals, so one can reach any later leader.
                    _ => self.send(None, Body::Proposal(*number, fence)),
                }
            }
        }
        self.me.puts = puts;
    }

    fn serve_read(&mut self) {
        let applied = self.me.applied;
        if matches!(self.me.read, Some(Read::Confirmed(index)) if index <= applied.len()) {
            self.me.read = None;
            self.history.read_saw = Some([0, 1].map(|put| applied.contains(Command::Put(put))));
        }
    }
}
