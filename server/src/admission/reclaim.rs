//! Chooses the holders that lose a resource while other requests wait for it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::accounting::Source;
use super::holder::Holder;

/// The streams of a connection take turns. While one of them progresses, the stall timeout of the
/// others is this many times as long.
const SHARED_LINK_FACTOR: u32 = 5;
/// The response to a write cannot be requested again, so it may stall this many times as long.
const WRITE_FACTOR: u32 = 3;
/// A holder is on schedule if it sends as many bytes as it holds within this many slow timeouts.
const SCHEDULE_FACTOR: u32 = 12;

/// The rules for a resource that clients can hold for as long as they like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The name of the resource in the log.
    pub(super) resource: &'static str,
    /// How long a holder may make no progress.
    pub(super) stalled: Duration,
    /// How long holders that are behind schedule may leave no room for a waiting request.
    pub(super) slow: Duration,
}

/// The gate's record of a permit.
#[derive(Debug)]
pub(super) struct Holding {
    pub(super) source: Source,
    pub(super) cost: u64,
    pub(super) holder: Holder,
    /// The time of the admission, and the bytes that the holder had sent by then.
    pub(super) since: (Instant, u64),
}

/// The holdings by ID, and therefore in the order of their admission.
pub(super) type Holdings = BTreeMap<u64, Holding>;

impl Timeouts {
    /// Returns the stalled holdings: repeatable calls first, and then the longest stalled.
    pub(super) fn stalled(self, holdings: &Holdings) -> Vec<u64> {
        let (mut stalls, mut links) = (Vec::new(), BTreeMap::new());
        for (id, Holding { source, holder, .. }) in holdings {
            if let Some(since) = holder.stalled_since() {
                stalls.push((!holder.is_repeatable(), since, *id, source.connection));
                let latest = links.entry(source.connection).or_insert(since);
                *latest = since.max(*latest);
            }
        }
        stalls.retain(|(is_write, since, _, connection)| {
            let timeout = self.stalled * if *is_write { WRITE_FACTOR } else { 1 };
            links[connection].elapsed() >= timeout
                || since.elapsed() >= SHARED_LINK_FACTOR * timeout
        });
        stalls.sort_unstable();
        stalls.into_iter().map(|(_, _, id, _)| id).collect()
    }

    /// Returns the slow holdings: repeatable calls first, and then the newest. The oldest can
    /// therefore finish however slow they are, even if the others keep retrying.
    pub(super) fn slow(self, holdings: &Holdings, full_for: Duration) -> Vec<u64> {
        let schedule = SCHEDULE_FACTOR * self.slow;
        let is_slow = |it: &Holding| {
            let (age, sent) = (it.since.0.elapsed(), it.holder.sent_bytes() - it.since.1);
            let is_behind = (sent as f64) < it.cost as f64 * age.div_duration_f64(schedule);
            let timeout = if is_behind { self.slow } else { schedule };
            age.min(full_for) >= timeout && it.holder.stalled_since().is_some()
        };
        let mut slow: Vec<u64> = holdings.keys().rev().copied().collect();
        slow.retain(|id| is_slow(&holdings[id]));
        slow.sort_by_cached_key(|id| !holdings[id].holder.is_repeatable());
        slow
    }
}
