//! Shares a [`FairQueue`] among threads: an async, weighted, fair semaphore with revocable permits.

mod buffers;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::warn;

pub(crate) use self::buffers::SharedBuffer;
use self::buffers::Sharers;
use super::accounting::{self, Source};
use super::holder::Holder;
use super::policy::{Claim, FairQueue, Rules};
use super::reclaim::{BufferId, Holding, Holdings, Timeouts};
use crate::host;

/// How often to look for stalled holders while requests wait.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// Admits requests to one resource. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Gate(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// A copy of the queue's usage, for [`Gate::is_idle`].
    used: AtomicU64,
    rules: Rules,
}

type Waiter = (oneshot::Sender<Permit>, Option<Holder>);

fn is_alive((_, holder): &Waiter) -> bool {
    holder.iter().any(Holder::is_client_alive)
}

#[derive(Debug)]
struct State {
    queue: FairQueue<Waiter>,
    /// Empty unless the rules have timeouts.
    holdings: Holdings,
    buffers: BTreeMap<BufferId, Sharers>,
    last_id: u64,
    is_sweeping: bool,
}

/// A part of a resource. Dropping it admits the next requests.
#[derive(Debug)]
pub(crate) struct Permit {
    gate: Gate,
    source: Source,
    cost: u64,
    id: u64,
}

/// Removes a request from the queue if its future is dropped.
struct Waiting<'a> {
    gate: &'a Gate,
    source: Source,
    id: u64,
}

impl Gate {
    pub(super) fn new(rules: Rules) -> Self {
        let state = Mutex::new(State {
            queue: FairQueue::new(rules),
            holdings: Holdings::new(),
            buffers: BTreeMap::new(),
            last_id: 0,
            is_sweeping: false,
        });
        let used = AtomicU64::new(0);
        Self(Arc::new(Shared { state, used, rules }))
    }

    /// Waits for `cost` on behalf of the connection that is being polled. Fails if too many
    /// requests are waiting, and that connection has more than its share of them.
    pub(crate) async fn acquire(&self, cost: u64) -> Result<Permit, RequestError> {
        let source = accounting::current_source();
        self.acquire_for(source, cost, 0).await
    }

    /// Like [`Self::acquire`], for a request of `source` that occupies `size` bytes while it waits.
    pub(crate) async fn acquire_for(
        &self,
        source: Source,
        cost: u64,
        size: u64,
    ) -> Result<Permit, RequestError> {
        let holder = self.holder();
        if let Some(holder) = &holder {
            // A call that is stalled itself must not displace another.
            poll_fn(|context| holder.poll_drained(context)).await;
        }
        let (id, admitted) = {
            let mut state = self.lock();
            if let Some(cost) = state.queue.try_admit(source, cost) {
                return Ok(self.permit(&mut state, source, cost, holder));
            }
            if let Some(timeouts) = self.0.rules.timeouts
                && !std::mem::replace(&mut state.is_sweeping, true)
            {
                host::spawn(self.clone().sweep(timeouts));
            }
            let (notifier, admitted) = oneshot::channel();
            let size = size.max(self.0.rules.size_min);
            let claim = Claim { source, cost, size };
            (state.queue.enqueue(claim, (notifier, holder)), admitted)
        };
        accounting::count_throttled(id.is_none());
        let (gate, id) = (self, id.ok_or(RequestError::RequestTooManyRequests)?);
        let _waiting = Waiting { gate, source, id };
        Ok(admitted.await.expect("only `Waiting` cancels a request"))
    }

    pub(crate) fn try_acquire(&self, source: Source, cost: u64) -> Option<Permit> {
        let mut state = self.lock();
        let cost = state.queue.try_admit(source, cost)?;
        Some(self.permit(&mut state, source, cost, self.holder()))
    }

