//! Carries out the plan for disk space (`policy/space`), and handles shortages of space or memory.

mod alarm;
mod memory;

use bytes::Bytes;
use quorate_proto::etcdserverpb::AlarmType;

use self::alarm::Alarm;
use self::memory::MemoryRelief;
use super::Node;
use super::checkpoints::Advice;
use super::context::Context;
use crate::apply::{entry, quota_cost};
use crate::interface::{Output, SpaceCommand, StopReason};
use crate::policy::health::{PeerSpace, SpaceReport};
use crate::policy::space::{Demand, DiskSpace, Facts, Plan, Planner, SpaceState};
use crate::repair::Cause;
use crate::types::Time;

/// A member is stalled once it has admitted no entry for this many election timeouts.
const STALL_TIMEOUTS: u32 = 3;
/// A member rejoins once only its own WAL has kept it full for this many election timeouts.
const REJOIN_TIMEOUTS: u32 = 10;
/// A member whose checkpoints fail counts as full once its WAL is this many times as large as the
/// WAL that makes a checkpoint due. Every start replays that WAL.
const OVERDUE_FACTOR: u64 = 4;
/// A full member needs room for the data to grow by one part in this many before it recovers, so
/// that the alarm is not raised and cleared in quick succession.
const HYSTERESIS_DIVISOR: u64 = 50;
/// Slow readers lose the space that they hold once the data can grow by only one part in this many.
const RECLAIM_DIVISOR: u64 = 8;

/// The reason why a member cannot take more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The data leaves too little free space for the WAL and the next checkpoint.
    Disk,
    /// Checkpoints fail or stall, so the WAL cannot be purged.
    Checkpoints,
    /// Memory is near its limit, and neither eviction nor a checkpoint releases enough.
    Memory,
}

/// A node's disk space and memory, for reports. Its commands are [`SpaceCommand`] values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The state of the disk space.
    pub state: SpaceState,
    /// The reason why this member cannot take more data, if there is one.
    pub shortage: Option<Shortage>,
    /// Whether the member rejects the requests that add data.
    pub rejects_writes: bool,
    /// Whether even deletes have been waiting for disk space for several election timeouts.
    pub is_stalled: bool,
    /// How much the data can grow before the member is full. `None` if the space is unknown.
    pub room_bytes: Option<u64>,
    /// The bytes of entries that the member accepts until the next measurement.
    pub allowance_bytes: u64,
    /// The space for buffering a snapshot for a slow client. `None` if the space is unknown.
    pub spool_bytes: Option<u64>,
}

/// The node's state for disk space and memory.
#[derive(Debug, Default)]
pub(super) struct Space {
    planner: Planner,
    /// The latest plan, or `None` if the driver measures nothing.
    plan: Option<Plan>,
    /// When an entry last fitted, and when the member last replaced or purged a file.
    admitted_at: Time,
    replaced_at: Time,
    /// If the member may rejoin: when it last had no reason to.
    viable_at: Option<Time>,
    pub(super) memory: MemoryRelief,
    pub(super) alarm: Alarm,
    /// Whether a shortage of this member must stop the cluster's writes.
    needs_alarm: bool,
    wants_snapshot: bool,
    /// The size of the committed writes that NOSPACE has rejected since the last checkpoint.
    pub(super) rejected_bytes: u64,
    pub(super) status: SpaceStatus,
}

impl Node {
    /// Returns the state of the node's disk space and memory.
    #[doc(hidden, alias = "unstable")]
    pub fn space(&self) -> SpaceStatus {
        self.space.status
    }

    /// Declares, before the first input, that the marker of [`SpaceCommand::RecordAlarm`] exists.
    #[doc(hidden, alias = "unstable")]
    pub fn adopt_alarm(&mut self) {
        self.space.alarm.adopt(self.cx.now);
    }

    /// Lets the node stop for a rejoin if its data fits its volume, but no longer beside its WAL.
    #[doc(hidden, alias = "unstable")]
    pub fn enable_rejoin_for_space(&mut self) {
        self.space.viable_at = Some(self.cx.now);
    }

    /// Makes a new plan, and frees the space that it needs.
    pub(super) fn on_space_measured(&mut self, measured: DiskSpace) {
        let (cx, space) = (&mut self.cx, &mut self.space);
        if self.checkpoints.is_writing() || cx.consensus.is_restoring() {
            space.on_files_replaced(cx);
        }
        space.planner.on_measured(cx.now, measured);
        let peers = self.peer_space();
        let demand = self.demand(peers);
        let (cx, space, checkpoints) = (&mut self.cx, &mut self.space, &mut self.checkpoints);
        // A second snapshot waits for the first, and could hold the space that installing it needs.
        if cx.consensus.is_restoring() && !space.planner.fits(demand.data) {
            self.snapshots.discard_incoming(cx);
        }
        let plan = space.planner.plan(demand);
        let before = space.plan.replace(plan);
        if before.is_none() {
            space.admitted_at = cx.now;
        }
        checkpoints.purges.is_space_short = plan.is_short;
        if plan.is_short && measured.closed_segments > 0 && checkpoints.purge_covered_wal(cx) {
            space.on_files_replaced(cx);
        }
        let held = space.planner.plan_without_releases(demand);
        let room_min = (demand.data / RECLAIM_DIVISOR) as i64;
        let mut command = |is_due: bool, it| cx.out.extend(is_due.then_some(Output::Space(it)));
        let has_changed = plan.drops_spare != before.is_some_and(|it| it.drops_spare);
        command(has_changed, SpaceCommand::Preallocate(!plan.drops_spare));
        command(
            plan.is_short && measured.optional > 0,
            SpaceCommand::DeleteOptionalFiles,
        );
        command(plan.drops_spools, SpaceCommand::DeleteSpools);
        let release = SpaceCommand::ReleaseReplacedFiles(checkpoints.durable_index());
        command(held.room < room_min || held.allowance == 0, release);
        let is_pinned = plan.room < room_min && cx.state.store.is_compaction_blocked();
        command(is_pinned, SpaceCommand::ReleaseHistory);
        self.decide(peers);
        self.space.rejoin_if_trapped(&mut self.cx, plan, peers);
    }

