//! Buffers that several calls send, and that are charged only once.
//!
//! Every call has a holding, so that it can be ended if it stalls. The oldest holding has the whole
//! cost, and passes it on when it ends.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{Gate, Permit, State};
use crate::admission::accounting::Source;
use crate::admission::reclaim::{BufferId, Holding};

/// The first call that needs the contents of a buffer fills it.
pub(crate) type SharedBuffer = Arc<OnceLock<Bytes>>;

#[derive(Debug, Default)]
pub(super) struct Sharers {
    buffer: SharedBuffer,
    holdings: BTreeSet<u64>,
}

impl Gate {
    /// Returns a free permit for the buffer `id`, if another call is paying for that buffer.
    pub(crate) fn join(&self, source: Source, id: BufferId) -> Option<(Permit, SharedBuffer)> {
        let mut state = self.lock();
        // The call may inherit the cost, so its connection's maximum applies.
        if !state.buffers.contains_key(&id) || !state.queue.is_below_maximum(source) {
            return None;
        }
        let permit = self.permit(&mut state, source, 0, self.holder());
        let buffer = state.add_sharer(permit.id, id);
        drop(state);
        Some((permit, buffer?))
    }
}

impl Permit {
    /// Declares that this permit pays for the buffer `id`, which other calls may then join.
    pub(crate) fn share(&self, id: BufferId) -> Option<SharedBuffer> {
        let mut state = self.gate.lock();
        // A full gate still admits one response for each client. If slow calls could inherit those
        // from a fast client, their total would have no bound.
        if state.queue.is_full() || state.buffers.contains_key(&id) {
            return None;
        }
        state.add_sharer(self.id, id)
    }
}

impl State {
    /// Removes a holding. The caller must release its cost.
    pub(super) fn remove_holding(&mut self, id: u64) -> Option<Holding> {
        let holding = self.holdings.remove(&id)?;
        let Some(buffer) = &holding.buffer else {
            return Some(holding);
        };
        let sharers = self.buffers.get_mut(buffer).expect("the buffer is held");
        sharers.holdings.remove(&id);
        match sharers.holdings.first() {
            Some(heir) if holding.cost > 0 => {
                let heir = self.holdings.get_mut(heir).expect("a sharer has a holding");
                heir.cost = self.queue.take(heir.source, holding.cost);
            }
            Some(_) => {}
            None => _ = self.buffers.remove(buffer),
        }
        Some(holding)
    }

    /// Returns `None` if the holding has been reclaimed.
    fn add_sharer(&mut self, holding: u64, id: BufferId) -> Option<SharedBuffer> {
        self.holdings.get_mut(&holding)?.buffer = Some(id);
        let sharers = self.buffers.entry(id).or_default();
        sharers.holdings.insert(holding);
        Some(Arc::clone(&sharers.buffer))
    }
}