    /// Records a `cost` that `source` has already caused. Its later requests wait instead.
    pub(crate) fn charge(&self, source: Source, cost: u64) -> Permit {
        let mut state = self.lock();
        let cost = state.queue.take(source, cost);
        self.permit(&mut state, source, cost, self.holder())
    }

    /// Returns whether less than an eighth of the resource is in use. This takes no lock.
    pub(crate) fn is_idle(&self) -> bool {
        self.used() < self.0.rules.capacity / 8
    }

    pub(crate) fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    fn holder(&self) -> Option<Holder> {
        self.0.rules.timeouts.map(|_| Holder::current())
    }

    fn permit(&self, state: &mut State, source: Source, cost: u64, by: Option<Holder>) -> Permit {
        self.0.used.store(state.queue.used(), Ordering::Relaxed);
        state.last_id += 1;
        let (gate, id) = (self.clone(), state.last_id);
        if let Some(holder) = by {
            state.holdings.insert(
                id,
                Holding {
                    source,
                    cost,
                    holder,
                    buffer: None,
                },
            );
        }
        Permit {
            gate,
            source,
            cost,
            id,
        }
    }

    fn release(&self, mut state: MutexGuard<'_, State>, source: Source, cost: u64) {
        state.queue.release(source, cost);
        self.0.used.store(state.queue.used(), Ordering::Relaxed);
        let mut admitted = Vec::new();
        while let Some((claim, (notifier, holder))) = state.queue.admit_next() {
            let permit = self.permit(&mut state, claim.source, claim.cost, holder);
            admitted.push((notifier, permit));
        }
        drop(state);
        for (notifier, permit) in admitted {
            // If the request was canceled just now, this drops its permit.
            let _ = notifier.send(permit);
        }
    }

    /// Reclaims the resource from stalled holders until no request waits.
    async fn sweep(self, timeouts: Timeouts) {
        let (mut is_waiting, resource) = (true, timeouts.resource);
        let mut suspicious_until = Instant::now();
        while is_waiting {
            let start = Instant::now();
            sleep(SWEEP_INTERVAL).await;
            // After a pause of the member itself, holders first get a chance to progress.
            if start.elapsed() > timeouts.stalled / 2 {
                continue;
            }
            // Sampling makes system calls, so it runs without the lock.
            let quiet = timeouts.quiet(&self.lock().holdings);
            quiet.iter().for_each(Holder::sample_link);
            let mut stalled = timeouts.stalled(&self.lock().holdings);
            stalled.retain(|id| self.reclaim(*id));
            let stalled = stalled.len();
            if stalled > 0 {
                warn!(resource, stalled, "ended calls that kept others waiting");
                suspicious_until = start + 2 * timeouts.stalled;
            }
            let mut state = self.lock();
            // Many waiting clients may be paused too, and each would use up a timeout.
            if start < suspicious_until {
                state.queue.postpone(|it| !is_alive(it));
            }
            is_waiting = state.queue.has_waiting();
            state.is_sweeping = is_waiting;
        }
    }

    /// Ends the call that has holding `id`, if that helps a waiting request.
    fn reclaim(&self, id: u64) -> bool {
        let mut state = self.lock();
        let holding = state.holdings.get(&id);
        // A paused client gains nothing if its own calls make room for each other.
        let helps = holding.is_some_and(|it| {
            state.queue.delays_others_than(it.source)
                || state.queue.siblings(it.source).any(is_alive)
        });
        if helps && let Some(holding) = state.remove_holding(id) {
            holding.holder.reclaim();
            self.release(state, holding.source, holding.cost);
        }
        helps
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        host::lock(&self.0.state)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.gate.lock();
        // A permit that was reclaimed has been released already.
        let cost = match self.gate.0.rules.timeouts {
            Some(_) => state.remove_holding(self.id).map(|it| it.cost),
            None => Some(self.cost),
        };
        if let Some(cost) = cost {
            self.gate.release(state, self.source, cost);
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.gate.lock().queue.cancel(self.source, self.id);
    }
}

#[cfg(test)]
mod tests;