    /// Reacts to memory pressure, and raises or clears alarms.
    pub(super) fn handle_shortages(&mut self) {
        // Without measurements, nothing else would notice that a peer's shortage has ended.
        let may_be_outdated = self.space.plan.is_none() && self.space.status.rejects_writes;
        if self.space.memory.update(&self.cx, &self.checkpoints) || may_be_outdated {
            self.decide(self.peer_space());
        }
        // Before its publication, a restarted member may not have applied the latest alarms.
        if self.cx.can_propose_internal() && self.upkeep.is_published() {
            let health = self.adaptive.as_ref().map(|it| &it.monitor);
            let shortage = (self.space.status.shortage.is_some(), self.space.needs_alarm);
            self.space.alarm.maintain(&mut self.cx, shortage, health);
        }
    }

    /// Decides how many entries to admit, and whether a shortage means NOSPACE.
    fn decide(&mut self, peers: PeerSpace) {
        let unlimited = SpaceStatus {
            allowance_bytes: u64::MAX,
            ..SpaceStatus::default()
        };
        let plan = self.space.plan;
        let mut status = plan.map_or(unlimited, |it| self.advance(it, peers));
        let (cx, space) = (&mut self.cx, &mut self.space);
        if space.memory.holds_entries() {
            status.allowance_bytes = 0;
        }
        let wal_limit = plan.map_or(u64::MAX, |it| it.wal_limit);
        cx.consensus.set_intake(status.allowance_bytes, wal_limit);
        space.needs_alarm = status.state.needs_alarm(peers.has_quorum_with_room)
            && cx.consensus.is_voter(cx.config.member);
        if space.memory.is_full() {
            (status.shortage, space.needs_alarm) = (Some(Shortage::Memory), true);
        }
        // A write that the alarm rejects when it is applied still takes space in every WAL.
        let spares_peer = peers.is_any_stuck && cx.state.has_alarm(AlarmType::Nospace);
        status.rejects_writes = space.needs_alarm || spares_peer;
        space.status = status;
    }

    /// Runs one transition of the state of the disk space.
    fn advance(&mut self, plan: Plan, peers: PeerSpace) -> SpaceStatus {
        let demand = self.demand(peers);
        let (cx, space, checkpoints) = (&self.cx, &mut self.space, &self.checkpoints);
        let (planner, timeout) = (&space.planner, cx.config.election_timeout());
        let was_full = space.status.state >= SpaceState::Full;
        let lacks_room =
            plan.room < i64::from(was_full) * (demand.data / HYSTERESIS_DIVISOR) as i64;
        let is_failing = checkpoints.keeps_failing();
        let due_bytes = demand.data.max(cx.config.checkpoint_bytes_min);
        let is_overdue = is_failing && planner.space.closed_segments / OVERDUE_FACTOR > due_bytes;
        let (overdraft, was_replacing) = (planner.overdraft(demand), planner.was_replacing(cx.now));
        let is_stalled = cx.now.since(space.admitted_at) >= timeout * STALL_TIMEOUTS;
        let awaits_checkpoint = checkpoints.is_writing() || plan.wants_checkpoint && !is_failing;
        let is_needed = !peers.has_quorum_storing;
        crate::museum::failpoint!(NeededAside if is_needed => let is_needed = false);
        let state = space.status.state.next(Facts {
            is_outgrown: lacks_room || is_overdue,
            is_shrinking: was_replacing && cx.state.store.is_compacting(),
            can_cycle: plan.allowance > 0 || awaits_checkpoint,
            is_purging: was_replacing
                && cx.now.since(space.admitted_at.max(space.replaced_at)) < timeout,
            can_overdraw: overdraft > 0,
            is_stalled: is_stalled && space.status.allowance_bytes == 0 && plan.allowance == 0,
            is_leader: cx.consensus.is_leader(),
            is_needed,
        });
        // A segment is purged only by a checkpoint that reaches into the next one.
        let needs_entry = plan.wants_checkpoint && checkpoints.is_current(cx) && !awaits_commit(cx);
        let allowance = match state {
            SpaceState::Overdrawn => overdraft,
            SpaceState::Aside => 0,
            SpaceState::LastResort => planner.last_resort(demand),
            _ => plan.allowance.max(needs_entry.into()),
        };
        let admits = allowance > 0 && plan.wal_limit >= planner.space.floor() as u64;
        if admits {
            space.admitted_at = cx.now;
        }
        let fits = |bytes| bytes < planner.space.free;
        space.wants_snapshot = state == SpaceState::Aside && demand.leader_data.is_some_and(fits);
        let lacks_space = state >= SpaceState::Full && lacks_room
            || state >= SpaceState::Overdrawn && !(is_failing && plan.will_fit);
        let cause = if lacks_space {
            Shortage::Disk
        } else {
            Shortage::Checkpoints
        };
        SpaceStatus {
            state,
            shortage: (state != SpaceState::Normal).then_some(cause),
            rejects_writes: false,
            is_stalled: is_stalled && !admits,
            room_bytes: Some(u64::from(!lacks_space) * plan.room.max(0) as u64),
            allowance_bytes: allowance.min(plan.wal_limit),
            spool_bytes: Some(plan.spool_room),
        }
    }

