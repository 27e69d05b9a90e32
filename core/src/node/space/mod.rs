//! Carries out the plan for disk space (`policy/space`), and handles shortages of space or memory.
//!
//! One small volume must not stop a cluster, so a full member first looks at its peers' health
//! reports. If a quorum of them has room, it gives up leadership, and *steps aside* once no entry
//! fits: it stores nothing and diverts its clients, until the data or the volume has changed.
//! Otherwise it raises NOSPACE, and uses all remaining space for the entries that free space.

mod alarm;
mod memory;

use bytes::Bytes;
use quorate_proto::etcdserverpb::AlarmType;

use self::alarm::ShortageAlarm;
use self::memory::MemoryRelief;
use super::Node;
use super::checkpoints::{Advice, Checkpoints};
use super::context::Context;
use super::purges::PurgeDelay;
use crate::apply::{entry, quota_cost};
use crate::interface::MemoryPressure;
use crate::policy::health::{HealthMonitor, PeerSpace, SpaceReport};
use crate::policy::space::{Demand, DiskSpace, Plan, Planner};
use crate::types::Time;

/// A leader that stores no entries for this many election timeouts has found no successor.
const STUCK_LEADER_TIMEOUTS: u32 = 3;
/// A member whose checkpoints fail counts as full once its WAL is this many times as large as the
/// WAL that makes a checkpoint due. Every start replays that WAL.
const OVERDUE_FACTOR: u64 = 4;
/// A full member needs room for the data to grow by one part in this many before it recovers, so
/// that the alarm is not raised and cleared in quick succession.
const HYSTERESIS_DIVISOR: u64 = 50;

/// The reason why a member cannot take more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The data leaves too little free space for the WAL and the next checkpoint.
    Disk,
    /// Checkpoints keep failing, so the WAL cannot be purged.
    Checkpoints,
    /// Memory is near its limit, and neither eviction nor a checkpoint releases enough.
    Memory,
}

/// A node's decisions about disk space and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The reason why this member cannot take more data, if there is one.
    pub shortage: Option<Shortage>,
    /// Whether the member rejects the requests that add data.
    pub rejects_writes: bool,
    /// Whether the member has stepped aside: it is full and stores no entries.
    pub is_aside: bool,
    /// Whether the member's NOSPACE alarm is due to a shortage, so that it ends by itself.
    pub owns_alarm: bool,
    /// Whether the driver must give up its optional files.
    pub is_short: bool,
    /// Whether the WAL must not keep a preallocated segment.
    pub drops_spare: bool,
    /// How much the data can grow before the member is full. `None` if the space is unknown.
    pub room_bytes: Option<u64>,
    /// The bytes of entries that the member accepts until the next measurement.
    pub allowance_bytes: u64,
}

/// The node's state for disk space and memory.
#[derive(Debug, Default)]
pub(super) struct Space {
    planner: Planner,
    /// The latest plan, or `None` if the driver measures nothing.
    plan: Option<Plan>,
    /// Since when no entry has fitted, with no checkpoint in sight that would change that.
    blocked_since: Option<Time>,
    /// Since when no purge has been in sight either.
    stuck_since: Option<Time>,
    disk_shortage: Option<Shortage>,
    memory: MemoryRelief,
    alarm: ShortageAlarm,
    /// Whether a shortage of this member must stop the cluster's writes.
    needs_alarm: bool,
    wants_snapshot: bool,
    status: SpaceStatus,
}

impl Node {
    /// Returns the node's decisions about disk space and memory.
    #[doc(hidden, alias = "unstable")]
    pub fn space(&self) -> SpaceStatus {
        SpaceStatus {
            owns_alarm: self.space.alarm.is_owned(),
            ..self.space.status
        }
    }

    /// Declares that this member's NOSPACE alarm, if it is active, was raised for a shortage. Call
    /// this before the first input.
    #[doc(hidden, alias = "unstable")]
    pub fn adopt_alarm(&mut self) {
        self.space.alarm.adopt(&self.cx);
    }

    /// Sets how long the WAL stays after each further checkpoint.
    #[doc(hidden, alias = "unstable")]
    pub fn set_purge_delay(&mut self, delay: PurgeDelay) {
        self.checkpoints.purges.delay = delay;
    }

    pub(super) fn on_space_measured(&mut self, measured: DiskSpace) {
        let peers = self.peer_space();
        let cx = &mut self.cx;
        let (space, checkpoints) = (&mut self.space, &mut self.checkpoints);
        if checkpoints.is_writing() || cx.consensus.is_restoring() || self.snapshots.is_sending() {
            space.planner.on_replacing(cx.now, cx.state.size_bytes());
        }
        space.planner.on_measured(cx.now, measured);
        // A second snapshot waits for the first, and could hold the space that installing it needs.
        if cx.consensus.is_restoring() && !space.planner.fits(cx.state.size_bytes()) {
            self.snapshots.discard_incoming(cx);
        }
        // Purge first, so that WAL that is no longer needed does not make the member seem full.
        let plan = space
            .planner
            .plan(demand(cx, checkpoints, &measured, peers));
        checkpoints.purges.is_space_short = plan.is_short;
        let purges =
            plan.is_short && measured.closed_segments > 0 && checkpoints.purge_covered_wal(cx);
        if purges {
            space.planner.on_replacing(cx.now, cx.state.size_bytes());
        }
        space.replan(cx, checkpoints, peers);
        if purges {
            space.on_files_replaced(cx);
        }
    }

