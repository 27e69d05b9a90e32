//! Open-loop clients: the `[[traffic]]` of a scenario.
//!
//! They send requests on a schedule whatever the responses do, and fail over as etcd's Go client
//! does with its defaults. A closed-loop client stops sending during an outage, and so hides it.
//!
//! A partition cuts only links between members. A machine without power drops everything, and a
//! connection to it stays open until the machine is back.

mod balancer;
mod client;
mod delivery;
mod leases;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::primitives::types::MemberId;

use super::cancellation;
use super::workload::call::{self, Call, get_key, put_key};
use super::workload::client::{ClientResult, OperationId};
use crate::case::deployment::{Requests, TrafficWork};
use crate::engine::world::Context;
use crate::engine::world::event::Event;
use crate::engine::world::setup::Setup;
use crate::runtime::random::{Purpose, Stream};
use balancer::{Balancer, Server};
use client::{Attempt, Client, Lease, Outcome, Request};

/// The Go client makes this many attempts, and pauses after each majority of its endpoints.
const ATTEMPTS_MAX: usize = 100;
const RETRY_DELAY_NS: u64 = 25_000_000;

/// The clients start this long after they have begun to connect, plus the longest round trip.
const CONNECT_NS: u64 = 1_000_000;

/// In overtime, requests only find the end of an outage, so a high rate would just cost CPU time.
const OVERTIME_INTERVAL_NS: u64 = 10_000_000;

/// The open-loop clients of a run.
pub(crate) struct OpenLoop {
    clients: Vec<Client>,
    /// The number of the first client in reports. The closed-loop clients have the lower numbers.
    first_number: usize,
    requests: BTreeMap<u64, Request>,
    attempts: BTreeMap<u64, Attempt>,
    /// The latest number of a request or an attempt.
    sequence: u64,
    started_ns: u64,
    /// The processes that have begun to close their connections gracefully.
    draining: BTreeSet<Server>,
    /// The machines whose latest process ended in a power loss.
    powered_off: BTreeSet<u64>,
}

/// An event of the open-loop clients. A `usize` is the index of a client, and a `u64` the number of
/// a request or an attempt.
#[derive(Debug)]
pub(crate) enum TrafficEvent {
    /// The client sends its next request, or looks after its lease.
    Tick(usize),
    Retry(u64),
    Deadline(u64),
    /// An attempt reaches its server.
    Arrives(u64),
    /// The outcome of an attempt reaches its client.
    Returns(u64, Outcome),
    /// The client learns that its connection has closed.
    Closed(usize, Server),
    /// The client finishes an attempt to connect to an endpoint.
    Dialed {
        client: usize,
        endpoint: u64,
    },
}

impl OpenLoop {
    /// `first_number` is the number of closed-loop clients.
    pub(crate) fn new(setup: &Setup, first_number: usize) -> Self {
        let (options, mut clients) = (&setup.options, Vec::new());
        for settings in &options.deployment.traffic {
            let endpoints = options.deployment.endpoints(settings, options.members);
            let count = match settings.work {
                TrafficWork::Requests(_) => 1,
                TrafficWork::Leases { count, .. } => count,
            };
            for _ in 0..count {
                let number = first_number + clients.len();
                clients.push(Client {
                    settings: *settings,
                    stream: Stream::new(setup.seed, Purpose::Client, number as u64),
                    balancer: Balancer::new(&endpoints, clients.len()),
                    lease: Lease::Wanted,
                });
            }
        }
        Self {
            clients,
            first_number,
            requests: BTreeMap::new(),
            attempts: BTreeMap::new(),
            sequence: 0,
            started_ns: 0,
            draining: BTreeSet::new(),
            powered_off: BTreeSet::new(),
        }
    }

