//! The queue of linearizable reads, which are batched into ReadIndex rounds.
//!
//! Every read leaves the queue exactly once: either it is released to be served, or it times out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::nanos;
use crate::bugs::failpoint;
use crate::primitives::types::{Index, Term, Ticket, Time};
use crate::protocol::consensus::Consensus;
use crate::protocol::interface::{Config, RequestIds};

/// Returns the timeout after which a ReadIndex round is retried: etcd's 500 ms, unless one lost
/// message would then delay reads for longer than a failover.
fn round_retry(config: &Config) -> Duration {
    Duration::from_millis(500).min(config.election_timeout())
}

/// The kind of operation that is waiting for a ReadIndex. The operation resumes once this member
/// has applied the Raft log up to the read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A client's linearizable read.
    Read,
    /// A lease renewal.
    Renewal,
    /// The leader's periodic corruption check of all data.
    CorruptionCheck,
    /// A read-only lease request, or the promotion of a learner.
    Query,
    /// A rejoining learner's measurement of its lag.
    Promotion,
}

/// An operation that waits for ReadIndex to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingRead {
    pub(super) ticket: Ticket,
    pub(super) purpose: ReadPurpose,
    arrived_at: Time,
}

/// The maximum number of ReadIndex rounds that can await a quorum's confirmation. If the limit is
/// exceeded, the oldest round is abandoned, and its reads move to the second-oldest round.
const ROUNDS_MAX: usize = 32;

/// A batch ("round") of linearizable reads that share one ReadIndex request. `context` uniquely
/// identifies that request. The round holds the reads that arrived between the start of the
/// previous round and its own start.
#[derive(Debug)]
pub(crate) struct ReadRound {
    pub(crate) context: [u8; 8],
    pub(crate) started_at: Time,
    /// The term in which the round started. A round from an earlier term will get no response.
    pub(crate) term: Term,
    reads: VecDeque<PendingRead>,
}

/// Batches linearizable reads into rounds. Each round sends one ReadIndex request to Raft.
///
/// A read that arrives during a round waits for the next round, because the round in progress could
/// return a read index that is too old for that read. If a round gets no response in time, another
/// round is started. A late response to the first round is still accepted, so reads succeed on
/// high-latency links.
///
/// Every list of reads is in arrival order, so the reads that have timed out are at its front.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: VecDeque<PendingRead>,
    /// The ReadIndex rounds that a quorum has not confirmed yet, oldest first.
    rounds: VecDeque<ReadRound>,
    confirmed: Confirmed,
}

/// The reads that wait only for their read index to be applied, in groups that share that index.
/// During a long apply there can be as many groups as reads, so no frequent operation scans them.
#[derive(Debug, Default)]
struct Confirmed {
    /// No group is empty.
    groups: BTreeMap<GroupId, VecDeque<PendingRead>>,
    /// The groups, ordered by the arrival time of their oldest read.
    by_age: BTreeSet<(Time, GroupId)>,
    read_count: usize,
    next_sequence: u64,
}

/// Identifies a group of confirmed reads. Groups sort by read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupId {
    index: Index,
    /// The order of confirmation, which is also the order in which groups are returned.
    sequence: u64,
}

impl Reads {
    pub(super) fn enqueue(&mut self, arrived_at: Time, ticket: Ticket, purpose: ReadPurpose) {
        self.arrived.push_back(PendingRead {
            ticket,
            purpose,
            arrived_at,
        });
    }

    /// Queues a request that needs no ReadIndex round, such as a learner promotion. The request
    /// waits only until the entry at index `committed` has been applied.
    pub(super) fn await_applied(&mut self, arrived_at: Time, ticket: Ticket, committed: Index) {
        let read = PendingRead {
            ticket,
            purpose: ReadPurpose::Query,
            arrived_at,
        };
        self.confirmed.push(committed, [read].into());
    }

    pub(super) fn open_count(&self) -> usize {
        let in_rounds = self.rounds.iter().map(|round| round.reads.len());
        self.arrived.len() + in_rounds.sum::<usize>() + self.confirmed.read_count
    }

    /// Sends one ReadIndex request on behalf of all waiting reads, if such a request is due. Each
    /// of these requests is called a round.
    pub(super) fn begin_when_due(
        &mut self,
        now: Time,
        config: &Config,
        consensus: &mut Consensus,
        ids: &mut RequestIds,
    ) {
        let retry_cutoff = now.0.checked_sub(nanos(round_retry(config))).map(Time);
        let term = consensus.term();
        if self.may_begin(retry_cutoff, term) && consensus.can_confirm_reads() {
            consensus.read_index(self.begin(now, term, ids).to_vec());
        }
    }

