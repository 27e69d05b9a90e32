//! The members' side of the open-loop traffic: arrivals, responses and closing connections.

use quorate_core::primitives::types::MemberId;

use super::balancer::Server;
use super::client::Outcome;
use super::{OpenLoop, TrafficEvent, server_at, server_of};
use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::machine::Exit;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::{Context, World};

impl World {
    pub(crate) fn on_traffic_event(&mut self, event: TrafficEvent) -> Checked {
        let TrafficEvent::Arrives(number) = event else {
            self.traffic.handle(&mut self.cx, event);
            return Ok(());
        };
        let Some(server) = self.traffic.admit(&mut self.cx, number) else {
            return Ok(());
        };
        let attempt = &self.traffic.attempts[&number];
        let id = self.traffic.operation_id(attempt.client, number);
        let call = attempt.call.clone();
        let member = match call {
            Call::Renew(_) => self.forward_to_leader(server.member),
            _ => Some(server.member),
        };
        match member.filter(|it| self.cx.machines.is_running(*it)) {
            Some(member) => self.submit(member, id, call),
            // The client repeats the renewal at its next tick.
            None => {
                self.traffic.attempts.remove(&number);
                Ok(())
            }
        }
    }
}

impl OpenLoop {
    /// Returns the server of an attempt that has arrived, if that server takes it.
    fn admit(&mut self, cx: &mut Context, number: u64) -> Option<Server> {
        let attempt = self.attempts.get_mut(&number)?;
        let (client, server) = (attempt.client, attempt.server);
        let listener = server_at(cx, server.endpoint);
        let has_alternatives = self.clients[client].balancer.endpoints().len() > 1;
        let outcome = if self.draining.contains(&server) {
            Outcome::Unprocessed
        } else if listener.is_none() && self.powered_off.contains(&server.endpoint) {
            return None;
        } else if listener != Some(server) {
            self.close(cx, client, server);
            Outcome::Unavailable
        } else if has_alternatives && diverts(cx, server.member) {
            Outcome::Unprocessed
        } else {
            attempt.is_pending = true;
            return Some(server);
        };
        self.respond(cx, number, outcome);
        None
    }

    /// Sends a member's response to its client, if that is an open-loop client.
    pub(crate) fn on_reply(&mut self, cx: &mut Context, pending: &PendingRequest, reply: &Reply) {
        let numbers = self.first_number..self.first_number + self.clients.len();
        if numbers.contains(&pending.client) {
            self.respond(cx, pending.operation, reply.into());
        }
    }

    /// Sends `GOAWAY` on the member's connections. The calls that it has accepted continue.
    pub(crate) fn begin_drain(&mut self, cx: &mut Context, member: MemberId) {
        let server = server_of(cx, member);
        self.draining.insert(server);
        (0..self.clients.len()).for_each(|client| self.close(cx, client, server));
    }

    /// Call this just before the member's process ends.
    pub(crate) fn on_exit(&mut self, cx: &mut Context, member: MemberId, exit: Exit) {
        let server = server_of(cx, member);
        if exit == Exit::PowerLoss {
            self.powered_off.insert(server.endpoint);
            return;
        }
        self.powered_off.remove(&server.endpoint);
        let attempts = self.attempts.iter();
        let broken = attempts.filter(|(_, it)| it.is_pending && it.server == server);
        for number in Vec::from_iter(broken.map(|(number, _)| *number)) {
            self.respond(cx, number, Outcome::Unavailable);
        }
        (0..self.clients.len()).for_each(|client| self.close(cx, client, server));
    }

    fn respond(&mut self, cx: &mut Context, number: u64, outcome: Outcome) {
        if let Some(attempt) = self.attempts.get_mut(&number) {
            attempt.is_pending = false;
            let (client, endpoint) = (attempt.client, attempt.server.endpoint);
            let latency_ns = self.latency_ns(cx, client, endpoint);
            Self::schedule(cx, latency_ns, TrafficEvent::Returns(number, outcome));
        }
    }

    fn close(&mut self, cx: &mut Context, client: usize, server: Server) {
        if self.clients[client].balancer.is_connected_to(server) {
            let latency_ns = self.latency_ns(cx, client, server.endpoint);
            Self::schedule(cx, latency_ns, TrafficEvent::Closed(client, server));
        }
    }
}

/// Returns whether the member sends its clients elsewhere, because it cannot serve and others can.
/// The server decides this outside the core, with less knowledge.
fn diverts(cx: &Context, member: MemberId) -> bool {
    let machine = &cx.machines[&member];
    let can_serve = machine.process().availability.condition.can_serve();
    !can_serve && !machine.is_paused && cx.leader().is_some_and(|it| it != member)
}
