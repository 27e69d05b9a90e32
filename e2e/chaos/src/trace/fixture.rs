//! Builds traces for tests, through the same recorder that the proxy uses.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_sim::scenario::chaos::{Fault, Kind, Trigger};
use quorate_testkit::requests;

use super::exchange::{Exchange, Received, Sent};
use super::{Change, Injection, Reply, Request, Time, Trace, WatchEnd};

/// A run in progress. The client has one connection to each member, and the store is at revision 1.
pub(crate) struct Run {
    pub(crate) trace: Trace,
    now: Time,
    member: usize,
}

impl Run {
    pub(crate) fn new() -> Self {
        let mut trace = Trace::default();
        trace.observe(1);
        for member in 0..3 {
            trace.connect(ms(0), member);
        }
        let (now, member) = (ms(0), 0);
        Self { trace, now, member }
    }

    pub(crate) fn at(&mut self, time_ms: u64) -> &mut Self {
        self.now = ms(time_ms);
        self
    }

    /// Sends the following requests to `member`.
    pub(crate) fn on(&mut self, member: usize) -> &mut Self {
        self.member = member;
        self
    }

    pub(crate) fn finish(mut self) -> Trace {
        self.trace.finish(self.now);
        self.trace
    }

    pub(crate) fn fault(&mut self, kind: Kind, member: usize, duration_ms: u64) {
        self.trace.faults.push(Injection {
            fault: Fault::new(kind, Trigger::At(self.now), ms(duration_ms)),
            planned: Some(self.trace.faults.len()),
            member,
            connection: Some(member),
            began: self.now,
            ended: Some(self.now + ms(duration_ms)),
            revoked: None,
            error: None,
        });
    }

    /// Sends a request that succeeds.
    pub(crate) fn call(&mut self, request: Request) {
        let mut exchange = self.send(&request);
        let reply = self.apply(&request);
        exchange.on_delivered(&mut self.trace, self.now, Received::Reply(reply));
    }

    pub(crate) fn lose_response(&mut self, request: Request) {
        let mut exchange = self.send(&request);
        let reply = self.apply(&request);
        exchange.on_reply(&mut self.trace, self.now, reply);
        self.end(&mut exchange, WatchEnd::Broken);
    }

    pub(crate) fn lose_request(&mut self, request: Request) {
        let mut exchange = self.send(&request);
        self.end(&mut exchange, WatchEnd::Broken);
    }

    pub(crate) fn fail(&mut self, request: Request, error: &str) {
        let mut exchange = self.send(&request);
        exchange.on_error(&mut self.trace, self.now, error);
    }

    pub(crate) fn fail_compare(&mut self, request: Request) {
        let mut reply = Reply::ok(self.trace.head.number, String::new());
        reply.compare_failed = true;
        let mut exchange = self.send(&request);
        exchange.on_delivered(&mut self.trace, self.now, Received::Reply(reply));
    }

    /// Deletes `key` without a request.
    pub(crate) fn expire(&mut self, key: &str) {
        self.apply(&delete(key));
    }

    pub(crate) fn watch(&mut self, prefix: &str, start_revision: i64) -> Exchange {
        let mut stream = self.request_watch(prefix, start_revision);
        self.confirm_watch(&mut stream);
        stream
    }

    pub(crate) fn request_watch(&mut self, prefix: &str, start_revision: i64) -> Exchange {
        self.send(&Request::Watch(pb::WatchCreateRequest {
            key: bytes(prefix),
            range_end: prefix_end(prefix),
            start_revision,
            ..Default::default()
        }))
    }

    pub(crate) fn confirm_watch(&mut self, stream: &mut Exchange) {
        self.respond(stream, |response| response.created = true);
    }

    pub(crate) fn deliver(&mut self, stream: &mut Exchange, mod_revision: i64) {
        let kv = Some(KeyValue {
            mod_revision,
            ..Default::default()
        });
        let event = Event {
            kv,
            ..Default::default()
        };
        self.respond(stream, |response| response.events.push(event));
    }

    pub(crate) fn cancel_as_compacted(&mut self, stream: &mut Exchange) {
        self.respond(stream, |it| (it.canceled, it.compact_revision) = (true, 2));
    }

    pub(crate) fn end(&mut self, stream: &mut Exchange, end: WatchEnd) {
        stream.on_end(&mut self.trace, self.now, end);
    }

    fn respond(&mut self, stream: &mut Exchange, fill: impl FnOnce(&mut pb::WatchResponse)) {
        let mut response = pb::WatchResponse::default();
        response.header.get_or_insert_default().revision = self.trace.head.number;
        fill(&mut response);
        stream.on_delivered(&mut self.trace, self.now, Received::Watch(response));
    }

    fn send(&mut self, request: &Request) -> Exchange {
        let mut exchange = Exchange::new(Some(self.member), false);
        exchange.on_sent(&mut self.trace, self.now, &Sent::Request(request.clone()));
        exchange
    }

    fn apply(&mut self, request: &Request) -> Reply {
        let put = request.puts().pop();
        let change = request.writes().pop().map(|keys| Change {
            key: Bytes::copy_from_slice(keys.0),
            value: put.map(|put| put.value.clone()),
            lease: put.map_or(0, |put| put.lease),
        });
        let wrote = change.is_some();
        if let Some(change) = change {
            let number = self.trace.head.number + 1;
            self.trace.commit(self.now, number, vec![change]);
        }
        let reply = Reply::ok(self.trace.head.number, "OK".to_owned());
        Reply { wrote, ..reply }
    }
}

pub(crate) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(crate) fn put(key: &str, value: &str) -> Request {
    Request::Put(requests::put(key, value))
}

pub(crate) fn delete(key: &str) -> Request {
    Request::Delete(requests::delete(key, ""))
}

pub(crate) fn list(prefix: &str) -> Request {
    Request::Range(pb::RangeRequest {
        range_end: prefix_end(prefix),
        ..requests::get(prefix)
    })
}

pub(crate) fn get_operation(key: &str) -> pb::RequestOp {
    requests::operation(Operation::RequestRange(requests::get(key)))
}

/// Returns a transaction that puts `value` if the key's mod revision is `revision`.
pub(crate) fn cas(key: &str, revision: i64, value: &str) -> Request {
    guarded(
        requests::put(key, value),
        TargetUnion::ModRevision(revision),
    )
}

/// Returns a transaction that creates `key` with `lease` if the key is absent.
pub(crate) fn acquire(key: &str, lease: i64) -> Request {
    let mut put = requests::put(key, "");
    put.lease = lease;
    guarded(put, TargetUnion::CreateRevision(0))
}

fn guarded(put: pb::PutRequest, expected: TargetUnion) -> Request {
    let compare = vec![pb::Compare {
        key: put.key.clone(),
        target_union: Some(expected),
        ..Default::default()
    }];
    let txn = requests::txn([Operation::RequestPut(put)]);
    Request::Txn(pb::TxnRequest { compare, ..txn })
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    end.into()
}
