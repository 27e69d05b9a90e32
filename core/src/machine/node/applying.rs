//! The apply loop: decodes committed entries, applies them and replies to the waiting requests.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::{decode, raftpb};
use raft::eraftpb;

use super::backlog::PausedRequest;
use super::repair::lost_state;
use super::snapshots::Restored;
use super::{Node, Phase, measure, versions};
use crate::primitives::error::RequestError;
use crate::primitives::types::{Index, MemberId, Term, Ticket, Time};
use crate::protocol::consensus::{self, JOINT_CONSENSUS_UNSUPPORTED};
use crate::protocol::interface::{Output, Response, StopReason};
use crate::state::apply::kv::ResponseMode;
use crate::state::apply::{ApplyError, ApplyResult, Applying, entry, quota_cost};
use crate::state::member::is_removal_of;
use crate::state::member::version::major_minor;
use crate::store::mvcc::PREFETCHED_KEYS;

impl Node {
    /// Continues with the entries that earlier flushes have left unapplied.
    pub(super) fn apply_backlog(&mut self) {
        if self.backlog.is_stalled() {
            return;
        }
        let (entries, began_at) = self.backlog.begin_flush(self.cx.now);
        self.apply_batch(entries, began_at);
        // Some renewals have waited for the batch. Treat a long wait like a stall of the process.
        let took = self.cx.now.since(began_at);
        let excess = took.saturating_sub(self.cx.config.election_timeout());
        if !self.backlog.is_paused() && !excess.is_zero() {
            self.cx.state.lessor.prolong(excess);
        }
    }

    pub(super) fn apply_committed(&mut self, entries: Vec<eraftpb::Entry>) {
        if self.backlog.is_empty() {
            self.apply_batch(entries, self.cx.now);
        } else {
            self.backlog.push(entries);
        }
    }

    /// Adopts a received snapshot, after Raft has reset its log.
    pub(super) fn restore_snapshot(&mut self) {
        self.enter(Phase::Snapshot);
        assert!(self.backlog.is_empty(), "a snapshot overtook the backlog");
        let cx = &mut self.cx;
        match self.snapshots.restore(cx) {
            Restored::State { is_stale } => {
                cx.proposals.on_snapshot(cx.state.term);
                self.checkpoints.on_installed(cx, is_stale);
            }
            Restored::LogOnly(index) => self.checkpoints.on_log_reset(index),
        }
        self.space.on_files_replaced(cx);
        // The snapshot may have replaced a store that was being compacted.
        self.upkeep.reply_to_finished_compactions(cx);
        self.announcer.on_alarms_changed(cx);
        self.announcer.on_members_changed(cx);
    }

