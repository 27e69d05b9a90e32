//! Request loops on a [`Connection`]: single calls, and open- or closed-loop load.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use super::{Connection, EventKind};
use crate::error::Context as _;

/// The limit on concurrent calls when sending at a fixed rate. It is below any server's limit on
/// concurrent streams. If a call must wait because of this limit, the wait counts toward its
/// latency.
const IN_FLIGHT_MAX: usize = 10_000;

/// The schedule for sending requests.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// Open loop at a fixed rate. Latency counts from the scheduled send time, which avoids
    /// coordinated omission.
    PerSecond(u32),
    /// Closed loop with this many requests in flight.
    InFlight(usize),
}

/// The timestamps and response of a call.
pub(crate) struct Call {
    /// The scheduled send time.
    pub(crate) due: Instant,
    pub(crate) sent: Instant,
    pub(crate) completed: Instant,
    /// The last response message, or `None` if the server rejected the request.
    pub(crate) response: Option<Bytes>,
}

impl Call {
    pub(crate) fn latency(&self) -> Duration {
        self.completed - self.due
    }
}

impl Connection {
    /// Sends one request to a method such as `KV/Range`, and decodes the response.
    pub(crate) fn unary<Response: Message + Default>(
        &mut self,
        name: &str,
        request: &impl Message,
    ) -> Result<Response, String> {
        let method = self.method(name, &[]);
        let stream = self.call(&method, request);
        decode(self.wait_for(stream, None).context(name)?)
    }

    /// Waits for the end of `stream`, and returns its last message. The connection must have no
    /// other calls in flight.
    ///
    /// With a `deadline`, fails once the deadline passes. Without one, fails when a read from the
    /// socket times out.
    pub(crate) fn wait_for(
        &mut self,
        stream: u32,
        deadline: Option<Instant>,
    ) -> Result<Bytes, String> {
        let (mut events, mut last) = (Vec::new(), None);
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            self.exchange(deadline, &mut events)?;
            for event in events.drain(..).filter(|event| event.stream == stream) {
                match event.kind {
                    EventKind::Message(message) => last = Some(message),
                    EventKind::End => return Ok(last.ok_or("the request was rejected")?),
                }
            }
        }
        Err("timed out waiting for the response".into())
    }

    /// Sends calls at the given pace, and passes each completed call to `on_done`.
    ///
    /// `send` receives the number of calls so far and the next call's scheduled time. It must queue
    /// one call and return its stream ID, or return `None` to stop. After `send` returns `None`,
    /// this method waits for the calls that are still in flight.
    pub(crate) fn drive(
        &mut self,
        pace: Pace,
        mut send: impl FnMut(&mut Self, u64, Instant) -> Option<u32>,
        mut on_done: impl FnMut(Call),
    ) -> Result<(), String> {
        let started = Instant::now();
        // The calls in flight, by stream ID. Stream IDs only grow, so appending keeps the queue
        // sorted for binary search.
        let mut in_flight: VecDeque<(u32, Call)> = VecDeque::new();
        let (mut events, mut count, mut is_stopped) = (Vec::new(), 0, false);
        loop {
            let now = Instant::now();
            let next_due = loop {
                let due = match pace {
                    _ if is_stopped => break None,
                    Pace::PerSecond(rate) if in_flight.len() < IN_FLIGHT_MAX => {
                        started + Duration::from_secs(count) / rate
                    }
                    Pace::InFlight(limit) if in_flight.len() < limit && self.has_capacity() => now,
                    _ => break None,
                };
                if due > now {
                    break Some(due);
                }
                let call = Call {
                    due,
                    sent: now,
                    completed: now,
                    response: None,
                };
                match send(self, count, due) {
                    Some(stream) => in_flight.push_back((stream, call)),
                    None => is_stopped = true,
                }
                count += 1;
            };
            if is_stopped && in_flight.is_empty() {
                return Ok(());
            }
            self.exchange(next_due, &mut events)?;
            let completed = Instant::now();
            for event in events.drain(..) {
                let Ok(index) = in_flight.binary_search_by_key(&event.stream, |(id, _)| *id) else {
                    continue;
                };
                match event.kind {
                    EventKind::Message(message) => in_flight[index].1.response = Some(message),
                    EventKind::End => {
                        let (_, call) = in_flight.remove(index).expect("the call is in flight");
                        on_done(Call { completed, ..call });
                    }
                }
            }
        }
    }

    /// Sends `count` requests to the gRPC method `name`, with up to `in_flight` requests
    /// outstanding at a time. Returns the responses in arrival order, or an error if any request
    /// was rejected.
    pub(crate) fn call_each<Request: Message>(
        &mut self,
        name: &str,
        count: usize,
        in_flight: usize,
        request: impl Fn(usize) -> Request,
    ) -> Result<Vec<Bytes>, String> {
        let method = self.method(name, &[]);
        let send = |connection: &mut Self, number: u64, _| {
            let number = number as usize;
            (number < count).then(|| connection.call(&method, &request(number)))
        };
        let mut responses = Vec::new();
        let on_done = |call: Call| responses.extend(call.response);
        self.drive(Pace::InFlight(in_flight), send, on_done)
            .context(name)?;
        match count - responses.len() {
            0 => Ok(responses),
            rejected => Err(format!("{name}: {rejected} requests were rejected")),
        }
    }
}

pub(crate) fn decode<Response: Message + Default>(message: Bytes) -> Result<Response, String> {
    Response::decode(message).context("invalid response")
}
