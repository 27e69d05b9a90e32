//! The TCP connections between the clients and the members: how they open, carry frames and close.
//!
//! A connection closes when its process exits. It stays open while its process is paused, or while
//! its packets are dropped, until the client's keepalive settings or the kernel end it.

use std::collections::BTreeSet;

use quorate_core::decisions::clients::Retries;
use quorate_core::primitives::error::Code;

use super::events::{Outcome, ServerEvent, ToClient, ToServer, TrafficEvent};
use super::{Context, OpenLoop, Server, nanos, now, schedule};
use crate::go_client::connection::{CONNECT_TIMEOUT, PingAction, Pings, reconnect_delay};
use crate::runtime::tcp::{self, Path, Pipe};

/// The size of a frame without a value.
const FRAME_BYTES: u64 = 100;
/// A client that waits for the settings of a paused process looks again at this interval.
const PREFACE_POLL_NS: u64 = 20_000_000;

pub(super) struct Connection {
    pub(super) client: usize,
    pub(super) server: Server,
    to_server: Pipe<ToServer>,
    pub(super) to_client: Pipe<ToClient>,
    /// The attempts that the client has open. It can also have one keep-alive stream.
    pub(super) attempts: BTreeSet<u64>,
    pub(super) stream: Option<u64>,
    pings: Option<Pings>,
    /// The time of the next [`TrafficEvent::Timer`].
    timer_ns: u64,
    /// When the kernel has torn down the member's killed process. It resets the connection only then.
    pub(super) exited_ns: u64,
    /// The calls that the member has recently sent elsewhere.
    pub(super) retries: Retries,
}

/// An attempt to connect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dial {
    client: usize,
    endpoint: u64,
    /// The number of earlier attempts that have failed, and of lost SYNs in this one.
    failures: u32,
    lost_syns: u32,
    deadline_ns: u64,
}

impl OpenLoop {
    /// Returns the route between a client and the machine with the number `endpoint`.
    pub(super) fn path(&self, cx: &Context, client: usize, endpoint: u64) -> Path {
        let region = self.clients[client].settings.region;
        let latency = cx.setup.options.deployment.latency(region, endpoint);
        let member = cx.machines.by_number(endpoint);
        let member = member.expect("an endpoint is the machine of an initial member");
        cx.network.client_path(region, member, latency.one_way_ns())
    }

    pub(super) fn dial(&mut self, cx: &mut Context, client: usize, endpoint: u64) {
        let dial = Dial {
            client,
            endpoint,
            failures: 0,
            lost_syns: 0,
            deadline_ns: cx.now_ns + nanos(CONNECT_TIMEOUT),
        };
        schedule(cx, 0, TrafficEvent::Dials(dial));
    }

    pub(super) fn continue_dial(&mut self, cx: &mut Context, mut dial: Dial) {
        let left_ns = dial.deadline_ns.saturating_sub(cx.now_ns);
        if left_ns == 0 {
            return self.back_off(cx, dial, 0);
        }
        let path = self.path(cx, dial.client, dial.endpoint);
        if !path.passes_both_ways(&mut self.clients[dial.client].network) {
            let delay_ns = tcp::syn_delay_ns(dial.lost_syns);
            dial.lost_syns += 1;
            return schedule(cx, delay_ns.min(left_ns), TrafficEvent::Dials(dial));
        }
        match Server::at(cx, dial.endpoint).filter(|it| !self.draining.contains(it)) {
            None => self.back_off(cx, dial, path.round_trip_ns()),
            Some(server) if cx.machines[&server.member].is_paused => {
                schedule(cx, PREFACE_POLL_NS, TrafficEvent::Dials(dial));
            }
            // TCP's handshake takes one round trip, and HTTP/2's settings another.
            Some(server) => {
                let event = TrafficEvent::Connected(dial.client, server);
                schedule(cx, 2 * path.round_trip_ns(), event);
            }
        }
    }

    /// Schedules the attempt that follows `dial`, which fails after `fails_in_ns`.
    fn back_off(&mut self, cx: &mut Context, dial: Dial, fails_in_ns: u64) {
        let percent = self.clients[dial.client].network.between(80, 120) as u32;
        let delay_ns = fails_in_ns + nanos(reconnect_delay(dial.failures, percent));
        let next = Dial {
            failures: dial.failures + 1,
            lost_syns: 0,
            deadline_ns: cx.now_ns + delay_ns + nanos(CONNECT_TIMEOUT),
            ..dial
        };
        schedule(cx, delay_ns, TrafficEvent::Dials(next));
    }

