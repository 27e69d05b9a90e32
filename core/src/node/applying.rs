//! The apply loop: decodes committed entries, applies them and replies to the waiting requests.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::{decode, raftpb};
use raft::eraftpb;

use super::{Node, measure};
use crate::apply::kv::ResponseMode;
use crate::apply::{ApplyError, ApplyResult, entry};
use crate::boundary::{Output, Response};
use crate::consensus;
use crate::error::RequestError;
use crate::mvcc::{BackingFile, PREFETCHED_KEYS};
use crate::types::{Index, MemberId, Term, Ticket};

impl Node {
    pub(super) fn apply_committed(&mut self, entries: Vec<eraftpb::Entry>) {
        let Some(last) = entries.last().map(|entry| Index(entry.index)) else {
            return;
        };
        self.metrics.begin_batch(last > self.recovered_last);
        // Entries replayed at startup point into memory-mapped WAL segments.
        let is_replayed = self.state.index < self.recovered_last;
        let source = is_replayed.then(|| BackingFile::new("member/wal", None));
        self.state.store.set_backing_file(source);
        for (number, entry) in entries.iter().enumerate() {
            if number.is_multiple_of(PREFETCHED_KEYS) && !is_replayed {
                self.prefetch_keys(&entries[number..]);
            }
            // The checkpoint may be ahead of the WAL's snapshot record, so skip entries that it
            // contains.
            if entry.index <= self.state.index.0 {
                if entry.index > self.state.membership_index().0
                    && let Err(error) = self.catch_up_membership(entry)
                {
                    return self.stop(error.to_string());
                }
                continue;
            }
            assert_eq!(
                entry.index,
                self.state.index.0 + 1,
                "entries are applied in order, without gaps"
            );
            self.state.index = Index(entry.index);
            self.state.term = Term(entry.term);
            self.state.store.begin_entry(self.state.index);
            let bytes = entry.data.len() as u64 + 64;
            self.checkpoints.bytes_since = self.checkpoints.bytes_since.saturating_add(bytes);
            if let Err(error) = self.apply_entry(entry) {
                return self.stop(error.to_string());
            }
        }
        // A sole member has no followers to cache entries for. A new member catches up from the
        // WAL.
        let is_alone = self.state.membership.members().count() <= 1;
        let window_bytes_max = if is_alone {
            0
        } else {
            self.config.log_bytes_in_memory_max
        };
        self.consensus.on_applied(last, window_bytes_max);
    }

    /// Applies an entry to the membership only: etcd had applied it to the store before its WAL
    /// recorded it as committed.
    fn catch_up_membership(&mut self, entry: &eraftpb::Entry) -> Result<(), ApplyError> {
        let is_normal = entry.get_entry_type() == eraftpb::EntryType::EntryNormal;
        let data = is_normal.then_some(&entry.data);
        self.state
            .catch_up_membership(Index(entry.index), Term(entry.term), data);
        if !is_normal {
            return self.apply_entry(entry);
        }
        self.announce_peers();
        Ok(())
    }

    fn apply_v2(&mut self, data: &bytes::Bytes) {
        if let Some(member) = self.state.apply_v2(data) {
            self.announce_peers();
            // A replayed entry was written by etcd, and may list different client URLs than this
            // process has.
            let is_new = self.state.index > self.recovered_last;
            self.upkeep.is_published |= is_new && member == self.config.member;
        }
    }

    fn prefetch_keys(&self, upcoming: &[eraftpb::Entry]) {
        if upcoming.len() > 1 {
            let key = |number| entry::first_key(&upcoming.get::<usize>(number)?.data);
            self.state.store.prefetch(&std::array::from_fn(key));
        }
    }

    fn apply_entry(&mut self, entry: &eraftpb::Entry) -> Result<(), ApplyError> {
        let index = entry.index;
        let fail = |reason: String| ApplyError { index, reason };
        match entry.get_entry_type() {
            eraftpb::EntryType::EntryNormal if entry.data.is_empty() => {
                self.on_empty_entry(Term(entry.term));
                Ok(())
            }
            eraftpb::EntryType::EntryNormal => {
                let applied =
                    entry::with_request(&entry.data, |request| self.apply_request(request));
                let applied = applied
                    .map_err(|error| entry::apply_error(index, entry::not_a_request(&error)))?;
                applied.unwrap_or_else(|| {
                    self.apply_v2(&entry.data);
                    Ok(())
                })
            }
            eraftpb::EntryType::EntryConfChange => {
                let change: raftpb::ConfChange = decode(consensus::conf_change_payload(entry))
                    .map_err(|error| {
                        fail(format!("the entry is not a valid conf change: {error}"))
                    })?;
                self.apply_conf_change(change).map_err(fail)
            }
            eraftpb::EntryType::EntryConfChangeV2 => Err(fail(
                "the entry is a ConfChangeV2 (joint consensus), which etcd does not use".into(),
            )),
        }
    }

