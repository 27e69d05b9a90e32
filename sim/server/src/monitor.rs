//! Observes the members during a run, for fault triggers and for the availability checks.

use std::time::Duration;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_sim::internal::plan::Field;
use quorate_sim_clients::plan::ClusterView;

use crate::cluster::Cluster;
use crate::health::islands;
use crate::member::{Member, Role};
use crate::operator;
use crate::partitions::{BACKOFF_MAX, Links};
use crate::world::{self, World};

/// This many split votes in a row do not happen by chance.
const ELECTIONS_MAX: u32 = 20;
/// The time that a process needs for the work that has piled up during a fault.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);
/// The faults that can keep a member from moving values to its disk.
const DISK_FAULTS: [&str; 5] = [
    "full-disk",
    "failed-checkpoint-sync",
    "rot",
    "stalled-disk",
    "slow-disk",
];

/// Updates the cluster's health, and checks that a healthy majority elects a leader.
pub(crate) fn observe(cluster: &Cluster, blocked: &Links) {
    let running: Vec<_> = (0..cluster.members())
        .filter(|it| cluster.is_up(*it))
        .collect();
    let mut groups = islands(&running, |from, to| blocked.contains(&(from, to)));
    let result = world::with(|world| {
        let voters = world.machines_with(Role::Voter);
        let is_reconfiguring = !operator::is_done(world);
        observe_responsiveness(world, &running, blocked);
        for machine in 0..world.members.len() {
            let is_isolated =
                !is_reconfiguring && !reaches_majority(world, machine, &voters, blocked);
            let since = world.members[machine].isolated_since;
            world.members[machine].isolated_since =
                is_isolated.then(|| since.unwrap_or(world.now()));
        }
        for group in &mut groups {
            group.retain(|it| voters.contains(it));
        }
        let majority = groups
            .into_iter()
            .find(|it| 2 * it.len() > voters.len())
            .unwrap_or_default();
        let is_starting = |it: &usize| {
            !world.members[*it]
                .running()
                .is_some_and(|it| it.is_published)
        };
        if majority.is_empty()
            || majority
                .iter()
                .any(|it| is_starting(it) || world.disks[*it].is_corrupted())
            || blocked
                .iter()
                .any(|(from, to)| *from.max(to) >= cluster.members())
            || !world.features.is_timely(&world.options)
            || is_reconfiguring
            || world.was_memory_exhausted
                && majority.iter().any(|it| has_no_space(&world.members[*it]))
        {
            world.degrade(Duration::ZERO);
        }
        let members = || majority.iter().map(|it| &world.members[*it]);
        let view = |it: &Member| it.running().and_then(|it| Some((it.leader?, it.term)));
        let leader = members().find(|it| it.leads()).and_then(view);
        let leader = leader.filter(|_| members().all(|it| view(it) == leader));
        let applied = members()
            .filter_map(Member::running)
            .map(|it| it.applied.0)
            .min();
        let now = world.now();
        world
            .health
            .observe(now, majority, leader, applied.unwrap_or(0));
        let waited = now.checked_sub(world.health.leaderless_since()?)?;
        Some(match waited < ELECTIONS_MAX * world.options.election() {
            true => Ok(()),
            false => Err(format!(
                "a healthy majority ({}) has had no leader for {waited:.1?}",
                world.health.describe_majority()
            )),
        })
    });
    if let Some(result) = result {
        world::check("majority.election", result);
    }
}

/// Checks that no member raises NOSPACE while eviction and checkpoints can make room for its data.
pub(crate) fn check_alarms() {
    let has_alarm = world::with(|world| {
        let is_short = world.members.iter().any(|it| it.memory_pressure > 0);
        let had_disk_fault = || DISK_FAULTS.iter().any(|it| world.faults.contains_key(it));
        let applies = is_short && !world.was_memory_exhausted && !had_disk_fault();
        applies.then(|| world.members.iter().any(has_no_space))
    });
    if let Some(has_alarm) = has_alarm {
        world::expect("memory.released", !has_alarm, || {
            "a member raised NOSPACE, although evicting values would free enough memory".to_owned()
        });
    }
}

fn has_no_space(member: &Member) -> bool {
    let mut alarms = member.running().into_iter().flat_map(|it| it.alarms.iter());
    alarms.any(|it| it.alarm() == AlarmType::Nospace)
}

fn observe_responsiveness(world: &mut World, running: &[usize], blocked: &Links) {
    let (now, members) = (world.now(), world.members.len());
    if !world.features.is_timely(&world.options)
        || blocked.iter().any(|(from, to)| *from.max(to) >= members)
    {
        world.slow_down(BACKOFF_MAX);
    }
    for (machine, member) in world.members.iter_mut().enumerate() {
        if !running.contains(&machine) || member.ready_since.is_none() {
            member.responsive_since = member.responsive_since.max(now + CATCH_UP);
        }
    }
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
