//! The faults that [`crate::cluster::Cluster`] can inject into real processes.
//!
//! Scenarios, fault tests and benchmarks differ only in which faults they choose, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_sim::case::plan::Direction;

use crate::network::{Filter, Link};

/// A fault, and the members that it affects. A member is identified by its index in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A fault of one member's process, disk or machine.
    Member(usize, MemberFault),
    /// A fault of the links between members.
    Links(Links, LinkFault),
    /// A fault of the links to the open-loop clients, each as a region's index and a member.
    ClientLinks(Vec<(usize, usize)>, LinkFault),
}

/// A fault of one member. Undoing a fault that ends the process restarts the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberFault {
    /// Sends SIGKILL.
    Kill,
    /// Sends SIGTERM. The process is killed if it still runs when the fault is undone.
    Terminate,
    /// Disconnects the machine and then kills the process, so that peers get no connection reset.
    PowerOff,
    /// Sends SIGSTOP.
    Pause,
    /// Delays every fsync by this time.
    SlowFsync(Duration),
    /// Makes every fsync fail with EIO, which ends the process.
    FailedFsync,
    /// Shrinks the member's volume so that this many bytes are free.
    FullDisk(u64),
    /// Limits the traffic from the member to its clients to this many Mbit/s.
    SlowClientLink(u32),
}

/// A fault of directed links. Faults that cover the same link combine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Drops all traffic.
    Cut,
    /// Multiplies the latency by this factor.
    Slow(u64),
    /// Adds this constant latency.
    Delayed(Duration),
    /// Drops this many out of every million Ethernet frames.
    Lossy(u32),
    /// Limits the bandwidth to this many bytes per second.
    Narrow(u64),
    /// Passes each packet through this filter.
    Filtered(Filter),
}

/// Directed links, as `(from, to)` member indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links(pub BTreeSet<(usize, usize)>);

impl Links {
    /// Returns the links between two groups of members. `direction` is relative to `inside`.
    pub fn between(inside: &[usize], outside: &[usize], direction: Direction) -> Self {
        let mut links = BTreeSet::new();
        for &member in inside {
            for &peer in outside.iter().filter(|peer| **peer != member) {
                match direction {
                    Direction::Both => links.extend([(member, peer), (peer, member)]),
                    Direction::Out => links.extend([(member, peer)]),
                    Direction::In => links.extend([(peer, member)]),
                }
            }
        }
        Self(links)
    }

    /// Returns the links between `member` and all of its peers, in a cluster of `size` members.
    pub fn around(member: usize, size: usize, direction: Direction) -> Self {
        Self::between(&[member], &Vec::from_iter(0..size), direction)
    }
}

impl LinkFault {
    /// Adds this fault to the state of a link, whose one-way latency in a deployment is `latency`.
    pub(crate) fn apply(self, link: &mut Link, latency: Option<Duration>) {
        match self {
            Self::Slow(factor) if let Some(latency) = latency => {
                let added = &mut link.quality.get_or_insert_default().fixed_delay;
                *added = (*added).max(latency * (factor as u32 - 1));
            }
            Self::Cut => link.is_blocked = true,
            Self::Filtered(filter) => link.filter = Some(filter),
            Self::Slow(factor) => {
                let quality = link.quality.get_or_insert_default();
                quality.delay = quality.delay.saturating_mul(factor as u32);
            }
            Self::Delayed(delay) => link.quality.get_or_insert_default().fixed_delay += delay,
            Self::Lossy(loss_ppm) => {
                let quality = link.quality.get_or_insert_default();
                quality.loss_ppm = quality.loss_ppm.max(loss_ppm);
            }
            Self::Narrow(bytes) => link.quality.get_or_insert_default().bytes_per_second = bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direction_is_relative_to_the_member() {
        let links = |direction| Vec::from_iter(Links::around(1, 3, direction).0);
        assert_eq!(links(Direction::Out), [(1, 0), (1, 2)]);
        assert_eq!(links(Direction::In), [(0, 1), (2, 1)]);
        assert_eq!(links(Direction::Both), [(0, 1), (1, 0), (1, 2), (2, 1)]);
    }
}
