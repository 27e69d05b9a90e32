//! Raft's invariants, judged from what the members emit, write and say of themselves.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::boundary::Write;
use quorate_core::types::{MemberId, WriteNumber};
use quorate_proto::raftpb::{Entry, HardState, Message, MessageType};

use super::addresses::Addresses;
use super::durability::{RecoveredLog, check_recovered};
use super::ledger::Ledger;
use super::members::MembershipHistory;
use super::read_index::Confirmations;
use super::shadow::Shadow;
use super::{Facts, Violation, commitment, intersection, promotion, show};
use crate::member_map::MemberMap;

/// What a member says of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Whether it leads.
    pub leads: bool,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            term,
            committed,
            applied,
            ..
        } = self;
        write!(
            f,
            "term {term}, commit index {committed}, applied index {applied}"
        )
    }
}

/// Everything that is remembered to judge by.
#[derive(Debug)]
pub struct Raft {
    members: MemberMap<TrackedMember>,
    /// The entries up to here are the same on all members by agreement: they make the members.
    bootstrap_index: u64,
    /// The members at each index.
    pub history: MembershipHistory,
    /// Which member has answered which leader's heartbeats, and when.
    pub confirmations: Confirmations,
    /// Where they were to be reached when.
    pub addresses: Addresses,
    /// For each committed entry: what its leader had applied before it called the entry committed.
    applied_before_commit: Vec<u64>,
    /// For each committed entry: the term in which it was.
    commit_terms: Vec<u64>,
    leaders: BTreeMap<u64, MemberId>,
    votes: BTreeMap<(MemberId, u64), MemberId>,
    /// For each (index, term) that was ever seen: the entry and the term before it.
    entries: BTreeMap<(u64, u64), (Entry, u64)>,
}

#[derive(Debug, Default)]
struct TrackedMember {
    shadow: Shadow,
    position: Position,
    /// Whether nothing was heard of it since it began: its checkpoint may be ahead of its commit index.
    just_restarted: bool,
    /// The applied index that it began with.
    applied_at_restart: u64,
    /// What its node knew its disk to hold after its last turn.
    known_durable: u64,
    /// The most that its disk ever held.
    max_durable_index: u64,
}

impl Raft {
    /// A cluster of these voters, whose first `founding` entries are agreed upon beforehand.
    pub fn new(voters: &[MemberId], bootstrap_index: u64) -> Self {
        let members = voters
            .iter()
            .map(|&voter| (voter, TrackedMember::default()));
        Self {
            members: members.collect(),
            bootstrap_index,
            history: MembershipHistory::new(voters),
            confirmations: Confirmations::default(),
            addresses: Addresses::default(),
            applied_before_commit: Vec::new(),
            commit_terms: Vec::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            entries: BTreeMap::new(),
        }
    }

    /// What is known of a member's log.
    pub fn shadow(&self, member: MemberId) -> &Shadow {
        &self.members[&member].shadow
    }

    /// What a member said of itself last.
    pub fn position(&self, member: MemberId) -> Position {
        self.members[&member].position
    }

    /// A machine is there that may become a member.
    pub fn add(&mut self, member: MemberId) {
        self.members.insert(member, TrackedMember::default());
    }

    /// Whether a committed entry is on the disks of a quorum: of the members that its leader went by, or of later ones.
    pub fn on_quorum(&self, entry: &Entry) -> bool {
        let after = self.applied_before_commit.get(entry.index as usize - 1);
        self.on_quorum_since(entry, after.copied().unwrap_or(0))
    }

    fn on_quorum_since(&self, entry: &Entry, index: u64) -> bool {
        let holds = |member| self.has_synced(member, entry);
        let mut since = self.history.since(index);
        since.any(|members| members.have_quorum(holds))
    }

    fn has_synced(&self, member: MemberId, entry: &Entry) -> bool {
        let tracked = self.members.get(&member);
        tracked.is_some_and(|it| it.shadow.durable.entry(entry.index) == Some(entry))
    }

