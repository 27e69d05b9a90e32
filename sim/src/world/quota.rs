//! Simulates and checks the storage quota, including an operator who clears NOSPACE alarms.
//!
//! As in the server, a member rejects a request that does not fit before proposing it, and raises
//! NOSPACE for itself. Requests that were already proposed are checked again when they are applied.
//! The operator deletes keys, compacts, waits until every member has free space, and disarms the
//! alarm. The operator keeps doing this after the faults heal.

use bytes::Bytes;
use quorate_core::boundary::Output;
use quorate_core::error::RequestError;
use quorate_core::mvcc::{Store, View};
use quorate_core::request::{LEASE_GRANT_BYTES, fits_quota, put_cost_bytes, txn_cost_bytes};
use quorate_core::types::{MemberId, Revision};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::convergence::Phase;
use super::machine::PendingRequest;
use super::workload::{Call, delete, key, propose};
use super::{Event, World};
use crate::check::quota::{self, QuotaUsage};
use crate::check::{Violation, show};

/// The pseudo client index for the operator's requests.
pub(super) const OPERATOR: usize = usize::MAX - 1;

/// The typical interval between the operator's alarm checks.
const POLL_NS: u64 = 150_000_000;
/// The free space that every member must have before the operator disarms the alarm.
const MIN_FREE_BYTES: u64 = 4_000;
/// Applying an entry grows the database by at most twice the entry's size plus this many bytes.
const ROW_BYTES_MAX: u64 = 4096;

/// A member's database size and compact revision before the current node step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SizeBeforeStep {
    bytes: u64,
    compacted: Revision,
    /// Whether a compaction or snapshot may have removed rows since the size was measured.
    may_have_shrunk: bool,
}

impl World {
    /// Returns the quota that members are configured with, in bytes, or -1 for no quota.
    pub(super) fn quota_bytes(&self) -> i64 {
        let empty_bytes = Store::new().size_bytes();
        let free_bytes = self.options.quota_room_bytes;
        free_bytes.map_or(-1, |free_bytes| (empty_bytes + free_bytes) as i64)
    }

    /// Applies the server's quota check before a proposal. If the request does not fit, raises
    /// NOSPACE and returns `true`.
    pub(super) fn reject_over_quota(
        &mut self,
        member: MemberId,
        call: &Call,
    ) -> Result<bool, Violation> {
        let Call::Propose(request) = call else {
            return Ok(false);
        };
        let is_detecting_corruption = matches!(self.phase, Phase::DetectingCorruption { .. });
        if self.options.quota_room_bytes.is_none() || is_detecting_corruption {
            return Ok(false);
        }
        let size_bytes = self.size_of(member).expect("the member is running");
        if fits_quota(size_bytes, cost_bytes(request), self.quota_bytes()) {
            return Ok(false);
        }
        self.count("refused: over the quota");
        let (member_id, action) = (member.0, AlarmAction::Activate);
        self.submit(
            member,
            OPERATOR,
            self.now_ns,
            no_space_alarm_call(member_id, action),
        )?;
        Ok(true)
    }

    /// Returns the member's database size, or 0 if the run has no quota or the member is down.
    pub(super) fn size_for_quota(&self, member: MemberId) -> u64 {
        let has_quota = self.options.quota_room_bytes.is_some();
        let size = has_quota.then(|| self.size_of(member));
        size.flatten().unwrap_or_default()
    }

    fn size_of(&self, member: MemberId) -> Option<u64> {
        let process = self.machines[&member].process.as_ref()?;
        Some(process.node.view().size_bytes())
    }

    /// Saves the member's database size before a node step, for the quota checks.
    pub(super) fn save_size_before_step(&mut self, member: MemberId) {
        if self.options.quota_room_bytes.is_none() {
            return;
        }
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let node = &machine
            .process
            .as_ref()
            .expect("the member is running")
            .node;
        let view = node.view();
        machine.size_before_step = SizeBeforeStep {
            bytes: view.size_bytes(),
            compacted: view.compact_revision(),
            may_have_shrunk: node.counts().is_compacting,
        };
    }