    /// Starts lease expiration on a new leader. The first empty entry of a term is the leader's
    /// no-op, so all earlier terms are applied by then. Later empty entries replace conf changes
    /// that raft-rs rejected. They are ignored, because restarting the lease timers again would
    /// revive expired leases.
    fn on_empty_entry(&mut self, term: Term) {
        let is_leader = self.consensus.is_leader() && self.consensus.term() == term;
        if is_leader && self.leadership.lessor_promoted_term != Some(term) {
            self.leadership.lessor_promoted_term = Some(term);
            let extend = self.config.tick * self.config.election_ticks;
            self.state.lessor.promote(self.now, extend);
        }
    }

    fn apply_request(&mut self, request: &pb::InternalRaftRequest) -> Result<(), ApplyError> {
        let ticket = Ticket(
            request
                .header
                .as_ref()
                .map_or(request.id, |header| header.id),
        );
        let had_no_space = self.state.has_alarm(pb::AlarmType::Nospace);
        let response_mode = if self.proposals.is_open(ticket) {
            ResponseMode::Wanted
        } else {
            ResponseMode::Unwanted
        };
        if let Some(set) = &request.cluster_version_set {
            self.on_cluster_version(&set.ver)?;
        }
        let started_at = self.metrics.start_time();
        let quota_bytes = self.config.quota_bytes;
        let applied = self
            .state
            .apply(self.now, quota_bytes, request, response_mode)?;
        self.metrics
            .applied(started_at, measure::operation(request), &applied);
        if applied == Err(RequestError::NoSpace) && !had_no_space {
            self.upkeep.wants_no_space_alarm = true;
        }
        if request.alarm.is_some() {
            self.refresh_alarms();
            // The active alarm covers all earlier rejections. A leftover request would raise it
            // again after an operator has freed space and disarmed it.
            if self.state.has_alarm(pb::AlarmType::Nospace) {
                self.upkeep.wants_no_space_alarm = false;
            }
        }
        self.announce_tokens();
        if let Some(set) = &request.cluster_member_attr_set {
            self.announce_peers();
            self.upkeep.is_published |= MemberId(set.member_id) == self.config.member;
        }
        let physical = request
            .compaction
            .is_some_and(|compaction| compaction.physical);
        self.reply_to_proposal(ticket, applied, physical);
        Ok(())
    }

    /// Emits auth token changes, except during WAL replay, where a restart would extend the
    /// lifetime of old tokens.
    fn announce_tokens(&mut self) {
        let changes = self.state.auth.take_token_changes();
        if self.state.index > self.recovered_last {
            self.out.extend(changes.into_iter().map(Output::Token));
        }
    }

    fn reply_to_proposal(&mut self, ticket: Ticket, applied: ApplyResult, physical: bool) {
        if !self.proposals.close(ticket) {
            return;
        }
        match applied {
            // The compaction is applied, so it must not time out, however long removing its rows
            // takes.
            Ok(response) if physical && self.state.store.is_compacting() => {
                self.compactions.push((ticket, response))
            }
            applied => self.reply(ticket, applied),
        }
    }

    /// Replies to the physical compactions that were waiting for their rows to be removed.
    pub(super) fn reply_to_compactions(&mut self) {
        for (ticket, response) in std::mem::take(&mut self.compactions) {
            self.reply(ticket, Ok(response));
        }
    }

    fn apply_conf_change(&mut self, mut change: raftpb::ConfChange) -> Result<(), String> {
        let ticket = Ticket(change.id.unwrap_or_default());
        let removes_self = change.kind() == Ok(raftpb::ConfChangeType::ConfChangeRemoveNode)
            && change.node_id == self.config.member.0;
        let result = self
            .state
            .membership
            .apply(&change, self.config.learners_max);
        if result.is_err() {
            // Raft must still see the change complete. A change for member 0 is a no-op.
            change = raftpb::ConfChange::new(
                0,
                raftpb::ConfChangeType::ConfChangeAddNode,
                0,
                bytes::Bytes::new(),
            );
        }
        let conf_state = self
            .consensus
            .apply_conf_change(&change)
            .map_err(|error| error.to_string())?;
        assert_eq!(
            conf_state,
            self.state.membership.conf_state(),
            "Raft's voters and learners (left) differ from the stored membership (right)"
        );
        self.announce_peers();
        self.active_since
            .retain(|member, _| self.state.membership.member(*member).is_some());
        if self.proposals.close(ticket) {
            let members = result
                .clone()
                .map(|()| Response::Members(self.members.to_vec()));
            self.reply(ticket, members);
        }
        if removes_self && result.is_ok() {
            self.schedule_exit();
        }
        Ok(())
    }
}