    /// Reacts to memory pressure, and raises or clears alarms.
    pub(super) fn handle_shortages(&mut self) {
        // Without measurements, nothing else would notice that a peer's shortage has ended.
        let may_be_outdated = self.space.plan.is_none() && self.space.status.rejects_writes;
        if self.space.memory.update(&self.cx, &self.checkpoints) || may_be_outdated {
            let peers = self.peer_space();
            self.space.replan(&mut self.cx, &self.checkpoints, peers);
        }
        // Before its publication, a restarted member may not have applied the latest alarms.
        if self.cx.can_propose_internal() && self.upkeep.is_published() {
            let (space, health) = (
                &mut self.space,
                self.adaptive.as_ref().map(|it| &it.monitor),
            );
            let has_shortage = space.status.shortage.is_some();
            space
                .alarm
                .maintain(&mut self.cx, has_shortage, space.needs_alarm);
            space.alarm.clear_abandoned(&mut self.cx, health);
        }
    }

    /// Without health reports, a member must assume that the cluster needs it.
    fn peer_space(&self) -> PeerSpace {
        let voters: Vec<_> = self.cx.state.membership.voters().map(|it| it.id).collect();
        let is_connected = |id| self.reconfiguration.is_connected(id);
        self.health().map_or_else(PeerSpace::default, |it| {
            it.peer_space(&voters, self.cx.consensus.leader(), is_connected)
        })
    }

    fn health(&self) -> Option<&HealthMonitor> {
        self.adaptive.as_ref().map(|it| &it.monitor)
    }
}

impl Space {
    pub(super) fn on_memory_pressure(&mut self, pressure: MemoryPressure) {
        self.memory.set_pressure(pressure);
    }

    pub(super) fn on_alarm_recorded(&mut self, is_recorded: bool) {
        self.alarm.on_recorded(is_recorded);
    }

    /// Records that a checkpoint or a purge makes the latest plan outdated.
    pub(super) fn on_files_replaced(&mut self, cx: &Context) {
        self.planner.on_replacing(cx.now, cx.state.size_bytes());
        self.plan
            .iter_mut()
            .for_each(|it| it.wants_checkpoint = false);
    }

    /// Returns whether to reject the encoded request `data`, because it adds data.
    pub(super) fn rejects(&self, data: &Bytes) -> bool {
        self.status.rejects_writes
            && entry::with_request(data, quota_cost).is_ok_and(|cost| cost > Some(0))
    }

    pub(super) fn advice(&self, cx: &Context) -> Advice {
        let fits = self.plan.is_none() || self.planner.fits(cx.state.size_bytes());
        let wants_checkpoint = self.plan.is_some_and(|it| it.wants_checkpoint);
        let store = &cx.state.store;
        Advice {
            is_needed: wants_checkpoint || self.memory.wants_checkpoint(cx.now),
            fits,
            cannot_fit: self.stuck_since.is_some()
                && self.planner.space().free < cx.state.size_bytes(),
            may_fit_soon: !fits
                && (wants_checkpoint
                    || self.planner.is_releasing()
                    || store.is_compacting() && !store.is_compaction_blocked()),
        }
    }

    pub(super) fn report(&self, cx: &Context) -> SpaceReport {
        SpaceReport {
            is_full: self.disk_shortage.is_some(),
            is_stuck: self.stuck_since.is_some(),
            owns_alarm: self.alarm.is_owned(),
            data_bytes: cx.consensus.is_leader().then(|| cx.state.size_bytes()),
            wants_snapshot: self.wants_snapshot,
        }
    }

    pub(super) fn is_aside(&self) -> bool {
        self.status.is_aside
    }

