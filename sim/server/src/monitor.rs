//! Reports the active faults to the client contract, and the members' state to fault triggers.

use std::time::Duration;

use quorate_sim::case::plan::Action::{LostDisk, ReplaceMember, Resize, UpdateUrls};
use quorate_sim::case::plan::Field;
use quorate_sim::engine::check::client::{Condition, Failure, Scope, Topology};
use quorate_sim_clients::plan::ClusterView;

use crate::cluster::Cluster;
use crate::contract::{self, Caller};
use crate::features::Route;
use crate::member::Role;
use crate::partitions::{BACKOFF_MAX, Links};
use crate::repairs::{ActiveFaults, Repair};
use crate::wait::Wait;
use crate::world::{self, CATCH_UP, RECOVERY, World};
use crate::{operator, shortages, windows};

/// The time in which a member that has recovered ends its alarm, including one lost proposal.
const ALARM_END: Duration = Duration::from_secs(3);

/// Reports the conditions that hold now, and checks that no outage outlasts its cause.
pub(crate) fn observe(cluster: &Cluster, active: &ActiveFaults) {
    let (property, result) = world::with(|world| {
        world.note_calls();
        for (_, repair) in &active.repairs {
            report_fault(world, *repair);
        }
        report_machines(world, cluster, active.partitions.blocked());
        shortages::report(world);
        windows::report_reads(world);
        observe_outages(world)
    });
    // During an outage, nothing was owed.
    if result.is_err()
        || world::with(|it| it.now() <= it.calm_at + RECOVERY + contract::MONITOR_DELAY)
    {
        world::check(property, result);
    }
    shortages::check();
    contract::check_recorded_calls();
}

/// Reports a fault that makes members slow instead of absent.
fn report_fault(world: &mut World, repair: Repair) {
    match repair {
        Repair::Stop(_) | Repair::Restart(_) | Repair::Resume(_) | Repair::Partition(_) => return,
        Repair::Delay(delay) => {
            // Data that is on its way keeps its delay, and holds up the data behind it.
            world.delayed_until = world.delayed_until.max(world.now() + delay);
            world.hold(Condition::SlowLink, Scope::Cluster, RECOVERY.max(delay));
            world.slow_down(RECOVERY.max(delay) + CATCH_UP);
        }
        Repair::Links(it) | Repair::Resets(it) => world.disturb(Condition::MessageLoss, it),
        Repair::DiskLatency(it) | Repair::DiskStall(it) => world.disturb_disk(it),
        Repair::DiskSpace(it) => world.disturb(Condition::FullVolume, it),
        // While its data fits, a member only waits for its disk to take the values.
        Repair::Memory(it) if world.members[it].memory_pressure < 3 => {
            world.disturb(Condition::SlowDisk, it);
        }
        Repair::Memory(it) => world.disturb(Condition::LowMemory, it),
    }
    world.slow_down(CATCH_UP);
}

fn report_machines(world: &mut World, cluster: &Cluster, blocked: &Links) {
    let (now, machines, voters) = (
        world.now(),
        cluster.members(),
        world.machines_with(Role::Voter),
    );
    // The member lists also differ until every initial member has started.
    let mut actions = world
        .injected
        .iter()
        .filter_map(|it| Some(&world.features.plan.get(it.0)?.action));
    let may_change = world.features.standby_learner
        || world.features.auto_rejoin
        || actions.any(|it| matches!(it, LostDisk | ReplaceMember | UpdateUrls | Resize { .. }));
    let is_reconfiguring = may_change && !operator::is_done(world);
    if is_reconfiguring {
        world.hold(Condition::Reconfiguration, Scope::Cluster, RECOVERY);
    }
    if !world.features.is_timely(&world.options) {
        let is_disk_slower = world.options.sync > world.options.delay.1;
        let condition = if is_disk_slower {
            Condition::SlowDisk
        } else {
            Condition::SlowLink
        };
        world.hold(condition, Scope::Cluster, RECOVERY);
        world.slow_down(BACKOFF_MAX);
    }
    for &(from, to) in blocked {
        world.hold(Condition::Partition, world.link(from, to), Duration::ZERO);
        if from.max(to) >= machines {
            world.slow_down(BACKOFF_MAX);
        }
    }
    for machine in 0..machines {
        let (member, is_up) = (&world.members[machine], cluster.is_up(machine));
        let is_exiting = member.may_exit && member.ready_since.is_none();
        // As in etcd, members that start together wait for each other's hashes until a timeout.
        let is_comparing = !member.has_node
            && world
                .features
                .flags
                .iter()
                .any(|it| it.contains("InitialCorruptCheck=true"));
        let is_spare = member.role == Role::Spare;
        if cluster.is_paused(machine) {
            world.hold(
                Condition::Paused,
                Scope::Member(machine as u64),
                Duration::ZERO,
            );
        } else if !is_spare && (!is_up || is_exiting || is_comparing || member.status.is_none()) {
            world.disturb(Condition::Down, machine);
        } else if is_spare && is_up {
            // The member has not learned of its removal.
            world.disturb(Condition::Reconfiguration, machine);
        }
        match world.members[machine].failed_checkpoints {
            0 => {}
            // A member whose checkpoints keep failing cannot purge its WAL.
            2.. if world.features.volume_bytes.is_some() => {
                world.disturb(Condition::FullVolume, machine)
            }
            _ => world.delay_checkpoints(machine),
        }
        if !is_spare && world.disks[machine].is_corrupted() {
            world.disturb_disk(machine);
            world.disturb(Condition::Damage, machine);
        }
        let is_isolated = !is_reconfiguring && !reaches_majority(world, machine, &voters, blocked);
        let is_absent = is_spare && !is_reconfiguring
            || is_isolated
            || cluster.is_paused(machine)
            || cluster.is_down(machine);
        let member = &mut world.members[machine];
        if is_isolated && is_up {
            member.forgoes_retries_until = Some(now + RECOVERY);
        }
        member.isolated_since = is_isolated.then(|| member.isolated_since.unwrap_or(now));
        member.absent_since = is_absent.then(|| member.absent_since.unwrap_or(now));
        if !is_up || member.ready_since.is_none() {
            member.responsive_since = member.responsive_since.max(now + CATCH_UP);
        }
    }
}

