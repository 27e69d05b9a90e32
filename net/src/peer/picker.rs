//! Round-robin failover among the URLs of one peer.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing::warn;

use super::endpoint::Endpoint;

/// A peer's endpoints. All connections use the current endpoint until it is marked unreachable.
#[derive(Debug, Default)]
pub(crate) struct EndpointPicker {
    state: Mutex<PickerState>,
}

#[derive(Debug, Default)]
struct PickerState {
    endpoints: Vec<Endpoint>,
    /// Index of the current endpoint. In bounds unless `endpoints` is empty.
    current: usize,
}

impl EndpointPicker {
    /// Replaces the endpoints. Invalid URLs are skipped with a warning.
    pub(super) fn replace<'a>(&self, urls: impl Iterator<Item = &'a str>) {
        let parsed = urls.map(|url| {
            Endpoint::parse(url).inspect_err(|error| warn!(%error, "ignored invalid peer URL"))
        });
        *self.lock() = PickerState {
            endpoints: parsed.filter_map(Result::ok).collect(),
            current: 0,
        };
    }

    /// Returns the current endpoint, or `None` if the peer has no valid URL.
    pub(crate) fn pick(&self) -> Option<Endpoint> {
        let state = self.lock();
        state.endpoints.get(state.current).cloned()
    }

    /// Fails over to the next endpoint if `endpoint` is still the current one.
    pub(crate) fn mark_unreachable(&self, endpoint: &Endpoint) {
        let mut state = self.lock();
        if state.endpoints.get(state.current) == Some(endpoint) {
            state.current = (state.current + 1) % state.endpoints.len();
        }
    }

    /// Returns all of the peer's endpoints, starting with the current one, so that a caller that
    /// tries them in order does not wait for an endpoint that is known to be unreachable.
    pub(crate) fn all(&self) -> Vec<Endpoint> {
        let state = self.lock();
        let mut endpoints = state.endpoints.clone();
        endpoints.rotate_left(state.current);
        endpoints
    }

    fn lock(&self) -> MutexGuard<'_, PickerState> {
        // Ignore mutex poisoning: `endpoints` and `current` are replaced together, so they stay
        // consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
