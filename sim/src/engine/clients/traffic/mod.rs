//! Open-loop clients: the `[[traffic]]` of a scenario.
//!
//! They send requests on a schedule whatever the responses do. A closed-loop client stops sending
//! during an outage, and so hides it.
//!
//! This module decides nothing by itself. The clients (`requests`, `leases` and `connections`)
//! follow `go_client`, and the members' side (`serving` and `renewals`) follows the policies that the
//! server uses, in `quorate_core::decisions::clients`. TCP connections join the two.

mod connections;
mod events;
mod leases;
mod renewals;
mod requests;
mod serving;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::primitives::types::MemberId;

use super::workload::client::OperationId;
use crate::case::deployment::{Traffic, TrafficWork};
use crate::engine::world::Context;
use crate::engine::world::event::Event;
use crate::engine::world::setup::Setup;
use crate::go_client::connection::Rotation;
use crate::runtime::random::{Purpose, Stream};
use connections::Connection;
use leases::Lease;
use renewals::KeepAlive;
use requests::{Attempt, Request};

pub(crate) use events::{ServerEvent, TrafficEvent};

/// The clients start this long after their connections can have been established.
const CONNECT_NS: u64 = 1_000_000;

/// The open-loop clients of a run, and the members' side of their connections. One sequence numbers
/// the connections, requests, attempts, streams and renewals.
pub(crate) struct OpenLoop {
    clients: Vec<Client>,
    /// The number of the first client in reports. The closed-loop clients have the lower numbers.
    first_number: usize,
    connections: BTreeMap<u64, Connection>,
    requests: BTreeMap<u64, Request>,
    attempts: BTreeMap<u64, Attempt>,
    /// The keep-alive streams that a member serves.
    streams: BTreeMap<u64, KeepAlive>,
    /// The stream of each renewal that a member has not responded to.
    renewals: BTreeMap<u64, u64>,
    /// The processes that have begun to close their connections gracefully.
    draining: BTreeSet<Server>,
    sequence: u64,
}

/// One instance of the Go client.
struct Client {
    /// The index of the client's `[[traffic]]` table.
    table: usize,
    settings: Traffic,
    /// The numbers of the machines that the client knows, which stand for their addresses.
    endpoints: Vec<u64>,
    /// Randomness for the client's requests, and for its connections.
    schedule: Stream,
    network: Stream,
    rotation: Rotation<u64>,
    /// The requests that wait for a connection.
    waiting: BTreeSet<u64>,
    lease: Option<Lease>,
}

/// One process of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Server {
    endpoint: u64,
    member: MemberId,
    incarnation: u64,
}

impl OpenLoop {
    /// `first_number` is the number of closed-loop clients.
    pub(crate) fn new(setup: &Setup, first_number: usize) -> Self {
        let (options, mut clients) = (&setup.options, Vec::new());
        for (table, settings) in options.deployment.traffic.iter().enumerate() {
            for _ in 0..settings.work.clients() {
                let number = (first_number + clients.len()) as u64;
                clients.push(Client {
                    table,
                    settings: settings.clone(),
                    endpoints: options.deployment.endpoints(settings, options.members),
                    schedule: Stream::new(setup.seed, Purpose::Client, number),
                    network: Stream::new(setup.seed, Purpose::Network, number),
                    rotation: Rotation::default(),
                    waiting: BTreeSet::new(),
                    lease: None,
                });
            }
        }
        Self {
            clients,
            first_number,
            connections: BTreeMap::new(),
            requests: BTreeMap::new(),
            attempts: BTreeMap::new(),
            streams: BTreeMap::new(),
            renewals: BTreeMap::new(),
            draining: BTreeSet::new(),
            sequence: 0,
        }
    }

    /// Connects the clients, and schedules their first requests.
    pub(crate) fn start(&mut self, cx: &mut Context) {
        for index in 0..self.clients.len() {
            let mut start_ns = CONNECT_NS;
            for endpoint in self.clients[index].endpoints.clone() {
                self.dial(cx, index, endpoint);
                let round_trip_ns = self.path(cx, index, endpoint).round_trip_ns();
                start_ns = start_ns.max(CONNECT_NS + 2 * round_trip_ns);
            }
            let table = self.clients[index].table;
            let position = index - self.clients.partition_point(|it| it.table < table);
            let client = &mut self.clients[index];
            if let TrafficWork::Leases(leases) = client.settings.work {
                start_ns += leases.start_ns(position as u64, &mut client.schedule);
                // A lease that is never granted must count as lost.
                let availability = &mut cx.recorder.availability;
                availability.on_lease_renewed(cx.now_ns, table, index as u64);
                let requested_ns = &mut availability.leases_requested_ns;
                *requested_ns = (*requested_ns).max(cx.now_ns + start_ns);
            }
            schedule(cx, start_ns, TrafficEvent::NextRequest(index));
        }
    }

    /// Handles an event at a client.
    pub(crate) fn on_event(&mut self, cx: &mut Context, event: TrafficEvent) {
        // The figures are complete, and the last checks need an idle cluster.
        if !cx.is_injecting_faults {
            return;
        }
        match event {
            TrafficEvent::NextRequest(client) => self.start_request(cx, client),
            TrafficEvent::Retry(request) => self.attempt(cx, request),
            TrafficEvent::Deadline(request) => self.on_deadline(cx, request),
            TrafficEvent::OpenStream(client) => self.open_stream(cx, client),
            TrafficEvent::SendRenewal { client, stream } => self.send_renewal(cx, client, stream),
            TrafficEvent::CheckExpiry(client) => self.check_expiry(cx, client),
            TrafficEvent::Dials(dial) => self.continue_dial(cx, dial),
            TrafficEvent::Connected(client, server) => self.on_connected(cx, client, server),
            TrafficEvent::Timer(connection) => self.on_timer(cx, connection),
            TrafficEvent::Receives(connection, frame) => self.on_frame(cx, connection, frame),
        }
    }

    fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn operation_id(&self, client: usize, number: u64) -> OperationId {
        let client = self.first_number + client;
        OperationId { client, number }
    }
}

impl Server {
    /// Returns the process that listens at `endpoint`.
    fn at(cx: &Context, endpoint: u64) -> Option<Self> {
        let member = cx.machines.by_number(endpoint)?;
        cx.machines.is_running(member).then(|| Self::of(cx, member))
    }

    /// Returns the member's current process, or its next one if it is down.
    fn of(cx: &Context, member: MemberId) -> Self {
        let machine = &cx.machines[&member];
        Self {
            endpoint: machine.number,
            member,
            incarnation: machine.incarnation,
        }
    }

    fn is_alive(self, cx: &Context) -> bool {
        Self::at(cx, self.endpoint) == Some(self)
    }
}

fn schedule(cx: &mut Context, delay_ns: u64, event: TrafficEvent) {
    cx.schedule_after(delay_ns, Event::Traffic(Box::new(event)));
}

/// Returns the current time in the form that the policies take.
fn now(cx: &Context) -> Duration {
    Duration::from_nanos(cx.now_ns)
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}
