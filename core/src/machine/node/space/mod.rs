//! Keeps a member running when it is short of disk space or memory.
//!
//! Read `plan/mod.rs` first: it explains the model of disk space, including *allowance* and *room*.
//! This module carries the plan out. Each measurement of the disk runs these steps:
//!
//! 1. Make a new [`Plan`], and tell the driver to free the space that the plan needs.
//! 2. Run one transition of the [`SpaceState`] (`plan/state.rs`). The new state sets the allowance:
//!    the size of the entries that the member accepts until the next measurement.
//! 3. Combine the result with the memory pressure (`memory`) into a [`SpaceStatus`].
//!
//! The node's background work then raises or clears etcd's NOSPACE alarm to match that status
//! (`alarm`). The alarm makes every member reject the writes that add data.
//!
//! Three terms describe a member in trouble:
//!
//! - It is *full* if its disk cannot take more data ([`SpaceState::is_full`]). It may still store
//!   entries, such as deletes.
//! - It is *stalled* if it has had no disk space for new entries, even deletes, for
//!   [`STALL_TIMEOUTS`] election timeouts. A stalled member need not be full: it may only be
//!   waiting for a slow checkpoint.
//! - It has a [`Shortage`] if its state is not `Normal`, or if it cannot release enough memory.

mod alarm;
mod memory;
pub mod plan;

use bytes::Bytes;
use quorate_proto::etcdserverpb::AlarmType;

use self::alarm::{Alarm, Severity};
use self::memory::MemoryRelief;
use self::plan::{Demand, Facts, Plan, Planner, SpaceState, floor_bytes};
use super::Node;
use super::checkpoints::Advice;
use super::context::Context;
use crate::decisions::policy::health::{PeerSpace, SpaceReport};
use crate::primitives::repair::Cause;
use crate::primitives::types::Time;
use crate::protocol::interface::{DiskSpace, Output, SpaceCommand, StopReason};
use crate::state::apply::{entry, quota_cost};

/// A member is stalled once it has had no space for entries for this many election timeouts.
const STALL_TIMEOUTS: u32 = 3;
/// A member whose data would fit, but not next to its WAL, discards both and rejoins after this
/// many election timeouts.
const REJOIN_TIMEOUTS: u32 = 10;
/// A member whose checkpoints fail is full once its WAL is this many times the size at which a
/// checkpoint is normally due. The limit exists because every start replays that WAL.
const OVERDUE_FACTOR: u64 = 4;
/// A full member recovers only once its room is at least its data divided by this number, so that
/// the alarm is not raised and cleared in quick succession.
const HYSTERESIS_DIVISOR: u64 = 50;
/// Slow readers lose the space that they hold once the room is below the data divided by this
/// number.
const RECLAIM_DIVISOR: u64 = 8;

/// The resource that a member is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The data leaves too little free space for the WAL and the next checkpoint.
    Disk,
    /// Checkpoints fail or are too slow, so the WAL cannot be purged.
    Checkpoints,
    /// Memory is near its limit, and neither eviction nor a checkpoint releases enough.
    Memory,
}

/// A node's disk space and memory, for reports. Its commands are [`SpaceCommand`] values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The state of the disk space.
    pub state: SpaceState,
    /// The resource that this member is short of, if there is one.
    pub shortage: Option<Shortage>,
    /// Whether the member rejects the requests that add data.
    pub rejects_writes: bool,
    /// Whether the member has had no disk space for new entries for several election timeouts.
    pub is_stalled: bool,
    /// How much the data can grow before the member is full. `None` if the space is unknown.
    pub room_bytes: Option<u64>,
    /// The bytes of entries that the member accepts until the next measurement.
    pub allowance_bytes: u64,
    /// How much the backups buffered for slow clients can grow. `None` if the space is unknown.
    pub spool_bytes: Option<u64>,
}

/// The node's state for disk space and memory.
#[derive(Debug, Default)]
pub(super) struct Space {
    planner: Planner,
    /// The latest plan, or `None` if the driver measures nothing.
    plan: Option<Plan>,
    /// When the member last had disk space for new entries.
    had_space_at: Time,
    /// When the member last replaced or purged a file.
    replaced_at: Time,
    rejoin: Rejoin,
    pub(super) memory: MemoryRelief,
    pub(super) alarm: Alarm,
    /// Whether a shortage of this member must stop the cluster's writes.
    needs_alarm: bool,
    /// Whether the member stores no entries, but has space for a snapshot from the leader.
    wants_snapshot: bool,
    /// The size of the committed writes that NOSPACE has rejected since the last checkpoint.
    pub(super) rejected_bytes: u64,
    pub(super) status: SpaceStatus,
}

