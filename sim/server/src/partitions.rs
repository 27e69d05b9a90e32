//! Tracks the active network partitions, so that healing one leaves the others in effect.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_sim::engine::check::client::Condition;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::world::{self, RECOVERY};

/// madsim retransmits with an exponential backoff of at most this length.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Directed links, as (from, to) machine indexes.
pub(crate) type Links = BTreeSet<(usize, usize)>;

/// The partitions of a run.
#[derive(Default)]
pub(crate) struct Partitions {
    active: Vec<Partition>,
    /// The links that are blocked in the simulated network.
    blocked: Links,
    /// The time since which some link has been blocked.
    blocked_since: Option<Instant>,
}

pub(crate) struct Partition {
    pub(crate) links: Links,
    pub(crate) start: Instant,
    /// The number of the planned fault.
    pub(crate) fault: usize,
    /// The length of each phase, if the partition alternates between blocked and healed.
    pub(crate) period: Option<Duration>,
}

impl Partitions {
    pub(crate) fn add(&mut self, partition: Partition) {
        self.active.push(partition);
    }

    pub(crate) fn end(&mut self, fault: usize) {
        self.active.retain(|it| it.fault != fault);
    }

    pub(crate) fn blocked(&self) -> &Links {
        &self.blocked
    }

    /// Blocks exactly the links that some partition cuts at this moment.
    pub(crate) fn apply(&mut self, cluster: &Cluster) {
        let cutting = self.active.iter().filter(|it| it.is_cutting());
        let links: Links = cutting.flat_map(|it| &it.links).copied().collect();
        if links != self.blocked {
            let since = *self.blocked_since.get_or_insert_with(Instant::now);
            let backoff = since.elapsed().min(BACKOFF_MAX) + RECOVERY;
            for &(from, to) in self.blocked.difference(&links) {
                world::with(|it| it.hold(Condition::MessageLoss, it.link(from, to), backoff));
            }
            self.blocked_since.take_if(|_| self.active.is_empty());
            cluster.join();
            cluster.cut(|from, to| links.contains(&(from, to)));
            self.blocked = links;
        }
    }
}

impl Partition {
    fn is_cutting(&self) -> bool {
        let phase = |period: Duration| self.start.elapsed().as_nanos() / period.as_nanos();
        self.period.is_none_or(|it| phase(it).is_multiple_of(2))
    }
}