    pub(super) fn on_connected(&mut self, cx: &mut Context, index: usize, server: Server) {
        if !server.is_alive(cx) || self.draining.contains(&server) {
            return self.dial(cx, index, server.endpoint);
        }
        let number = self.next_number();
        let client = &mut self.clients[index];
        let connection = Connection {
            client: index,
            server,
            to_server: Pipe::default(),
            to_client: Pipe::default(),
            attempts: BTreeSet::new(),
            stream: None,
            pings: client.settings.keepalive.map(|it| Pings::new(it, now(cx))),
            timer_ns: u64::MAX,
            exited_ns: 0,
            retries: Retries::default(),
        };
        self.connections.insert(number, connection);
        client.rotation.ready.push(number);
        client.rotation.skip(client.network.below(1 << 16) as usize);
        for request in std::mem::take(&mut client.waiting) {
            self.attempt(cx, request);
        }
        self.resume_stream(cx, index);
    }

    /// Sends a frame that carries `value_bytes`.
    pub(super) fn send_to_server(
        &mut self,
        cx: &mut Context,
        number: u64,
        frame: ToServer,
        value_bytes: u64,
    ) {
        let path = self.path_of(cx, number);
        let connection = self.connections.get_mut(&number).expect("it is open");
        let random = &mut self.clients[connection.client].network;
        let frame = (frame, FRAME_BYTES + value_bytes);
        let arrival = connection.to_server.send(cx.now_ns, frame, &path, random);
        connection.deliver_to_server(cx, number, &path, arrival);
        self.arm_timer(cx, number);
    }

    /// Sends a frame, unless the client has closed the connection.
    pub(super) fn send_to_client(&mut self, cx: &mut Context, number: u64, frame: ToClient) {
        if !self.connections.contains_key(&number) {
            return;
        }
        let path = self.path_of(cx, number);
        let connection = self.connections.get_mut(&number).expect("it is open");
        let random = &mut self.clients[connection.client].network;
        let arrival = connection
            .to_client
            .send(cx.now_ns, (frame, FRAME_BYTES), &path, random);
        deliver_to_client(cx, number, arrival);
        self.arm_timer(cx, number);
    }

    pub(super) fn on_frame(&mut self, cx: &mut Context, number: u64, frame: ToClient) {
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        if matches!(frame, ToClient::Reset) && cx.now_ns < connection.exited_ns {
            return deliver_to_client(cx, number, [(connection.exited_ns, frame)]);
        }
        if let Some(pings) = &mut connection.pings {
            pings.on_read(now(cx));
        }
        let client = connection.client;
        match frame {
            ToClient::Reply(attempt, outcome) => self.on_outcome(cx, attempt, &outcome),
            ToClient::Renewed {
                stream,
                renewal,
                ttl,
            } => self.on_renewed(cx, client, (stream, renewal), ttl),
            ToClient::StreamEnds(stream) => self.on_stream_end(cx, client, stream),
            ToClient::Pong => {}
            ToClient::GoAway => self.on_go_away(cx, number),
            ToClient::Reset => self.close(cx, number),
        }
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context, number: u64) {
        if self
            .connections
            .get(&number)
            .is_none_or(|it| cx.now_ns < it.timer_ns)
        {
            return;
        }
        let path = self.path_of(cx, number);
        let connection = self.connections.get_mut(&number).expect("it is open");
        let client = &mut self.clients[connection.client];
        connection.timer_ns = u64::MAX;
        let has_calls = connection.has_calls();
        let action = connection
            .pings
            .as_mut()
            .and_then(|it| it.poll(now(cx), has_calls));
        let is_aborted = connection
            .abort_ns(client)
            .is_some_and(|it| it <= cx.now_ns);
        // A machine that has restarted resets the connection at the first retransmission.
        let is_reset = !connection.server.is_alive(cx)
            && connection
                .to_server
                .next_ns()
                .is_some_and(|it| it <= cx.now_ns)
            && path.passes_both_ways(&mut client.network);
        if is_aborted || is_reset || action == Some(PingAction::Close) {
            return self.close(cx, number);
        }
        let arrivals = connection
            .to_server
            .poll(cx.now_ns, &path, &mut client.network);
        connection.deliver_to_server(cx, number, &path, arrivals);
        let arrivals = connection
            .to_client
            .poll(cx.now_ns, &path, &mut client.network);
        deliver_to_client(cx, number, arrivals);
        match action {
            Some(_) => self.send_to_server(cx, number, ToServer::Ping, 0),
            None => self.arm_timer(cx, number),
        }
    }

