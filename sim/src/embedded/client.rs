//! The client API that code under test uses to access the simulated cluster.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::boundary::{Request, Response};
use quorate_core::error::RequestError;
use quorate_core::types::LeaseId;
use quorate_core::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::{CallResult, ClientRequest, Outcome, State};
use crate::record::{EventKind, EventLocation};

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
    pub(super) state: Rc<RefCell<State>>,
    member: Cell<usize>,
    /// One-based client number, shown in reports.
    number: usize,
}

/// A future that resolves to the result of one request or timer.
struct Call {
    state: Rc<RefCell<State>>,
    slot: u64,
}

impl Future for Call {
    type Output = CallResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        let mut state = self.state.borrow_mut();
        let slot = state.calls.get_mut(&self.slot);
        let slot = slot.expect("a call stays in `State::calls` until its future is dropped");
        match slot.result.clone() {
            Some(result) => Poll::Ready(result),
            None => {
                slot.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.state.borrow_mut().calls.remove(&self.slot);
    }
}

impl Client {
    pub(super) fn new(state: Rc<RefCell<State>>) -> Self {
        let (number, members) = {
            let mut state = state.borrow_mut();
            state.client_count += 1;
            (state.client_count as usize, state.members.len())
        };
        Self {
            state,
            member: Cell::new(number % members),
            number,
        }
    }

    fn send(&self, request: ClientRequest) -> Call {
        let state = Rc::clone(&self.state);
        let slot = state
            .borrow_mut()
            .begin_call(self.number, self.member.get(), request);
        Call { state, slot }
    }

    fn switch_member(&self) {
        let members = self.state.borrow().members.len();
        self.member.set((self.member.get() + 1) % members);
    }

    /// Sends a request, and fails over to other members until one responds or the attempts run out.
    /// If an attempt might have taken effect, the request is retried only if `is_idempotent` is
    /// set.
    pub(super) async fn call(&self, request: ClientRequest, is_idempotent: bool) -> CallResult {
        let members = self.state.borrow().members.len();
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

    /// Proposes a write through Raft. `fill` receives an empty request and sets the field for the
    /// desired operation, such as `put` or `txn`.
    async fn propose(
        &self,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Result<Response, Error> {
        let mut request = Box::default();
        fill(&mut request);
        match self.call(ClientRequest::Propose(request), false).await? {
            Outcome::Response(response) => Ok(response),
            _ => Err(Error::Unknown),
        }
    }

    /// Sleeps for the given amount of virtual time.
    pub async fn sleep(&self, time: Duration) {
        let state = Rc::clone(&self.state);
        let slot = state.borrow_mut().wake_after(time);
        // A timer cannot fail.
        let _ = Call { state, slot }.await;
    }

    /// Returns the virtual time elapsed since the cluster was created.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.state.borrow().now_ns)
    }

    /// Adds a note to this client's timeline in the HTML report of a failing run.
    pub fn note(&self, text: impl Into<String>) {
        let location = EventLocation::Client(self.number);
        self.state
            .borrow()
            .record_event(location, || EventKind::Remarks(text.into()));
    }

    /// Performs a linearizable read of one key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        let range = pb::RangeRequest {
            key: key.into(),
            ..pb::RangeRequest::default()
        };
        Ok(self.range(range).await?.kvs.pop())
    }