/// Whether the member may stop and rejoin its cluster when its WAL traps it. See
/// [`Space::is_trapped`].
#[derive(Clone, Copy, Debug, Default)]
enum Rejoin {
    #[default]
    Disabled,
    Enabled {
        /// When the member was last seen not to be trapped.
        viable_at: Time,
    },
}

impl Node {
    /// Returns the state of the node's disk space and memory.
    pub fn space(&self) -> SpaceStatus {
        self.space.status
    }

    /// Makes a new plan, frees the space that it needs, and updates the status.
    pub(super) fn on_space_measured(&mut self, measured: DiskSpace) {
        if self.checkpoints.is_writing() || self.cx.consensus.is_restoring() {
            self.space.on_files_replaced(&self.cx);
        }
        self.space.planner.on_measured(self.cx.now, measured);
        let peers = self.peer_space();
        let demand = self.demand(peers);
        // Discard a queued snapshot, which may hold the space that the current restore needs.
        if self.cx.consensus.is_restoring() && !self.space.planner.fits_now(demand.data_bytes) {
            self.snapshots.discard_incoming(&mut self.cx);
        }

        let plan = self.space.planner.plan(demand);
        let previous_plan = self.space.plan.replace(plan);
        if previous_plan.is_none() {
            self.space.had_space_at = self.cx.now;
        }
        self.purge_wal_if_space_is_low(plan, measured);
        self.delete_expendable_files(plan, previous_plan, measured);
        self.reclaim_from_slow_readers(plan, demand);
        self.update_space_status(peers);
        self.space.rejoin_if_trapped(&mut self.cx, plan, peers);
    }

    fn purge_wal_if_space_is_low(&mut self, plan: Plan, measured: DiskSpace) {
        self.checkpoints.purges.is_space_low = plan.is_space_low;
        if plan.is_space_low && measured.closed_segments > 0 {
            let is_purging = self.checkpoints.purge_covered_wal(&mut self.cx);
            if is_purging {
                self.space.on_files_replaced(&self.cx);
            }
        }
    }

    /// Deletes the spare WAL segment, the optional files and the spools, as far as `plan`
    /// needs their space. Preallocation resumes once a plan no longer does.
    fn delete_expendable_files(
        &mut self,
        plan: Plan,
        previous_plan: Option<Plan>,
        measured: DiskSpace,
    ) {
        let preallocates = !plan.deletes_spare_segment;
        let was_preallocating = previous_plan.is_none_or(|it| !it.deletes_spare_segment);
        if preallocates != was_preallocating {
            self.emit_space_command(SpaceCommand::Preallocate(preallocates));
        }
        if plan.is_space_low && measured.optional > 0 {
            self.emit_space_command(SpaceCommand::DeleteOptionalFiles);
        }
        if plan.deletes_spools {
            self.emit_space_command(SpaceCommand::DeleteSpools);
        }
    }

    /// When little room is left, cancels the readers that keep replaced files open or that block a
    /// compaction.
    fn reclaim_from_slow_readers(&mut self, plan: Plan, demand: Demand) {
        let room_bytes_min = (demand.data_bytes / RECLAIM_DIVISOR) as i64;
        let if_files_stay = self.space.planner.plan_without_releases(demand);
        if if_files_stay.room_bytes < room_bytes_min || if_files_stay.allowance_bytes == 0 {
            let checkpoint = self.checkpoints.durable_index();
            self.emit_space_command(SpaceCommand::ReleaseReplacedFiles(checkpoint));
        }
        if plan.room_bytes < room_bytes_min && self.cx.state.store.is_compaction_blocked() {
            self.emit_space_command(SpaceCommand::ReleaseHistory);
        }
    }

    fn emit_space_command(&mut self, command: SpaceCommand) {
        self.cx.out.push(Output::Space(command));
    }

    /// Reacts to memory pressure, and raises or clears alarms.
    pub(super) fn handle_shortages(&mut self) {
        // Without measurements, nothing else would notice that a peer's shortage has ended.
        let may_be_outdated = self.space.plan.is_none() && self.space.status.rejects_writes;
        let has_memory_changed = self.space.memory.update(&self.cx, &self.checkpoints);
        if has_memory_changed || may_be_outdated {
            self.update_space_status(self.peer_space());
        }
        // Until it has published its attributes, a restarted member may lack the latest alarms.
        if self.cx.can_propose_internal() && self.upkeep.is_published() {
            let health = self.adaptive.as_ref().map(|it| &it.monitor);
            let severity = self.space.severity();
            self.space.alarm.maintain(&mut self.cx, severity, health);
        }
    }

