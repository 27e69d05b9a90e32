//! Tracks the active network partitions, so that healing one leaves the others in effect.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Cluster;

/// Directed links, as (from, to) machine indexes.
pub(crate) type Links = BTreeSet<(usize, usize)>;

/// The partitions of a run.
#[derive(Default)]
pub(crate) struct Partitions {
    active: Vec<Partition>,
    /// The links that are blocked in the simulated network.
    blocked: Links,
}

pub(crate) struct Partition {
    pub(crate) links: Links,
    pub(crate) start: Instant,
    pub(crate) length: Duration,
    /// The length of each phase, if the partition alternates between blocked and healed.
    pub(crate) period: Option<Duration>,
}

impl Partitions {
    pub(crate) fn add(&mut self, partition: Partition) {
        self.active.push(partition);
    }

    pub(crate) fn end_all(&mut self) {
        self.active.clear();
    }

    /// Blocks exactly the links that some partition cuts at this moment.
    pub(crate) fn apply(&mut self, cluster: &Cluster) {
        self.active.retain(|it| it.start.elapsed() < it.length);
        let cutting = self.active.iter().filter(|it| it.is_cutting());
        let links: Links = cutting.flat_map(|it| &it.links).copied().collect();
        if links != self.blocked {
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
