//! The unary calls of a client, with their retries and deadlines.

use super::events::{Outcome, ToServer, TrafficEvent};
use super::{Context, OpenLoop, nanos, schedule};
use crate::case::deployment::{Requests, TrafficWork};
use crate::engine::clients::cancellation;
use crate::engine::clients::workload::call::{self, Call, get_key, put_key};
use crate::engine::clients::workload::client::ClientResult;
use crate::go_client::retry::{self, ATTEMPTS_MAX, Failure, RETRY_DELAY};

/// In overtime, requests only find the end of an outage, so a high rate would just cost CPU time.
const OVERTIME_INTERVAL_NS: u64 = 10_000_000;

/// A put, a get or a lease grant, from the application's call until its result.
pub(super) struct Request {
    client: usize,
    pub(super) call: Call,
    pub(super) deadline_ns: u64,
    /// The number of attempts that have failed, and the one in progress.
    failures: usize,
    attempt: Option<u64>,
}

/// One call that a client has sent on one connection.
pub(super) struct Attempt {
    pub(super) request: u64,
    pub(super) connection: u64,
    /// Whether the member has read the call.
    pub(super) is_accepted: bool,
}

impl OpenLoop {
    pub(super) fn start_request(&mut self, cx: &mut Context, index: usize) {
        let number = self.next_number();
        let client = &mut self.clients[index];
        let (call, timeout_ns) = match client.settings.work {
            TrafficWork::Leases(leases) => (Self::grant(index, leases), nanos(leases.ttl)),
            TrafficWork::Requests(settings) => {
                let key = Requests::key(client.schedule.next_u64()).into();
                let call = match settings.value(number) {
                    Some(value) => call::put(put_key(key, value, 0)),
                    None => Call::Read(get_key(key)),
                };
                cx.count("client operation");
                let availability = &mut cx.recorder.availability;
                availability.on_request(cx.now_ns, client.table, number, settings.value_bytes);
                let mut interval_ns = settings.interval_ns(&mut client.schedule);
                if availability.is_in_overtime() {
                    interval_ns = interval_ns.max(OVERTIME_INTERVAL_NS);
                }
                schedule(cx, interval_ns, TrafficEvent::NextRequest(index));
                (call, settings.deadline_ns)
            }
        };
        let request = Request {
            client: index,
            call,
            deadline_ns: cx.now_ns + timeout_ns,
            failures: 0,
            attempt: None,
        };
        self.requests.insert(number, request);
        schedule(cx, timeout_ns, TrafficEvent::Deadline(number));
        self.attempt(cx, number);
    }

    /// Sends a request on the next connection, or makes it wait for one.
    pub(super) fn attempt(&mut self, cx: &mut Context, number: u64) {
        let attempt_number = self.next_number();
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        let (index, client) = (request.client, &mut self.clients[request.client]);
        let Some(&connection) = client.rotation.pick() else {
            client.waiting.insert(number);
            return;
        };
        let value_bytes = match client.settings.work {
            TrafficWork::Requests(requests) => requests.value_bytes.unwrap_or(0),
            TrafficWork::Leases(_) => 0,
        };
        request.attempt = Some(attempt_number);
        let attempt = Attempt {
            request: number,
            connection,
            is_accepted: false,
        };
        self.attempts.insert(attempt_number, attempt);
        let id = self.operation_id(index, attempt_number);
        let open = self.connections.get_mut(&connection).expect("it is ready");
        open.attempts.insert(attempt_number);
        let call = &self.requests[&number].call;
        cx.recorder.call_start(id, open.server.member, call);
        self.send_to_server(cx, connection, ToServer::Call(attempt_number), value_bytes);
    }

    pub(super) fn on_outcome(&mut self, cx: &mut Context, attempt: u64, outcome: &Outcome) {
        let result = match outcome {
            Outcome::Served(response) => ClientResult::Response(response),
            Outcome::Unprocessed | Outcome::Failed(..) => ClientResult::Failed,
        };
        let Some(Attempt {
            request: number, ..
        }) = self.end_attempt(cx, attempt, &result)
        else {
            return;
        };
        let failure = match outcome {
            Outcome::Served(_) => return self.finish_request(cx, number, Ok(())),
            Outcome::Unprocessed => return self.attempt(cx, number),
            Outcome::Failed(code, message) => Failure {
                code: *code as u8,
                message,
            },
        };
        let request = self.requests.get_mut(&number).expect("it is open");
        let client = &self.clients[request.client];
        let method = match (client.settings.work, &request.call) {
            (TrafficWork::Leases(_), _) => "LeaseGrant",
            (_, Call::Read(_)) => "Range",
            _ => "Put",
        };
        request.failures += 1;
        let endpoints = client.endpoints.len();
        let is_retried = failure.is_retried(retry::is_repeatable(method), endpoints);
        if !is_retried || request.failures == ATTEMPTS_MAX {
            return self.finish_request(cx, number, Err(Some(failure)));
        }
        let delay_ns = match retry::pauses_after(request.failures, endpoints) {
            true => nanos(RETRY_DELAY),
            false => 0,
        };
        schedule(cx, delay_ns, TrafficEvent::Retry(number));
    }

    pub(super) fn on_deadline(&mut self, cx: &mut Context, number: u64) {
        let Some(request) = self.requests.get(&number) else {
            return;
        };
        cx.count("client operation with unknown outcome");
        let (client, is_write) = (request.client, matches!(request.call, Call::Propose(_)));
        self.clients[client].waiting.remove(&number);
        if let Some(operation) = request.attempt
            && let Some(attempt) = self.end_attempt(cx, operation, &ClientResult::Failed)
            && attempt.is_accepted
            && is_write
        {
            // The member knows the deadline, so this needs no frame.
            let member = self.connections[&attempt.connection].server.member;
            cancellation::cancel_write(cx, member, self.first_number + client, operation);
        }
        self.finish_request(cx, number, Err(None));
    }

    /// Forgets an attempt, unless that has happened already.
    fn end_attempt(
        &mut self,
        cx: &mut Context,
        number: u64,
        result: &ClientResult<'_>,
    ) -> Option<Attempt> {
        let attempt = self.attempts.remove(&number)?;
        if let Some(connection) = self.connections.get_mut(&attempt.connection) {
            connection.attempts.remove(&number);
        }
        let client = self.requests[&attempt.request].client;
        cx.recorder
            .call_end(self.operation_id(client, number), result);
        Some(attempt)
    }

    /// Passes the result to the application. An error without a failure is a missed deadline.
    fn finish_request(
        &mut self,
        cx: &mut Context,
        number: u64,
        result: Result<(), Option<Failure<'_>>>,
    ) {
        let index = self.requests.remove(&number).expect("it is open").client;
        let client = &self.clients[index];
        match client.settings.work {
            TrafficWork::Leases(_) => self.on_granted(cx, index, result),
            TrafficWork::Requests(_) => {
                let availability = &mut cx.recorder.availability;
                availability.on_result(cx.now_ns, client.table, number, result.is_err());
            }
        }
    }
}