    /// Decides how many entries to admit, and whether a shortage means NOSPACE.
    fn update_space_status(&mut self, peers: PeerSpace) {
        let mut status = match self.space.plan {
            Some(plan) => self.advance_disk_state(plan, peers),
            None => SpaceStatus {
                allowance_bytes: u64::MAX,
                ..SpaceStatus::default()
            },
        };
        let cx = &mut self.cx;
        let space = &mut self.space;
        if space.memory.holds_entries() {
            status.allowance_bytes = 0;
        }
        let wal_limit_bytes = space.plan.map_or(u64::MAX, |plan| plan.wal_limit_bytes);
        cx.consensus
            .set_intake(status.allowance_bytes, wal_limit_bytes);

        space.needs_alarm = status.state.needs_alarm(peers.has_quorum_with_room)
            && cx.consensus.is_voter(cx.config.member);
        if space.memory.has_shortage() {
            status.shortage = Some(Shortage::Memory);
            space.needs_alarm = true;
        }
        // A write that the alarm rejects when it is applied still takes space in every WAL.
        let protects_peer =
            peers.is_any_unable_to_free_space && cx.state.has_alarm(AlarmType::Nospace);
        status.rejects_writes = space.needs_alarm || protects_peer;
        space.status = status;
    }

    /// Runs one transition of the [`SpaceState`], and returns the status that the disk alone
    /// implies. The caller adds memory pressure and `rejects_writes`.
    fn advance_disk_state(&mut self, plan: Plan, peers: PeerSpace) -> SpaceStatus {
        let demand = self.demand(peers);
        let facts = self.disk_facts(plan, demand, peers);
        let state = self.space.status.state.next(facts);
        let allowance_bytes = self.allowance_bytes_in(state, plan, demand);
        let shortage = self.disk_shortage(state, plan, demand);

        let space = &mut self.space;
        let disk = space.planner.space;
        let fits_largest_request = plan.wal_limit_bytes >= floor_bytes(&disk) as u64;
        let has_space = allowance_bytes > 0 && fits_largest_request;
        if has_space {
            space.had_space_at = self.cx.now;
        }
        let snapshot_fits = demand
            .leader_data_bytes
            .is_some_and(|bytes| bytes < disk.free);
        space.wants_snapshot = state == SpaceState::Aside && snapshot_fits;

        let room_bytes = if shortage == Some(Shortage::Disk) {
            0
        } else {
            plan.room_bytes.max(0) as u64
        };
        SpaceStatus {
            state,
            shortage,
            rejects_writes: false,
            is_stalled: !has_space && space.has_stall_timeout_elapsed(&self.cx),
            room_bytes: Some(room_bytes),
            allowance_bytes: allowance_bytes.min(plan.wal_limit_bytes),
            spool_bytes: Some(plan.spool_growth_bytes),
        }
    }

    /// Returns why the member enters `state`: because its volume is too small, or because of its
    /// checkpoints.
    fn disk_shortage(&self, state: SpaceState, plan: Plan, demand: Demand) -> Option<Shortage> {
        let is_data_at_limit = self.space.is_data_at_limit(plan, demand);
        let is_volume_too_small = match state {
            SpaceState::Normal => return None,
            SpaceState::SlowCheckpoint => false,
            SpaceState::AtLimit => is_data_at_limit,
            SpaceState::WalOnly | SpaceState::Aside | SpaceState::LastResort => {
                let fits_but_fails = plan.checkpoint_will_fit && self.checkpoints.keeps_failing();
                is_data_at_limit || !fits_but_fails
            }
        };
        if is_volume_too_small {
            Some(Shortage::Disk)
        } else {
            Some(Shortage::Checkpoints)
        }
    }

    /// Collects the inputs of [`SpaceState::next`].
    fn disk_facts(&self, plan: Plan, demand: Demand, peers: PeerSpace) -> Facts {
        let cx = &self.cx;
        let space = &self.space;

        let checkpoints_fail = self.checkpoints.keeps_failing();
        let checkpoint_due_bytes = demand.data_bytes.max(cx.config.checkpoint_bytes_min);
        let wal_bytes = space.planner.space.closed_segments;
        let is_wal_overdue = checkpoints_fail && wal_bytes / OVERDUE_FACTOR > checkpoint_due_bytes;
        let checkpoint_will_start = plan.wants_checkpoint && !checkpoints_fail;

        let awaits_release = space.planner.awaits_release(cx.now);
        let progressed_at = space.had_space_at.max(space.replaced_at);
        let has_recent_progress = cx.now.since(progressed_at) < cx.config.election_timeout();
        let has_no_allowance = space.status.allowance_bytes == 0 && plan.allowance_bytes == 0;

        let is_needed = !peers.has_quorum_storing;
        crate::bugs::failpoint!(NeededAside if is_needed => let is_needed = false);
        Facts {
            is_at_limit: space.is_data_at_limit(plan, demand) || is_wal_overdue,
            is_shrinking: awaits_release && cx.state.store.is_compacting(),
            can_store_or_checkpoint: plan.allowance_bytes > 0
                || self.checkpoints.is_writing()
                || checkpoint_will_start,
            is_purging: awaits_release && has_recent_progress,
            has_wal_only_allowance: space.planner.wal_only_allowance_bytes(demand) > 0,
            stays_stalled: space.has_stall_timeout_elapsed(cx) && has_no_allowance,
            is_leader: cx.consensus.is_leader(),
            is_needed,
        }
    }