    /// Connects the clients, and schedules their first requests.
    pub(crate) fn start(&mut self, cx: &mut Context) {
        self.started_ns = cx.now_ns;
        for index in 0..self.clients.len() {
            let mut start_ns = 0;
            for endpoint in self.clients[index].balancer.endpoints() {
                start_ns = start_ns.max(self.dial(cx, index, endpoint, 0));
            }
            let client = &mut self.clients[index];
            if let TrafficWork::Leases { .. } = client.settings.work {
                start_ns += client.stream.below(leases::TICK_NS);
                // A lease that is never granted must count as lost.
                cx.recorder
                    .availability
                    .on_lease_renewed(cx.now_ns, index as u64);
            }
            Self::schedule(cx, start_ns + CONNECT_NS, TrafficEvent::Tick(index));
        }
    }

    /// Handles an event at a client. [`crate::engine::world::World::on_traffic_event`] handles
    /// arrivals.
    fn handle(&mut self, cx: &mut Context, event: TrafficEvent) {
        match event {
            TrafficEvent::Deadline(number) => self.on_deadline(cx, number),
            TrafficEvent::Returns(number, outcome) => self.on_outcome(cx, number, &outcome),
            // The last checks need an idle cluster.
            _ if !cx.is_injecting_faults => {}
            TrafficEvent::Tick(index) => match self.clients[index].settings.work {
                TrafficWork::Requests(requests) => self.start_request(cx, index, requests),
                TrafficWork::Leases { ttl, .. } => self.tick_lease(cx, index, ttl),
            },
            TrafficEvent::Retry(number) => self.attempt(cx, number),
            TrafficEvent::Closed(index, server) => self.on_closed(cx, index, server),
            TrafficEvent::Dialed { client, endpoint } => self.on_dialed(cx, client, endpoint),
            TrafficEvent::Arrives(_) => unreachable!("the world delivers attempts"),
        }
    }

    fn start_request(&mut self, cx: &mut Context, client: usize, settings: Requests) {
        let number = self.next_number();
        let stream = &mut self.clients[client].stream;
        let key = Requests::key(stream.next_u64()).into();
        let call = match settings.value(number) {
            Some(value) => call::put(put_key(key, value, 0)),
            None => Call::Read(get_key(key)),
        };
        cx.count("client operation");
        cx.recorder
            .availability
            .on_request(cx.now_ns, number, settings.value_bytes);
        let mut interval_ns = settings.interval_ns(stream);
        if cx.now_ns > cx.setup.options.safety_ns {
            interval_ns = interval_ns.max(OVERTIME_INTERVAL_NS);
        }
        Self::schedule(cx, interval_ns, TrafficEvent::Tick(client));
        Self::schedule(cx, settings.deadline_ns, TrafficEvent::Deadline(number));
        let attempts = 0;
        self.requests.insert(
            number,
            Request {
                client,
                call,
                attempts,
            },
        );
        self.attempt(cx, number);
    }

