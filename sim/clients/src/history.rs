//! The client history: every request and response, with its invocation and completion time.

use quorate_core::protocol::interface::Response;
use quorate_core::store::request::is_read_only;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3lockpb;

/// One client request and its outcome.
#[derive(Clone, Debug)]
pub struct Call {
    /// The ID of the workload client that made the call.
    pub client: u64,
    /// The invocation time, in nanoseconds since the start of the run.
    pub invoked: u64,
    /// The completion time, in nanoseconds since the start of the run.
    pub returned: u64,
    /// The request that the client issued.
    pub request: Request,
    /// The response or error that the client received.
    pub outcome: Outcome,
}

/// A request that a workload client can issue.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A `Put`. Its value is empty, or unique in the run.
    Put(pb::PutRequest),
    /// A `DeleteRange`.
    Delete(pb::DeleteRangeRequest),
    /// A `Txn`.
    Txn(pb::TxnRequest),
    /// A `Range` read.
    Range(pb::RangeRequest),
    /// A `Compact` request.
    Compact(pb::CompactionRequest),
    /// A `LeaseGrant`.
    Grant(pb::LeaseGrantRequest),
    /// A `LeaseRevoke`.
    Revoke(pb::LeaseRevokeRequest),
    /// A `LeaseKeepAlive` for the lease with this ID.
    KeepAlive(i64),
    /// A `Lock` request to the lock service.
    Lock(v3lockpb::LockRequest),
    /// An `Unlock` request to the lock service.
    Unlock(v3lockpb::UnlockRequest),
}

impl Request {
    /// Returns whether this is a range read or a read-only transaction.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Range(_)) || matches!(self, Self::Txn(txn) if is_read_only(txn))
    }

    /// Returns this request as the payload of a Raft entry. Returns `None` for reads, keep-alives,
    /// locks and unlocks, because no Raft entry carries those requests directly.
    pub fn proposal(&self) -> Option<pb::InternalRaftRequest> {
        let mut proposal = pb::InternalRaftRequest::default();
        match self.clone() {
            Self::Put(put) => proposal.put = Some(put),
            Self::Delete(delete) => proposal.delete_range = Some(delete),
            Self::Txn(txn) => proposal.txn = Some(txn),
            Self::Compact(compact) => proposal.compaction = Some(compact),
            Self::Grant(grant) => proposal.lease_grant = Some(grant),
            Self::Revoke(revoke) => proposal.lease_revoke = Some(revoke),
            Self::Range(_) | Self::KeepAlive(_) | Self::Lock(_) | Self::Unlock(_) => return None,
        }
        Some(proposal)
    }
}

/// A successful response to a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum CallResponse {
    /// The response to a put.
    Put(pb::PutResponse),
    /// The response to a delete.
    Delete(pb::DeleteRangeResponse),
    /// The response to a transaction.
    Txn(pb::TxnResponse),
    /// The response to a range read.
    Range(pb::RangeResponse),
    /// The response to a compaction.
    Compact(pb::CompactionResponse),
    /// The response to a lease grant.
    Grant(pb::LeaseGrantResponse),
    /// The response to a lease revocation.
    Revoke(pb::LeaseRevokeResponse),
    /// The renewed TTL in seconds, or 0 if the lease does not exist.
    KeepAlive(i64),
    /// The response to a lock request, with the key that holds the lock.
    Lock(v3lockpb::LockResponse),
    /// The response to an unlock request.
    Unlock(v3lockpb::UnlockResponse),
}

impl CallResponse {
    /// Returns the response header. Keep-alives are recorded without one.
    pub fn header(&self) -> Option<&pb::ResponseHeader> {
        match self {
            Self::Put(response) => response.header.as_ref(),
            Self::Delete(response) => response.header.as_ref(),
            Self::Txn(response) => response.header.as_ref(),
            Self::Range(response) => response.header.as_ref(),
            Self::Compact(response) => response.header.as_ref(),
            Self::Grant(response) => response.header.as_ref(),
            Self::Revoke(response) => response.header.as_ref(),
            Self::Lock(response) => response.header.as_ref(),
            Self::Unlock(response) => response.header.as_ref(),
            Self::KeepAlive(_) => None,
        }
    }

    /// Converts the response that a client received to the type that the state machine returns for
    /// an applied Raft entry. The checker can then compare the client's response with the expected
    /// one. Returns `None` for reads, keep-alives and lock requests.
    pub fn into_applied_response(self) -> Option<Response> {
        Some(match self {
            Self::Put(response) => Response::Put(response),
            Self::Delete(response) => Response::DeleteRange(response),
            Self::Txn(response) => Response::Txn(response),
            Self::Compact(response) => Response::Compact(response),
            Self::Grant(response) => Response::LeaseGrant(response),
            Self::Revoke(response) => Response::LeaseRevoke(response),
            Self::Range(_) | Self::KeepAlive(_) | Self::Lock(_) | Self::Unlock(_) => return None,
        })
    }

    /// Returns the revision in the response header, or 0 if there is no header.
    pub fn revision(&self) -> i64 {
        self.header().map_or(0, |header| header.revision)
    }
}

/// The outcome of a call, as far as the client can know it.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The call succeeded with this response.
    Answered(CallResponse),
    /// The client could not connect, so no server received the request.
    NotSent,
    /// The server rejected the request with this message, so it definitely had no effect.
    Refused(String),
    /// The call failed with this error, and may or may not have taken effect.
    Unknown(String),
}

/// The responses that one watch client received, across all its reconnections.
#[derive(Clone, Debug)]
pub struct WatchHistory {
    /// The ID of the workload client that runs the watch.
    pub client: u64,
    /// The client's initial watch request.
    pub request: pb::WatchCreateRequest,
    /// All responses in order, each with its arrival time in nanoseconds. If the server cancels the
    /// watch, the client creates a new watch, whose responses are appended to the same list.
    pub responses: Vec<(u64, pb::WatchResponse)>,
    /// The revision up to which the client has received every event.
    pub reached: i64,
}

/// Everything that the clients observed during a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All calls, in order of completion.
    pub calls: Vec<Call>,
    /// The responses of each watch client.
    pub watches: Vec<WatchHistory>,
}