    /// Returns the bytes of entries that a member in `state` accepts, before the WAL's own limit.
    fn allowance_bytes_in(&self, state: SpaceState, plan: Plan, demand: Demand) -> u64 {
        match state {
            SpaceState::Normal | SpaceState::SlowCheckpoint | SpaceState::AtLimit => {
                // A segment is purged only by a checkpoint whose index is in a later one, so that
                // checkpoint may need one more entry. Any allowance above zero admits an entry.
                let checkpoint_needs_entry = plan.wants_checkpoint
                    && self.checkpoints.is_current(&self.cx)
                    && !awaits_commit(&self.cx);
                if checkpoint_needs_entry {
                    plan.allowance_bytes.max(1)
                } else {
                    plan.allowance_bytes
                }
            }
            SpaceState::WalOnly => self.space.planner.wal_only_allowance_bytes(demand),
            SpaceState::Aside => 0,
            SpaceState::LastResort => self.space.planner.last_resort_allowance_bytes(demand),
        }
    }

    /// Collects the sizes that the planner must find space for.
    fn demand(&self, peers: PeerSpace) -> Demand {
        let data_bytes = self.cx.state.size_bytes();
        let checkpoints = &self.checkpoints;
        Demand {
            data_bytes,
            leader_data_bytes: peers.leader_data_bytes,
            writing_bytes: checkpoints.writing_bytes(),
            shrinkage_bytes: checkpoints.shrinkage(self.space.planner.space.checkpoint, data_bytes),
            serves_snapshot: self
                .snapshots
                .is_serving(checkpoints.durable_index(), self.cx.now),
            rejected_bytes: self.space.rejected_bytes,
        }
    }

    /// Summarizes the peers' reports about their disk space.
    fn peer_space(&self) -> PeerSpace {
        let Some(adaptive) = &self.adaptive else {
            // Without health reports, a member must assume that the cluster needs it.
            return PeerSpace::default();
        };
        let voters: Vec<_> = self.cx.state.membership.voters().map(|it| it.id).collect();
        let is_connected = |id| self.reconfiguration.is_connected(id);
        let leader = self.cx.consensus.leader();
        adaptive.monitor.peer_space(&voters, leader, is_connected)
    }
}

impl Space {
    pub(super) fn new(cx: &Context) -> Self {
        let mut space = Self::default();
        if cx.config.auto_rejoin {
            space.rejoin = Rejoin::Enabled { viable_at: cx.now };
        }
        if cx.config.owns_space_alarm {
            space.alarm.adopt(cx.now);
        }
        space
    }

    /// Records that a checkpoint or a purge makes the latest plan outdated.
    pub(super) fn on_files_replaced(&mut self, cx: &Context) {
        self.planner.on_replacing(cx.now, cx.state.size_bytes());
        self.replaced_at = cx.now;
        if let Some(plan) = &mut self.plan {
            plan.wants_checkpoint = false;
        }
    }

    /// Until the next measurement, the replaced checkpoint is presumed to keep its space.
    pub(super) fn on_checkpoint_written(&mut self, cx: &mut Context) {
        self.on_files_replaced(cx);
        self.rejected_bytes = 0;
        let free = &mut self.planner.space.free;
        *free = free.saturating_sub(cx.state.size_bytes());
        cx.out.push(Output::Space(SpaceCommand::Measure));
    }

    /// Returns whether the data has reached its limit. A full member needs a margin to recover.
    fn is_data_at_limit(&self, plan: Plan, demand: Demand) -> bool {
        let room_bytes_min = if self.status.state.is_full() {
            (demand.data_bytes / HYSTERESIS_DIVISOR) as i64
        } else {
            0
        };
        plan.room_bytes < room_bytes_min
    }