    fn arm_timer(&mut self, cx: &mut Context, number: u64) {
        let connection = self.connections.get_mut(&number).expect("it is open");
        let ping = connection
            .pings
            .and_then(|it| it.due(connection.has_calls()));
        let times_ns = [
            connection.to_server.next_ns(),
            connection.to_client.next_ns(),
            connection.abort_ns(&self.clients[connection.client]),
            ping.map(nanos),
        ];
        let next_ns = times_ns.into_iter().flatten().min();
        if let Some(next_ns) = next_ns.filter(|it| *it < connection.timer_ns) {
            connection.timer_ns = next_ns;
            let delay_ns = next_ns.saturating_sub(cx.now_ns);
            schedule(cx, delay_ns, TrafficEvent::Timer(number));
        }
    }

    /// Moves the calls that the member has not accepted to other connections.
    fn on_go_away(&mut self, cx: &mut Context, number: u64) {
        self.retire(cx, number);
        for attempt in self.connections[&number].attempts.clone() {
            if !self.attempts[&attempt].is_accepted {
                self.on_outcome(cx, attempt, &Outcome::Unprocessed);
            }
        }
    }

    fn close(&mut self, cx: &mut Context, number: u64) {
        self.retire(cx, number);
        let connection = self.connections.remove(&number).expect("it is open");
        let broken = Outcome::Failed(Code::Unavailable, "the connection has closed".to_owned());
        for frame in connection.to_server.unwritten() {
            if let ToServer::Call(attempt) = frame {
                self.on_outcome(cx, *attempt, &Outcome::Unprocessed);
            }
        }
        for attempt in connection.attempts {
            self.on_outcome(cx, attempt, &broken);
        }
        if let Some(stream) = connection.stream {
            self.drop_stream(stream);
            self.on_stream_end(cx, connection.client, stream);
        }
    }

    /// Takes a connection out of the rotation, and starts to replace it.
    fn retire(&mut self, cx: &mut Context, number: u64) {
        let Connection { client, server, .. } = self.connections[&number];
        let rotation = &mut self.clients[client].rotation;
        if rotation.ready.contains(&number) {
            rotation.ready.retain(|it| *it != number);
            self.dial(cx, client, server.endpoint);
        }
    }

    fn path_of(&self, cx: &Context, number: u64) -> Path {
        let connection = &self.connections[&number];
        self.path(cx, connection.client, connection.server.endpoint)
    }
}

impl Connection {
    fn has_calls(&self) -> bool {
        !self.attempts.is_empty() || self.stream.is_some()
    }

    /// Returns when the client's kernel gives up on the data that is unacknowledged.
    fn abort_ns(&self, client: &super::Client) -> Option<u64> {
        let user_timeout_ns = client.settings.keepalive.map(|it| nanos(it.timeout));
        Some(self.to_server.stalled_since_ns()? + user_timeout_ns.unwrap_or(tcp::ABORT_NS))
    }

    fn deliver_to_server(
        &self,
        cx: &mut Context,
        number: u64,
        path: &Path,
        arrivals: impl IntoIterator<Item = (u64, ToServer)>,
    ) {
        for (at_ns, frame) in arrivals {
            match self.server.is_alive(cx) {
                true => {
                    ServerEvent::Receives(number, frame).schedule(cx, at_ns, self.server.member)
                }
                // The kernel no longer knows the connection.
                false => {
                    deliver_to_client(cx, number, [(at_ns + path.one_way_ns.1, ToClient::Reset)])
                }
            }
        }
    }
}

fn deliver_to_client(
    cx: &mut Context,
    number: u64,
    arrivals: impl IntoIterator<Item = (u64, ToClient)>,
) {
    for (at_ns, frame) in arrivals {
        schedule(cx, at_ns - cx.now_ns, TrafficEvent::Receives(number, frame));
    }
}