    /// How far an entry is from a quorum of the voters at an index.
    fn describe_replicas(&self, entry: &Entry, index: u64) -> &'static str {
        let voters = &self.history.at(index).voters;
        match voters
            .iter()
            .filter(|it| self.has_synced(**it, entry))
            .count()
        {
            0 => "no voter",
            replicas if 2 * replicas == voters.len() => "only half of the voters",
            _ => "only a minority of the voters",
        }
    }

    /// Each entry in a member's log is as it was first written, by whichever member.
    pub(crate) fn check_written(
        &self,
        facts: &mut Facts,
        member: MemberId,
    ) -> Result<(), Violation> {
        let log = &self.members[&member].shadow.memory;
        let changed = (1..).map_while(|index| log.entry(index)).find(|entry| {
            let written = self.entries.get(&(entry.index, entry.term));
            written.is_some_and(|(written, _)| written != *entry)
        });
        facts.expect("durable.recovered", changed.is_none(), || {
            let index = changed.map_or(0, |entry| entry.index);
            format!(
                "{} recovered an altered log entry: entry {index} differs from what was \
                 originally written",
                show::member(member)
            )
        })
    }

    /// A member wants something written.
    pub fn on_write(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        write: &Write,
    ) -> Result<(), Violation> {
        let tracked = self.members.get_mut(&member).expect("a member");
        let (before, shadow) = (tracked.shadow.write_last.0, &mut tracked.shadow);
        facts.expect("contract.output", write.number.0 == before + 1, || {
            format!(
                "{} issued WAL writes out of sequence: write {} followed write {before}",
                show::member(member),
                write.number.0
            )
        })?;
        if let Some(first) = write.entries.first() {
            let committed = tracked.position.committed;
            let is_unchanged = shadow.memory.entry(first.index) == Some(first);
            facts.expect(
                "raft.committed-immutable",
                first.index > committed || is_unchanged,
                || {
                    format!(
                        "{} overwrote entry {}, but its commit index was already {committed}",
                        show::member(member),
                        first.index
                    )
                },
            )?;
        }
        let restored = (write.install.as_ref().zip(write.snapshot.as_ref()))
            .map(|(_, record)| log_ending_at(&self.entries, record.index.0, record.term.0));
        let is_contiguous = shadow.emit(write, restored);
        facts.expect("contract.output", is_contiguous, || {
            format!(
                "{} left a gap in its log with WAL write {}",
                show::member(member),
                write.number.0
            )
        })?;
        for entry in &write.entries {
            let before = shadow.memory.term(entry.index - 1).expect("no gap");
            let known = self.entries.entry((entry.index, entry.term));
            let known = known.or_insert_with(|| (entry.clone(), before));
            facts.expect(
                "raft.log-matching",
                *known == (entry.clone(), before),
                || {
                    let how = match known.1 {
                        term if term == before => "the contents differ".to_owned(),
                        term => format!(
                            "the previous entry has term {before} here and term {term} there"
                        ),
                    };
                    format!(
                        "{} wrote entry {} in term {}, which conflicts with an earlier copy that \
                         has the same index and term: {how}",
                        show::member(member),
                        entry.index,
                        entry.term
                    )
                },
            )?;
        }
        Ok(())
    }

    /// A member's disk has everything up to a write.
    pub fn on_written(&mut self, member: MemberId, number: WriteNumber) {
        let tracked = self.members.get_mut(&member).expect("a member");
        tracked.shadow.written(number);
        tracked.max_durable_index = tracked.max_durable_index.max(tracked.shadow.durable.last());
    }

    /// The newest term that has had a leader.
    pub fn newest_leader_term(&self) -> u64 {
        let newest = self.leaders.last_key_value();
        newest.map_or(0, |(term, _)| *term)
    }

    /// The member that was elected in a term, if any.
    pub(crate) fn leader_in(&self, term: u64) -> Option<MemberId> {
        self.leaders.get(&term).copied()
    }

    /// A leader that has applied everything up to `applied` has put these entries into its log.
    pub fn check_proposed(
        &self,
        facts: &mut Facts,
        leader: MemberId,
        (term, applied): (u64, u64),
        entries: &[Entry],
    ) -> Result<(), Violation> {
        let log = &self.members[&leader].shadow.memory;
        let mut own = entries.iter().filter(|entry| entry.term == term);
        own.try_for_each(|entry| intersection::check_proposed(facts, leader, log, applied, entry))
    }

    /// A leader has accepted the promotion of a learner in its present turn.
    pub fn check_promotion(
        &self,
        facts: &mut Facts,
        leader: MemberId,
        learner: MemberId,
    ) -> Result<(), Violation> {
        let TrackedMember {
            shadow,
            known_durable,
            ..
        } = &self.members[&leader];
        // What a write on its way takes back does not count for the leader.
        let is_kept = |index: &u64| shadow.durable.term(*index) == shadow.memory.term(*index);
        let leader_index = (0..=*known_durable).rev().find(is_kept).unwrap_or(0);
        let learner_index = self.members[&learner].max_durable_index;
        promotion::check_accepted(facts, leader, learner, leader_index, learner_index)
    }

    /// A message leaves: what it promises must be on the disk.
    pub fn on_send(
        &mut self,
        facts: &mut Facts,
        from: MemberId,
        message: &Message,
    ) -> Result<(), Violation> {
        self.confirmations.on_send(message);
        let shadow = &self.members[&from].shadow;
        let HardState { term, vote, .. } = shadow.hard_state;
        let vote_message = || {
            let how = match shadow.has_pending_hard_state() {
                true => "before fsync",
                false => "without writing it to disk",
            };
            let candidate = match message.kind() {
                Ok(MessageType::MsgVote) => "itself".to_owned(),
                _ => show::member(MemberId(message.to)),
            };
            let stored = match vote {
                0 => "no vote".to_owned(),
                _ => format!("a vote for {}", show::member(MemberId(vote))),
            };
            format!(
                "{} cast a vote {how}: it voted for {candidate} in term {}, but its disk has term \
                 {term} and {stored}",
                show::member(from),
                message.term
            )
        };
        match message.kind() {
            Ok(MessageType::MsgAppResp) if !message.reject => {
                let last = shadow.durable.last();
                let is_durable = shadow.has_reached(message.term, message.index);
                facts.expect("raft.promise", is_durable, || {
                    format!(
                        "{} acknowledged entries before fsync: it acknowledged index {} to {} in \
                         term {}, but its disk has term {term} and a log that ends at index \
                         {last}",
                        show::member(from),
                        message.index,
                        show::member(MemberId(message.to)),
                        message.term
                    )
                })
            }
            Ok(MessageType::MsgVoteResp) if !message.reject => {
                let is_durable =
                    term > message.term || (term == message.term && vote == message.to);
                facts.expect("raft.promise", is_durable, vote_message)?;
                self.on_vote(facts, from, message.term, MemberId(message.to))
            }
            Ok(MessageType::MsgVote) => {
                let is_durable = term > message.term || (term == message.term && vote == from.0);
                facts.expect("raft.promise", is_durable, vote_message)?;
                self.on_vote(facts, from, message.term, from)
            }
            Ok(MessageType::MsgApp | MessageType::MsgHeartbeat) => {
                self.on_leader(facts, from, message.term)
            }
            _ => Ok(()),
        }
    }

    fn on_vote(
        &mut self,
        facts: &mut Facts,
        voter: MemberId,
        term: u64,
        candidate: MemberId,
    ) -> Result<(), Violation> {
        let voted = *self.votes.entry((voter, term)).or_insert(candidate);
        facts.expect("raft.one-vote", voted == candidate, || {
            format!(
                "{} voted for {} in term {term}, but it had already voted for {} in that term",
                show::member(voter),
                show::member(candidate),
                show::member(voted)
            )
        })
    }

    fn on_leader(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        term: u64,
    ) -> Result<(), Violation> {
        let leader = *self.leaders.entry(term).or_insert(member);
        facts.expect("raft.election-safety", leader == member, || {
            format!(
                "{} and {} were both leader in term {term}",
                show::member(member),
                show::member(leader)
            )
        })
    }

    /// A member's position after a turn. Extends the ledger by what it calls committed.
    pub fn on_position(
        &mut self,
        facts: &mut Facts,
        ledger: &mut Ledger,
        member: MemberId,
        position: Position,
    ) -> Result<(), Violation> {
        let tracked = self.members.get_mut(&member).expect("a member");
        if std::mem::take(&mut tracked.just_restarted) {
            tracked.applied_at_restart = position.applied;
        }
        let before = std::mem::replace(&mut tracked.position, position);
        let last = tracked.shadow.memory.last();
        let is_monotonic = position.term >= before.term
            && position.committed >= before.committed
            && position.applied >= before.applied
            && position.applied <= position.committed.max(tracked.applied_at_restart)
            && position.committed <= last;
        facts.expect("raft.monotone", is_monotonic, || {
            format!(
                "{} {}",
                show::member(member),
                describe_regression(before, position, last)
            )
        })?;
        tracked.known_durable = tracked.shadow.durable.last();
        if position.committed > before.committed {
            self.on_commit(facts, ledger, member, before)?;
        }
        if position.leads && !(before.leads && before.term == position.term) {
            self.on_leader(facts, member, position.term)?;
            self.check_leader_completeness(facts, ledger, member)?;
        }
        Ok(())
    }

    /// A leader holds what was committed in earlier terms. Votes may arrive so late that a later leader has committed
    /// more by then, which this one cannot know (Raft paper, 5.4.3, speaks of leaders of higher terms).
    fn check_leader_completeness(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
    ) -> Result<(), Violation> {
        let TrackedMember {
            position, shadow, ..
        } = &self.members[&member];
        let earlier = |term: &u64| *term < position.term;
        let index = self
            .commit_terms
            .iter()
            .rposition(earlier)
            .map_or(0, |position_in_log| position_in_log as u64 + 1);
        let newest = ledger.get(index).map(|committed| &committed.entry);
        let complete = newest.is_none_or(|entry| shadow.memory.entry(index) == Some(entry));
        facts.expect("raft.leader-completeness", complete, || {
            let term = position.term;
            format!(
                "{} became leader in term {term}, but its log does not contain committed entry \
                 {index}",
                show::member(member)
            )
        })
    }

    fn on_commit(
        &mut self,
        facts: &mut Facts,
        ledger: &mut Ledger,
        member: MemberId,
        before: Position,
    ) -> Result<(), Violation> {
        let TrackedMember {
            position, shadow, ..
        } = &self.members[&member];
        if position.committed > ledger.last().max(self.bootstrap_index) {
            commitment::check_first_commit(facts, member, &shadow.memory, before, *position)?;
        }
        for index in before.committed + 1..=position.committed {
            let tracked = &self.members[&member];
            let entry = tracked.shadow.memory.entry(index).expect("within the log");
            if let Some(known) = ledger.get(index) {
                facts.expect("raft.committed-immutable", known.entry == *entry, || {
                    let (here, there) = (entry.term, known.entry.term);
                    format!(
                        "{} committed entry {index} from term {here}, but a different entry from \
                         term {there} was already committed at that index",
                        show::member(member)
                    )
                })?;
            } else {
                let is_agreed =
                    index <= self.bootstrap_index || self.on_quorum_since(entry, before.applied);
                facts.expect("raft.committed-on-quorum", is_agreed, || {
                    let replicas = self.describe_replicas(entry, before.applied);
                    format!(
                        "{} committed entry {index} (term {}), which {replicas} had synced to disk",
                        show::member(member),
                        entry.term
                    )
                })?;
                let entry = entry.clone();
                self.addresses.push(&entry);
                if self.history.push(&entry) && index > self.bootstrap_index {
                    let (before, after) = (self.history.at(index - 1), self.history.last());
                    intersection::check_step(facts, index, before, after)?;
                }
                self.applied_before_commit.push(before.applied);
                // A leader that has heard of a higher term since then has led in the term before.
                let as_leader = if before.leads { before } else { *position };
                self.commit_terms.push(as_leader.term);
                ledger.push(entry);
            }
        }
        Ok(())
    }

    /// A member's process has ended. What it knew but its disk does not is forgotten.
    pub fn on_stop(&mut self, member: MemberId) {
        let tracked = self.members.get_mut(&member).expect("a member");
        tracked.position.leads = false;
    }

    /// A member begins with what its disk holds.
    pub fn on_restart(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
        found: &RecoveredLog<'_>,
    ) -> Result<(), Violation> {
        let tracked = self.members.get_mut(&member).expect("a member");
        facts.expect("durable.recovered", found.base <= ledger.last(), || {
            let (base, last) = (found.base, ledger.last());
            format!(
                "{} restarted from a checkpoint at index {base}, but the cluster has only \
                 committed up to index {last}",
                show::member(member)
            )
        })?;
        check_recovered(facts, "durable.recovered", member, &tracked.shadow, found)?;
        let durable = &tracked.shadow.durable;
        let restored = match durable.term(found.base) {
            Some(term) if term == found.base_term => durable.up_to(found.base),
            _ => log_ending_at(&self.entries, found.base, found.base_term),
        };
        tracked
            .shadow
            .restart(restored, found.entries, found.hard_state);
        // A write that was never reported as durable may have survived all the same.
        tracked.max_durable_index = tracked.max_durable_index.max(tracked.shadow.durable.last());
        tracked.position = Position {
            term: found.hard_state.term,
            ..Position::default()
        };
        tracked.just_restarted = true;
        if self.members.len() == 1 {
            // Alone, a member leads before its vote is on the disk: it may lead in the same term again, and nobody
            // has seen what it wrote the first time.
            self.entries
                .retain(|_, (entry, _)| found.entry(entry.index) == Some(entry));
        }
        Ok(())
    }
}

/// Describes which part of `raft.monotone` a new position violates.
fn describe_regression(before: Position, now: Position, last: u64) -> String {
    let counters = [
        ("term", before.term, now.term),
        ("commit index", before.committed, now.committed),
        ("applied index", before.applied, now.applied),
    ];
    match counters.into_iter().find(|(_, before, now)| now < before) {
        Some((name, before, now)) => format!("went back from {name} {before} to {name} {now}"),
        None if now.committed > last => {
            format!("committed past the end of its log at index {last} ({now})")
        }
        None => format!("applied entries that are not committed ({now})"),
    }
}

/// The entries up to one, as they were seen.
fn log_ending_at(
    entries: &BTreeMap<(u64, u64), (Entry, u64)>,
    mut index: u64,
    mut term: u64,
) -> Vec<Entry> {
    let mut found = Vec::new();
    while index > 0 {
        let Some((entry, before)) = entries.get(&(index, term)) else {
            break; // It was founded with these.
        };
        found.push(entry.clone());
        (index, term) = (index - 1, *before);
    }
    found.reverse();
    found
}

#[cfg(test)]
mod tests;