    /// Sends a request to the next server, or waits for a connection.
    fn attempt(&mut self, cx: &mut Context, number: u64) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        let Some(server) = self.clients[request.client].balancer.pick() else {
            return Self::schedule(cx, RETRY_DELAY_NS, TrafficEvent::Retry(number));
        };
        request.attempts += 1;
        let (client, call) = (request.client, request.call.clone());
        self.send(cx, client, Some(number), call, server);
    }

    fn send(
        &mut self,
        cx: &mut Context,
        client: usize,
        request: Option<u64>,
        call: Call,
        server: Server,
    ) {
        let number = self.next_number();
        let id = self.operation_id(client, number);
        cx.recorder.call_start(id, server.member, &call);
        let attempt = Attempt {
            client,
            request,
            call,
            server,
            is_pending: false,
        };
        self.attempts.insert(number, attempt);
        let latency_ns = self.latency_ns(cx, client, server.endpoint);
        Self::schedule(cx, latency_ns, TrafficEvent::Arrives(number));
    }

    fn on_outcome(&mut self, cx: &mut Context, number: u64, outcome: &Outcome) {
        let Some(attempt) = self.attempts.remove(&number) else {
            return;
        };
        let result = match outcome {
            Outcome::Served(response) => ClientResult::Response(response),
            _ => ClientResult::Failed,
        };
        cx.recorder
            .call_end(self.operation_id(attempt.client, number), &result);
        let client = &self.clients[attempt.client];
        if let TrafficWork::Leases { ttl, .. } = client.settings.work {
            return self.on_lease_outcome(cx, &attempt, outcome, ttl);
        }
        let number = attempt.request.expect("a put or a get has a request");
        let Some(request) = self.requests.get(&number) else {
            return;
        };
        let is_safe_to_retry = match outcome {
            Outcome::Unprocessed => true,
            Outcome::Unavailable => matches!(request.call, Call::Read(_)),
            Outcome::Served(_) | Outcome::Rejected(_) => false,
        };
        if is_safe_to_retry && request.attempts < ATTEMPTS_MAX {
            let majority = client.balancer.endpoints().len() / 2 + 1;
            let pauses = request.attempts.is_multiple_of(majority);
            let delay_ns = if pauses { RETRY_DELAY_NS } else { 0 };
            return Self::schedule(cx, delay_ns, TrafficEvent::Retry(number));
        }
        self.requests.remove(&number);
        let has_failed = !matches!(outcome, Outcome::Served(_));
        cx.recorder
            .availability
            .on_result(cx.now_ns, number, has_failed);
    }

    fn on_deadline(&mut self, cx: &mut Context, number: u64) {
        if self.requests.remove(&number).is_none() {
            return;
        }
        cx.count("client operation with unknown outcome");
        cx.recorder.availability.on_result(cx.now_ns, number, true);
        let mut own = self
            .attempts
            .extract_if(number.., |_, it| it.request == Some(number));
        let latest = own.next();
        if let Some((number, attempt)) = latest {
            let id = self.operation_id(attempt.client, number);
            cx.recorder.call_end(id, &ClientResult::Failed);
            if attempt.is_pending {
                cancellation::cancel_write(cx, attempt.server.member, id.client, number);
            }
        }
    }

    fn on_closed(&mut self, cx: &mut Context, client: usize, server: Server) {
        let balancer = &mut self.clients[client].balancer;
        if balancer.is_connected_to(server) {
            balancer.on_closed(server);
            self.dial(cx, client, server.endpoint, 0);
        }
    }

    /// Starts to connect after `delay_ns`. Returns the time until the attempt ends.
    fn dial(&mut self, cx: &mut Context, client: usize, endpoint: u64, delay_ns: u64) -> u64 {
        let after_ns = delay_ns + 2 * self.latency_ns(cx, client, endpoint);
        Self::schedule(cx, after_ns, TrafficEvent::Dialed { client, endpoint });
        after_ns
    }

    fn on_dialed(&mut self, cx: &mut Context, client: usize, endpoint: u64) {
        let balancer = &mut self.clients[client].balancer;
        match server_at(cx, endpoint).filter(|it| !self.draining.contains(it)) {
            Some(server) => balancer.on_connected(server),
            None => {
                let backoff_ns = balancer.on_refused(endpoint);
                self.dial(cx, client, endpoint, backoff_ns);
            }
        }
    }

    /// Samples the one-way latency between a client and an endpoint.
    fn latency_ns(&mut self, cx: &Context, client: usize, endpoint: u64) -> u64 {
        let (client, deployment) = (&mut self.clients[client], &cx.setup.options.deployment);
        let (min_ns, max_ns) = deployment
            .latency(client.settings.region, endpoint)
            .one_way_ns();
        client.stream.between(min_ns, max_ns)
    }

    fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn operation_id(&self, client: usize, number: u64) -> OperationId {
        let client = self.first_number + client;
        OperationId { client, number }
    }

    fn schedule(cx: &mut Context, delay_ns: u64, event: TrafficEvent) {
        cx.schedule_after(delay_ns, Event::Traffic(Box::new(event)));
    }
}

/// Returns the process that listens at `endpoint`.
fn server_at(cx: &Context, endpoint: u64) -> Option<Server> {
    let member = cx.machines.by_number(endpoint)?;
    cx.machines
        .is_running(member)
        .then(|| server_of(cx, member))
}

/// Returns the member's current process, or its next one if it is down.
fn server_of(cx: &Context, member: MemberId) -> Server {
    let machine = &cx.machines[&member];
    Server {
        endpoint: machine.number,
        member,
        incarnation: machine.incarnation,
    }
}
