//! Sizes the members' volumes, and checks how the members handle a shortage of space or memory.
//!
//! With `finite-disks`, the data always fits, so no member may report that it is full. With
//! `small-disks`, the workload fills the volumes, and the operator must free space. The sizes come
//! from the documented limits, and never from the node's own plan.

use quorate_core::machine::node::space::Shortage;
use quorate_core::machine::node::space::plan::SpaceState;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::MemoryPressure;

use crate::case::plan::Action;
use crate::engine::check::client::Condition;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{exemptions, reactions, show};
use crate::engine::world::machine::{Machine, Machines};
use crate::engine::world::setup::{EMPTY_STORE_BYTES, Setup};
use crate::engine::world::{Context, World};
use crate::runtime::disk::SimDisk;

/// The space that a member keeps free in addition to its WAL segments, with a margin.
const RESERVE_BYTES: u64 = 40 << 10;
/// The election timeouts in which a member notices that a peer is down, also right after a start.
const DETECTION_TIMEOUTS: u64 = 8;

/// How little space or memory a member has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    #[default]
    None,
    /// The member may checkpoint and purge its WAL early.
    Moderate,
    /// The member may also delay or reject writes.
    High,
}

impl World {
    /// Prepares a step of the member's node: enlarges its volume, and determines its pressure.
    pub(crate) fn size_volume(&mut self, member: MemberId) -> Checked {
        let cx = &mut self.cx;
        let machine = &cx.machines[&member];
        if cx.setup.volumes.is_empty()
            && machine.disk.capacity().is_none()
            && machine.process().space.memory == MemoryPressure::None
        {
            cx.machines.process_mut(member).pressure = Pressure::None;
            return Ok(());
        }
        let data = data_bytes(&cx.machines);
        cx.checks.data_bytes_max = cx.checks.data_bytes_max.max(data);
        let machine = &mut cx.machines[&member];
        if machine.disk.capacity().is_none()
            && volume_bytes(&cx.setup, machine, &cx.checks).is_some()
        {
            // Only a disk with a size can be measured.
            machine.disk.grow_volume(0);
        }
        machine.measure_disk();
        if let Some(bytes) = volume_bytes(&cx.setup, machine, &cx.checks) {
            machine.disk.grow_volume(bytes);
        }
        enlarge_trapped_volume(cx, member);
        enlarge_volume_for_quorum(cx, member);
        let machine = &cx.machines[&member];
        let (limit, memory) = (
            small_volume(&cx.setup, machine),
            machine.process().space.memory,
        );
        let on_disk = disk_pressure(machine, cx.checks.data_bytes_max);
        let pressure = on_disk.max(memory_pressure(memory));
        // Damage fails every checkpoint. The WAL stays after the repair, and can take their space.
        let has_unpurged_wal = on_disk == Pressure::High
            && (machine.has_unpurged_wal || cx.holds(Condition::Damage, member));
        let is_full = machine.disk.is_filled()
            || limit.is_some_and(|it| it < data)
            || on_disk == Pressure::High && (limit.is_some() || cannot_purge(cx, member))
            || has_unpurged_wal;
        cx.machines[&member].has_unpurged_wal = has_unpurged_wal;
        if is_full || !matches!(memory, MemoryPressure::None | MemoryPressure::Releasable) {
            let condition = if is_full {
                Condition::FullVolume
            } else {
                Condition::LowMemory
            };
            cx.checks.on_shortage(cx.now_ns, member, condition);
            self.majority.on_shortage(member);
        }
        // A member with few files is still full until a health report shows that the data fits.
        let was_full = limit.is_some() && cx.holds(Condition::FullVolume, member);
        cx.machines.process_mut(member).pressure = if was_full {
            pressure.max(Pressure::Moderate)
        } else {
            pressure
        };
        if pressure == Pressure::High || is_full {
            // `on_wal_error` fails the run if the member exits.
            cx.checks.facts.check("space.exit", true, String::new)?;
            cx.disturb();
            // Waiting for a checkpoint on a healthy disk exceeds only the usual latency.
            self.majority.end_episode();
        }
        Ok(())
    }

