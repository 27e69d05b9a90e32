//! The Lock and Election services: both are a queue of keys below a name.
//!
//! A **place** is the key `NAME/LEASE`, the lease in hexadecimal. The place that was made first holds the lock, or leads;
//! the others wait until all that are older are gone. A place ends with its lease, or when it is deleted. Everything goes
//! through the same calls as a client's own, in the name of the caller.
//!
//! etcd answers every error of these services with the code Unknown, whatever went wrong; so does this.

mod election;
mod internal_watch;
mod lock;

use bytes::Bytes;
use quorate_core::auth::Identity;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tonic::Status;

pub(super) use self::election::Election;
use self::internal_watch::InternalWatch;
pub(super) use self::lock::Lock;
use super::caller::Caller;
use super::propose::propose_detached;
use super::{kv, lease, mismatch, status};
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;

/// Seconds of a lease that is granted because the caller brought none; etcd's value.
const SESSION_TTL: i64 = 60;

/// The error as these services show it.
fn to_unknown_status(error: Status) -> Status {
    Status::unknown(error.message())
}

/// The lease that a place hangs on: the caller's, or a new one.
async fn session_lease(caller: &Caller, lease: i64) -> Result<i64, Status> {
    if lease != 0 {
        return Ok(lease);
    }
    caller.authorize(Rpc::LeaseGrant).await?;
    let grant = pb::LeaseGrantRequest {
        ttl: SESSION_TTL,
        id: 0,
    };
    Ok(lease::grant_as(caller, grant).await?.id)
}

/// What stands before the lease in the keys of a queue.
fn prefix_of(name: &[u8]) -> Bytes {
    Bytes::from([name, b"/"].concat())
}

/// The end of a queue's keys: its prefix ends with a slash, and `0` is the byte after that.
fn end_of(prefix: &Bytes) -> Bytes {
    Bytes::from([&prefix[..prefix.len() - 1], b"0"].concat())
}

/// A place in a queue. Unless it is kept, it is given up when it is dropped: so it ends with the call that waits in it. It
/// stays if another call has taken it over since: a client that hears nothing asks again, with the same lease.
struct QueueKeyGuard {
    event_loop: EventLoop,
    key: Bytes,
    /// The revision at which this call took it.
    claim_revision: i64,
    identity: Identity,
    is_kept: bool,
}

impl QueueKeyGuard {
    async fn new(caller: &Caller, key: Bytes, claim_revision: i64) -> Result<Self, Status> {
        let identity = caller.identity().await.map_err(|error| status(&error))?;
        Ok(Self {
            event_loop: caller.event_loop().clone(),
            key,
            claim_revision,
            identity: identity.unwrap_or_default(),
            is_kept: false,
        })
    }

    fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for QueueKeyGuard {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let is_unchanged = pb::Compare {
            result: pb::compare::CompareResult::Equal.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            key: self.key.clone(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(self.claim_revision)),
            ..Default::default()
        };
        let delete_if_unchanged = pb::TxnRequest {
            compare: vec![is_unchanged],
            success: vec![delete(self.key.clone())],
            failure: Vec::new(),
        };
        let identity = std::mem::take(&mut self.identity);
        propose_detached(&self.event_loop, identity, |internal| {
            internal.txn = Some(delete_if_unchanged)
        });
    }
}

/// The place of a lease in a queue.
struct QueueEntry {
    key: Bytes,
    header: Option<pb::ResponseHeader>,
    /// The revision that made it.
    create_revision: i64,
    /// The revision at which this call took it: a later one if the lease had it already.
    claim_revision: i64,
    /// Whether it is the first in the queue.
    is_first: bool,
}

