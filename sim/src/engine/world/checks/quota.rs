//! Checks of the storage quota and the NOSPACE alarm.

use quorate_core::mvcc::View;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::Checkers;
use crate::check::outcome::{Checked, Diagnose};
use crate::check::quota::{self, QuotaUsage};
use crate::check::symptoms::Symptom;
use crate::check::{show, state};
use crate::engine::world::machine::{Machines, PendingRequest, Process};

/// A constant for estimating database growth: applying an entry adds at most
/// `2 * payload size + ROW_BYTES_MAX` bytes.
const ROW_BYTES_MAX: u64 = 4096;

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
        Ok(quota::check_success(
            &mut self.facts,
            member,
            request,
            usage,
        )?)
    }

    /// Handles a write that returned a no-space error. Such a write can still have been applied.
    /// Returns whether it was, and if so, checks that the member could have been over its quota at
    /// that moment.
    pub(crate) fn check_no_space_error(
        &mut self,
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
        let later = indexes.iter().max().map_or(last, |it| *it)..=self.ledger.last();
        self.count("done, and said to be refused");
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
        let held = view.read_range(&state::everything());
        let kvs = held.expect("the current revision can be read").kvs;
        let empty_bytes = self.setup.quota_bytes() as u64 - free_bytes;
        let sizes = (view.size_bytes(), empty_bytes);
        quota::check_size(&mut self.facts, member, sizes, &kvs).shows(Symptom::UnderestimatedSize)
    }

    /// Checks that a committed NOSPACE alarm is plausible: it must name a known member that has a
    /// storage quota, or that has been short of disk space or memory.
    pub(crate) fn check_no_space_alarm(
        &mut self,
        machines: &Machines,
        member: MemberId,
    ) -> Checked {
        let is_possible = self.setup.has_quota() && machines.contains_key(&member)
            || self.were_short.contains(&member);
        self.facts
            .check(Symptom::AlarmWithoutQuota, is_possible, || {
                let member = show::member(member);
                format!("NOSPACE was raised for {member}, which has no quota and no shortage")
            })?;
        self.owes_alarm.clear();
        self.count("alarm: NOSPACE");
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
