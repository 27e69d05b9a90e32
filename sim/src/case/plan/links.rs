//! The places that a fault on regions or on clients hits. The simulator and the real processes share
//! these functions. `members` holds the 1-based numbers of the cluster's members.

use super::{Extent, Fault};
use crate::case::deployment::Deployment;

impl Fault {
    /// Names the fault and the place that it hits, as in "power loss: east".
    pub fn label(&self, target: u64, deployment: &Deployment) -> String {
        let kind = self.action.spec().label.0;
        let place = match &self.extent {
            _ if self.action.spec().targets_all => return kind.to_owned(),
            Extent::Target => format!("m{target}"),
            Extent::Members(numbers) => {
                Vec::from_iter(numbers.iter().map(|it| format!("m{it}"))).join(", ")
            }
            Extent::Region => deployment
                .region_name(target)
                .unwrap_or_default()
                .to_owned(),
            Extent::Link(ends) => ends
                .map(|it| deployment.regions()[it].name.as_str())
                .join(" to "),
        };
        format!("{kind}: {place}")
    }

    /// Returns the directed links between members, if the fault is on the link between two regions.
    pub fn region_links(
        &self,
        members: &[u64],
        deployment: &Deployment,
    ) -> Option<Vec<(u64, u64)>> {
        let Extent::Link(ends) = self.extent else {
            return None;
        };
        let pairs = members
            .iter()
            .flat_map(|from| members.iter().map(|to| (*from, *to)));
        let is_hit = |(from, to): &(u64, u64)| {
            joins(ends, deployment.region_of(*from), deployment.region_of(*to))
        };
        Some(pairs.filter(is_hit).collect())
    }

    /// Returns the links between clients and members, as a region's index and a member's number.
    /// They are hit in both directions.
    pub fn client_links(
        &self,
        target: u64,
        members: &[u64],
        deployment: &Deployment,
    ) -> Vec<(usize, u64)> {
        let group = self.group(target, members, deployment);
        // The clients of a region stay on its side if the fault takes the whole region.
        let is_inside = |region: usize| {
            let is_own = |it: &&u64| deployment.region_of(**it) == region;
            let mut own = members.iter().filter(is_own).peekable();
            let has_regions = self.extent != Extent::Target && !deployment.regions().is_empty();
            has_regions && own.peek().is_some() && own.all(|it| group.contains(it))
        };
        let is_hit = |(region, member): &(usize, u64)| match self.extent {
            _ if !self.hits_clients => false,
            Extent::Link(ends) => joins(ends, *region, deployment.region_of(*member)),
            _ => is_inside(*region) != group.contains(member),
        };
        let regions = 0..deployment.regions().len().max(1);
        let pairs = regions.flat_map(|region| members.iter().map(move |it| (region, *it)));
        pairs.filter(is_hit).collect()
    }
}

fn joins(ends: [usize; 2], one: usize, other: usize) -> bool {
    ends == [one, other] || ends == [other, one]
}
