//! Chooses the holders that lose a resource while other requests wait for it. A connection
//! that is reading loses nothing, however slow it is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::accounting::Source;
use super::holder::Holder;

/// The response to a write cannot be requested again, so it may stall this many times as long.
const WRITE_FACTOR: u32 = 3;

/// The rules for a resource that clients can hold for as long as they like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The name of the resource in the log.
    pub(super) resource: &'static str,
    /// How long a holder may make no progress.
    pub(super) stalled: Duration,
}

/// The gate's record of a permit.
#[derive(Debug)]
pub(super) struct Holding {
    pub(super) source: Source,
    pub(super) cost: u64,
    pub(super) holder: Holder,
    /// The buffer that this holding shares with others.
    pub(super) buffer: Option<BufferId>,
}

/// A digest that identifies the contents of a buffer.
pub(crate) type BufferId = [u8; 32];

/// The holdings by ID, and therefore in the order of their admission.
pub(super) type Holdings = BTreeMap<u64, Holding>;

impl Timeouts {
    /// Returns the holders that have used up a quarter of the timeout. Their links are sampled this
    /// early because a backlog leaves no trace once it has been delivered.
    pub(super) fn quiet(self, holdings: &Holdings) -> Vec<Holder> {
        let is_quiet = |it: &&Holder| {
            it.stalled_since()
                .is_some_and(|since| since.elapsed() >= self.stalled / 4)
        };
        let holders = holdings.values().map(|it| &it.holder);
        holders.filter(is_quiet).cloned().collect()
    }

    /// Returns the stalled holdings: repeatable calls first, and then the longest stalled. The
    /// streams of a connection take turns, so the progress of one counts for all.
    pub(super) fn stalled(self, holdings: &Holdings) -> Vec<u64> {
        let (mut stalls, mut links) = (Vec::new(), BTreeMap::new());
        for (id, Holding { source, holder, .. }) in holdings {
            if let Some(since) = holder.stalled_since() {
                stalls.push((!holder.is_repeatable(), since, *id, source.link()));
                let latest = links.entry(source.link()).or_insert(since);
                *latest = since.max(*latest);
            }
        }
        stalls.retain(|(is_write, _, _, connection)| {
            let timeout = self.stalled * if *is_write { WRITE_FACTOR } else { 1 };
            links[connection].elapsed() >= timeout
        });
        stalls.sort_unstable();
        let stalled = stalls.into_iter().map(|(_, _, id, _)| id).collect();
        without_buffers_in_use(stalled, holdings)
    }
}

/// Ending a stalled call frees nothing while another call is sending the same buffer.
fn without_buffers_in_use(mut stalled: Vec<u64>, holdings: &Holdings) -> Vec<u64> {
    let ids: BTreeSet<u64> = stalled.iter().copied().collect();
    let active = holdings.iter().filter(|(id, _)| !ids.contains(id));
    let in_use: BTreeSet<_> = active.filter_map(|(_, it)| it.buffer).collect();
    stalled.retain(|id| holdings[id].buffer.is_none_or(|it| !in_use.contains(&it)));
    stalled
}
