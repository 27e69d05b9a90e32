//! Attributes watches and leases to the clients that created them on this member.
//!
//! Watches are counted exactly. A lease can end on any member, so this module keeps a bounded
//! sample of the grants, and drops the ended ones by comparing the sample with the list of all
//! leases.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_net::member_report::Holder;
use quorate_proto::etcdserverpb as pb;

use crate::admission::accounting::{current_client, current_source};
use crate::host::clock::stopwatch;
use crate::host::lock;
use crate::telemetry::metrics::Client;

/// A sample of this size takes about a megabyte.
const SAMPLE_MAX: usize = 16_384;
/// The clients in each list of a report.
const HOLDERS_MAX: usize = 10;
/// Listing the leases occupies the consensus thread. Reports repeat it only after this time, and
/// after more time for each lease.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);
const RECOUNT_INTERVAL_PER_LEASE: Duration = Duration::from_micros(100);

/// A client and one of its connections.
type Owner = (Arc<Client>, u64);

#[derive(Debug, Default)]
pub(crate) struct Holdings {
    watches: Mutex<BTreeMap<Owner, u64>>,
    leases: Mutex<LeaseSample>,
}

/// The watches of one stream, which count until this value is dropped.
#[derive(Debug)]
pub(crate) struct HeldWatches {
    holdings: Arc<Holdings>,
    owner: Option<Owner>,
    count: u64,
}

#[derive(Debug, Default)]
struct LeaseSample {
    /// The owner of each sampled lease, and the `level` at which it was sampled.
    owners: BTreeMap<i64, (Owner, u32)>,
    /// One in `2^level` leases is sampled.
    level: u32,
    /// The result of the last count, and the earliest time for the next one.
    holders: Vec<Holder>,
    next_count: Duration,
}

impl Holdings {
    pub(crate) fn watch_holders(&self) -> Vec<Holder> {
        rank(lock(&self.watches).iter().map(|(owner, it)| (owner, *it)))
    }

    /// Returns the result of the last [`Self::recount`].
    pub(crate) fn lease_holders(&self) -> Vec<Holder> {
        lock(&self.leases).holders.clone()
    }

    /// Returns whether a report should recount first. `leases` is the number of all leases.
    pub(crate) fn begin_report(&self, leases: u32) -> bool {
        let pause = RECOUNT_INTERVAL + RECOUNT_INTERVAL_PER_LEASE * leases;
        lock(&self.leases).begin_count(stopwatch(), pause)
    }

    /// Attributes the lease `id` to the client of the current connection. Returns whether the
    /// caller must recount, to make space in the sample.
    pub(crate) fn on_grant(&self, id: i64) -> bool {
        current_owner().is_some_and(|owner| lock(&self.leases).add(id, owner))
    }

    /// Drops the leases that `list` lacks. It must not have started yet.
    pub(crate) async fn recount(&self, list: impl Future<Output = Option<Vec<pb::LeaseStatus>>>) {
        // A lease that is granted after this point can be missing from the list.
        let mut ended: BTreeSet<_> = lock(&self.leases).owners.keys().copied().collect();
        if let Some(leases) = list.await {
            for lease in leases {
                ended.remove(&lease.id);
            }
            lock(&self.leases).count_without(&ended);
        }
    }
}

impl HeldWatches {
    pub(crate) fn new(holdings: &Arc<Holdings>) -> Self {
        Self {
            holdings: Arc::clone(holdings),
            owner: None,
            count: 0,
        }
    }

    pub(crate) fn on_response(&mut self, response: &pb::WatchResponse) {
        match (response.created, response.canceled) {
            (true, false) => self.set(self.count + 1),
            (false, true) => self.set(self.count.saturating_sub(1)),
            _ => {}
        }
    }

