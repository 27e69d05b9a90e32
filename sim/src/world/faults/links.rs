//! Network fault injection: maps partitions, degraded links and connection resets to individual
//! links.

use quorate_core::boundary::Input;
use quorate_core::types::MemberId;

use super::super::{Event, World};
use crate::network::LinkFault;
use crate::plan::{Direction, Shape};

impl World {
    /// Cuts the links of a partition on behalf of fault `number`. Returns `false` if no link was
    /// cut.
    pub(super) fn partition(
        &mut self,
        number: usize,
        member: MemberId,
        shape: Shape,
        direction: Direction,
    ) -> bool {
        let members = self.members();
        let sides = self.assign_sides(number, member, shape);
        let mut has_cut = false;
        for (from, from_sides) in members.iter().zip(&sides) {
            for (to, to_sides) in members.iter().zip(&sides) {
                let share_side = from_sides & to_sides != 0;
                let is_out = from_sides & 1 != 0;
                let is_cut = match direction {
                    Direction::Both => true,
                    Direction::Out => is_out,
                    Direction::In => !is_out,
                };
                if from != to && !share_side && is_cut {
                    self.network.add_fault(number, *from, *to, LinkFault::Cut);
                    has_cut = true;
                }
            }
        }
        if has_cut {
            self.count(match shape {
                Shape::Isolate => "one cut off",
                Shape::Split(_) => "some cut off",
                Shape::Halves => "halves cut apart",
                Shape::Bridge => "halves cut apart but for a bridge",
                Shape::Shatter => "all cut apart",
            });
            if direction != Direction::Both {
                self.count("cut in one direction");
            }
        }
        has_cut
    }

    /// Returns a bitmask of partition sides for each member. Members that share a bit can reach
    /// each other. The target has bit 0, except in `Shape::Shatter`, where the first member has it.
    fn assign_sides(&mut self, number: usize, member: MemberId, shape: Shape) -> Vec<u64> {
        let members = self.members();
        let stream = &mut self.faults[number].stream;
        match shape {
            Shape::Isolate => {
                let side = |other: &MemberId| if *other == member { 1 } else { 2 };
                members.iter().map(side).collect()
            }
            Shape::Shatter => (0..members.len()).map(|position| 1 << position).collect(),
            Shape::Halves => {
                let mut side = |other: &MemberId| {
                    if *other == member || stream.chance(500_000) {
                        1
                    } else {
                        2
                    }
                };
                members.iter().map(&mut side).collect()
            }
            Shape::Split(size) => {
                let mut others: Vec<_> = members.iter().filter(|it| **it != member).collect();
                let mut inside = vec![member];
                while (inside.len() as u64) < size && !others.is_empty() {
                    let position = stream.below(others.len() as u64) as usize;
                    inside.push(*others.swap_remove(position));
                }
                let side = |other: &MemberId| if inside.contains(other) { 1 } else { 2 };
                members.iter().map(side).collect()
            }
            Shape::Bridge => {
                let mut positions = 0..;
                let mut side = |other: &MemberId| {
                    if *other == member {
                        3
                    } else if positions
                        .next()
                        .is_some_and(|position: u64| position.is_multiple_of(2))
                    {
                        1
                    } else {
                        2
                    }
                };
                members.iter().map(&mut side).collect()
            }
        }
    }

    /// Applies `link_fault` to all of the member's links, in both directions. Returns `false` if
    /// the member has no peers.
    pub(in super::super) fn degrade_links(
        &mut self,
        number: usize,
        member: MemberId,
        link_fault: LinkFault,
    ) -> bool {
        let members = self.members();
        let others = members.into_iter().filter(|other| *other != member);
        let mut has_links = false;
        for other in others {
            self.network.add_fault(number, member, other, link_fault);
            self.network.add_fault(number, other, member, link_fault);
            has_links = true;
        }
        has_links
    }

    /// Resets the member's connections to one random peer or to all peers. Returns `false` if no
    /// message was in flight.
    pub(super) fn reset_connections(&mut self, number: usize, member: MemberId) -> bool {
        let members = self.members();
        let mut others: Vec<_> = members.into_iter().filter(|it| *it != member).collect();
        let stream = &mut self.faults[number].stream;
        if others.len() > 1 && stream.chance(500_000) {
            others = vec![*stream.pick(&others)];
        }
        let mut lost = 0;
        for other in others {
            lost += self.network.reset(member, other);
            for (from, to) in [(member, other), (other, member)] {
                if self.machines[&from].process.is_some() {
                    self.push_input(from, Input::Unreachable(to));
                }
            }
        }
        lost > 0
    }

    /// Removes the link faults caused by fault `number` and schedules the messages that they had
    /// buffered.
    pub(super) fn heal_links(&mut self, number: usize) {
        for delivery in self.network.end_fault(self.now_ns, number) {
            self.schedule(delivery.at_ns, Event::Deliver(delivery));
        }
    }

    pub(in super::super) fn heal_network(&mut self) {
        for delivery in self.network.heal(self.now_ns) {
            self.schedule(delivery.at_ns, Event::Deliver(delivery));
        }
    }
}