    /// Records whether the node step that produced `outputs` may have removed rows.
    pub(super) fn track_shrinking(&mut self, member: MemberId, outputs: &[Output]) {
        if self.options.quota_room_bytes.is_none() {
            return;
        }
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let view = machine
            .process
            .as_ref()
            .expect("the member is running")
            .node
            .view();
        let is_install =
            |output: &Output| matches!(output, Output::Write(write) if write.install.is_some());
        let before = &mut machine.size_before_step;
        before.may_have_shrunk |=
            view.compact_revision() != before.compacted || outputs.iter().any(is_install);
    }

    /// Checks that a successful write was allowed by the quota.
    pub(super) fn check_write_within_quota(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
        request: &pb::InternalRaftRequest,
    ) -> Result<(), Violation> {
        // The probes that test the CORRUPT alarm bypass the quota check.
        let is_detecting_corruption = matches!(self.phase, Phase::DetectingCorruption { .. });
        if self.options.quota_room_bytes.is_none() || is_detecting_corruption {
            return Ok(());
        }
        let before = self.machines[&member].size_before_step;
        let room = QuotaUsage {
            quota_bytes: self.quota_bytes() as u64,
            came_bytes: open.size_bytes,
            applied_bytes: (!before.may_have_shrunk).then_some(before.bytes),
        };
        quota::check_success(&mut self.facts, member, request, room)
    }

    /// Returns whether a write that failed with a no-space error was in fact applied. If so, checks
    /// that the member could have been over its quota when it applied the write.
    pub(super) fn check_no_space_error(
        &mut self,
        member: MemberId,
        id: u64,
        request: &pb::InternalRaftRequest,
    ) -> Result<bool, Violation> {
        let indexes = self.ledger.indexes_of(id);
        let was_applied = |index: &u64| {
            let committed = self.ledger.get(*index).expect("the index is committed");
            matches!(&committed.applied, Some((_, Ok(_))))
        };
        if self.options.quota_room_bytes.is_none() || !indexes.iter().any(was_applied) {
            return Ok(false);
        }
        let before = self.raft.position(member).applied;
        let process = self.machines[&member].process.as_ref();
        let view = process.expect("the member is running").node.view();
        let first = process.expect("the member is running").applied_before + 1;
        // The size can grow and shrink within one step, so compute an upper bound on its peak from
        // the applied entries.
        let applied = (first..=before).filter_map(|index| self.ledger.get(index));
        let added: u64 = applied
            .map(|it| 2 * it.entry.payload().len() as u64 + ROW_BYTES_MAX)
            .sum();
        let before = self.machines[&member].size_before_step;
        let peak = before.bytes.max(view.size_bytes()) + added;
        let quota = self.quota_bytes() as u64;
        quota::check_no_space(&mut self.facts, member, request, peak, quota)?;
        self.count("done, and said to be refused");
        if !self.has_no_space() {
            self.owes_alarm.insert(member);
        }
        Ok(true)
    }

    /// Checks the database size that a member reports against the keys and values that it holds.
    pub(super) fn check_reported_size(
        &mut self,
        member: MemberId,
        view: &View,
    ) -> Result<(), Violation> {
        if self.options.quota_room_bytes.is_none() {
            return Ok(());
        }
        let held = view.range(&crate::check::state::everything());
        let kvs = held.expect("the current revision can be read").kvs;
        let free_bytes = self.options.quota_room_bytes.unwrap_or_default();
        let empty_bytes = self.quota_bytes() as u64 - free_bytes;
        let sizes = (view.size_bytes(), empty_bytes);
        quota::check_size(&mut self.facts, member, sizes, &kvs)
    }

    /// Checks that a committed NOSPACE alarm names a known member in a run that has a quota.
    pub(super) fn check_no_space_alarm(&mut self, member: MemberId) -> Result<(), Violation> {
        let is_known = self.machines.contains_key(&member);
        let may_be = self.options.quota_room_bytes.is_some() && is_known;
        self.facts.expect("quota.space", may_be, || {
            format!(
                "NOSPACE was raised for {}, which has no quota",
                show::member(member)
            )
        })?;
        self.owes_alarm.clear();
        self.count("alarm: NOSPACE");
        Ok(())
    }