    /// Decides from the latest measurement how many entries to accept, and whether to reject
    /// writes.
    fn replan(&mut self, cx: &mut Context, checkpoints: &Checkpoints, peers: PeerSpace) {
        let (mut allowance, mut wal_limit, mut is_aside) = (u64::MAX, u64::MAX, false);
        let mut is_needed = !peers.has_quorum_with_room;
        if *self.planner.space() != DiskSpace::default() {
            let demand = demand(cx, checkpoints, self.planner.space(), peers);
            let plan = self.planner.plan(demand);
            self.diagnose(cx, checkpoints, demand, &plan);
            (self.plan, allowance, wal_limit) = (Some(plan), plan.allowance, plan.wal_limit);
            if let Some(since) = self.stuck_since {
                let timeout = cx.config.election_timeout() * STUCK_LEADER_TIMEOUTS;
                let must_lead = cx.consensus.is_leader() && cx.now.since(since) >= timeout;
                is_needed |= must_lead;
                allowance = match must_lead || !peers.has_quorum_storing {
                    true => u64::MAX,
                    false => self.allowance_for_catching_up(demand),
                };
                is_aside = allowance == 0;
            } else if plan.wants_checkpoint && checkpoints.is_current(cx) && !awaits_commit(cx) {
                // A segment is purged only by a checkpoint that reaches into the next one.
                allowance = allowance.max(1);
            }
        }
        if self.memory.holds_entries() {
            allowance = 0;
        }
        cx.consensus.set_intake(allowance, wal_limit);
        self.wants_snapshot = is_aside
            && peers
                .leader_data_bytes
                .is_some_and(|it| it < self.planner.space().free);

        let memory_shortage = self.memory.is_full().then_some(Shortage::Memory);
        // A learner never counts toward a quorum.
        is_needed &= cx.consensus.is_voter(cx.config.member);
        self.needs_alarm = memory_shortage.is_some() || self.disk_shortage.is_some() && is_needed;
        // A write that the alarm rejects when it is applied still takes space in every WAL.
        let spares_peer = peers.is_any_stuck && cx.state.has_alarm(AlarmType::Nospace);
        let plan = self.plan.unwrap_or_default();
        self.status = SpaceStatus {
            shortage: memory_shortage.or(self.disk_shortage),
            rejects_writes: self.needs_alarm || spares_peer,
            is_aside,
            owns_alarm: false,
            is_short: plan.is_short,
            drops_spare: plan.drops_spare,
            room_bytes: self.plan.map(|it| match self.disk_shortage {
                Some(Shortage::Disk) => 0,
                _ => it.room.max(0) as u64,
            }),
            allowance_bytes: allowance.min(wal_limit),
        };
    }

    /// Decides whether the member is stuck, and whether it is full.
    fn diagnose(&mut self, cx: &Context, checkpoints: &Checkpoints, demand: Demand, plan: &Plan) {
        // A checkpoint holds back compaction, so the data seems larger for a moment.
        let is_shrinking = cx.state.store.is_compacting() && self.planner.was_replacing(cx.now);
        if is_shrinking && self.disk_shortage.is_none() {
            return;
        }
        let is_failing = checkpoints.keeps_failing();
        let awaits_checkpoint = demand.writing.is_some() || plan.wants_checkpoint && !is_failing;
        let is_blocked = plan.allowance == 0 && !awaits_checkpoint;
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(cx.now));
        // The WAL that a new checkpoint covers takes a moment to be purged.
        let is_stuck = self.blocked_since.is_some_and(|at| {
            self.stuck_since.is_some()
                || !self.planner.was_replacing(cx.now)
                || cx.now.since(at) >= cx.config.election_timeout()
        });
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(cx.now));
        let wal_bytes_max =
            OVERDUE_FACTOR.saturating_mul(demand.data.max(cx.config.checkpoint_bytes_min));
        let is_overdue = self.planner.space().closed_segments > wal_bytes_max;
        let room_min = self
            .disk_shortage
            .map_or(0, |_| (demand.data / HYSTERESIS_DIVISOR) as i64);
        self.disk_shortage = if plan.room < room_min || is_stuck && !plan.wants_checkpoint {
            Some(Shortage::Disk)
        } else {
            (is_failing && (is_stuck || is_overdue)).then_some(Shortage::Checkpoints)
        };
    }

    /// Returns the allowance of a stuck member whose leader has less data. It can follow the log
    /// toward the deletions, as long as the leader's snapshot would still fit.
    fn allowance_for_catching_up(&self, demand: Demand) -> u64 {
        let data = demand.leader_data;
        match data < demand.data {
            true => self.planner.plan(Demand { data, ..demand }).allowance,
            false => 0,
        }
    }

    pub(super) fn check(&self) {
        let status = self.status;
        assert!(
            self.stuck_since.is_none() || self.blocked_since.is_some(),
            "stuck_member_is_blocked"
        );
        assert_eq!(
            status.shortage.is_some(),
            self.memory.is_full() || self.disk_shortage.is_some(),
            "status_shows_the_shortage"
        );
        assert!(
            !self.needs_alarm || status.shortage.is_some() && status.rejects_writes,
            "alarm_needs_a_shortage"
        );
        assert!(
            !status.is_aside || self.stuck_since.is_some(),
            "only_a_stuck_member_steps_aside"
        );
        assert!(
            !self.memory.holds_entries() || status.allowance_bytes == 0,
            "memory_pressure_holds_entries"
        );
    }
}

fn demand(cx: &Context, checkpoints: &Checkpoints, space: &DiskSpace, peers: PeerSpace) -> Demand {
    let data = cx.state.size_bytes();
    Demand {
        data,
        leader_data: peers.leader_data_bytes.unwrap_or(data),
        writing: checkpoints
            .is_writing()
            .then(|| checkpoints.started_bytes()),
        shrinkage: checkpoints.shrinkage(space.checkpoint, data),
    }
}

/// Returns whether the log has entries that can be committed and applied without a further entry.
fn awaits_commit(cx: &Context) -> bool {
    let raft = &cx.consensus;
    raft.last_index() > cx.state.index && raft.last_term() == raft.term()
}
