//! Clients that keep a lease alive, as the Go client's `KeepAlive` does.

use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;

use super::events::{ToServer, TrafficEvent};
use super::{Context, OpenLoop, nanos, now, schedule};
use crate::case::deployment::Leases;
use crate::engine::clients::workload::call::{Call, grant_lease};
use crate::engine::clients::workload::client::ClientResult;
use crate::go_client::lease::{EXPIRY_INTERVAL, LeaseTimer, SEND_INTERVAL};
use crate::go_client::retry::Failure;

/// No other workload chooses a lease ID from here on.
const FIRST_ID: i64 = 7_000_000_000;

/// A lease that has been granted, and is not lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    timer: LeaseTimer,
    channel: Channel,
}

/// The client's side of its keep-alive stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Channel {
    /// The stream has failed, and a [`TrafficEvent::OpenStream`] is scheduled.
    Failed,
    AwaitsConnection,
    Open {
        stream: u64,
        connection: u64,
    },
}

impl OpenLoop {
    pub(super) fn grant(client: usize, leases: Leases) -> Call {
        grant_lease(FIRST_ID + client as i64, leases.ttl.as_secs() as i64)
    }

    pub(super) fn renewal(client: usize) -> Call {
        Call::Renew(FIRST_ID + client as i64)
    }

    pub(super) fn on_granted(
        &mut self,
        cx: &mut Context,
        client: usize,
        result: Result<(), Option<Failure<'_>>>,
    ) {
        // The response to an earlier attempt may have been lost.
        let exists = |failure: Failure<'_>| failure.is(&RequestError::LeaseExist);
        if result.is_err_and(|it| !it.is_some_and(exists)) {
            return self.lose_lease(cx, client);
        }
        self.clients[client].lease = Some(Lease {
            timer: LeaseTimer::new(now(cx)),
            channel: Channel::Failed,
        });
        self.open_stream(cx, client);
        // Go's timers drift, so the checks do not keep step with the renewals.
        let delay_ns = self.clients[client].schedule.below(nanos(EXPIRY_INTERVAL));
        schedule(cx, delay_ns, TrafficEvent::CheckExpiry(client));
    }

    pub(super) fn open_stream(&mut self, cx: &mut Context, index: usize) {
        let stream = self.next_number();
        let client = &mut self.clients[index];
        let Some(lease) = &mut client.lease else {
            return;
        };
        let Some(&connection) = client.rotation.pick() else {
            lease.channel = Channel::AwaitsConnection;
            return;
        };
        lease.channel = Channel::Open { stream, connection };
        self.connections
            .get_mut(&connection)
            .expect("it is ready")
            .stream = Some(stream);
        self.send_to_server(cx, connection, ToServer::OpenStream(stream), 0);
        self.send_renewal(cx, index, stream);
    }

    /// Opens the client's stream, if that has waited for a connection.
    pub(super) fn resume_stream(&mut self, cx: &mut Context, client: usize) {
        let lease = self.clients[client].lease;
        if lease.is_some_and(|it| it.channel == Channel::AwaitsConnection) {
            self.open_stream(cx, client);
        }
    }

    pub(super) fn send_renewal(&mut self, cx: &mut Context, client: usize, stream: u64) {
        let Some((lease, connection)) = self.lease_on(client, stream) else {
            return;
        };
        if lease.timer.is_due(now(cx)) {
            let renewal = self.next_number();
            let id = self.operation_id(client, renewal);
            let member = self.connections[&connection].server.member;
            cx.recorder.call_start(id, member, &Self::renewal(client));
            self.send_to_server(cx, connection, ToServer::Renew { stream, renewal }, 0);
        }
        let next = TrafficEvent::SendRenewal { client, stream };
        schedule(cx, nanos(SEND_INTERVAL), next);
    }

    pub(super) fn on_renewed(
        &mut self,
        cx: &mut Context,
        client: usize,
        (stream, renewal): (u64, u64),
        ttl: i64,
    ) {
        let result = ClientResult::Response(&Response::LeaseRenewed { ttl });
        cx.recorder
            .call_end(self.operation_id(client, renewal), &result);
        let Some((lease, _)) = self.lease_on(client, stream) else {
            return;
        };
        if ttl <= 0 {
            return self.lose_lease(cx, client);
        }
        lease
            .timer
            .on_renewed(now(cx), Duration::from_secs(ttl as u64));
        let availability = &mut cx.recorder.availability;
        availability.on_lease_renewed(cx.now_ns, self.clients[client].table, client as u64);
    }

    pub(super) fn on_stream_end(&mut self, cx: &mut Context, client: usize, stream: u64) {
        let Some((lease, connection)) = self.lease_on(client, stream) else {
            return;
        };
        lease.channel = Channel::Failed;
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.stream = None;
        }
        schedule(cx, nanos(SEND_INTERVAL), TrafficEvent::OpenStream(client));
    }

    pub(super) fn check_expiry(&mut self, cx: &mut Context, client: usize) {
        match self.clients[client].lease {
            Some(lease) if lease.timer.has_expired(now(cx)) => self.lose_lease(cx, client),
            Some(_) => schedule(
                cx,
                nanos(EXPIRY_INTERVAL),
                TrafficEvent::CheckExpiry(client),
            ),
            None => {}
        }
    }

    /// Returns the client's lease and its connection, if `wanted` is still its stream.
    fn lease_on(&mut self, client: usize, wanted: u64) -> Option<(&mut Lease, u64)> {
        let lease = self.clients[client].lease.as_mut()?;
        match lease.channel {
            Channel::Open { stream, connection } if stream == wanted => Some((lease, connection)),
            _ => None,
        }
    }

    fn lose_lease(&mut self, cx: &mut Context, index: usize) {
        let client = &mut self.clients[index];
        client.lease = None;
        let availability = &mut cx.recorder.availability;
        availability.on_lease_lost(cx.now_ns, client.table, index as u64);
    }
}