    /// Checks the member's reaction to its space and memory, once the outputs of its step have run.
    pub(crate) fn check_reactions(&mut self, member: MemberId) -> Checked {
        let (process, facts) = (self.cx.machines.process(member), &mut self.cx.checks.facts);
        let (space, status) = (&process.space, process.space_status);
        if space.memory != MemoryPressure::None || status.shortage.is_some() {
            reactions::check_memory(facts, member, space.memory, status)?;
        }
        if process.pressure == Pressure::None && space.measured.is_some() {
            reactions::check_ample_space(facts, member, !space.drops_spare)?;
        }
        Ok(())
    }

    /// Checks that the member reports a shortage only if it has one.
    pub(crate) fn check_shortage(&mut self, member: MemberId) -> Checked {
        let cx = &mut self.cx;
        let process = cx.machines.process_mut(member);
        let status = process.node.space();
        let before = std::mem::replace(&mut process.space_status, status);
        if status.room_bytes.is_none() && status.shortage.is_none() {
            return Ok(());
        }
        // A damaged value fails every checkpoint, so the WAL cannot be purged.
        let has_damage = cx.machines[&member].may_see_corruption();
        if has_damage && status.shortage == Some(Shortage::Checkpoints) {
            cx.checks
                .on_shortage(cx.now_ns, member, Condition::FullVolume);
        }
        let is_new = status.shortage.is_some() && before.shortage.is_none();
        let is_justified = status.shortage != Some(Shortage::Disk)
            || small_volume(&cx.setup, &cx.machines[&member]).is_some()
            || cx.machines[&member].disk.is_filled()
            || cx.checks.coverage.exempts(
                is_new
                    && (cx.machines.process(member).is_purging()
                        || cx.machines[&member].has_unpurged_wal
                        || has_uncommitted_segment(cx, member)),
                exemptions::UNPURGEABLE_WAL,
            );
        cx.checks
            .expect("space.shortage", !is_new || is_justified, || {
                let space = cx.machines.process(member).space.measured;
                format!(
                    "{} reports a full volume, although its data fits: {space:?}",
                    show::member(member)
                )
            })?;
        for (is_now, was, event) in [
            (is_new, false, "member became full"),
            (
                status.state == SpaceState::Aside,
                before.state == SpaceState::Aside,
                "full member stepped aside",
            ),
            (
                status.allowance_bytes == 0,
                before.allowance_bytes == 0,
                "entries delayed for space",
            ),
        ] {
            if is_now && !was {
                cx.count(event);
            }
        }
        check_quorum_comes_first(cx, member, status.state == SpaceState::Aside)
    }
}

/// Checks that a member does not hold back free space while the quorum needs it. A full volume
/// explains an outage only once that space is used.
fn check_quorum_comes_first(cx: &mut Context, member: MemberId, is_aside: bool) -> Checked {
    let members = cx.checks.raft.history.last();
    let is_up = |id: MemberId| cx.machines.get(&id).is_some_and(|it| it.is_up());
    let blocks = is_aside
        && members.have_quorum(is_up)
        && !members.have_quorum(|id| id != member && is_up(id))
        && !cx.has_late_timers(member)
        && !cx.holds(Condition::Reconfiguration, member);
    let (now_ns, limit_ns) = (cx.now_ns, DETECTION_TIMEOUTS * cx.setup.election_ns());
    let since_ns = &mut cx.machines.process_mut(member).blocks_quorum_ns;
    *since_ns = blocks.then(|| since_ns.unwrap_or(now_ns));
    let Some(since_ns) = since_ns.filter(|it| now_ns - it > limit_ns) else {
        return Ok(());
    };
    cx.checks.expect(Symptom::OutageWithFreeSpace, false, || {
        let (member, time) = (show::member(member), show::time(since_ns));
        format!("{member} has stored no entries since {time}, although the quorum needs it")
    })
}

