//! The client API that code under test uses to access the simulated cluster.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::channel::{Channel, Shared, next_number};
use super::membership::is_membership_rejection;
use crate::engine::check::linearizability::is_apply_error;
use crate::engine::clients::application::{Call, Message, call};
use crate::runtime::record::{EventKind, EventLocation};

/// Delay before retrying once every member has been tried without success.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The error of a failed client call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// No member accepted the request, so it had no effect.
    NotSent,
    /// The outcome is unknown, for example after a timeout. The request may or may not have taken
    /// effect.
    Unknown,
    /// The cluster rejected the request, so it had no effect.
    Refused(RequestError),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent => f.write_str("request not sent: no member is available"),
            Self::Unknown => {
                f.write_str("no response: the request may or may not have taken effect")
            }
            Self::Refused(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

/// A client of the simulated cluster.
///
/// The client sends requests to one member and fails over to the next when that member is
/// unavailable. It never retries a write that may have taken effect.
pub struct Client {
    pub(super) shared: Rc<Shared>,
    member: Cell<usize>,
    /// One-based client number, shown in reports.
    number: usize,
}

/// Records `message` as the result of the request on `channel`, and returns its error, if any.
pub(super) fn end_request(shared: &Shared, channel: &Channel, message: &Message) -> Option<Error> {
    let error = match message {
        Message::Response(_) | Message::Range(_) => None,
        Message::Refused | Message::Error(RequestError::NotLeader) => Some(Error::NotSent),
        Message::Error(it) if is_apply_error(it) || is_membership_rejection(it) => {
            Some(Error::Refused(it.clone()))
        }
        _ => Some(Error::Unknown),
    };
    let rejection = error.as_ref().filter(|it| **it != Error::Unknown);
    let mut world = shared.world.borrow_mut();
    world.end_request(channel.id, message, rejection.map(Error::to_string));
    error
}

impl Client {
    pub(super) fn new(shared: Rc<Shared>) -> Self {
        let number = next_number(&shared.clients);
        Self {
            member: Cell::new(number % shared.member_count()),
            shared,
            number,
        }
    }

    async fn send(&self, call: Call) -> Result<Message, Error> {
        let (shared, member) = (&self.shared, self.shared.id(self.member.get()));
        let channel = shared.open(self.number).with_timeout(shared.call_timeout);
        shared.last_client.set(Some(self.number));
        shared
            .world
            .borrow_mut()
            .send_request(channel.id, member, call);
        let message = match channel.next().await {
            // This client notices a member's exit only through its timeout.
            Message::Reset => channel.next().await,
            message => message,
        };
        end_request(shared, &channel, &message).map_or(Ok(message), Err)
    }

    fn switch_member(&self) {
        self.member
            .update(|it| (it + 1) % self.shared.member_count());
    }

    /// Sends a request, and fails over to other members until one responds or the attempts run out.
    /// If an attempt might have taken effect, the request is retried only if `is_idempotent` is
    /// set.
    pub(super) async fn call(&self, request: Call, is_idempotent: bool) -> Result<Message, Error> {
        let members = self.shared.member_count();
        let mut last_error = Error::NotSent;
        for attempt in 0..4 * members {
            match self.send(request.clone()).await {
                Err(Error::NotSent) => {}
                Err(Error::Unknown) if is_idempotent => last_error = Error::Unknown,
                // The request may have taken effect, so do not retry it. Switch to another member
                // for the next call anyway. The current member may have been removed from the
                // cluster without knowing it, in which case it would never respond.
                Err(Error::Unknown) => {
                    self.switch_member();
                    return Err(Error::Unknown);
                }
                result => return result,
            }
            self.switch_member();
            if (attempt + 1) % members == 0 {
                self.sleep(RETRY_DELAY).await;
            }
        }
        Err(last_error)
    }

    /// Sleeps for the given amount of virtual time.
    pub async fn sleep(&self, time: Duration) {
        self.shared.timer(time).next().await;
    }

    /// Returns the virtual time elapsed since the cluster was created.
    pub fn now(&self) -> Duration {
        self.shared.now()
    }

    /// Adds a note to this client's timeline in the HTML report of a failing run.
    pub fn note(&self, text: impl Into<String>) {
        let location = EventLocation::Client(self.number);
        let world = self.shared.world.borrow();
        world.record_event(location, || EventKind::Remarks(text.into()));
    }

    /// Performs a linearizable read of one key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        Ok(self.range(call::get_key(key.into())).await?.kvs.pop())
    }

    /// Performs a linearizable read of a key range.
    pub async fn range(&self, range: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        match self.call(Call::Read(range), true).await? {
            Message::Range(response) => Ok(response),
            _ => Err(Error::Unknown),
        }
    }

    /// Writes a key and returns the revision of the write.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Writes a key attached to a lease, and returns the revision of the write.
    pub async fn put_with_lease(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: i64,
    ) -> Result<i64, Error> {
        let put = call::put(call::put_key(key.into(), value, lease));
        match self.call(put, false).await? {
            Message::Response(Response::Put(response)) => {
                Ok(response.header.map_or(0, |header| header.revision))
            }
            _ => Err(Error::Unknown),
        }
    }

    /// Compare-and-swap: writes a key only if its mod revision equals `mod_revision`, where 0 means
    /// that the key does not exist. Returns whether the key was written.
    pub async fn put_if_unchanged(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        mod_revision: i64,
    ) -> Result<bool, Error> {
        let put = call::put_key(key.into(), value, 0);
        let compare = call::equals(put.key.clone(), TargetUnion::ModRevision(mod_revision));
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![call::operation(Operation::RequestPut(put))],
            failure: Vec::new(),
        };
        Ok(self.txn(txn).await?.succeeded)
    }

    /// Executes a transaction.
    pub async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        match self.call(call::txn(txn), false).await? {
            Message::Response(Response::Txn(response)) => Ok(response),
            _ => Err(Error::Unknown),
        }
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        let response = self.call(call::delete_key(key.into()), false);
        response.await.map(drop)
    }

    /// Grants a lease with a caller-chosen ID.
    pub async fn grant(&self, id: i64, ttl_seconds: i64) -> Result<(), Error> {
        let response = self.call(call::grant_lease(id, ttl_seconds), false);
        response.await.map(drop)
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn revoke(&self, id: i64) -> Result<(), Error> {
        self.call(call::revoke_lease(id), false).await.map(drop)
    }

    /// Renews a lease. Only the leader can renew leases, so the client tries each member in turn.
    pub async fn keep_alive(&self, id: i64) -> Result<(), Error> {
        match self.call(Call::Renew(id), true).await? {
            Message::Response(Response::LeaseRenewed { ttl }) if ttl > 0 => Ok(()),
            _ => Err(Error::Refused(RequestError::LeaseNotFound)),
        }
    }

    /// Watches a key range from `start_revision`. If the member that serves the watch crashes, the
    /// watch reconnects and resumes where it left off. If the revision to resume from has been
    /// compacted, the watch skips ahead to the compact revision.
    pub fn watch(
        &self,
        key: impl Into<Bytes>,
        range_end: impl Into<Bytes>,
        start_revision: i64,
    ) -> Watch {
        Watch {
            shared: Rc::clone(&self.shared),
            request: pb::WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                start_revision: start_revision.max(1),
                ..pb::WatchCreateRequest::default()
            },
            connection: None,
            events: VecDeque::new(),
            number: next_number(&self.shared.watches),
        }
    }
}