    /// Returns a member that applied a write over its quota and has not raised NOSPACE yet. The run
    /// cannot end while there is one.
    pub(super) fn owes_alarm(&self) -> Option<MemberId> {
        self.owes_alarm.first().copied()
    }

    /// Stops expecting a NOSPACE alarm from a member whose process has exited.
    pub(super) fn forget_owed_alarm(&mut self, member: MemberId) {
        self.owes_alarm.remove(&member);
    }

    /// Takes the operator's next step: while NOSPACE is raised, deletes keys or compacts, and
    /// disarms the alarm once all members have free space.
    pub(super) fn run_operator(&mut self) -> Result<(), Violation> {
        let after_ns = self.operator_stream.with_tail(POLL_NS);
        self.schedule(self.now_ns + after_ns, Event::OperatorStep);
        let alarms = self.ledger.model().alarms();
        let no_space = pb::AlarmType::Nospace as i32;
        let raised: Vec<_> = alarms.iter().filter(|it| it.alarm == no_space).collect();
        let members: Vec<_> = match &self.phase {
            Phase::Converging { healed: core, .. } => core.iter().copied().collect(),
            _ => self.members(),
        };
        let sizes = members.iter().map(|it| (*it, self.size_of(*it)));
        let running: Vec<_> = sizes.filter_map(|(it, size)| Some((it, size?))).collect();
        if raised.is_empty() || running.is_empty() {
            return Ok(());
        }
        let quota = self.quota_bytes() as u64;
        let is_full = running
            .iter()
            .any(|(_, size)| size + MIN_FREE_BYTES >= quota);
        let (target, _) = *self.operator_stream.pick(&running);
        let alarm = [pb::AlarmType::None, pb::AlarmType::Nospace][usize::from(is_full)];
        self.submit(target, OPERATOR, self.now_ns, list_alarms(alarm))?;
        if !is_full {
            self.count("alarm ended by the operator");
            for alarm in raised {
                let call = no_space_alarm_call(alarm.member_id, AlarmAction::Deactivate);
                self.submit(target, OPERATOR, self.now_ns, call)?;
            }
            return Ok(());
        }
        let call = match self.operator_stream.chance(500_000) {
            true => delete_everything(),
            false => {
                let revision = self.ledger.model().revision();
                let physical = false;
                propose(|it| it.compaction = Some(pb::CompactionRequest { revision, physical }))
            }
        };
        self.submit(target, OPERATOR, self.now_ns, call)
    }

    /// Returns whether the NOSPACE alarm is raised in the committed log.
    pub(super) fn has_no_space(&self) -> bool {
        self.ledger.model().has_alarm(pb::AlarmType::Nospace)
    }
}

/// Returns a request that deletes all shared workload keys. Locks, elections and registers use
/// other prefixes.
fn delete_everything() -> Call {
    delete(pb::DeleteRangeRequest {
        key: key(0),
        range_end: Bytes::from_static(b"key."),
        ..pb::DeleteRangeRequest::default()
    })
}

/// Returns a request that lists the alarms of one type, or all alarms for `AlarmType::None`.
fn list_alarms(alarm: pb::AlarmType) -> Call {
    propose(|it| {
        it.alarm = Some(pb::AlarmRequest {
            action: AlarmAction::Get as i32,
            alarm: alarm as i32,
            ..pb::AlarmRequest::default()
        });
    })
}

fn no_space_alarm_call(member_id: u64, action: AlarmAction) -> Call {
    propose(|it| {
        it.alarm = Some(pb::AlarmRequest {
            action: action as i32,
            member_id,
            alarm: pb::AlarmType::Nospace as i32,
        });
    })
}

/// Returns the number of bytes that the server's quota check charges for `request`.
fn cost_bytes(request: &pb::InternalRaftRequest) -> u64 {
    if request.lease_grant.is_some() {
        return LEASE_GRANT_BYTES;
    }
    let put = request.put.as_ref().map_or(0, put_cost_bytes);
    put + request.txn.as_ref().map_or(0, txn_cost_bytes)
}

pub(super) fn is_no_space<T>(result: &Result<T, RequestError>) -> bool {
    matches!(result, Err(RequestError::NoSpace))
}
