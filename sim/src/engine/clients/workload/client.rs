//! Simulated closed-loop clients: each sends one request at a time to some member and waits for the
//! response or a timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;

use super::call::{Call, KEY_PREFIX};
use super::generator::Generator;
use super::sessions::Session;
use crate::case::load::Group;
use crate::engine::check::lock::LockAcquisition;
use crate::runtime::random::{Purpose, Stream};

/// The reserved client index for the simulator's own requests, such as those that test liveness.
pub(crate) const PROBE: usize = usize::MAX;
/// The reserved client index for the requests of the simulated operator.
pub(crate) const OPERATOR: usize = usize::MAX - 1;

/// Identifies an operation by its client's index and the client's sequence number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OperationId {
    pub(crate) client: usize,
    pub(crate) number: u64,
}

/// The state of one simulated client.
pub(crate) struct Client {
    pub(crate) number: u64,
    pub(crate) kv: Generator,
    /// The settings that this client shares with the other clients of its group, such as the type
    /// of requests and the number of keys.
    pub(crate) group: Group,
    /// The sequence number of the client's latest operation.
    pub(crate) operation: u64,
    /// The operation in progress and the member that it was sent to.
    pub(crate) current: Option<(MemberId, Call)>,
    /// The target of the latest retry storm, and the last operation that belongs to it.
    pub(crate) storm: Option<(MemberId, u64)>,
    /// The last lease that the client has revoked.
    pub(super) revoked: Option<i64>,
    /// The TTL that the client requested for each lease.
    pub(super) ttls: BTreeMap<i64, i64>,
    /// The key that the client has just read and will compare-and-swap next.
    pub(crate) cas_key: Option<Bytes>,
    /// The user that the client acts as in an auth workload.
    pub(crate) user: &'static str,
    /// The client's session, in a lease, lock or election workload.
    pub(crate) session: Option<Session>,
}

/// The result of an operation, as the client sees it.
#[derive(Debug)]
pub(crate) enum ClientResult<'a> {
    /// A successful response to any request other than a range read.
    Response(&'a Response),
    /// A successful response to a range read.
    Read(&'a pb::RangeResponse),
    /// The operation failed or timed out.
    Failed,
}

/// The response to a successful range read or read-only transaction.
#[derive(Debug)]
pub(crate) enum ReadResult {
    Range(pb::RangeResponse),
    Txn(Response),
}

impl<'a> From<Option<&'a ReadResult>> for ClientResult<'a> {
    fn from(result: Option<&'a ReadResult>) -> Self {
        match result {
            Some(ReadResult::Range(response)) => Self::Read(response),
            Some(ReadResult::Txn(response)) => Self::Response(response),
            None => Self::Failed,
        }
    }
}

impl Client {
    pub(crate) fn new(seed: u64, number: u64, group: &Group) -> Self {
        let stream = Stream::new(seed, Purpose::Client, number);
        Self {
            number,
            kv: Generator::new(
                stream,
                (KEY_PREFIX, "\0"),
                group.keys,
                group.value_bytes_max,
            ),
            group: group.clone(),
            operation: 0,
            current: None,
            storm: None,
            revoked: None,
            ttls: BTreeMap::new(),
            cas_key: None,
            user: "",
            session: Session::new(number, &group.work),
        }
    }

    pub(crate) fn think_time_ns(&mut self) -> u64 {
        self.storm.take_if(|(_, last)| *last <= self.operation);
        match self.storm {
            Some(_) => 0,
            None => self.kv.stream.with_tail(self.group.think_ns),
        }
    }

    /// Starts the next operation. Returns the member that it is sent to, and the call.
    pub(crate) fn start_operation(
        &mut self,
        now_ns: u64,
        members: Vec<MemberId>,
        leader: Option<MemberId>,
    ) -> (MemberId, Call) {
        let (target, number) = (self.group.target, self.number as usize);
        let member = super::choose_member(target, number, members, leader, &mut self.kv.stream);
        let member = self.storm.map_or(member, |(target, _)| target);
        self.operation += 1;
        self.kv.request_id = (self.number, self.operation);
        let call = self.next_call(now_ns);
        self.current = Some((member, call.clone()));
        (member, call)
    }

    /// Returns the ID of the client's latest operation.
    pub(crate) fn operation_id(&self) -> OperationId {
        OperationId {
            client: self.number as usize,
            number: self.operation,
        }
    }

    /// If the client is still waiting for the response to operation number `operation`, returns the
    /// target member and the request.
    pub(crate) fn awaited(&self, operation: u64) -> Option<&(MemberId, Call)> {
        self.current
            .as_ref()
            .filter(|_| self.operation == operation)
    }

    /// Updates the client's state with an operation's result. If the result says that the client
    /// acquired a lock or won an election, returns a description of that acquisition, which the
    /// checkers then verify.
    pub(crate) fn on_result(
        &mut self,
        now_ns: u64,
        call: &Call,
        client_result: &ClientResult<'_>,
    ) -> Option<LockAcquisition> {
        match client_result {
            ClientResult::Response(Response::LeaseRevoke(_)) => {
                if let Call::Propose(request) = call {
                    self.revoked = request.lease_revoke.as_ref().map(|it| it.id);
                }
            }
            ClientResult::Response(response) => self.track_revision(response),
            ClientResult::Read(response) => match call {
                Call::Read(request) => self.kv.on_read(Some(request), response),
                _ => self.kv.on_read(None, response),
            },
            ClientResult::Failed => {}
        }
        let session = self.session.as_mut()?;
        session.on_result(now_ns, call, client_result, &mut self.kv.stream)
    }

    fn track_revision(&mut self, response: &Response) {
        let revision = match response {
            Response::Put(response) => response.header.as_ref(),
            Response::DeleteRange(response) => response.header.as_ref(),
            Response::Txn(response) => response.header.as_ref(),
            Response::Compact(response) => response.header.as_ref(),
            _ => None,
        };
        let revision = revision.map_or(0, |header| header.revision);
        self.kv.revision_seen = self.kv.revision_seen.max(revision);
    }
}