    /// Returns the time at which the newest unconfirmed ReadIndex request must be retried. Returns
    /// `Time::NEVER` if no request is unconfirmed, or if Raft is currently unable to confirm reads.
    pub(super) fn deadline(&self, config: &Config, consensus: &Consensus) -> Time {
        match self.rounds.back() {
            Some(newest) if consensus.can_confirm_reads() => {
                newest.started_at.after(round_retry(config))
            }
            _ => Time::NEVER,
        }
    }

    /// Returns whether to send a new ReadIndex request (a round). If no round is pending, returns
    /// `true` as soon as any read is waiting.
    ///
    /// Otherwise, a new round would be a retry. Returns `true` if the newest pending round started
    /// at or before `retry_cutoff`, or started in a term other than `term`.
    fn may_begin(&self, retry_cutoff: Option<Time>, term: Term) -> bool {
        match self.rounds.back() {
            None => !self.arrived.is_empty(),
            Some(newest) => {
                newest.term != term || retry_cutoff.is_some_and(|last| newest.started_at <= last)
            }
        }
    }

    /// Starts a new round: one ReadIndex request on behalf of all waiting reads. Returns the ID to
    /// send as that request's Raft context. IDs are never reused.
    fn begin(&mut self, now: Time, term: Term, ids: &mut RequestIds) -> [u8; 8] {
        failpoint!(return hook node::retry_with_old_context(self.rounds.back_mut(), now, term));
        let context = ids.take().to_be_bytes();
        self.rounds.push_back(ReadRound {
            context,
            started_at: now,
            term,
            reads: std::mem::take(&mut self.arrived),
        });
        if self.rounds.len() > ROUNDS_MAX {
            let mut oldest = self.rounds.pop_front().expect("a round was just added");
            oldest.reads.append(&mut self.rounds[0].reads);
            self.rounds[0].reads = oldest.reads;
        }
        context
    }

    /// Handles a ReadIndex response. A round is one ReadIndex request, shared by a batch of reads.
    /// The round identified by `context` and all earlier rounds get `index` as their read index.
    /// Does nothing if that round was abandoned or already has a read index.
    ///
    /// Returns the lease renewals among the reads. They leave the queue now, because they need not
    /// wait for every entry up to `index`.
    pub(super) fn confirm(&mut self, context: &[u8], index: Index) -> Vec<Ticket> {
        let mut renewals = Vec::new();
        if let Some(position) = self.rounds.iter().position(|it| it.context == context) {
            let rounds = self.rounds.drain(..=position);
            let mut reads: VecDeque<_> = rounds.flat_map(|round| round.reads).collect();
            reads.retain(|read| {
                let is_renewal = read.purpose == ReadPurpose::Renewal;
                renewals.extend(is_renewal.then_some(read.ticket));
                !is_renewal
            });
            self.confirmed.push(index, reads);
        }
        renewals
    }

    /// Removes and returns the confirmed reads whose read index is at most `applied`.
    pub(super) fn release(&mut self, applied: Index) -> Vec<PendingRead> {
        self.confirmed.release(applied)
    }

    /// Removes the reads with the request IDs in `tickets`. The caller has already replied to those
    /// requests.
    pub(super) fn remove(&mut self, tickets: &BTreeSet<Ticket>) {
        if tickets.is_empty() {
            return;
        }
        let is_kept = |read: &PendingRead| {
            #[cfg(test)]
            tests::count_step();
            !tickets.contains(&read.ticket)
        };
        // While there is no leader, each `LeaseLeases` request is removed right after it arrives.
        // Search from the newest read, so that this case does not scan the whole queue.
        let mut missing = tickets.len();
        let first = self.arrived.iter().rposition(|read| {
            missing -= usize::from(!is_kept(read));
            missing == 0
        });
        let newest = self.arrived.split_off(first.unwrap_or(0));
        self.arrived.extend(newest.into_iter().filter(is_kept));
        if first.is_none() {
            for round in &mut self.rounds {
                round.reads.retain(is_kept);
            }
            self.confirmed.retain(is_kept);
        }
        self.forget_empty_rounds();
    }