/// Follows the runbook for a member that stays full after the faults, because the WAL that it stored
/// for the quorum leaves no space for a snapshot. With health reports, `--auto-rejoin` must do that,
/// unless the other voters are too few for a quorum.
fn enlarge_trapped_volume(cx: &mut Context, member: MemberId) {
    let (setup, machine) = (&cx.setup, &cx.machines[&member]);
    let is_due = cx.now_ns > setup.options.safety_ns + 2 * DETECTION_TIMEOUTS * setup.election_ns();
    let status = machine.process().space_status;
    // A member that the quorum needs keeps storing deletes, so it may never stall.
    let is_stuck =
        status.is_stalled || machine.has_unpurged_wal && status.state == SpaceState::LastResort;
    if !is_due || !is_stuck {
        return;
    }
    let may_rejoin = setup.auto_rejoin
        && cx.machines.values().all(|it| setup.is_adaptive(it))
        && cx.checks.raft.history.last().have_quorum(|it| it != member);
    let leader = cx.leader().and_then(|it| cx.machines.node(it));
    let needed =
        leader.map_or(0, |it| it.size_bytes()) + machine.disk.bytes_used() + RESERVE_BYTES / 2;
    // The member asks for the leader's smaller data in a health report.
    let cannot_request_snapshot = cx
        .leader()
        .is_some_and(|it| !setup.is_adaptive(&cx.machines[&it]) || !setup.is_adaptive(machine));
    let is_trapped = (small_volume(setup, machine).is_some() || machine.has_unpurged_wal)
        && (cannot_request_snapshot || machine.disk.capacity() < Some(needed));
    if is_trapped && !may_rejoin && is_trapped_by_wal(cx, member) {
        let bytes = needed + cx.machines.process(member).node.size_bytes();
        cx.count(exemptions::UNPURGEABLE_WAL);
        cx.machines[&member].disk.grow_volume(bytes);
    }
}

/// Follows the runbook if the quorum needs a member whose volume is too small for the leader's data.
/// Without a quorum, the operator cannot delete data instead.
fn enlarge_volume_for_quorum(cx: &mut Context, member: MemberId) {
    let is_other_up = |id| id != member && cx.machines.get(&id).is_some_and(Machine::is_up);
    if rejects_snapshot(cx, member) && !cx.checks.raft.history.last().have_quorum(is_other_up) {
        let used = cx.machines[&member].disk.bytes_used();
        let bytes = used + 2 * data_bytes(&cx.machines) + RESERVE_BYTES;
        cx.count("volume enlarged for the quorum");
        cx.machines[&member].disk.grow_volume(bytes);
    }
}

/// Returns whether the member still lags after the faults, because the leader's data exceeds its
/// volume. Its own data may fit, and then only its log and its lag show the shortage.
pub(crate) fn rejects_snapshot(cx: &Context, member: MemberId) -> bool {
    let (setup, machine) = (&cx.setup, &cx.machines[&member]);
    let is_due = cx.now_ns > setup.options.safety_ns + 2 * DETECTION_TIMEOUTS * setup.election_ns();
    is_due
        && cx.checks.raft.position(member).applied < cx.checks.ledger.last()
        && small_volume(setup, machine).is_some_and(|it| it < data_bytes(&cx.machines))
}

/// Returns whether something other than the member keeps it from freeing its WAL.
fn cannot_purge(cx: &Context, member: MemberId) -> bool {
    let delays = [Condition::SlowDisk, Condition::Paused, Condition::Damage];
    delays.iter().any(|it| cx.holds(*it, member)) || has_uncommitted_segment(cx, member)
}

/// Returns whether the entries that the member cannot apply yet fill a WAL segment.
fn has_uncommitted_segment(cx: &Context, member: MemberId) -> bool {
    let (log, position) = (
        &cx.checks.raft.shadow(member).memory,
        cx.checks.raft.position(member),
    );
    let entries = (position.committed + 1..=log.last()).filter_map(|it| log.entry(it));
    entries.map(|it| it.payload().len() as u64).sum::<u64>()
        > cx.setup.options.storage.segment_bytes
}

