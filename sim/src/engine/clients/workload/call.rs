//! The operations that simulated clients send, and constructors for common requests.

use std::fmt;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::{MembersChange, Response};
use quorate_core::store::request::is_serializable;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;

use crate::engine::check::show;
use crate::oracle::model::Auth;
use crate::runtime::record::summary::{self, Summary};

/// A member's response to a [`Call`].
pub(crate) type Reply = Result<Response, RequestError>;

/// An operation that a simulated client sends to a member.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// A request that is proposed through the Raft log.
    Propose(Box<pb::InternalRaftRequest>),
    /// A linearizable read.
    Read(pb::RangeRequest),
    /// A read from the member's local store, which may be stale.
    SerializableRead(pb::RangeRequest),
    /// A read-only transaction.
    ReadTxn(pb::TxnRequest),
    /// Renews the lease with this ID.
    Renew(i64),
    /// Queries the remaining TTL of the lease with this ID.
    TimeToLive(i64),
    /// Lists all leases.
    Leases,
    /// A permission check for a lease request. With `Some(id)`, checks whether the user may access
    /// that lease. With `None`, checks whether the user may list all leases. The `bool` is `true`
    /// for a renewal and `false` for a read.
    Permit(Option<i64>, bool),
    /// Forces an immediate checkpoint.
    Checkpoint,
    /// Downloads a snapshot of all data.
    Backup,
    /// Transfers leadership to another member.
    Transfer,
    /// Adds, promotes, updates or removes a member.
    ChangeMembers(MembersChange),
}

impl Call {
    /// Encodes this call as bytes for the run's hash, which is used to verify determinism. For a
    /// proposal, the bytes are the protobuf request without its header.
    pub(crate) fn digest(&self) -> Vec<u8> {
        match self {
            Self::Propose(request) => request.encode_to_vec(),
            Self::Read(range) | Self::SerializableRead(range) => range.encode_to_vec(),
            Self::ReadTxn(txn) => txn.encode_to_vec(),
            Self::Renew(id) | Self::TimeToLive(id) => id.to_be_bytes().to_vec(),
            Self::Leases | Self::Checkpoint | Self::Backup | Self::Transfer => Vec::new(),
            Self::Permit(..) => format!("{self:?}").into_bytes(),
            Self::ChangeMembers(change) => format!("{change:?}").into_bytes(),
        }
    }

    /// Returns a short description of the operation for reports.
    pub(crate) fn describe(&self) -> Summary {
        let text = match self {
            Self::Propose(request) => return summary::proposal(request),
            Self::Read(range) => return summary::range(range),
            Self::SerializableRead(range) => {
                let description = summary::range(range);
                return Summary {
                    text: format!("{} (serializable)", description.text),
                    ..description
                };
            }
            Self::ReadTxn(txn) => return summary::txn(txn),
            Self::Renew(lease) => format!("renew lease {lease}"),
            Self::TimeToLive(lease) => format!("get the TTL of lease {lease}"),
            Self::Leases => "list leases".to_owned(),
            Self::Permit(lease, writes) => {
                let action = if *writes { "renew" } else { "inspect" };
                format!(
                    "check permission to {action} {}",
                    lease.map_or("all leases".to_owned(), |it| format!("lease {it}"))
                )
            }
            Self::Checkpoint => "write a checkpoint".to_owned(),
            Self::Backup => "take a backup".to_owned(),
            Self::Transfer => "transfer leadership".to_owned(),
            Self::ChangeMembers(change) => match change {
                MembersChange::Add(new) if new.is_learner => {
                    format!("add learner {}", show::member(new.id))
                }
                MembersChange::Add(new) => format!("add voter {}", show::member(new.id)),
                MembersChange::Promote(id) => format!("promote learner {}", show::member(*id)),
                MembersChange::Remove(id) => format!("remove {}", show::member(*id)),
                MembersChange::UpdateUrls { member, peer_urls } => format!(
                    "set the peer URLs of {} to {}",
                    show::member(*member),
                    show::list(peer_urls)
                ),
            },
        };
        Summary {
            text,
            keys: Vec::new(),
        }
    }

    /// Returns whether a member serves the call from its local store, without ReadIndex.
    pub(crate) fn is_serializable_read(&self) -> bool {
        match self {
            Self::SerializableRead(_) => true,
            Self::ReadTxn(txn) => is_serializable(txn),
            _ => false,
        }
    }