    /// Removes and returns the reads that arrived at or before `cutoff`.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<PendingRead> {
        let mut expired = Vec::new();
        move_expired(&mut self.arrived, cutoff, &mut expired);
        for round in &mut self.rounds {
            move_expired(&mut round.reads, cutoff, &mut expired);
        }
        self.confirmed.expire(cutoff, &mut expired);
        if !expired.is_empty() {
            self.forget_empty_rounds();
        }
        expired
    }

    /// Forgets the outstanding ReadIndex requests if no read is waiting for them, so that they are
    /// not retried.
    fn forget_empty_rounds(&mut self) {
        if self.rounds.iter().all(|round| round.reads.is_empty()) {
            self.rounds.clear();
        }
    }

    fn lists(&self) -> impl Iterator<Item = &VecDeque<PendingRead>> {
        let rounds = self.rounds.iter().map(|round| &round.reads);
        rounds
            .chain([&self.arrived])
            .chain(self.confirmed.groups.values())
    }

    /// Returns the sorted tickets of the reads with this purpose.
    pub(super) fn tickets(&self, purpose: ReadPurpose) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        if self.open_count() > 0 {
            tickets.extend(
                self.lists()
                    .flatten()
                    .filter(|it| it.purpose == purpose)
                    .map(|it| it.ticket),
            );
            tickets.sort_unstable();
        }
        tickets
    }

    /// `servable` is the index up to which confirmed reads must have been released.
    pub(super) fn check(
        &self,
        consensus: &Consensus,
        servable: Option<Index>,
        is_overdue: impl Fn(Time) -> bool,
    ) {
        let mut count = 0;
        for reads in self.lists() {
            count += reads.len();
            assert!(
                reads.iter().is_sorted_by_key(|it| it.arrived_at),
                "reads_are_in_arrival_order"
            );
            assert!(
                reads.front().is_none_or(|it| !is_overdue(it.arrived_at)),
                "reads_expire"
            );
        }
        assert_eq!(self.open_count(), count, "reads_are_counted");
        assert!(self.rounds.len() <= ROUNDS_MAX, "read_rounds_are_bounded");
        for round in &self.rounds {
            assert!(
                round
                    .reads
                    .back()
                    .is_none_or(|it| it.arrived_at <= round.started_at),
                "round_starts_after_its_reads"
            );
        }
        if count > self.confirmed.read_count && consensus.can_confirm_reads() {
            assert_eq!(
                self.rounds.back().map(|it| it.term),
                Some(consensus.term()),
                "unconfirmed_reads_have_a_round"
            );
        }
        let Confirmed { groups, by_age, .. } = &self.confirmed;
        assert_eq!(
            groups.len(),
            by_age.len(),
            "read_deadlines_belong_to_groups"
        );
        for (id, reads) in groups {
            assert!(
                by_age.contains(&(reads[0].arrived_at, *id)),
                "confirmed_read_has_a_deadline"
            );
            assert!(Some(id.index) > servable, "applied_reads_are_released");
        }
    }
}

impl Confirmed {
    fn push(&mut self, index: Index, reads: VecDeque<PendingRead>) {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.insert(GroupId { index, sequence }, reads);
    }

    fn release(&mut self, applied: Index) -> Vec<PendingRead> {
        let ids = self.groups.keys().copied();
        let due = in_confirmation_order(ids.take_while(|id| id.index <= applied));
        due.into_iter().flat_map(|id| self.take(id)).collect()
    }

    fn expire(&mut self, cutoff: Time, expired: &mut Vec<PendingRead>) {
        let due = self.by_age.iter().take_while(|(at, _)| *at <= cutoff);
        for id in in_confirmation_order(due.map(|(_, id)| *id)) {
            let mut reads = self.take(id);
            move_expired(&mut reads, cutoff, expired);
            self.insert(id, reads);
        }
    }

    fn retain(&mut self, is_kept: impl Fn(&PendingRead) -> bool) {
        for id in self.groups.keys().copied().collect::<Vec<_>>() {
            let mut reads = self.take(id);
            reads.retain(&is_kept);
            self.insert(id, reads);
        }
    }

    fn insert(&mut self, id: GroupId, reads: VecDeque<PendingRead>) {
        if let Some(oldest) = reads.front() {
            self.by_age.insert((oldest.arrived_at, id));
            self.read_count += reads.len();
            self.groups.insert(id, reads);
        }
    }

    fn take(&mut self, id: GroupId) -> VecDeque<PendingRead> {
        #[cfg(test)]
        tests::count_step();
        let reads = self.groups.remove(&id).expect("the group exists");
        self.by_age.remove(&(reads[0].arrived_at, id));
        self.read_count -= reads.len();
        reads
    }
}

fn in_confirmation_order(ids: impl Iterator<Item = GroupId>) -> Vec<GroupId> {
    let mut ids: Vec<_> = ids.collect();
    ids.sort_unstable_by_key(|id| id.sequence);
    ids
}

