//! Checks of the storage quota and the NOSPACE alarm.

use quorate_core::primitives::types::MemberId;
use quorate_core::store::mvcc::View;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::Checkers;
use crate::engine::check::client::{Condition, Contract, Failure, Scope};
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::quota::{self, QuotaUsage};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{show, state};
use crate::engine::world::machine::{PendingRequest, Process};

/// A constant for estimating database growth: applying an entry adds at most
/// `2 * payload size + ROW_BYTES_MAX` bytes.
const ROW_BYTES_MAX: u64 = 4096;

/// The time in which a member that has recovered ends its alarm, including one lost proposal.
const ALARM_END_NS: u64 = 3_000_000_000;

impl Checkers {
    /// Checks that a successful write was allowed by the quota.
    pub(crate) fn check_write_within_quota(
        &mut self,
        process: &Process,
        pending: &PendingRequest,
        request: &pb::InternalRaftRequest,
    ) -> Checked {
        let member = process.member;
        if !self.setup.has_quota() || self.is_quota_bypassed {
            return Ok(());
        }
        let before = process.size_before_step;
        let usage = QuotaUsage {
            quota_bytes: self.setup.quota_bytes() as u64,
            came_bytes: pending.size_bytes,
            applied_bytes: (!before.may_have_shrunk).then_some(before.least_bytes),
        };
        quota::check_success(&mut self.facts, member, request, usage)
    }

    /// Handles a write that returned a no-space error. Such a write can still have been applied.
    /// Returns whether it was, and if so, checks that the member could have been over its quota at
    /// that moment.
    pub(crate) fn check_no_space_error(
        &mut self,
        now_ns: u64,
        process: &Process,
        id: u64,
        request: &pb::InternalRaftRequest,
    ) -> Checked<bool> {
        let member = process.member;
        let indexes = self.ledger.indexes_of(id);
        let was_applied = |index: &u64| {
            let committed = self.ledger.get(*index).expect("the index is committed");
            matches!(&committed.applied, Some((_, Ok(_))))
        };
        if !self.setup.has_quota() || !indexes.iter().any(was_applied) {
            return Ok(false);
        }
        let first = process.applied_before + 1;
        let last = self.raft.position(member).applied;
        // The database can grow and then shrink while the member processes one batch of inputs, so
        // the checker cannot observe the peak size. Compute an upper bound on the peak from the
        // entries that the member applied during that batch.
        let applied = (first..=last).filter_map(|index| self.ledger.get(index));
        let added: u64 = applied
            .map(|it| 2 * it.entry.payload().len() as u64 + ROW_BYTES_MAX)
            .sum();
        let size_bytes = process.node.size_bytes();
        let peak = process.size_before_step.bytes.max(size_bytes) + added;
        let quota = self.setup.quota_bytes() as u64;
        quota::check_no_space(&mut self.facts, member, request, peak, quota)?;
        self.contract
            .hold(Condition::Quota, Scope::Cluster, now_ns..=now_ns);
        let later = indexes.iter().max().map_or(last, |it| *it)..=self.ledger.last();
        self.count("write applied but reported as over quota");
        // A lagging member owes no alarm if a later entry has already raised one.
        let raises = |it: pb::AlarmRequest| {
            it.action == AlarmAction::Activate as i32 && it.alarm == pb::AlarmType::Nospace as i32
        };
        let mut later = later
            .filter_map(|it| self.ledger.get(it))
            .filter(|it| it.applied.is_some());
        if !self.has_no_space() && !later.any(|it| it.request().alarm.is_some_and(raises)) {
            self.owes_alarm.insert(member);
        }
        Ok(true)
    }

    /// Checks a lower bound on the database size that `member` reports. The bound is the size of an
    /// empty database plus the size of the member's current keys and values. Does nothing if the
    /// run does not test the storage quota.
    pub(crate) fn check_reported_size(&mut self, member: MemberId, view: &View) -> Checked {
        let Some(free_bytes) = self.setup.options.quota_room_bytes else {
            return Ok(());
        };
        let held = view.range(&state::everything());
        let kvs = held.expect("the current revision can be read").kvs;
        let empty_bytes = self.setup.quota_bytes() as u64 - free_bytes;
        let sizes = (view.size_bytes(), empty_bytes);
        quota::check_size(&mut self.facts, member, sizes, &kvs).shows(Symptom::UnderestimatedSize)
    }

