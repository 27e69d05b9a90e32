//! Checks on demand whether a peer responds to small requests, such as forwarded lease renewals.
//!
//! The Raft streams cannot show that, because one large message can block them. Neither can the
//! periodic probe, which is seconds old and needs a new connection.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::picker::EndpointPicker;
use super::transport::Shared;

/// The pings of one peer.
#[derive(Debug, Default)]
pub(super) struct Ping(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_in_flight: bool,
    responded_at: Option<Instant>,
}

impl Ping {
    /// Sends a request, unless one is in flight.
    pub(super) fn send(self: &Arc<Self>, shared: &Shared, picker: &EndpointPicker) {
        if std::mem::replace(&mut self.lock().is_in_flight, true) {
            return;
        }
        let (ping, client, endpoints) = (Arc::clone(self), shared.client.clone(), picker.all());
        // No caller can cancel this task, since that would close a connection that renewals need.
        shared.runtimes.requests.spawn(async move {
            for endpoint in endpoints {
                if client.versions(&endpoint).await.is_ok() {
                    ping.lock().responded_at = Some(Instant::now());
                    break;
                }
            }
            ping.lock().is_in_flight = false;
        });
    }

    pub(super) fn has_response_since(&self, time: Instant) -> bool {
        self.lock().responded_at.is_some_and(|it| it >= time)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