/// A watch that automatically reconnects to a running member if the member that serves it crashes.
pub struct Watch {
    shared: Rc<Shared>,
    /// The request that creates the watch. Its start revision advances as events arrive, so that a
    /// reconnect resumes at the right point.
    request: pb::WatchCreateRequest,
    connection: Option<Channel>,
    events: VecDeque<Event>,
    number: usize,
}

impl Watch {
    /// Waits for the next watch event.
    pub async fn next(&mut self) -> Event {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            self.connection = self.connection.take().or_else(|| self.connect());
            let Some(connection) = &self.connection else {
                self.shared.timer(RETRY_DELAY).next().await;
                continue;
            };
            let next = &mut self.request.start_revision;
            match connection.next().await {
                Message::Watch(response) if response.canceled => {
                    *next = response.compact_revision.max(*next);
                    self.connection = None;
                }
                Message::Watch(response) => {
                    let last = response.events.last().and_then(|event| event.kv.as_ref());
                    *next = last.map_or(*next, |kv| kv.mod_revision + 1);
                    self.events.extend(response.events);
                }
                _ => self.connection = None,
            }
        }
    }

    /// Creates the watch on the first running member, if there is one.
    fn connect(&self) -> Option<Channel> {
        let channel = self.shared.open(self.number);
        let (members, mut world) = (self.shared.members.borrow(), self.shared.world.borrow_mut());
        let member = members.iter().find(|it| world.node(it.id).is_some())?;
        world.open_watch_stream(channel.id, member.id);
        let request_union = Some(RequestUnion::CreateRequest(self.request.clone()));
        world.send_watch_request(channel.id, pb::WatchRequest { request_union });
        Some(channel)
    }
}