/// Takes a place for this lease at the end of the queue, or takes over the one that it has.
async fn enqueue(
    caller: &Caller,
    prefix: &Bytes,
    lease: i64,
    value: Bytes,
) -> Result<QueueEntry, Status> {
    let key = Bytes::from([prefix, hexadecimal(lease).as_bytes()].concat());
    let first = pb::RangeRequest {
        limit: 1,
        ..queue_range(prefix, pb::range_request::SortOrder::Ascend)
    };
    let own = pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let write = operation(Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..Default::default()
    }));
    loop {
        let enter = if_created_at(
            &key,
            0,
            vec![range(first.clone()), write.clone()],
            vec![range(first.clone()), range(own.clone())],
        );
        let response = kv::txn_as(caller, enter).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let is_new = response.succeeded;
        let mut found = response.responses.into_iter().map(|operation| {
            let response = operation.response;
            match response {
                Some(pb::response_op::Response::ResponseRange(found)) => found.kvs,
                _ => Vec::new(),
            }
        });
        let first_created = found
            .next()
            .and_then(|kvs| Some(kvs.first()?.create_revision));
        if is_new {
            return Ok(QueueEntry {
                key,
                header: response.header,
                create_revision: revision,
                claim_revision: revision,
                is_first: first_created.is_none(),
            });
        }
        let existing = found.next().and_then(|kvs| kvs.into_iter().next());
        let existing = existing.ok_or_else(mismatch)?;
        let created = existing.create_revision;
        let entry = QueueEntry {
            key: key.clone(),
            header: response.header,
            create_revision: created,
            claim_revision: existing.mod_revision,
            is_first: first_created == Some(created),
        };
        // A holder that was the first from the beginning has no call that waits.
        if existing.value == value && was_first(caller, prefix, created).await {
            return Ok(entry);
        }
        let claim = if_created_at(&key, created, vec![write.clone()], Vec::new());
        let written = kv::txn_as(caller, claim).await?;
        // If not, the place was given up just now.
        if written.succeeded {
            let revision = written.header.as_ref().map_or(0, |header| header.revision);
            return Ok(QueueEntry {
                claim_revision: revision,
                ..entry
            });
        }
    }
}

/// Whether this place was the first one when it was made. What is compacted counts as a no.
async fn was_first(caller: &Caller, prefix: &Bytes, created: i64) -> bool {
    let at_creation = pb::RangeRequest {
        limit: 1,
        revision: created,
        serializable: true,
        ..queue_range(prefix, pb::range_request::SortOrder::Ascend)
    };
    let found = kv::range_as(caller, at_creation).await;
    found.is_ok_and(|found| {
        let first = found.kvs.first();
        first.is_some_and(|kv| kv.create_revision == created)
    })
}

/// Waits until every place is gone that was made before this revision.
async fn wait_for_older(caller: &Caller, prefix: &Bytes, created: i64) -> Result<(), Status> {
    loop {
        let predecessor_request = pb::RangeRequest {
            limit: 1,
            max_create_revision: created - 1,
            ..queue_range(prefix, pb::range_request::SortOrder::Descend)
        };
        let found = kv::range_as(caller, predecessor_request).await?;
        let Some(predecessor) = found.kvs.into_iter().next() else {
            return Ok(());
        };
        let revision = found.header.map_or(0, |header| header.revision);
        InternalWatch::key(caller.event_loop(), predecessor.key, revision)
            .wait_for_delete()
            .await;
    }
}

/// The places of a queue by the time they were made.
fn queue_range(prefix: &Bytes, order: pb::range_request::SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        sort_order: order.into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

fn range(range: pb::RangeRequest) -> pb::RequestOp {
    operation(Request::RequestRange(range))
}

fn delete(key: Bytes) -> pb::RequestOp {
    operation(Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        ..Default::default()
    }))
}

/// A transaction on whether this revision made a key; 0 is that there is none.
fn if_created_at(
    key: &Bytes,
    created: i64,
    success: Vec<pb::RequestOp>,
    failure: Vec<pb::RequestOp>,
) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: pb::compare::CompareResult::Equal.into(),
            target: pb::compare::CompareTarget::Create.into(),
            key: key.clone(),
            target_union: Some(pb::compare::TargetUnion::CreateRevision(created)),
            ..Default::default()
        }],
        success,
        failure,
    }
}

/// As Go writes it: a negative number with its sign.
fn hexadecimal(number: i64) -> String {
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{:x}", number.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_are_formatted_as_in_go() {
        for (lease, text) in [(7, "7"), (0x694d_77aa, "694d77aa"), (-255, "-ff")] {
            assert_eq!(hexadecimal(lease), text);
        }
        assert_eq!(hexadecimal(i64::MIN), "-8000000000000000");
    }
}
