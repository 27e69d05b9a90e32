//! The Lock and Election services, both implemented as a FIFO queue of keys under a common prefix.
//!
//! Each waiter creates a queue key `NAME/LEASE`, with the lease ID in hexadecimal. The key with the
//! lowest create revision holds the lock or is the leader; every other waiter blocks until all
//! older keys are gone. A key is removed when its lease expires or when it is deleted. All
//! operations use the regular KV and Lease code with the caller's permissions.
//!
//! As in etcd, every error from these services has the gRPC code `Unknown`.

mod election;
mod internal_watch;
mod lock;

use bytes::Bytes;
use quorate_core::state::auth::Identity;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use tonic::Status;

use self::internal_watch::InternalWatch;
use super::{kv, lease};
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::propose::propose_detached;
use crate::services::pipeline::{OrStatus as _, mismatch};

/// If a lock or election request specifies no lease, the server grants a lease with this TTL in
/// seconds, as etcd does.
const SESSION_TTL: i64 = 60;

/// Replaces the status code with `Unknown`, which etcd uses for all Lock and Election errors.
fn to_unknown_status(error: Status) -> Status {
    Status::unknown(error.message())
}

/// Returns the lease to attach to the caller's lock or election key: `lease` if it is nonzero,
/// otherwise a newly granted lease.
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

/// Returns `NAME/`, the prefix of all keys that queue for the lock or election `name`.
fn prefix_of(name: &[u8]) -> Bytes {
    Bytes::from([name, b"/"].concat())
}

/// Returns the exclusive range end for all keys under `prefix`, by replacing its trailing `/` with
/// the next byte, `0`.
fn end_of(prefix: &Bytes) -> Bytes {
    Bytes::from([&prefix[..prefix.len() - 1], b"0"].concat())
}

/// A guard that removes a canceled call from the queue of a lock or an election. Each waiting call
/// has a key in the store. On drop, the guard deletes that key, unless `keep` was called.
///
/// If a client retries with the same lease, its new call uses the same key. The new call writes the
/// key again, which changes the key's mod revision. The old call's guard then does not delete the
/// key.
struct QueueKeyGuard {
    event_loop: EventLoop,
    key: Bytes,
    /// The mod revision that `key` had when this guard's RPC joined the queue for the lock or
    /// election. The guard deletes the key only if the key still has this mod revision.
    claim_revision: i64,
    identity: Identity,
    is_kept: bool,
}

impl QueueKeyGuard {
    async fn new(caller: &Caller, key: Bytes, claim_revision: i64) -> Result<Self, Status> {
        let identity = caller.identity().await.or_status()?;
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

/// The key that represents one waiter in the queue for a lock or an election. A waiter is
/// identified by its lease.
struct QueueEntry {
    key: Bytes,
    header: Option<pb::ResponseHeader>,
    /// The key's create revision, which determines its position in the queue.
    create_revision: i64,
    /// The key's mod revision when this call joined the queue. It can be later than the create
    /// revision if an earlier call with the same lease created the key.
    claim_revision: i64,
    /// Whether the key is at the head of the queue.
    is_first: bool,
}

/// Adds a key for `lease` to the end of the lock or election queue under `prefix`. If an earlier
/// call already created that key, this call reuses the key, which keeps its position in the queue.
async fn enqueue(
    caller: &Caller,
    prefix: &Bytes,
    lease: i64,
    value: Bytes,
) -> Result<QueueEntry, Status> {
    let key = Bytes::from([prefix, hexadecimal(lease).as_bytes()].concat());
    let (head, own_key) = (queue_head(prefix), single_key(&key));
    let write = operation(Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..Default::default()
    }));
    loop {
        let create = if_created_at(
            &key,
            0,
            vec![range(head.clone()), write.clone()],
            vec![range(head.clone()), range(own_key.clone())],
        );
        let response = kv::txn_as(caller, create).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let is_new = response.succeeded;
        let mut found = response
            .responses
            .into_iter()
            .map(|operation| match operation.response {
                Some(pb::response_op::Response::ResponseRange(found)) => found.kvs,
                _ => Vec::new(),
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
        // An earlier call already created the key, and might still be waiting in the queue. If that
        // call is canceled, it deletes the key unless the key's mod revision has changed. So write
        // the key again, to protect it from that deletion.
        //
        // Skip the write if the value is unchanged and the key has been first in the queue since it
        // was created. In that case, no earlier call is still waiting.
        if existing.value == value && was_first(caller, prefix, created).await {
            return Ok(entry);
        }
        let claim = if_created_at(&key, created, vec![write.clone()], Vec::new());
        let written = kv::txn_as(caller, claim).await?;
        // The transaction succeeds only if the key still has the same create revision. Otherwise
        // the key was deleted in the meantime, and the loop starts over.
        if written.succeeded {
            let revision = written.header.as_ref().map_or(0, |header| header.revision);
            return Ok(QueueEntry {
                claim_revision: revision,
                ..entry
            });
        }
    }
}

/// Returns whether a key was first in its lock or election queue at revision `created`, the key's
/// create revision. The queue consists of the keys under `prefix`. Also returns `false` if the
/// queue cannot be read at that revision, for example after a compaction.
async fn was_first(caller: &Caller, prefix: &Bytes, created: i64) -> bool {
    let at_creation = pb::RangeRequest {
        revision: created,
        serializable: true,
        ..queue_head(prefix)
    };
    let found = kv::range_as(caller, at_creation).await;
    found.is_ok_and(|found| {
        let first = found.kvs.first();
        first.is_some_and(|kv| kv.create_revision == created)
    })
}

/// Waits until `entry` is first in the queue, and returns the header of the read that proves it.
/// Returns `None` if the entry has left the queue, for example because its lease expired.
async fn wait_until_first(
    caller: &Caller,
    prefix: &Bytes,
    entry: &QueueEntry,
) -> Result<Option<pb::ResponseHeader>, Status> {
    wait_for_older(caller, prefix, entry.create_revision).await?;
    let found = kv::range_as(caller, single_key(&entry.key)).await?;
    // A key that was deleted and created again belongs to a later call, at the end of the queue.
    let created = found.kvs.first().map(|kv| kv.create_revision);
    Ok((created == Some(entry.create_revision)).then(|| found.header.unwrap_or_default()))
}

/// Waits until all keys under `prefix` that were created before revision `created` are deleted.
async fn wait_for_older(caller: &Caller, prefix: &Bytes, created: i64) -> Result<(), Status> {
    loop {
        let predecessor_request = pb::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: created - 1,
            ..queue_head(prefix)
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

/// Builds a request for the head of a lock or election queue: the key under `prefix` with the
/// lowest create revision.
fn queue_head(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

fn single_key(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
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

/// Builds a transaction that tests whether the create revision of `key` equals `created`. A value
/// of 0 tests that the key does not exist.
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

/// Formats a number like Go's `%x`: a negative number has a minus sign instead of two's complement.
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
