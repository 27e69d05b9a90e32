//! Finds the links that a scenario's network fault hits.

use std::collections::BTreeSet;

use quorate_sim::case::deployment::Deployment;
use quorate_sim::case::plan::{self, Action, Direction, Extent};
use quorate_sim::runtime::random::Stream;
use quorate_sim_clients::partition::blocked_links;

use crate::fault::{Fault, LinkFault, Links};

/// A planned fault at the moment at which it starts. Members are identified by their indexes.
pub(super) struct Aim<'a> {
    pub(super) fault: &'a plan::Fault,
    pub(super) deployment: &'a Deployment,
    pub(super) size: usize,
    pub(super) target: usize,
    pub(super) leader: Option<usize>,
}

impl Aim<'_> {
    /// Returns the members that the fault hits.
    pub(super) fn group(&self) -> Vec<usize> {
        let group = self
            .fault
            .group(self.target as u64 + 1, &self.numbers(), self.deployment);
        group.into_iter().map(index_of).collect()
    }

    /// Returns the faults of the members' and the clients' links, if this is a network fault.
    pub(super) fn link_faults(&self, rng: &mut Stream) -> Option<Vec<Fault>> {
        let effect = match self.fault.action {
            Action::Partition(..) | Action::Flap(..) | Action::CutLink => LinkFault::Cut,
            Action::SlowLinks(factor) => LinkFault::Slow(factor),
            Action::LossyLinks(ppm) => LinkFault::Lossy(ppm),
            Action::NarrowLinks(bytes) => LinkFault::Narrow(bytes),
            _ => return None,
        };
        let (target, numbers) = (self.target as u64 + 1, self.numbers());
        let to_clients = self
            .fault
            .client_links(target, &numbers, self.deployment)
            .into_iter();
        let to_clients = to_clients.map(|(region, member)| (region, index_of(member)));
        Some(vec![
            Fault::Links(self.member_links(rng), effect),
            Fault::ClientLinks(to_clients.collect(), effect),
        ])
    }

    fn member_links(&self, rng: &mut Stream) -> Links {
        let Self { size, target, .. } = *self;
        if let Some(links) = self.fault.region_links(&self.numbers(), self.deployment) {
            let links = links
                .into_iter()
                .map(|(from, to)| (index_of(from), index_of(to)));
            return Links(links.collect());
        }
        match self.fault.action {
            Action::Partition(shape, direction) | Action::Flap(shape, direction, _) => {
                let mut links = blocked_links(shape, direction, target, size, rng);
                if self.fault.extent != Extent::Target {
                    let group = self.group();
                    links.retain(|(from, to)| group.contains(from) != group.contains(to));
                }
                Links(links)
            }
            Action::CutLink => match self.other_end(rng) {
                Some(peer) => Links::between(&[target], &[peer], Direction::Both),
                None => Links(BTreeSet::new()),
            },
            _ => Links::around(target, size, Direction::Both),
        }
    }

    /// Returns the leader, or a random peer if the target leads.
    pub(super) fn other_end(&self, rng: &mut Stream) -> Option<usize> {
        let peers = Vec::from_iter((0..self.size).filter(|it| *it != self.target));
        let leader = self.leader.filter(|it| *it != self.target);
        leader.or_else(|| (!peers.is_empty()).then(|| *rng.pick(&peers)))
    }

    fn numbers(&self) -> Vec<u64> {
        (1..=self.size as u64).collect()
    }
}

fn index_of(number: u64) -> usize {
    number as usize - 1
}
