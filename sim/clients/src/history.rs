//! What clients asked and what they were told, with the times of both.

pub use crate::compat::history::*;
use quorate_core::boundary::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3lockpb;

/// One call of a client.
#[derive(Clone, Debug)]
pub struct Call {
    /// The client that made it.
    pub client: u64,
    /// When it was made, in nanoseconds since the run began.
    pub invoked: u64,
    /// When it ended.
    pub returned: u64,
    /// What was asked.
    pub request: Request,
    /// How it ended.
    pub outcome: Outcome,
}

/// What was asked.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A put, whose value no other put has.
    Put(pb::PutRequest),
    /// A deletion.
    Delete(pb::DeleteRangeRequest),
    /// A transaction.
    Txn(pb::TxnRequest),
    /// A read.
    Range(pb::RangeRequest),
    /// A compaction.
    Compact(pb::CompactionRequest),
    /// A lease is granted.
    Grant(pb::LeaseGrantRequest),
    /// A lease is ended.
    Revoke(pb::LeaseRevokeRequest),
    /// A lease is kept alive.
    KeepAlive(i64),
    /// A lock is wanted.
    Lock(v3lockpb::LockRequest),
    /// A lock is given back.
    Unlock(v3lockpb::UnlockRequest),
}

impl Request {
    /// What of it goes through the log as it is, if anything does.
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

/// What a call was told.
#[derive(Clone, Debug, PartialEq)]
pub enum CallResponse {
    /// Of a put.
    Put(pb::PutResponse),
    /// Of a deletion.
    Delete(pb::DeleteRangeResponse),
    /// Of a transaction.
    Txn(pb::TxnResponse),
    /// Of a read.
    Range(pb::RangeResponse),
    /// Of a compaction.
    Compact(pb::CompactionResponse),
    /// Of a grant.
    Grant(pb::LeaseGrantResponse),
    /// Of a revocation.
    Revoke(pb::LeaseRevokeResponse),
    /// Of a renewal: the TTL, 0 if there is no such lease.
    KeepAlive(i64),
    /// The lock is held, by this key.
    Lock(v3lockpb::LockResponse),
    /// It is given back.
    Unlock(v3lockpb::UnlockResponse),
}

impl CallResponse {
    /// The header, which all but renewals have.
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

    /// What the log's entry came to, if the call has one.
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

    /// The revision in its header; 0 without one.
    pub fn revision(&self) -> i64 {
        self.header().map_or(0, |header| header.revision)
    }
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// With an answer.
    Answered(CallResponse),
    /// No server was asked.
    NotSent,
    /// Refused, by the server's own words.
    Refused(String),
    /// What became of it is not known.
    Unknown(String),
}

/// One watcher, over all its streams.
#[derive(Clone, Debug)]
pub struct WatchHistory {
    /// The client that watches.
    pub client: u64,
    /// What it asked for at first.
    pub request: pb::WatchCreateRequest,
    /// All that it was told, in order, and when; a new watcher follows where one was cancelled.
    pub responses: Vec<(u64, pb::WatchResponse)>,
    /// The revision up to which it has been told everything.
    pub reached: i64,
}

/// Everything that happened on the clients' side.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Calls, in the order of their ends.
    pub calls: Vec<Call>,
    /// Watchers.
    pub watches: Vec<WatchHistory>,
}
