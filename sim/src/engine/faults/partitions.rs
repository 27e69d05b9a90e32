//! Maps a network fault to the individual links that it hits.

use quorate_core::primitives::types::MemberId;

use super::state::{FaultState, Faults};
use crate::case::plan::{Direction, Shape};
use crate::engine::world::Context;
use crate::runtime::network::{LinkFault, clients_of};

impl Faults {
    /// Applies `link_fault` to the clients' links that fault `number` hits, and to its link between
    /// two regions. Returns whether it has such a link, and so hits no other.
    pub(super) fn degrade_routes(
        &self,
        cx: &mut Context,
        number: usize,
        link_fault: LinkFault,
    ) -> bool {
        let (fault, machines) = (&self.states[number], &cx.machines);
        let members = Vec::from_iter(machines.members().iter().map(|it| machines[it].number));
        let (target, deployment) = (
            machines[&fault.member()].number,
            &cx.setup.options.deployment,
        );
        let id = |number: u64| machines.by_number(number).expect("it is a member");
        let to_clients = fault
            .plan
            .client_links(target, &members, deployment)
            .into_iter();
        let to_clients = to_clients.map(|(region, member)| (clients_of(region), id(member)));
        let between_regions = fault.plan.region_links(&members, deployment);
        let to_peers = between_regions
            .iter()
            .flatten()
            .map(|(from, to)| (id(*from), id(*to)));
        for (from, to) in to_clients.chain(to_peers) {
            cx.network.add_fault(number, from, to, link_fault);
        }
        between_regions.is_some()
    }
}

impl FaultState {
    /// Returns the links to cut, as (from, to) pairs, to create a network partition around the
    /// member that this fault targets.
    pub(super) fn links_to_cut(
        &mut self,
        members: &[MemberId],
        shape: Shape,
        direction: Direction,
    ) -> Vec<(MemberId, MemberId)> {
        let sides = self.assign_sides(members, shape);
        let mut links = Vec::new();
        for (from, from_sides) in members.iter().zip(&sides) {
            let is_out = from_sides & 1 != 0;
            let is_cut = match direction {
                Direction::Both => true,
                Direction::Out => is_out,
                Direction::In => !is_out,
            };
            for (to, to_sides) in members.iter().zip(&sides) {
                if is_cut && from_sides & to_sides == 0 {
                    links.push((*from, *to));
                }
            }
        }
        links
    }

    /// Assigns each member to one or more sides of a network partition, and returns one bitmask of
    /// sides per member. Two members can reach each other if their masks share a bit.
    ///
    /// Bit 0 is the side that contains the fault's target member. The exception is
    /// `Shape::Shatter`, which isolates every member: there, member `i` gets bit `i`.
    fn assign_sides(&mut self, members: &[MemberId], shape: Shape) -> Vec<u64> {
        let (member, stream) = (self.member(), &mut self.stream);
        let side = |is_with_target| if is_with_target { 1 } else { 2 };
        match shape {
            Shape::Isolate => {
                let is_inside = |it: &MemberId| *it == member || self.group.contains(it);
                members.iter().map(|it| side(is_inside(it))).collect()
            }
            Shape::Shatter => (0..members.len()).map(|position| 1 << position).collect(),
            Shape::Halves => {
                let sample_side = |it: &MemberId| side(*it == member || stream.chance(500_000));
                members.iter().map(sample_side).collect()
            }
            Shape::Split(size) => {
                let mut others: Vec<_> = members.iter().filter(|it| **it != member).collect();
                let mut inside = vec![member];
                while (inside.len() as u64) < size && !others.is_empty() {
                    let position = stream.below(others.len() as u64) as usize;
                    inside.push(*others.swap_remove(position));
                }
                members.iter().map(|it| side(inside.contains(it))).collect()
            }
            Shape::Bridge => {
                let mut sides: Vec<_> = (0..members.len()).map(|it| side(it % 2 == 0)).collect();
                if let Some(bridge) = members.iter().position(|it| *it == member) {
                    sides.insert(bridge, 3);
                    sides.pop();
                }
                sides
            }
        }
    }
}
