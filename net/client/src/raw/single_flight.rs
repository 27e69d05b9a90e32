//! Single-flight execution: concurrent callers share one run of an operation.
//!
//! Any waiting caller drives the run. With an async lock, a caller that is no longer polled, such
//! as an unread stream, would block all others.

use std::sync::{Mutex, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};

#[derive(Debug)]
pub(super) struct SingleFlight<T>(Mutex<Option<WeakShared<BoxFuture<'static, T>>>>);

impl<T> Default for SingleFlight<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> SingleFlight<T> {
    /// Joins the current run, or starts `operation`. Also returns whether it was started. A run is
    /// canceled when its last caller leaves.
    pub(super) fn join(
        &self,
        operation: BoxFuture<'static, T>,
    ) -> (Shared<BoxFuture<'static, T>>, bool) {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = current.as_ref().and_then(WeakShared::upgrade)
            && run.peek().is_none()
        {
            return (run, false);
        }
        let run = operation.shared();
        *current = run.downgrade();
        (run, true)
    }
}