    /// Lets each shortage explain NOSPACE until its member has been able to end the alarm.
    pub(crate) fn prolong_shortages(&mut self, now_ns: u64) {
        let until_ns = now_ns + ALARM_END_NS + 3 * self.setup.election_ns();
        let members = self.raft.history.last();
        for (member, (_, end_ns)) in self.shortages.iter_mut().filter(|it| it.1.1 >= now_ns) {
            // The leader ends the alarm of a removed member.
            let is_out = |it: &MemberId| is_out(&self.contract, *it, now_ns);
            if is_out(member) && members.contains(*member) || members.voters.iter().all(is_out) {
                *end_ns = until_ns;
            }
        }
    }

    pub(crate) fn on_shortage(&mut self, now_ns: u64, member: MemberId, condition: Condition) {
        self.contract
            .hold(condition, Scope::Member(member.0), now_ns..=now_ns);
        self.shortages.insert(
            member,
            (condition, now_ns + ALARM_END_NS + self.setup.election_ns()),
        );
    }

    /// Returns a condition whose NOSPACE alarm may have lasted until `at_ns`.
    pub(crate) fn cause_of_alarm(&self, at_ns: u64) -> Option<Condition> {
        let shortage = self
            .shortages
            .values()
            .find(|it| it.1 >= at_ns)
            .map(|it| it.0);
        shortage.or((!self.quota_alarms.is_empty()).then_some(Condition::Quota))
    }

    /// Checks that a committed NOSPACE alarm has a cause, and that no member clears an operator's.
    pub(crate) fn check_no_space_alarm(
        &mut self,
        now_ns: u64,
        request: &pb::InternalRaftRequest,
        alarm: &pb::AlarmRequest,
    ) -> Checked {
        let (member, name) = (
            MemberId(alarm.member_id),
            show::member(MemberId(alarm.member_id)),
        );
        // A peer with an outage can hold the proposal until long after the shortage.
        let is_out = |it: &MemberId| is_out(&self.contract, *it, now_ns);
        if let Some(&(condition, end_ns)) = self.shortages.get(&member)
            && alarm.action() == AlarmAction::Activate
            && end_ns < now_ns
            && request.id != 0
            && self.raft.history.last().voters.iter().any(is_out)
        {
            self.on_shortage(now_ns, member, condition);
        }
        let is_short = self.shortages.get(&member).is_some_and(|it| it.1 >= now_ns);
        if alarm.action() == AlarmAction::Activate {
            // Only the alarm for a shortage repeats its ID outside of the header.
            let is_for_quota = request.id == 0 && self.setup.has_quota();
            if is_for_quota {
                // A member may already have proposed the end of its own alarm.
                self.quota_alarms.entry(member).or_insert(!is_short);
            }
            self.owes_alarm.clear();
            self.count("alarm: NOSPACE");
            return self
                .facts
                .check(Symptom::AlarmWithoutQuota, is_for_quota || is_short, || {
                    format!("NOSPACE was raised for {name}, which has no quota and no shortage")
                });
        }
        if alarm.action() == AlarmAction::Deactivate
            && let Some(must_stay) = self.quota_alarms.remove(&member)
        {
            self.contract
                .hold(Condition::Quota, Scope::Cluster, now_ns..=now_ns);
            let is_by_client = request
                .header
                .as_ref()
                .is_some_and(|it| it.id.is_multiple_of(2));
            let is_allowed = is_by_client || !must_stay || self.is_removed(member);
            self.facts
                .check(Symptom::AlarmClearedByMember, is_allowed, || {
                    format!("the quota alarm of {name} ended, but no operator disarmed it")
                })?;
        }
        Ok(())
    }

    /// Returns a member that must still raise the NOSPACE alarm, because it applied a write that
    /// exceeded its storage quota. The run cannot end while such a member exists.
    pub(crate) fn owes_alarm(&self) -> Option<MemberId> {
        self.owes_alarm.first().copied()
    }

    /// Returns whether a NOSPACE alarm is active once all committed entries have been applied.
    pub(crate) fn has_no_space(&self) -> bool {
        self.ledger.model().has_alarm(pb::AlarmType::Nospace)
    }
}

fn is_out(contract: &Contract, member: MemberId, now_ns: u64) -> bool {
    let cause = contract.explain(Failure::Unavailable, None, member.0, now_ns..=now_ns);
    cause.is_some()
}
