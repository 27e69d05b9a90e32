//! Clients that keep a lease alive, as the Go client's `KeepAlive` does.

use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;

use super::client::{Attempt, Lease, Outcome};
use super::{Context, OpenLoop, TrafficEvent};
use crate::engine::clients::workload::call::{Call, grant_lease};

const SECOND: u64 = 1_000_000_000;

/// The Go client sends the renewals that are due, and reopens its stream, at this interval.
pub(super) const TICK_NS: u64 = SECOND / 2;

/// No other workload chooses a lease ID from here on.
const FIRST_ID: i64 = 7_000_000_000;

impl OpenLoop {
    /// Requests the client's lease, or renews it if that is due.
    pub(super) fn tick_lease(&mut self, cx: &mut Context, index: usize, ttl: u64) {
        let (client, id) = (&mut self.clients[index], FIRST_ID + index as i64);
        let (server, call) = match &mut client.lease {
            Lease::Lost => return,
            Lease::Wanted if self.started_ns + TICK_NS + ttl * SECOND < cx.now_ns => {
                return self.lose_lease(cx, index);
            }
            Lease::Wanted => (client.balancer.pick(), grant_lease(id, ttl as i64)),
            Lease::Held { expiry_ns, .. } if *expiry_ns < cx.now_ns => {
                return self.lose_lease(cx, index);
            }
            Lease::Held { due_ns, server, .. } => {
                let open = server.filter(|it| client.balancer.is_connected_to(*it));
                *server = open.or_else(|| client.balancer.pick());
                (server.filter(|_| *due_ns <= cx.now_ns), Call::Renew(id))
            }
        };
        if let Some(server) = server {
            self.send(cx, index, None, call, server);
        }
        Self::schedule(cx, TICK_NS, TrafficEvent::Tick(index));
    }

    pub(super) fn on_lease_outcome(
        &mut self,
        cx: &mut Context,
        attempt: &Attempt,
        outcome: &Outcome,
        ttl: u64,
    ) {
        let (index, now_ns) = (attempt.client, cx.now_ns);
        let lease = &mut self.clients[index].lease;
        match (&mut *lease, outcome) {
            // The response to an earlier attempt may have been lost.
            (Lease::Wanted, Outcome::Served(_) | Outcome::Rejected(RequestError::LeaseExist)) => {
                *lease = Lease::Held {
                    due_ns: now_ns,
                    expiry_ns: now_ns + ttl * SECOND,
                    server: None,
                };
                cx.recorder
                    .availability
                    .on_lease_renewed(now_ns, index as u64);
            }
            (Lease::Held { .. }, Outcome::Served(Response::LeaseRenewed { ttl: 0 })) => {
                self.lose_lease(cx, index);
            }
            (
                Lease::Held {
                    due_ns, expiry_ns, ..
                },
                Outcome::Served(Response::LeaseRenewed { ttl }),
            ) => {
                let ttl = *ttl as u64;
                *due_ns = now_ns + ttl * SECOND / 3;
                *expiry_ns = now_ns + ttl * SECOND;
                cx.recorder
                    .availability
                    .on_lease_renewed(now_ns, index as u64);
            }
            // The member has ended the stream.
            (Lease::Held { server, .. }, Outcome::Unprocessed) => {
                server.take_if(|it| *it == attempt.server);
            }
            _ => {}
        }
    }

    fn lose_lease(&mut self, cx: &mut Context, index: usize) {
        self.clients[index].lease = Lease::Lost;
        // Renewals stop with the workload.
        if cx.is_injecting_faults {
            cx.recorder
                .availability
                .on_lease_lost(cx.now_ns, index as u64);
        }
    }
}
