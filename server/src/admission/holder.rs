//! Lets the member end a call whose peer has stalled, and so take back everything that it holds.
//!
//! Every HTTP/2 stream, HTTP/1 connection and TLS handshake runs in a [`Scope`]. Gates find the
//! scope's [`Holder`] in a thread-local, and the transport reports its progress there, so a handler
//! has no guard to forget.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::time::Instant;

use super::accounting::current_probe;
use super::probe::Probe;
use crate::host::lock;

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

/// One call. Its holder is created on first use, because most calls never need one.
#[derive(Debug, Default)]
pub(crate) struct Scope(Option<Holder>);

/// A handle to a call that holds something scarce.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holder(Arc<Mutex<State>>, Arc<Probe>);

#[derive(Debug, Default)]
struct State {
    /// The number of [`PeerWait`] guards.
    waits: usize,
    /// The peer's last progress, while there is such a guard.
    stalled_since: Option<Instant>,
    is_repeatable: bool,
    is_reclaimed: bool,
    on_reclaimed: Option<Waker>,
    on_drained: Option<Waker>,
}

/// Marks a call as waiting for its peer. A call that waits for the member is never stalled.
#[derive(Debug)]
pub(crate) struct PeerWait(Holder);

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the peer stalled while other clients needed its resources")]
pub(crate) struct Reclaimed {
    /// Whether the call had no effect, so that its client may send it again.
    pub(crate) is_repeatable: bool,
}

/// Runs `call` in a new scope.
pub(crate) fn run<F: Future>(call: F) -> impl Future<Output = Result<F::Output, Reclaimed>> {
    Scope::default().run(call)
}

impl Scope {
    /// Returns another handle to the current scope, for work on another thread.
    pub(crate) fn current() -> Self {
        Self(Some(Holder::current()))
    }

    pub(crate) fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(std::mem::take(self)));
        let output = work();
        *self = CURRENT.replace(outer).unwrap_or_default();
        output
    }

    /// Runs `call`, and drops it if it is reclaimed.
    pub(crate) async fn run<F: Future>(mut self, call: F) -> Result<F::Output, Reclaimed> {
        let mut call = pin!(call);
        poll_fn(|context| {
            let polled = self.enter(|| call.as_mut().poll(context));
            if let (Poll::Pending, Some(holder)) = (&polled, &self.0) {
                let mut state = lock(&holder.0);
                if state.is_reclaimed {
                    let is_repeatable = state.is_repeatable;
                    return Poll::Ready(Err(Reclaimed { is_repeatable }));
                }
                state.on_reclaimed = Some(context.waker().clone());
            }
            polled.map(Ok)
        })
        .await
    }
}

impl Holder {
    /// Returns the holder of the current scope. The member's own work gets one that never stalls.
    pub(crate) fn current() -> Self {
        let new = || Self(Arc::default(), current_probe());
        let holder = |scope: &mut Scope| scope.0.get_or_insert_with(new).clone();
        CURRENT.with_borrow_mut(|scope| scope.as_mut().map(holder).unwrap_or_default())
    }

    /// Returns the holder of the current scope, unless it has never held anything.
    pub(crate) fn existing() -> Option<Self> {
        CURRENT.with_borrow(|scope| scope.as_ref()?.0.clone())
    }

    /// Declares that the call changes nothing. Such calls are reclaimed first.
    pub(crate) fn set_repeatable(&self) {
        lock(&self.0).is_repeatable = true;
    }

    pub(super) fn is_repeatable(&self) -> bool {
        lock(&self.0).is_repeatable
    }

    pub(super) fn is_client_alive(&self) -> bool {
        self.1.is_alive()
    }

    pub(crate) fn wait_for_peer(self) -> PeerWait {
        let mut state = lock(&self.0);
        state.waits += 1;
        state.stalled_since.get_or_insert_with(Instant::now);
        drop(state);
        PeerWait(self)
    }

    pub(crate) fn stalled_since(&self) -> Option<Instant> {
        lock(&self.0).stalled_since
    }

    /// Counts the kernel's deliveries as progress. The kernel takes data from the member in steps of
    /// up to megabytes, so a call on a slow link can send nothing for a long time.
    pub(super) fn sample_link(&self) {
        if let Some(accepted_at) = self.1.accepted_at()
            && let Some(since) = &mut lock(&self.0).stalled_since
        {
            *since = accepted_at.max(*since);
        }
    }

    #[cfg(test)]
    pub(super) fn probe(&self) -> &Probe {
        &self.1
    }

    /// Waits until the peer has accepted everything that the call has sent.
    pub(crate) fn poll_drained(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0);
        if state.waits == 0 {
            return Poll::Ready(());
        }
        state.on_drained = Some(context.waker().clone());
        Poll::Pending
    }

    pub(crate) fn reclaim(&self) {
        let mut state = lock(&self.0);
        state.is_reclaimed = true;
        state.on_reclaimed.iter().for_each(Waker::wake_by_ref);
    }
}

impl PeerWait {
    pub(crate) fn on_progress(&self) {
        lock(&self.0.0).stalled_since = Some(Instant::now());
    }
}

impl Drop for PeerWait {
    fn drop(&mut self) {
        let mut state = lock(&self.0.0);
        state.waits -= 1;
        if state.waits == 0 {
            state.stalled_since = None;
            state.on_drained.take().into_iter().for_each(Waker::wake);
        }
    }
}