    fn set(&mut self, count: u64) {
        // The user is known only once a watch has been authorized.
        self.owner = self.owner.take().or_else(current_owner);
        let Some(owner) = &self.owner else { return };
        let mut watches = lock(&self.holdings.watches);
        let total = watches.remove(owner).unwrap_or(0) + count - self.count;
        if total > 0 {
            watches.insert(owner.clone(), total);
        }
        self.count = count;
    }
}

impl Drop for HeldWatches {
    fn drop(&mut self) {
        if self.count > 0 {
            self.set(0);
        }
    }
}

impl LeaseSample {
    /// Returns whether the sample has just become full.
    fn add(&mut self, id: i64, owner: Owner) -> bool {
        if !is_sampled(id, self.level) {
            return false;
        }
        self.owners.insert(id, (owner, self.level));
        // The count that should have made space has failed.
        if self.owners.len() >= 2 * SAMPLE_MAX {
            self.shrink();
        }
        self.owners.len() == SAMPLE_MAX
    }

    fn begin_count(&mut self, now: Duration, pause: Duration) -> bool {
        let is_due = now >= self.next_count && (self.level > 0 || !self.owners.is_empty());
        if is_due {
            self.next_count = now + pause;
        }
        is_due
    }

    fn count_without(&mut self, ended: &BTreeSet<i64>) {
        self.owners.retain(|id, _| !ended.contains(id));
        self.holders = rank(self.owners.values().map(|(it, level)| (it, 1 << level)));
        if self.owners.len() < SAMPLE_MAX / 8 {
            self.level = self.level.saturating_sub(1);
        }
        self.shrink();
    }

    /// Halves the sampling rate until half of the sample is free.
    fn shrink(&mut self) {
        while self.owners.len() > SAMPLE_MAX / 2 {
            self.level += 1;
            self.owners.retain(|id, (_, level)| {
                *level = self.level.max(*level);
                is_sampled(*id, *level)
            });
        }
    }
}

/// Selects one in `2^level` IDs by Fibonacci hashing, and none at a level that could overflow a
/// sum.
fn is_sampled(id: i64, level: u32) -> bool {
    let hash = id.cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    level < 32 && hash.leading_zeros() >= level
}

fn current_owner() -> Option<Owner> {
    Some((current_client()?, current_source().connection))
}

/// Sums the counts by client, and returns the largest holders.
fn rank<'a>(counts: impl Iterator<Item = (&'a Owner, u64)>) -> Vec<Holder> {
    let mut sums = BTreeMap::<&Client, (u64, BTreeSet<u64>)>::new();
    for ((client, connection), count) in counts {
        let (sum, connections) = sums.entry(client).or_default();
        *sum += count;
        connections.insert(*connection);
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, (count, _))| Reverse(*count));
    let holder = |(client, (count, connections)): (&Client, (u64, BTreeSet<u64>))| Holder {
        user: client.user.clone(),
        address: client.address.clone(),
        agent: client.agent.clone(),
        count,
        connections: connections.len() as u64,
    };
    sums.into_iter().take(HOLDERS_MAX).map(holder).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_estimated_in_bounded_memory_and_ended_leases_do_not_count() {
        let [leaking, tidy] = ["leaking", "tidy"].map(|it| (Arc::new(Client::user(it)), 1));
        let (mut sample, mut ended) = (LeaseSample::default(), BTreeSet::new());
        for id in 1..=400_000 {
            let owner = if id % 4 == 0 { &leaking } else { &tidy };
            ended.extend((owner == &tidy).then_some(id));
            if sample.add(id, owner.clone()) {
                sample.count_without(&std::mem::take(&mut ended));
            }
            assert!(sample.owners.len() <= SAMPLE_MAX);
        }
        sample.count_without(&ended);
        let [holder] = &sample.holders[..] else {
            panic!("{:?}", sample.holders);
        };
        assert_eq!(holder.user, "leaking");
        assert!(holder.count.abs_diff(100_000) < 5_000, "{holder:?}");
    }
}