/// Moves the reads that arrived at or before `cutoff` from the front of `reads` to `expired`.
fn move_expired(reads: &mut VecDeque<PendingRead>, cutoff: Time, expired: &mut Vec<PendingRead>) {
    let is_due = |read: &&PendingRead| {
        #[cfg(test)]
        tests::count_step();
        read.arrived_at <= cutoff
    };
    let due = reads.iter().take_while(is_due).count();
    expired.extend(reads.drain(..due));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::primitives::types::MemberId;

    thread_local! {
        static STEPS: Cell<u64> = const { Cell::new(0) };
    }

    /// Records a visit to one read or one group of reads.
    pub(super) fn count_step() {
        STEPS.set(STEPS.get() + 1);
    }

    fn fixture() -> (Reads, RequestIds) {
        (Reads::default(), RequestIds::new(MemberId(1), 0, 0, 1))
    }

    fn released(reads: &mut Reads, applied: Index) -> Vec<Ticket> {
        let released = reads.release(applied).into_iter();
        released.map(|read| read.ticket).collect()
    }

    #[test]
    fn read_never_joins_a_round_that_started_before_it() {
        let (mut reads, mut ids) = fixture();
        reads.enqueue(Time(1), Ticket(1), ReadPurpose::Read);
        let first = reads.begin(Time(1), Term(1), &mut ids);
        reads.enqueue(Time(2), Ticket(2), ReadPurpose::Read);
        assert!(!reads.may_begin(None, Term(1)));
        reads.confirm(&first, Index(5));
        assert_eq!(released(&mut reads, Index(4)), []);
        assert_eq!(released(&mut reads, Index(5)), [Ticket(1)]);
        assert!(reads.may_begin(None, Term(1)));
    }

    #[test]
    fn late_confirmation_releases_reads_that_preceded_its_round() {
        let (mut reads, mut ids) = fixture();
        let [first, second, third] = [1, 2, 3].map(|time| {
            reads.enqueue(Time(time), Ticket(time), ReadPurpose::Read);
            let newest_is_old = reads.may_begin(Some(Time(time - 1)), Term(1));
            assert!(newest_is_old);
            reads.begin(Time(time), Term(1), &mut ids)
        });
        reads.confirm(&first, Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
        reads.confirm(&third, Index(3));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(2), Ticket(3)]);
        reads.confirm(&second, Index(2));
        assert_eq!(released(&mut reads, Index(9)), []);
        assert_eq!(reads.open_count(), 0);
    }

    #[test]
    fn unconfirmed_rounds_are_bounded() {
        let (mut reads, mut ids) = fixture();
        reads.enqueue(Time(0), Ticket(1), ReadPurpose::Read);
        let begin = |round| reads.begin(Time(round), Term(1), &mut ids);
        let contexts: Vec<_> = (0..100).map(begin).collect();
        assert_eq!(reads.rounds.len(), ROUNDS_MAX);
        reads.confirm(&contexts[0], Index(1));
        assert_eq!(released(&mut reads, Index(9)), []);
        reads.confirm(&contexts[99], Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
    }

    #[test]
    fn waiting_reads_are_not_scanned() {
        const COUNT: u64 = 500;
        let (mut reads, mut ids) = fixture();
        for at in 0..COUNT {
            reads.enqueue(Time(at), Ticket(at), ReadPurpose::Read);
            let round = reads.begin(Time(at), Term(1), &mut ids);
            reads.confirm(&round, Index(at + 1));
        }
        for at in COUNT..2 * COUNT {
            reads.enqueue(Time(at), Ticket(at), ReadPurpose::Read);
        }
        STEPS.set(0);
        for at in (0..COUNT).step_by(2) {
            assert_eq!(reads.open_count() as u64, 2 * COUNT - at);
            assert_eq!(reads.expire(Time(at)).len(), 1);
            assert_eq!(released(&mut reads, Index(at + 2)), [Ticket(at + 1)]);
            reads.enqueue(Time(2 * COUNT), Ticket(2 * COUNT), ReadPurpose::Query);
            reads.remove(&[Ticket(2 * COUNT)].into());
        }
        assert!(STEPS.get() <= 4 * COUNT, "{} steps", STEPS.get());
    }

    #[test]
    fn groups_leave_by_index_or_age_in_any_order_of_confirmation() {
        let (mut reads, mut ids) = fixture();
        for at in 1..=4 {
            reads.enqueue(Time(at), Ticket(at), ReadPurpose::Read);
        }
        let round = reads.begin(Time(4), Term(1), &mut ids);
        reads.await_applied(Time(5), Ticket(5), Index(9));
        reads.await_applied(Time(6), Ticket(6), Index(7));
        reads.confirm(&round, Index(8));
        reads.remove(&[Ticket(1)].into());
        assert_eq!(reads.expire(Time(1)), []);
        assert_eq!(reads.expire(Time(2))[0].ticket, Ticket(2));
        assert_eq!(released(&mut reads, Index(7)), [Ticket(6)]);
        assert_eq!(released(&mut reads, Index(9)), [5, 3, 4].map(Ticket));
        assert_eq!((reads.open_count(), reads.expire(Time(9))), (0, vec![]));
    }
}