    /// Returns the key ranges that a read accesses, including those in a transaction's comparisons.
    pub(crate) fn ranges(&self) -> Vec<pb::RangeRequest> {
        match self {
            Self::Read(range) | Self::SerializableRead(range) => vec![range.clone()],
            Self::ReadTxn(txn) => {
                let compared = txn.compare.iter().map(|compare| pb::RangeRequest {
                    key: compare.key.clone(),
                    range_end: compare.range_end.clone(),
                    ..pb::RangeRequest::default()
                });
                let operations = txn.success.iter().chain(&txn.failure);
                let read = operations.filter_map(|operation| match &operation.request {
                    Some(Request::RequestRange(range)) => Some(range.clone()),
                    _ => None,
                });
                compared.chain(read).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether `result` has the right type for this call. An error is valid for any call.
    pub(crate) fn is_valid_response(&self, result: &Reply) -> bool {
        let Ok(response) = result else { return true };
        match self {
            Self::Propose(request) => match response {
                Response::Put(_) => request.put.is_some(),
                Response::DeleteRange(_) => request.delete_range.is_some(),
                Response::Txn(_) => request.txn.is_some(),
                Response::Compact(_) => request.compaction.is_some(),
                Response::LeaseGrant(_) => request.lease_grant.is_some(),
                Response::LeaseRevoke(_) => request.lease_revoke.is_some(),
                Response::Alarm(_) => request.alarm.is_some(),
                Response::AuthChanged(_)
                | Response::AuthStatus(_)
                | Response::Authenticate(_)
                | Response::UserGet(_)
                | Response::UserList(_)
                | Response::RoleGet(_)
                | Response::RoleList(_) => Auth::is_auth_request(request),
                _ => false,
            },
            Self::Read(_) | Self::ReadTxn(_) => matches!(response, Response::ReadReady),
            Self::SerializableRead(_) => false,
            Self::Renew(_) => matches!(response, Response::LeaseRenewed { .. }),
            Self::TimeToLive(_) => matches!(response, Response::LeaseTimeToLive(_)),
            Self::Leases => matches!(response, Response::LeaseLeases(_)),
            Self::Permit(..) => matches!(response, Response::Permitted),
            Self::Checkpoint => matches!(response, Response::Checkpointed(_)),
            Self::Backup => matches!(response, Response::Snapshot(_)),
            Self::Transfer => matches!(response, Response::LeaderTransferred(_)),
            Self::ChangeMembers(_) => matches!(response, Response::Members(_)),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe().text)
    }
}

/// The prefix of the keys that most simulated clients share. One letter follows it, as in `key-a`.
pub(super) const KEY_PREFIX: &str = "key-";

/// Returns the shared workload key with this number: `key-a` for 0, `key-b` for 1, and so on.
pub(crate) fn key(number: u64) -> Bytes {
    numbered_key(KEY_PREFIX, number)
}

/// Returns `prefix` followed by the character that comes `number` after `a`.
pub fn numbered_key(prefix: &str, number: u64) -> Bytes {
    let letter = ('a'..)
        .nth(number as usize)
        .expect("the key number is small");
    Bytes::from(format!("{prefix}{letter}"))
}

/// Builds a call that is proposed through the Raft log. `fill` sets one field of an empty
/// `InternalRaftRequest`, such as `put`.
pub(crate) fn propose(fill: impl FnOnce(&mut pb::InternalRaftRequest)) -> Call {
    let mut request = pb::InternalRaftRequest::default();
    fill(&mut request);
    Call::Propose(Box::new(request))
}

pub(crate) fn put(put: pb::PutRequest) -> Call {
    propose(|request| request.put = Some(put))
}

pub(crate) fn delete(delete: pb::DeleteRangeRequest) -> Call {
    propose(|request| request.delete_range = Some(delete))
}

pub(crate) fn txn(txn: pb::TxnRequest) -> Call {
    propose(|request| request.txn = Some(txn))
}

pub(crate) fn delete_key(key: Bytes) -> Call {
    delete(pb::DeleteRangeRequest {
        key,
        ..pb::DeleteRangeRequest::default()
    })
}

pub(crate) fn compact(revision: i64, physical: bool) -> Call {
    propose(|request| request.compaction = Some(pb::CompactionRequest { revision, physical }))
}

pub(crate) fn grant_lease(id: i64, ttl: i64) -> Call {
    propose(|request| request.lease_grant = Some(pb::LeaseGrantRequest { ttl, id }))
}

pub(crate) fn revoke_lease(id: i64) -> Call {
    propose(|request| request.lease_revoke = Some(pb::LeaseRevokeRequest { id }))
}

/// Returns a request that raises, disarms or lists alarms. `AlarmType::None` lists all types.
pub(crate) fn alarm_call(action: AlarmAction, member_id: u64, alarm: pb::AlarmType) -> Call {
    let alarm = pb::AlarmRequest {
        action: action as i32,
        member_id,
        alarm: alarm as i32,
    };
    propose(|request| request.alarm = Some(alarm))
}

/// Returns a request that writes one key. A `lease` of 0 means no lease.
pub fn put_key(key: Bytes, value: impl Into<Bytes>, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key,
        value: value.into(),
        lease,
        ..pb::PutRequest::default()
    }
}

/// Returns a request that reads one key at the current revision.
pub fn get_key(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key,
        ..pb::RangeRequest::default()
    }
}

/// Returns a request that reads a key range at the current revision.
pub fn get_range(key: Bytes, range_end: Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end,
        ..get_key(key)
    }
}

/// Returns a transaction comparison that tests one field of `key` for equality.
pub(crate) fn equals(key: Bytes, operand: TargetUnion) -> pb::Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: target as i32,
        key,
        target_union: Some(operand),
        ..pb::Compare::default()
    }
}

/// Wraps `request` for a branch of a transaction.
pub fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Returns the key that the simulator itself writes, to check that a member still serves requests.
pub(crate) fn probe_key() -> Bytes {
    Bytes::from_static(b"probe")
}

/// Returns a put of `number` to the key `probe`. The simulator sends it to check that a member
/// still serves writes.
pub(crate) fn probe_put(number: u64) -> Call {
    put(put_key(probe_key(), number.to_string(), 0))
}