    fn demand(&self, peers: PeerSpace) -> Demand {
        let (data, checkpoints) = (self.cx.state.size_bytes(), &self.checkpoints);
        Demand {
            data,
            leader_data: peers.leader_data_bytes,
            writing: checkpoints.writing_bytes(),
            shrinkage: checkpoints.shrinkage(self.space.planner.space.checkpoint, data),
            serves_snapshot: self
                .snapshots
                .is_serving(checkpoints.durable_index(), self.cx.now),
            rejected: self.space.rejected_bytes,
        }
    }

    /// Without health reports, a member must assume that the cluster needs it.
    fn peer_space(&self) -> PeerSpace {
        let voters: Vec<_> = self.cx.state.membership.voters().map(|it| it.id).collect();
        let is_connected = |id| self.reconfiguration.is_connected(id);
        let leader = self.cx.consensus.leader();
        self.adaptive
            .as_ref()
            .map_or_else(PeerSpace::default, |it| {
                it.monitor.peer_space(&voters, leader, is_connected)
            })
    }
}

impl Space {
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

    /// Only a checkpoint or a snapshot frees the WAL, so a WAL that has taken their space stays.
    fn rejoin_if_trapped(&mut self, cx: &mut Context, plan: Plan, peers: PeerSpace) {
        let fits_only_alone = |data| {
            let demand = Demand {
                data,
                ..Demand::default()
            };
            !self.planner.fits(data) && self.planner.plan(demand).room >= 0
        };
        let is_trapped = matches!(self.status.state, SpaceState::Overdrawn | SpaceState::Aside)
            && (!plan.will_fit && peers.has_quorum_with_room)
            && peers.leader_data_bytes.is_some_and(fits_only_alone);
        match &mut self.viable_at {
            Some(at) if !is_trapped => *at = cx.now,
            Some(at) if cx.now.since(*at) >= cx.config.election_timeout() * REJOIN_TIMEOUTS => {
                let cause = Cause::Damaged("the WAL leaves no space for a checkpoint".into());
                cx.lifecycle.stop(StopReason::LostState(cause), &mut cx.out);
            }
            _ => {}
        }
    }

    /// Returns whether to reject the encoded request `data`, because it adds data.
    pub(super) fn rejects(&self, data: &Bytes) -> bool {
        self.status.rejects_writes
            && entry::with_request(data, quota_cost).is_ok_and(|cost| cost > Some(0))
    }

    pub(super) fn advice(&self, cx: &Context) -> Advice {
        let (plan, store) = (self.plan.unwrap_or_default(), &cx.state.store);
        let data = cx.state.size_bytes();
        let is_shrinking = store.is_compacting() && !store.is_compaction_blocked();
        let may_fit = self.status.state < SpaceState::Overdrawn || plan.will_fit || is_shrinking;
        let is_needed = plan.wants_checkpoint || self.memory.wants_checkpoint(cx.now);
        match self.plan.is_none() || self.planner.fits(data) {
            true => Advice::Fits { is_needed },
            false if may_fit => Advice::Wait,
            false if self.planner.barely_fits(data) => Advice::OnRequest,
            false => Advice::Refuse,
        }
    }

    pub(super) fn check(&self) {
        let status = self.status;
        assert_eq!(
            status.shortage.is_some(),
            self.memory.is_full() || status.state != SpaceState::Normal,
            "status_shows_the_shortage"
        );
        assert!(
            !self.needs_alarm || status.shortage.is_some() && status.rejects_writes,
            "alarm_needs_a_shortage"
        );
        assert!(
            !self.memory.holds_entries() || status.allowance_bytes == 0,
            "memory_pressure_holds_entries"
        );
    }

    pub(super) fn report(&self, cx: &Context) -> SpaceReport {
        SpaceReport {
            is_full: self.status.state != SpaceState::Normal,
            is_stuck: self.status.state >= SpaceState::Overdrawn,
            owns_alarm: self.alarm.is_owned && (self.needs_alarm || alarm::is_raised(cx)),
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
