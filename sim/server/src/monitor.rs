//! Observes the members during a run, for fault triggers and for the availability checks.

use std::time::Duration;

use quorate_sim::internal::plan::Field;
use quorate_sim_clients::plan::ClusterView;

use crate::cluster::Cluster;
use crate::health::islands;
use crate::member::{Member, Role};
use crate::operator;
use crate::partitions::Links;
use crate::world::{self, World};

/// This many split votes in a row do not happen by chance.
const ELECTIONS_MAX: u32 = 20;

/// Updates the cluster's health, and checks that a healthy majority elects a leader.
pub(crate) fn observe(cluster: &Cluster, blocked: &Links) {
    let running: Vec<_> = (0..cluster.members())
        .filter(|it| cluster.is_up(*it))
        .collect();
    let mut groups = islands(&running, |from, to| blocked.contains(&(from, to)));
    let result = world::with(|world| {
        let voters = world.machines_with(Role::Voter);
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
            || !operator::is_done(world)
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