    /// Applies `entries` until the budget is spent, and leaves the rest in the backlog.
    fn apply_batch(&mut self, mut entries: Vec<eraftpb::Entry>, began_at: Time) {
        let Some(last) = entries.last().map(|entry| Index(entry.index)) else {
            return;
        };
        self.cx.metrics.begin_batch(last > self.cx.recovered_last);
        let is_replayed = self.cx.state.index < self.cx.recovered_last;
        for (number, entry) in entries.iter().enumerate() {
            if number.is_multiple_of(PREFETCHED_KEYS) && !is_replayed {
                self.prefetch_keys(&entries[number..]);
            }
            if lost_state::stop_if_forked(&mut self.cx, Index(entry.index), Term(entry.term)) {
                return;
            }
            self.enter_apply(entry);
            self.backlog.begin_entry();
            match self.apply_or_skip(entry) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    let reason = StopReason::CannotApply(error);
                    return self.cx.lifecycle.stop(reason, &mut self.cx.out);
                }
                Poll::Pending => {
                    if let Some(applied) = entries.drain(..number).next_back() {
                        self.report_applied(Index(applied.index));
                    }
                    return self.backlog.pause(entries, began_at);
                }
            }
        }
        self.report_applied(last);
    }

    /// Tells Raft that the entries up to `last` are applied.
    fn report_applied(&mut self, last: Index) {
        // A single-member cluster needs no entry cache, because the cache serves only followers. If
        // a member is added later, the leader reads the entries for it from the WAL.
        let cache_bytes_max = match self.cx.state.membership.members().count() {
            0 | 1 => 0,
            _ => self.cx.config.log_bytes_in_memory_max,
        };
        self.cx.consensus.on_applied(last, cache_bytes_max);
    }

    /// Applies the next committed entry, or skips it if the applied state already includes it.
    ///
    /// Skipping can be necessary after a restart. Replay starts at the WAL's last snapshot record,
    /// but the state is loaded from the checkpoint, which can be newer than that record. A skipped
    /// entry can still update the membership, if the membership lags behind the rest of the state.
    fn apply_or_skip(&mut self, entry: &eraftpb::Entry) -> Poll<Result<(), ApplyError>> {
        let (state, index) = (&mut self.cx.state, Index(entry.index));
        if index <= state.index {
            if index > state.membership_index() {
                self.catch_up_membership(entry)?;
            }
            return Poll::Ready(Ok(()));
        }
        assert_eq!(index, state.index.next(), "gap in the applied entries");
        let previous_index = state.index;
        let previous_term = state.term;
        state.index = index;
        state.term = Term(entry.term);
        state.store.begin_entry(index);
        let polled = self.apply_entry(entry);
        if polled.is_pending() {
            self.cx.state.index = previous_index;
            self.cx.state.term = previous_term;
        } else {
            self.checkpoints.on_entry_applied(entry.data.len());
        }
        polled
    }

    /// Applies only the membership effects of an entry, because the key-value store already
    /// reflects the entry. This happens when the `db` file was written by etcd: etcd can apply an
    /// entry to its store before its WAL records that entry as committed.
    fn catch_up_membership(&mut self, entry: &eraftpb::Entry) -> Result<(), ApplyError> {
        let is_normal = entry.get_entry_type() == eraftpb::EntryType::EntryNormal;
        let data = is_normal.then_some(&entry.data);
        let (index, term) = (Index(entry.index), Term(entry.term));
        self.cx.state.catch_up_membership(index, term, data);
        if !is_normal {
            return self.apply_conf_entry(entry);
        }
        self.announcer.on_members_changed(&mut self.cx);
        Ok(())
    }

    fn apply_v2(&mut self, data: &Bytes) {
        if let Some((member, ticket)) = self.cx.state.apply_v2(data) {
            self.on_member_published(member, ticket);
        }
    }

    fn on_member_published(&mut self, member: MemberId, ticket: Ticket) {
        self.announcer.on_members_changed(&mut self.cx);
        if member == self.cx.config.member {
            self.upkeep.on_published(ticket);
        }
    }

    fn prefetch_keys(&self, upcoming: &[eraftpb::Entry]) {
        if upcoming.len() > 1 {
            let key = |number| entry::first_key(&upcoming.get::<usize>(number)?.data);
            self.cx.state.store.prefetch(&std::array::from_fn(key));
        }
    }

    fn apply_entry(&mut self, entry: &eraftpb::Entry) -> Poll<Result<(), ApplyError>> {
        if entry.get_entry_type() != eraftpb::EntryType::EntryNormal {
            return Poll::Ready(self.apply_conf_entry(entry));
        }
        if entry.data.is_empty() {
            self.leases.on_empty_entry(&mut self.cx, Term(entry.term));
            return Poll::Ready(Ok(()));
        }
        let paused = self.backlog.request.as_ref();
        if let Some(request) = paused.and_then(|it| it.decoded.clone()) {
            return self.apply_request(&request);
        }
        let applied = entry::with_request(&entry.data, |request| self.apply_request(request));
        let applied = applied
            .map_err(|error| entry::apply_error(entry.index, entry::not_a_request(&error)))?;
        applied.unwrap_or_else(|| {
            self.apply_v2(&entry.data);
            Poll::Ready(Ok(()))
        })
    }

    fn apply_conf_entry(&mut self, entry: &eraftpb::Entry) -> Result<(), ApplyError> {
        let index = entry.index;
        let fail = |reason: String| ApplyError { index, reason };
        if !consensus::is_conf_change(entry) {
            return Err(fail(JOINT_CONSENSUS_UNSUPPORTED.into()));
        }
        let change: raftpb::ConfChange = decode(consensus::conf_change_payload(entry))
            .map_err(|error| fail(format!("the entry is not a valid conf change: {error}")))?;
        self.apply_conf_change(change).map_err(fail)
    }

    fn apply_request(&mut self, request: &pb::InternalRaftRequest) -> Poll<Result<(), ApplyError>> {
        let cx = &mut self.cx;
        let ticket = Ticket(request.header.as_ref().map_or(request.id, |it| it.id));
        let had_no_space = cx.state.has_alarm(pb::AlarmType::Nospace);
        self.space.alarm.on_entry(cx, request);
        let mode = if cx.proposals.is_open(ticket) {
            ResponseMode::Wanted
        } else {
            ResponseMode::Unwanted
        };
        if let Some(set) = &request.cluster_version_set {
            versions::check_supported(&cx.state, &set.ver)?;
            if major_minor(&set.ver) < versions::cluster_version(&cx.state) {
                self.checkpoints.version.on_downgrade(cx.state.index);
            }
        }
        let mut paused = match self.backlog.request.take() {
            Some(paused) => *paused,
            None => PausedRequest {
                applying: Applying::new(mode),
                decoded: None,
                started_at: cx.metrics.start_time(),
                was_compacting: cx.state.store.is_compacting(),
            },
        };
        let (quota, budget) = (cx.config.quota_bytes, &mut self.backlog.budget);
        let applying = &mut paused.applying;
        let Poll::Ready(applied) = cx
            .state
            .poll_apply(cx.now, quota, request, applying, budget)?
        else {
            let copy = || Arc::new(request.clone());
            paused.decoded.get_or_insert_with(copy);
            self.backlog.request = Some(Box::new(paused));
            return Poll::Pending;
        };
        let operation = measure::operation(request);
        cx.metrics.applied(paused.started_at, operation, &applied);
        // A replay outruns its compactions, so the store still counts rows that are already gone.
        let may_shrink = mode == ResponseMode::Unwanted && paused.was_compacting;
        if applied == Err(RequestError::NoSpace) {
            self.space.rejected_bytes += quota_cost(request);
            if !had_no_space && !may_shrink {
                self.space.alarm.on_quota_exceeded();
            }
        }
        self.announce_effects(ticket, request);
        let is_physical = request.compaction.is_some_and(|it| it.physical);
        // The response is incomplete. Clients take a timeout to mean that the outcome is unknown.
        let applied = match (mode, paused.applying.mode) {
            (ResponseMode::Wanted, ResponseMode::Unwanted) => Err(RequestError::Timeout),
            _ => applied,
        };
        self.reply_to_proposal(ticket, applied, is_physical);
        Poll::Ready(Ok(()))
    }

    /// Announces the changes that an applied request made to alarms, auth tokens and member
    /// attributes. The announcements go to the node's other components, and to the driver (the
    /// server or simulator that runs this node).
    fn announce_effects(&mut self, ticket: Ticket, request: &pb::InternalRaftRequest) {
        let cx = &mut self.cx;
        if request.alarm.is_some() {
            self.announcer.on_alarms_changed(cx);
        }
        let changes = cx.state.auth.take_token_changes();
        // An applied entry can issue or invalidate auth tokens. Discard these changes if the entry
        // is being replayed from the WAL at startup, because issuing an old token again would
        // extend its lifetime.
        if !cx.is_replaying() {
            cx.out.extend(changes.into_iter().map(Output::Token));
        }
        if let Some(set) = &request.cluster_member_attr_set {
            self.on_member_published(MemberId(set.member_id), ticket);
        }
    }

    fn reply_to_proposal(&mut self, ticket: Ticket, applied: ApplyResult, is_physical: bool) {
        if !self.cx.proposals.close(ticket) {
            return;
        }
        match applied {
            Ok(response) if is_physical && self.cx.state.store.is_compacting() => {
                let revision = self.cx.state.store.compact_revision();
                self.upkeep
                    .reply_after_compaction(revision, ticket, response);
            }
            applied => self.cx.reply(ticket, applied),
        }
    }

    fn apply_conf_change(&mut self, mut change: raftpb::ConfChange) -> Result<(), String> {
        let cx = &mut self.cx;
        let ticket = Ticket(change.id.unwrap_or_default());
        let result = cx.state.membership.apply(&change, cx.config.learners_max);
        if result.is_err() {
            // The change was rejected, but raft-rs must still see it complete. Substitute a change
            // for member ID 0, which raft-rs treats as a no-op.
            let kind = raftpb::ConfChangeType::ConfChangeAddNode;
            change = raftpb::ConfChange::new(0, kind, 0, Bytes::new());
        }
        let conf_state = cx.consensus.apply_conf_change(&change);
        assert_eq!(
            conf_state.map_err(|error| error.to_string())?,
            cx.state.membership.conf_state(),
            "Raft's voters and learners (left) differ from the stored membership (right)"
        );
        self.announcer.on_members_changed(cx);
        self.reconfiguration.on_change_applied(cx);
        if cx.proposals.close(ticket) {
            let members = self.announcer.lists().members.to_vec();
            cx.reply(ticket, result.map(|()| Response::Members(members)));
        }
        if is_removal_of(&change, cx.config.member) {
            cx.lifecycle.on_removed(cx.now);
        }
        Ok(())
    }
}
