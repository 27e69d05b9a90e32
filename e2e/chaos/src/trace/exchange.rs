//! Records the messages of one HTTP request, which is a unary call or a stream, in the trace.

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::runtime::record::summary;

use super::{Call, Reply, Request, Time, Trace, Watch, WatchEnd};

/// A decoded message from the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Sent {
    Request(Request),
    CancelWatch(i64),
    /// A message that expects no response of its own, such as a progress request.
    Ignored,
}

/// A decoded message from a member.
#[derive(Clone, Debug)]
pub(crate) enum Received {
    /// The response to the oldest open request. Its time and restore count are not set yet.
    Reply(Reply),
    Watch(pb::WatchResponse),
}

/// The open calls and watches of one HTTP request.
#[derive(Debug)]
pub(crate) struct Exchange {
    connection: Option<usize>,
    lacks_deadline: bool,
    /// The calls that await a response, oldest first. Members respond in this order.
    open: VecDeque<usize>,
    /// Maps a watch ID to an index in `Trace::watches`.
    watches: BTreeMap<i64, usize>,
}

impl Exchange {
    /// Creates an exchange on `connection`. If that is `None`, nothing is recorded.
    pub(crate) fn new(connection: Option<usize>, lacks_deadline: bool) -> Self {
        Self {
            connection,
            lacks_deadline,
            open: VecDeque::new(),
            watches: BTreeMap::new(),
        }
    }

    /// Records that a message from the client reached the proxy.
    pub(crate) fn on_sent(&mut self, trace: &mut Trace, now: Time, sent: &Sent) {
        match (sent, self.connection) {
            (Sent::Request(request), Some(connection))
                if trace.reserve(now, request.fingerprint().len()) =>
            {
                self.open.push_back(trace.calls.len());
                trace.calls.push(Call {
                    connection,
                    member: trace.connections[connection].member,
                    request: request.clone(),
                    sent: now,
                    lacks_deadline: self.lacks_deadline,
                    head: trace.head,
                    reply: None,
                    ended: None,
                    is_delivered: false,
                });
            }
            (Sent::CancelWatch(id), _) => {
                if let Some(watch) = self.watches.remove(id) {
                    trace.watches[watch].ended = Some((now, WatchEnd::Closed));
                }
            }
            _ => {}
        }
    }

    /// Records that the member responded to the oldest open call. The client may have given up.
    pub(crate) fn on_reply(&mut self, trace: &mut Trace, now: Time, mut reply: Reply) {
        reply.at = now;
        reply.revision = trace.observe(reply.revision.number);
        if let Some(&call) = self.open.front() {
            trace.calls[call].reply = Some(reply);
        }
    }

    /// Records that the response to the oldest open call was passed on to the client.
    pub(crate) fn on_reply_delivered(&mut self, trace: &mut Trace, now: Time) {
        if let Some(call) = self.open.pop_front() {
            trace.calls[call].is_delivered = true;
            trace.calls[call].ended = Some(now);
        }
    }

    /// Records that a message of a stream was passed on to the client.
    pub(crate) fn on_delivered(&mut self, trace: &mut Trace, now: Time, received: Received) {
        match received {
            Received::Reply(reply) if reply.error.is_some() && self.open.is_empty() => {
                self.on_end(trace, now, WatchEnd::Broken);
            }
            Received::Reply(reply) => {
                self.on_reply(trace, now, reply);
                self.on_reply_delivered(trace, now);
            }
            Received::Watch(response) => self.on_watch_response(trace, now, &response),
        }
    }

    /// Records that the member ended the stream with `error`, which fails every open call.
    pub(crate) fn on_error(&mut self, trace: &mut Trace, now: Time, error: &str) {
        while !self.open.is_empty() {
            self.on_reply(trace, now, Reply::error(error));
            self.on_reply_delivered(trace, now);
        }
        self.on_end(trace, now, WatchEnd::Broken);
    }

    /// Records that the client will receive nothing more.
    pub(crate) fn on_end(&mut self, trace: &mut Trace, now: Time, end: WatchEnd) {
        for &call in &self.open {
            trace.calls[call].ended.get_or_insert(now);
        }
        for watch in std::mem::take(&mut self.watches).into_values() {
            trace.watches[watch].ended = Some((now, end));
        }
    }

    fn on_watch_response(&mut self, trace: &mut Trace, now: Time, response: &pb::WatchResponse) {
        let header = trace.observe(response.header.as_ref().map_or(0, |it| it.revision));
        if response.created
            && let Some(&call) = self.open.front()
        {
            let reply = match response.canceled {
                true => Reply::error(&response.cancel_reason),
                false => Reply::ok(header.number, summary::watch(response).text),
            };
            self.on_reply(trace, now, reply);
            self.on_reply_delivered(trace, now);
            if let (Request::Watch(request), false) =
                (&trace.calls[call].request, response.canceled)
            {
                let start = match request.start_revision {
                    0 => header.successor(),
                    number => header.with_number(number),
                };
                self.watches.insert(response.watch_id, trace.watches.len());
                trace.watches.push(Watch {
                    call,
                    request: request.clone(),
                    created: now,
                    start,
                    next: start,
                    deliveries: Vec::new(),
                    ended: None,
                });
            }
        }
        let Some(&index) = self.watches.get(&response.watch_id) else {
            return;
        };
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        if let Some(last) = last
            && trace.reserve(now, 0)
        {
            let watch = &mut trace.watches[index];
            watch.deliveries.push((now, summary::watch(response).text));
            if !response.fragment {
                watch.next = header.with_number(last.mod_revision).successor();
            }
        }
        if response.canceled {
            self.watches.remove(&response.watch_id);
            let watch = &mut trace.watches[index];
            watch.ended = Some((now, WatchEnd::Broken));
            if response.compact_revision != 0 {
                watch.ended = Some((now, WatchEnd::Compacted));
                // The member confirms a watch before it checks the start revision.
                if let Some(reply) = &mut trace.calls[watch.call].reply
                    && watch.deliveries.is_empty()
                {
                    reply.error = Some(errors::COMPACTED.to_owned());
                }
            }
        }
    }
}

impl Reply {
    pub(crate) fn ok(revision: i64, text: String) -> Self {
        let mut reply = Self::default();
        (reply.revision.number, reply.text) = (revision, text);
        reply
    }

    pub(crate) fn error(message: &str) -> Self {
        Self {
            error: Some(message.to_owned()),
            ..Self::default()
        }
    }
}
