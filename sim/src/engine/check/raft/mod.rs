//! Checks Raft's safety invariants by observing each member's messages, WAL writes and reported
//! state.

mod position;

use std::collections::BTreeMap;

use quorate_core::primitives::types::{MemberId, WriteNumber};
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::{Entry, HardState, Message, MessageType};

use super::addresses::Addresses;
use super::durability::{RecoveredLog, check_recovered};
use super::ledger::Ledger;
use super::members::MembershipHistory;
use super::read_index::Confirmations;
use super::rejected_changes::{LEARNERS_MAX, is_rejected};
use super::shadow::Shadow;
use super::{Checked, Facts, commitment, intersection, promotion, show};
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::symptoms::Symptom;
use crate::runtime::member_map::MemberMap;
pub use position::Position;

const UNTRACKED: &str = "the member was not added to the checker";

/// Checks Raft's safety invariants across all members. The checker observes each member's messages,
/// WAL writes and reported state.
#[derive(Debug)]
pub struct Raft {
    members: MemberMap<TrackedMember>,
    /// The Raft log starts with entries that add the initial members. This is the index of the last
    /// such entry. Entries up to this index count as committed without a quorum.
    bootstrap_index: u64,
    pub(crate) learners_max: usize,
    /// The cluster membership at each index.
    pub history: MembershipHistory,
    /// The heartbeat responses that each leader has received.
    pub confirmations: Confirmations,
    /// The expected peer URLs of all members, as of each Raft log index.
    pub addresses: Addresses,
    /// For each committed entry, the leader's applied index just before it committed the entry.
    /// This index determines which membership was in effect, and so which voters counted toward the
    /// quorum.
    applied_before_commit: Vec<u64>,
    /// For each committed entry, the term of the leader that committed it.
    commit_terms: Vec<u64>,
    leaders: BTreeMap<u64, MemberId>,
    votes: BTreeMap<(MemberId, u64), MemberId>,
    /// Every entry that any member has written, keyed by (index, term). The value also holds the
    /// term of the preceding entry.
    entries: BTreeMap<(u64, u64), (Entry, u64)>,
}

#[derive(Debug, Default)]
struct TrackedMember {
    shadow: Shadow,
    position: Position,
    /// Whether the member has restarted and not yet reported its state. In the first report after a
    /// restart, the applied index comes from the checkpoint, so it can exceed the commit index.
    just_restarted: bool,
    /// The applied index that the member first reported after its last restart.
    applied_at_restart: u64,
    /// The last index of the member's durable log, as of the last time that the member reported its
    /// Raft state.
    known_durable: u64,
    /// The highest log index that has ever been durable on the member.
    max_durable_index: u64,
}