    /// Returns whether entries have had no space for [`STALL_TIMEOUTS`] election timeouts.
    fn has_stall_timeout_elapsed(&self, cx: &Context) -> bool {
        cx.now.since(self.had_space_at) >= cx.config.election_timeout() * STALL_TIMEOUTS
    }

    fn severity(&self) -> Severity {
        if self.needs_alarm {
            Severity::NeedsAlarm
        } else if self.status.shortage.is_some() {
            Severity::Tolerable
        } else {
            Severity::NoShortage
        }
    }

    /// Stops the node for a rejoin once it has been trapped for [`REJOIN_TIMEOUTS`] election
    /// timeouts.
    fn rejoin_if_trapped(&mut self, cx: &mut Context, plan: Plan, peers: PeerSpace) {
        let Rejoin::Enabled { viable_at } = self.rejoin else {
            return;
        };
        if !self.is_trapped(plan, peers) {
            self.rejoin = Rejoin::Enabled { viable_at: cx.now };
        } else if cx.now.since(viable_at) >= cx.config.election_timeout() * REJOIN_TIMEOUTS {
            let cause = Cause::Damaged("the WAL leaves no space for a checkpoint".into());
            cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
        }
    }

    /// Returns whether only a rejoin can free this member's space, and the cluster can afford one.
    /// If neither a checkpoint nor a snapshot fits, the WAL can never be purged.
    fn is_trapped(&self, plan: Plan, peers: PeerSpace) -> bool {
        // In the last resort, the quorum needs this member.
        let is_dispensable = matches!(self.status.state, SpaceState::WalOnly | SpaceState::Aside);
        if !is_dispensable || plan.checkpoint_will_fit || !peers.has_quorum_with_room {
            return false;
        }
        let Some(leader_data_bytes) = peers.leader_data_bytes else {
            return false;
        };
        let after_rejoin = Demand {
            data_bytes: leader_data_bytes,
            ..Demand::default()
        };
        let snapshot_fits_now = self.planner.fits_now(leader_data_bytes);
        !snapshot_fits_now && self.planner.plan(after_rejoin).room_bytes >= 0
    }

    /// Returns whether to reject the encoded request `data`, because it adds data.
    pub(super) fn rejects(&self, data: &Bytes) -> bool {
        if !self.status.rejects_writes {
            return false;
        }
        let cost = entry::with_request(data, quota_cost);
        matches!(cost, Ok(Some(bytes)) if bytes > 0)
    }

    /// Tells the checkpoint schedule whether a checkpoint fits, and whether one is due.
    pub(super) fn advice(&self, cx: &Context) -> Advice {
        let plan = self.plan.unwrap_or_default();
        let store = &cx.state.store;
        let data_bytes = cx.state.size_bytes();
        let is_shrinking = store.is_compacting() && !store.is_compaction_blocked();
        let may_fit_later =
            !self.status.state.cannot_free_space() || plan.checkpoint_will_fit || is_shrinking;
        if self.plan.is_none() || self.planner.fits_now(data_bytes) {
            let is_needed = plan.wants_checkpoint || self.memory.wants_checkpoint(cx.now);
            Advice::Fits { is_needed }
        } else if may_fit_later {
            Advice::Wait
        } else if self.planner.barely_fits_now(data_bytes) {
            Advice::OnRequest
        } else {
            Advice::Refuse
        }
    }

    pub(super) fn check(&self) {
        let status = self.status;
        assert_eq!(
            status.shortage.is_some(),
            self.memory.has_shortage() || status.state != SpaceState::Normal,
            "status_shows_the_shortage"
        );
        if self.needs_alarm {
            assert!(
                status.shortage.is_some() && status.rejects_writes,
                "alarm_needs_a_shortage"
            );
        }
        if self.memory.holds_entries() {
            assert!(status.allowance_bytes == 0, "memory_pressure_holds_entries");
        }
    }

    /// Returns the part of this member's health report that concerns disk space.
    pub(super) fn report(&self, cx: &Context) -> SpaceReport {
        SpaceReport {
            has_disk_shortage: self.status.state != SpaceState::Normal,
            cannot_free_space: self.status.state.cannot_free_space(),
            owns_alarm: self.alarm.is_owned() && (self.needs_alarm || alarm::is_raised(cx)),
            data_bytes: cx.consensus.is_leader().then(|| cx.state.size_bytes()),
            wants_snapshot: self.wants_snapshot,
        }
    }
}

/// Returns whether the log has entries that can be committed and applied without a further entry.
fn awaits_commit(cx: &Context) -> bool {
    let raft = &cx.consensus;
    raft.last_index() > cx.state.index && raft.last_term() == raft.term()
}