fn observe_outages(world: &mut World) -> (&'static str, Result<(), String>) {
    let ids = |role| world.machines_with(role).into_iter().map(|it| it as u64);
    let voters: Vec<_> = ids(Role::Voter).collect();
    let members: Vec<_> = ids(Role::Voter).chain(ids(Role::StandbyLearner)).collect();
    let leader = world
        .leader()
        .and_then(|it| Some((it as u64, world.members[it].running()?)));
    let mut caught_up = members.clone();
    caught_up.retain(|it| {
        let member = &world.members[*it as usize];
        let views = member.ready_since.and(member.running()).zip(leader);
        views.is_some_and(|(own, (_, leader))| {
            (own.leader, own.term) == (leader.leader, leader.term)
                && own.applied.0
                    >= world
                        .storage
                        .committed_at(world.now().saturating_sub(CATCH_UP))
        })
    });
    let topology = Topology {
        members: &members,
        voters: &voters,
        leader: leader.map(|(machine, status)| (machine, status.term.0)),
        is_leader_throttled: false,
        caught_up: &caught_up,
    };
    let result = world.contract.observe(world.now_ns(), &topology);
    let anyone = Caller::new(0, Route::All).pinned();
    let [calm_at, settled_at] = [RECOVERY, ALARM_END].map(|length| {
        let since = world.now().saturating_sub(length);
        let cause = anyone.cause(world, Failure::Unavailable, since);
        cause.is_none().then_some(since)
    });
    world.calm_at = calm_at.unwrap_or(world.calm_at);
    world.settled_at = settled_at.unwrap_or(world.settled_at);
    let (property, problem, wait) = match &result {
        Err(it) if it.has_leader && world.members[it.member as usize].ready_since.is_none() => {
            ("majority.progress", "is not ready", Wait::Start)
        }
        Err(it) if it.has_leader => ("majority.progress", "has not caught up", Wait::CatchUp),
        _ => ("majority.election", "has no leader", Wait::Election),
    };
    if result.is_err() && world.violation().is_none() {
        world.subject.wait = Some(wait);
    }
    let result = result.map_err(|it| {
        let (machine, since, now) = (it.member, Duration::from_nanos(it.healthy_ns), world.now());
        format!("m{machine} {problem} at {now:.2?}, but has been in a healthy majority since {since:.2?}")
    });
    (property, result)
}

/// Returns whether links that work in at least one direction lead from `machine` to a majority.
fn reaches_majority(world: &World, machine: usize, voters: &[usize], blocked: &Links) -> bool {
    let (mut reached, mut visited) = (vec![machine], 0);
    while let Some(&from) = reached.get(visited) {
        for (to, member) in world.members.iter().enumerate() {
            let is_cut = blocked.contains(&(from, to)) && blocked.contains(&(to, from));
            if member.has_node && !is_cut && !reached.contains(&to) {
                reached.push(to);
            }
        }
        visited += 1;
    }
    2 * reached.iter().filter(|it| voters.contains(it)).count() > voters.len()
}

impl ClusterView for World {
    fn of_cluster(&self, field: Field) -> Option<i64> {
        match field {
            Field::Voters => self.of_member(self.leader()?, field),
            _ => (0..self.members.len())
                .filter_map(|it| self.of_member(it, field))
                .max(),
        }
    }

    fn of_member(&self, machine: usize, field: Field) -> Option<i64> {
        let member = self.members.get(machine)?;
        let status = member.running();
        let value = match field {
            Field::Runs => member.has_node.into(),
            Field::Leads => member.leads().into(),
            Field::Checkpoints => member.checkpoints,
            Field::Snapshots => member.snapshots,
            Field::Durable => member.promises.last_index(),
            Field::Term => status?.term.0,
            Field::Committed => status?.committed.0,
            Field::Applied => status?.applied.0,
            Field::Last => status?.last.0.0,
            Field::Revision => status?.revision.0 as u64,
            Field::Voters => status?.members.iter().filter(|it| !it.is_learner).count() as u64,
            Field::Compacted | Field::Begun | Field::Over => return None,
        };
        Some(value as i64)
    }

    fn leader(&self) -> Option<usize> {
        let leaders = self.members.iter().enumerate().filter(|(_, it)| it.leads());
        leaders
            .max_by_key(|(_, it)| it.running().map(|it| it.term))
            .map(|it| it.0)
    }
}