/// Returns whether `disk` has refused more than `refusals` operations for lack of space, although
/// no other program uses it.
pub(crate) fn lacked_space(disk: &SimDisk, refusals: u64) -> bool {
    disk.counts().full > refusals && !disk.is_filled()
}

/// Returns whether a checkpoint would fit on the member's volume, but only without its WAL.
pub(crate) fn is_trapped_by_wal(cx: &Context, member: MemberId) -> bool {
    let machine = &cx.machines[&member];
    let (Some(process), Some(capacity)) = (&machine.process, machine.disk.capacity()) else {
        return false;
    };
    let mut processes = cx.machines.values().filter_map(|it| it.process.as_ref());
    processes.any(|it| 2 * it.node.size_bytes() < capacity)
        && capacity < machine.disk.bytes_used() + process.node.size_bytes() + RESERVE_BYTES / 2
}

/// Returns the size of the largest store.
fn data_bytes(machines: &Machines) -> u64 {
    let nodes = machines.values().filter_map(|it| it.process.as_ref());
    nodes.map(|it| it.node.size_bytes()).max().unwrap_or(0)
}

/// Returns the data that the machine's volume can hold, if it does not grow.
fn small_volume(setup: &Setup, machine: &Machine) -> Option<u64> {
    setup.volumes.iter().find_map(|action| match *action {
        Action::SmallDisks { room, members } if machine.number <= members => {
            Some(*EMPTY_STORE_BYTES + room)
        }
        _ => None,
    })
}

fn volume_bytes(setup: &Setup, machine: &Machine, checks: &Checkers) -> Option<u64> {
    let (segment, rest) = (
        setup.options.storage.segment_bytes,
        RESERVE_BYTES + other_bytes(machine),
    );
    if let Some(data) = small_volume(setup, machine) {
        return Some(data * 11 / 5 + 2 * segment + rest);
    }
    setup.volumes.iter().find_map(|action| match action {
        Action::FiniteDisks { percent } => {
            Some(checks.data_bytes_max * percent / 100 + 3 * segment_bytes(machine) + rest)
        }
        _ => None,
    })
}

/// Returns the size of the files that do not grow with the data, such as etcd's `.snap` files, and
/// of those that the member may not delete.
fn other_bytes(machine: &Machine) -> u64 {
    let it = machine.process().space.measured.unwrap_or_default();
    let wal = it.closed_segments + it.active_segment + it.spare_segment;
    let counted = it.checkpoint + it.unfinished + it.optional + wal;
    machine.disk.bytes_used().saturating_sub(counted)
}

/// Returns the size of a WAL segment. A large batch of entries enlarges the active one.
fn segment_bytes(machine: &Machine) -> u64 {
    let active = machine
        .process()
        .space
        .measured
        .map_or(0, |it| it.active_segment);
    active.max(machine.settings.storage.segment_bytes)
}

fn memory_pressure(memory: MemoryPressure) -> Pressure {
    match memory {
        MemoryPressure::None => Pressure::None,
        MemoryPressure::Releasable => Pressure::Moderate,
        _ => Pressure::High,
    }
}

fn disk_pressure(machine: &Machine, data: u64) -> Pressure {
    let Some(capacity) = machine.disk.capacity() else {
        return Pressure::None;
    };
    // The next checkpoint must fit beside the one that is being written.
    let process = machine.process();
    let growth = match (
        process.node.checkpoint_in_progress(),
        process.space.measured,
    ) {
        (Some(_), Some(space)) => process.node.size_bytes().saturating_sub(space.checkpoint),
        _ => 0,
    };
    // An unsynced entry will take space in the WAL and in the next checkpoint.
    let used = machine.disk.bytes_used() + 2 * machine.unsynced_wal_bytes();
    let needed = used + growth + data * 6 / 5 + 2 * segment_bytes(machine) + RESERVE_BYTES;
    match capacity {
        _ if capacity < needed => Pressure::High,
        _ if capacity < needed + used => Pressure::Moderate,
        _ => Pressure::None,
    }
}