impl Raft {
    /// Creates the checker for a cluster whose initial members are `voters`. The Raft entries up to
    /// `bootstrap_index` count as committed from the start.
    pub fn new(voters: &[MemberId], bootstrap_index: u64) -> Self {
        let members = voters.iter().map(|&id| (id, TrackedMember::default()));
        Self {
            members: members.collect(),
            bootstrap_index,
            learners_max: LEARNERS_MAX,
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

    /// Returns the checker's copy of a member's Raft log and hard state.
    pub(crate) fn shadow(&self, member: MemberId) -> &Shadow {
        &self.members[&member].shadow
    }

    /// Returns the Raft state that a member last reported.
    pub fn position(&self, member: MemberId) -> Position {
        self.members[&member].position
    }

    /// Starts tracking a new member, which might not have joined the cluster yet.
    pub fn add(&mut self, member: MemberId) {
        self.members.insert(member, TrackedMember::default());
    }

    /// Returns whether a quorum has synced the committed `entry` to disk. The quorum can be from
    /// the Raft configuration in which the entry was committed, or from any later configuration.
    pub(crate) fn on_quorum(&self, entry: &Entry) -> bool {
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

    /// Describes how many voters have synced `entry`. The text is part of the failure message for
    /// an entry that was committed without a quorum. The voters are taken from the membership at
    /// `index`.
    fn describe_replicas(&self, entry: &Entry, index: u64) -> &'static str {
        let voters = &self.history.at(index).voters;
        let replicas = voters.iter().filter(|it| self.has_synced(**it, entry));
        match replicas.count() {
            0 => "no voter",
            replicas if 2 * replicas == voters.len() => "only half of the voters",
            _ => "only a minority of the voters",
        }
    }

    /// Checks that entries with the same index and term are identical on all members. The checker
    /// remembers the first version of each entry that any member wrote, and compares the log of
    /// `member` with those versions.
    pub(crate) fn check_written(&self, facts: &mut Facts, member: MemberId) -> Checked {
        let log = &self.members[&member].shadow.memory;
        let changed = (1..).map_while(|index| log.entry(index)).find(|entry| {
            let written = self.entries.get(&(entry.index, entry.term));
            written.is_some_and(|(written, _)| written != *entry)
        });
        facts.check(Symptom::AlteredEntryRecovered, changed.is_none(), || {
            let index = changed.map_or(0, |entry| entry.index);
            format!(
                "{} recovered an altered log entry: entry {index} differs from what was \
                 originally written",
                show::member(member)
            )
        })
    }

    /// Records a WAL write that a member has requested. Checks that the write has the next sequence
    /// number, leaves no gap in the Raft log, overwrites no committed entry and satisfies Raft's
    /// log matching property.
    pub fn on_write(&mut self, facts: &mut Facts, member: MemberId, write: &Write) -> Checked {
        let tracked = self.members.get_mut(&member).expect(UNTRACKED);
        let (before, shadow) = (tracked.shadow.write_last.0, &mut tracked.shadow);
        facts.check("contract.output", write.number.0 == before + 1, || {
            format!(
                "{} issued WAL writes out of sequence: write {} followed write {before}",
                show::member(member),
                write.number.0
            )
        })?;
        if let Some(first) = write.entries.first() {
            let committed = tracked.position.committed;
            let is_unchanged = shadow.memory.entry(first.index) == Some(first);
            let is_allowed = first.index > committed || is_unchanged;
            facts.check("raft.committed-immutable", is_allowed, || {
                format!(
                    "{} overwrote entry {}, but its commit index was already {committed}",
                    show::member(member),
                    first.index
                )
            })?;
        }
        let restored = (write.install.as_ref().zip(write.snapshot.as_ref()))
            .map(|(_, record)| log_ending_at(&self.entries, record.index.0, record.term.0));
        let is_contiguous = shadow.emit(write, restored);
        facts.check("contract.output", is_contiguous, || {
            format!(
                "{} left a gap in its log with WAL write {}",
                show::member(member),
                write.number.0
            )
        })?;
        for entry in &write.entries {
            let before = shadow.memory.term(entry.index - 1).expect("no gaps");
            let known = self.entries.entry((entry.index, entry.term));
            let known = known.or_insert_with(|| (entry.clone(), before));
            let matches = (&known.0, known.1) == (entry, before);
            facts.check("raft.log-matching", matches, || {
                let how = match known.1 {
                    term if term == before => "the contents differ".to_owned(),
                    term => {
                        format!("the previous entry has term {before} here and term {term} there")
                    }
                };
                format!(
                    "{} wrote entry {} in term {}, which conflicts with an earlier copy that \
                     has the same index and term: {how}",
                    show::member(member),
                    entry.index,
                    entry.term
                )
            })?;
        }
        Ok(())
    }

    /// Records that a member's WAL writes up to and including `number` are durable.
    pub fn on_written(&mut self, member: MemberId, number: WriteNumber) {
        let tracked = self.members.get_mut(&member).expect(UNTRACKED);
        tracked.shadow.written(number);
        tracked.max_durable_index = tracked.max_durable_index.max(tracked.shadow.durable.last());
    }

    /// Returns the highest term in which a leader was elected, or 0 if there is none.
    pub(crate) fn newest_leader_term(&self) -> u64 {
        let newest = self.leaders.last_key_value();
        newest.map_or(0, |(term, _)| *term)
    }

    /// Returns the member that was elected in `term`, if any.
    pub(crate) fn leader_in(&self, term: u64) -> Option<MemberId> {
        self.leaders.get(&term).copied()
    }

    /// Checks that `leader` proposes membership changes one at a time.
    ///
    /// `entries` are the entries that the leader has just appended. Only entries from its current
    /// `term` count as its own proposals. `applied` is the leader's applied index.
    pub(crate) fn check_proposed(
        &self,
        facts: &mut Facts,
        leader: MemberId,
        (term, applied): (u64, u64),
        entries: &[Entry],
    ) -> Checked {
        let log = &self.members[&leader].shadow.memory;
        let mut own_entries = entries.iter().filter(|entry| entry.term == term);
        own_entries
            .try_for_each(|entry| intersection::check_proposed(facts, leader, log, applied, entry))
    }

    /// Checks that `learner` had caught up when `leader` accepted the request to promote it.
    ///
    /// The check uses the leader's last durable index, which [`Self::check_position`] overwrites. Call
    /// this method before the next `on_position` call for the leader.
    pub fn check_promotion(
        &self,
        facts: &mut Facts,
        leader: MemberId,
        learner: MemberId,
    ) -> Checked {
        let tracked = &self.members[&leader];
        let (shadow, known_durable) = (&tracked.shadow, tracked.known_durable);
        // Find the leader's last durable index. Ignore entries that are still on disk but that the
        // leader has already truncated from its in-memory log.
        let is_kept = |index: &u64| shadow.durable.term(*index) == shadow.memory.term(*index);
        let leader_index = (0..=known_durable).rev().find(is_kept).unwrap_or(0);
        let learner_index = self.members[&learner].max_durable_index;
        promotion::check_accepted(facts, leader, learner, leader_index, learner_index)
    }

    /// Checks an outgoing Raft message against three rules:
    ///
    /// - A member makes a vote or appended entries durable before it acknowledges them.
    /// - A member votes for only one candidate per term.
    /// - A term has only one leader.
    pub fn on_send(&mut self, facts: &mut Facts, from: MemberId, message: &Message) -> Checked {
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
            format!(
                "{} cast a vote {how}: it voted for {candidate} in term {}, but its disk has {}",
                show::member(from),
                message.term,
                show::term_and_vote(&shadow.hard_state)
            )
        };
        match message.kind() {
            Ok(MessageType::MsgAppResp) if !message.reject => {
                let last = shadow.durable.last();
                let is_durable = shadow.has_reached(message.term, message.index);
                facts.check("raft.promise", is_durable, || {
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
                facts.check("raft.promise", is_durable, vote_message)?;
                self.on_vote(facts, from, message.term, MemberId(message.to))
            }
            Ok(MessageType::MsgVote) => {
                let is_durable = term > message.term || (term == message.term && vote == from.0);
                facts.check("raft.promise", is_durable, vote_message)?;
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
    ) -> Checked {
        let voted = *self.votes.entry((voter, term)).or_insert(candidate);
        facts.check("raft.one-vote", voted == candidate, || {
            format!(
                "{} voted for {} in term {term}, but it had already voted for {} in that term",
                show::member(voter),
                show::member(candidate),
                show::member(voted)
            )
        })
    }

    fn on_leader(&mut self, facts: &mut Facts, member: MemberId, term: u64) -> Checked {
        let leader = *self.leaders.entry(term).or_insert(member);
        facts.check("raft.election-safety", leader == member, || {
            format!(
                "{} and {} were both leader in term {term}",
                show::member(member),
                show::member(leader)
            )
        })
    }

    /// Checks the term, role, commit index and applied index that a member reports after processing
    /// its inputs. Appends newly committed entries to `ledger`, the checker's copy of the committed
    /// Raft log.
    pub(crate) fn check_position(
        &mut self,
        facts: &mut Facts,
        ledger: &mut Ledger,
        member: MemberId,
        position: Position,
    ) -> Checked {
        let tracked = self.members.get_mut(&member).expect(UNTRACKED);
        if std::mem::take(&mut tracked.just_restarted) {
            tracked.applied_at_restart = position.applied;
        }
        let before = std::mem::replace(&mut tracked.position, position);
        let last = tracked.shadow.memory.last();
        let is_forward = position.term >= before.term
            && position.committed >= before.committed
            && position.applied >= before.applied;
        let is_monotonic = is_forward
            && position.applied <= position.committed.max(tracked.applied_at_restart)
            && position.committed <= last;
        let symptom = match (is_forward, position.committed > last) {
            (false, _) => "raft.monotone".into(),
            (true, true) => Symptom::CommitBeyondLog,
            (true, false) => Symptom::UncommittedApplied,
        };
        facts.check(symptom, is_monotonic, || {
            let regression = describe_regression(before, position, last);
            format!("{} {regression}", show::member(member))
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

    /// Checks that a new leader has every entry that was committed in a term before its own.
    ///
    /// The leader is allowed to lack entries that were committed in a later term, as in section
    /// 5.4.3 of the Raft paper. This happens if its votes arrive so late that the leader of a newer
    /// term has already committed more entries.
    fn check_leader_completeness(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
    ) -> Checked {
        let (position, shadow) = (self.position(member), self.shadow(member));
        let last_earlier = self.commit_terms.iter().rposition(|it| *it < position.term);
        let index = last_earlier.map_or(0, |offset| offset as u64 + 1);
        let newest = ledger.get(index).map(|committed| &committed.entry);
        let complete = newest.is_none_or(|entry| shadow.memory.entry(index) == Some(entry));
        facts.check("raft.leader-completeness", complete, || {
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
    ) -> Checked {
        let (position, log) = (self.position(member), &self.members[&member].shadow.memory);
        if position.committed > ledger.last().max(self.bootstrap_index) {
            commitment::check_first_commit(facts, member, log, before, position)?;
        }
        for index in before.committed + 1..=position.committed {
            let entry = log.entry(index).expect("the log has the entry");
            if let Some(known) = ledger.get(index) {
                facts.check("raft.committed-immutable", known.entry == *entry, || {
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
                facts.check("raft.committed-on-quorum", is_agreed, || {
                    let replicas = self.describe_replicas(entry, before.applied);
                    format!(
                        "{} committed entry {index} (term {}), which {replicas} had synced to disk",
                        show::member(member),
                        entry.term
                    )
                })?;
                let entry = entry.clone();
                let urls = self.addresses.at(index);
                let is_valid = index <= self.bootstrap_index
                    || !is_rejected(&entry, self.history.last(), urls, self.learners_max);
                if is_valid {
                    self.addresses.push(&entry);
                }
                if is_valid && self.history.push(&entry) && index > self.bootstrap_index {
                    let (before, after) = (self.history.at(index - 1), self.history.last());
                    intersection::check_step(facts, index, before, after)?;
                }
                self.applied_before_commit.push(before.applied);
                // Record the term in which the entry was committed. Between two observations, a
                // leader can commit an entry and then move to a higher term. If the member was
                // leader at the previous observation (`before`), therefore use the term from that
                // observation.
                let as_leader = if before.leads { before } else { position };
                self.commit_terms.push(as_leader.term);
                ledger.push(entry);
            }
        }
        Ok(())
    }

    /// Records that a member's process has stopped, so it is no longer a leader.
    pub(crate) fn on_stop(&mut self, member: MemberId) {
        let tracked = self.members.get_mut(&member).expect(UNTRACKED);
        tracked.position.leads = false;
    }

    /// Checks that a restarting member has recovered everything that it had synced. Then resets the
    /// checker's record of that member to match the recovered log, `found`.
    pub(crate) fn check_restart(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        member: MemberId,
        found: &RecoveredLog<'_>,
    ) -> Checked {
        let tracked = self.members.get_mut(&member).expect(UNTRACKED);
        facts.check(
            Symptom::CheckpointAheadOfCommit,
            found.base <= ledger.last(),
            || {
                let (base, last) = (found.base, ledger.last());
                format!(
                    "{} restarted from a checkpoint at index {base}, but the cluster has only \
                 committed up to index {last}",
                    show::member(member)
                )
            },
        )?;
        check_recovered(facts, "durable.recovered", member, &tracked.shadow, found)
            .shows(Symptom::DataLossOnRestart)?;
        let durable = &tracked.shadow.durable;
        let restored = match durable.term(found.base) {
            Some(term) if term == found.base_term => durable.up_to(found.base),
            _ => log_ending_at(&self.entries, found.base, found.base_term),
        };
        tracked
            .shadow
            .restart(restored, found.entries, found.hard_state);
        // A write may survive a crash even if it was never reported as durable.
        tracked.max_durable_index = tracked.max_durable_index.max(tracked.shadow.durable.last());
        tracked.position = Position {
            term: found.hard_state.term,
            ..Position::default()
        };
        tracked.just_restarted = true;
        // A sole voter becomes leader before its vote is durable. After a crash, it can therefore
        // lead the same term again and write different entries at the same indexes. Forget the
        // lost entries of that term, so that the new ones are not reported as a log mismatch.
        let is_lost =
            |term| term > found.hard_state.term && self.leaders.get(&term) == Some(&member);
        let survived = |index, term| tracked.shadow.durable.term(index) == Some(term);
        self.entries
            .retain(|&(index, term), _| !is_lost(term) || survived(index, term));
        Ok(())
    }
}

/// Returns the message for a violation of the property `raft.monotone`. The message describes the
/// invalid change from `before` to `now` in a member's Raft state, such as a term that decreased.
/// `last` is the last index of the member's log.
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

/// Rebuilds the Raft log whose last entry has the given `index` and `term`, working backward from
/// that entry. In `entries`, each key is an (index, term), and each value is (the entry, the term
/// of the preceding entry).
fn log_ending_at(
    entries: &BTreeMap<(u64, u64), (Entry, u64)>,
    mut index: u64,
    mut term: u64,
) -> Vec<Entry> {
    let mut found = Vec::new();
    while index > 0 {
        let Some((entry, before)) = entries.get(&(index, term)) else {
            break; // The entries that add the initial members may be missing from `entries`.
        };
        found.push(entry.clone());
        index -= 1;
        term = *before;
    }
    found.reverse();
    found
}

#[cfg(test)]
mod tests;
