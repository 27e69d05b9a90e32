//! The members' side of the connections: reads frames, diverts or submits calls, and responds.

use quorate_core::decisions::clients::{Fingerprint, GO_CLIENT_RETRY, Library};
use quorate_core::primitives::error::Code;
use quorate_core::primitives::types::MemberId;

use super::events::{Outcome, ServerEvent, ToClient, ToServer};
use super::{OpenLoop, Server, now};
use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::clients::workload::client::OperationId;
use crate::engine::machine::Exit;
use crate::engine::world::event::ProcessEvent;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::{Context, World};
use crate::runtime::tcp::Pipe;

/// The kernel frees a killed process's memory before it closes its sockets. Calls are lost meanwhile.
const TEARDOWN_NS: u64 = 10_000_000;

/// A request that the member passes to its node.
pub(super) type Submission = (OperationId, Call);

impl World {
    pub(crate) fn on_server_event(&mut self, member: MemberId, event: ServerEvent) -> Checked {
        match self.traffic.serve(&mut self.cx, member, event) {
            Some((id, call)) => self.submit(member, id, call),
            None => Ok(()),
        }
    }
}

impl ServerEvent {
    pub(super) fn schedule(self, cx: &mut Context, at_ns: u64, member: MemberId) {
        cx.schedule_in_process(at_ns, member, ProcessEvent::Traffic(Box::new(self)));
    }
}

impl OpenLoop {
    fn serve(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        event: ServerEvent,
    ) -> Option<Submission> {
        if !cx.is_injecting_faults {
            return None;
        }
        match event {
            ServerEvent::Receives(connection, frame) => return self.read(cx, connection, frame),
            ServerEvent::Renews(renewal) => return self.renew_at_leader(renewal),
            ServerEvent::PollRenewals(stream) => self.poll_renewals(cx, stream),
            ServerEvent::CheckLeader(stream) => self.check_leader(cx, member, stream),
            ServerEvent::Renewed {
                renewal,
                leader,
                reply,
            } => self.on_leader_reply(cx, renewal, leader, &reply),
        }
        None
    }

    fn read(&mut self, cx: &mut Context, connection: u64, frame: ToServer) -> Option<Submission> {
        let server = self.connections.get(&connection)?.server;
        match frame {
            ToServer::Call(_) | ToServer::OpenStream(_) if self.draining.contains(&server) => {}
            ToServer::Call(attempt) => return self.accept_call(cx, attempt),
            ToServer::OpenStream(stream) => self.accept_stream(cx, connection, stream),
            ToServer::Renew { stream, renewal } => self.accept_renewal(cx, stream, renewal),
            ToServer::Ping => self.send_to_client(cx, connection, ToClient::Pong),
        }
        None
    }

    /// Returns the call of an attempt, unless it is past its deadline or the member diverts it.
    fn accept_call(&mut self, cx: &mut Context, number: u64) -> Option<Submission> {
        let attempt = self.attempts.get_mut(&number)?;
        attempt.is_accepted = true;
        let request = &self.requests[&attempt.request];
        let connection = self.connections.get_mut(&attempt.connection)?;
        let process = cx.machines.process(connection.server.member);
        // Only retries have the same content and deadline, apart from rare gets of the same key.
        let fingerprint = Fingerprint {
            hash: attempt.request,
            deadline: std::time::Duration::from_nanos(request.deadline_ns),
        };
        if !process.availability.condition.can_serve()
            && connection
                .retries
                .rejects(now(cx), Library::EtcdGo, fingerprint)
        {
            let diverted = Outcome::Failed(Code::Unavailable, GO_CLIENT_RETRY.to_owned());
            self.respond(cx, number, diverted);
            return None;
        }
        let (client, call) = (connection.client, request.call.clone());
        Some((self.operation_id(client, number), call))
    }

    /// Passes on the reply of `member`'s node, if that is for an open-loop client.
    pub(crate) fn on_reply(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        pending: &PendingRequest,
        reply: &Reply,
    ) {
        let numbers = self.first_number..self.first_number + self.clients.len();
        match pending.call {
            _ if !numbers.contains(&pending.client) => {}
            Call::Renew(_) => self.return_renewal(cx, pending.operation, member, reply),
            _ => self.respond(cx, pending.operation, reply.into()),
        }
    }

    fn respond(&mut self, cx: &mut Context, number: u64, outcome: Outcome) {
        if let Some(attempt) = self.attempts.get(&number) {
            self.send_to_client(cx, attempt.connection, ToClient::Reply(number, outcome));
        }
    }

    /// Sends `GOAWAY` on the member's connections. The calls that it has accepted continue.
    pub(crate) fn begin_drain(&mut self, cx: &mut Context, member: MemberId) {
        let server = Server::of(cx, member);
        self.draining.insert(server);
        for connection in self.connections_to(server) {
            self.send_to_client(cx, connection, ToClient::GoAway);
        }
    }

    /// Aborts the member's client connections. Returns whether it had any.
    pub(crate) fn reset_connections(&mut self, cx: &mut Context, member: MemberId) -> bool {
        let connections = self.abandon_connections(Server::of(cx, member));
        for &connection in &connections {
            self.send_to_client(cx, connection, ToClient::Reset);
        }
        !connections.is_empty()
    }

    /// Call this just before the member's process ends.
    pub(crate) fn on_exit(&mut self, cx: &mut Context, member: MemberId, exit: Exit) {
        if !cx.machines.is_running(member) {
            return;
        }
        if exit == Exit::Crash {
            for number in self.connections_to(Server::of(cx, member)) {
                let connection = self.connections.get_mut(&number).expect("it is open");
                connection.exited_ns = cx.now_ns + TEARDOWN_NS;
            }
            self.reset_connections(cx, member);
            return;
        }
        for number in self.abandon_connections(Server::of(cx, member)) {
            let connection = self.connections.get_mut(&number).expect("it is open");
            connection.to_client = Pipe::default();
        }
    }

    /// Drops the streams that `server` serves, and returns its connections.
    fn abandon_connections(&mut self, server: Server) -> Vec<u64> {
        let connections = self.connections_to(server);
        for number in &connections {
            if let Some(stream) = self.connections[number].stream {
                self.drop_stream(stream);
            }
        }
        connections
    }

    fn connections_to(&self, server: Server) -> Vec<u64> {
        let own = self
            .connections
            .iter()
            .filter(|(_, it)| it.server == server);
        own.map(|(number, _)| *number).collect()
    }
}