    /// Performs a linearizable read of a key range.
    pub async fn range(&self, range: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        match self.call(ClientRequest::Read(range), true).await? {
            Outcome::Range(response) => Ok(response),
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
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ..pb::PutRequest::default()
        };
        match self.propose(|it| it.put = Some(put)).await? {
            Response::Put(response) => Ok(response.header.map_or(0, |header| header.revision)),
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
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..pb::PutRequest::default()
        };
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: put.key.clone(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..pb::Compare::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp {
                request: Some(Operation::RequestPut(put)),
            }],
            failure: Vec::new(),
        };
        Ok(self.txn(txn).await?.succeeded)
    }

    /// Executes a transaction.
    pub async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        match self.propose(|it| it.txn = Some(txn)).await? {
            Response::Txn(response) => Ok(response),
            _ => Err(Error::Unknown),
        }
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        let delete = pb::DeleteRangeRequest {
            key: key.into(),
            ..pb::DeleteRangeRequest::default()
        };
        let response = self.propose(|it| it.delete_range = Some(delete));
        response.await.map(drop)
    }

    /// Grants a lease with a caller-chosen ID.
    pub async fn grant(&self, id: i64, ttl_seconds: i64) -> Result<(), Error> {
        let ttl = ttl_seconds;
        let response = self.propose(|it| it.lease_grant = Some(pb::LeaseGrantRequest { ttl, id }));
        response.await.map(drop)
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn revoke(&self, id: i64) -> Result<(), Error> {
        let response = self.propose(|it| it.lease_revoke = Some(pb::LeaseRevokeRequest { id }));
        response.await.map(drop)
    }

    /// Renews a lease. Only the leader can renew leases, so the client tries each member in turn.
    pub async fn keep_alive(&self, id: i64) -> Result<(), Error> {
        let request = ClientRequest::Other(Request::LeaseRenew(LeaseId(id)));
        match self.call(request, true).await? {
            Outcome::Response(Response::LeaseRenewed { ttl }) if ttl > 0 => Ok(()),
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
            state: Rc::clone(&self.state),
            request: pb::WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                start_revision: start_revision.max(1),
                ..pb::WatchCreateRequest::default()
            },
            connection: None,
            events: VecDeque::new(),
            number: self.state.borrow_mut().next_watch_number(),
        }
    }
}

/// A watch that automatically reconnects to a running member if the member that serves it crashes.
pub struct Watch {
    state: Rc<RefCell<State>>,
    /// The request that creates the watch. Its start revision advances as events arrive, so that a
    /// reconnect resumes at the right point.
    request: pb::WatchCreateRequest,
    /// The current connection, as (member index, incarnation, watch stream ID). The member's
    /// incarnation changes when its process exits, which shows that the connection is lost.
    connection: Option<(usize, u64, StreamId)>,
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
            let state = Rc::clone(&self.state);
            let has_progress = poll_fn(|context| self.poll(context)).await;
            if !has_progress {
                // No member is running, so wait before reconnecting.
                let slot = state.borrow_mut().wake_after(RETRY_DELAY);
                let _ = Call { state, slot }.await;
            }
        }
    }

    /// Connects if necessary and polls for a watch response. Resolves to `true` after a response,
    /// or to `false` if no member is running.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.state.borrow_mut();
        let is_alive = |&(member, incarnation, _): &(usize, u64, StreamId)| {
            state.members[member].is_up() && state.members[member].incarnation == incarnation
        };
        if !self.connection.as_ref().is_some_and(is_alive) {
            let Some(member) = state.members.iter().position(|member| member.is_up()) else {
                return Poll::Ready(false);
            };
            let incarnation = state.members[member].incarnation;
            let now = state.members[member].clock.read(state.now_ns);
            let process = state.members[member].process_mut();
            let stream = process.hub.open(now);
            let create = pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(self.request.clone())),
            };
            let view = process.node.view();
            process.hub.handle(now, stream, create, &view);
            self.connection = Some((member, incarnation, stream));
        }
        let (member, _, stream) = self.connection.expect("the watch is connected");
        let process = state.members[member].process_mut();
        let Some(response) = process.hub.next(stream, &process.node.view()) else {
            process.watchers.push(context.waker().clone());
            state.drive(member, |it, now_ns| it.schedule_step(now_ns + 1_000_000));
            return Poll::Pending;
        };
        state.record_watch_response(self.number, &response);
        if response.canceled {
            self.request.start_revision =
                self.request.start_revision.max(response.compact_revision);
            self.connection = None;
            return Poll::Ready(true);
        }
        if let Some(kv) = response.events.last().and_then(|event| event.kv.as_ref()) {
            self.request.start_revision = kv.mod_revision + 1;
        }
        self.events.extend(response.events);
        Poll::Ready(true)
    }
}
