//! The queue of keys behind a lock or an election. Each waiter creates `NAME/LEASE`, and the key
//! with the lowest create revision is the owner.
//!
//! Like etcdctl, this module uses the KV and Watch services and not the Lock and Election services.
//! etcd's proxy does not apply its namespace to those. etcd also deletes the key of a canceled
//! `Lock` call, even if the client has since acquired the lock through another member.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError, Watches};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::range::{key_request, prefix_request};

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// This client's key in a queue.
pub(super) struct QueueKey<'c> {
    client: &'c Client,
    queue: pb::RangeRequest,
    key: Bytes,
    create_revision: i64,
}

impl<'c> QueueKey<'c> {
    /// Joins the end of the queue `name`.
    pub(super) async fn create(
        client: &'c Client,
        name: &OsStr,
        lease: i64,
        value: Bytes,
    ) -> Result<Self, Failure> {
        let queue = all_keys(name);
        let key = Bytes::from([&queue.key, format!("{lease:x}").as_bytes()].concat());
        let is_absent = pb::Compare {
            key: key.clone(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest {
            key: key.clone(),
            value,
            lease,
            ..pb::PutRequest::default()
        };
        let request = Some(Request::RequestPut(put));
        let create = pb::TxnRequest {
            compare: vec![is_absent],
            success: vec![pb::RequestOp { request }],
            failure: Vec::new(),
        };
        // A second copy has no effect: it finds either the key, or that the lease is gone.
        let response = outlast_outage(|| client.txn(create.clone())).await?;
        let create_revision = if response.succeeded {
            revision(response.header)
        } else {
            let found = client.range(key_request(key.clone())).await?;
            found.kvs.first().map_or(0, |kv| kv.create_revision)
        };
        Ok(Self {
            client,
            queue,
            key,
            create_revision,
        })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.key
    }

    /// Waits until all older keys are gone, and reads this key. Returns `None` if it is gone too.
    pub(super) async fn wait_until_first(&self) -> Result<Option<pb::RangeResponse>, Failure> {
        let predecessor = pb::RangeRequest {
            max_create_revision: self.create_revision - 1,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Descend.into(),
            limit: 1,
            ..self.queue.clone()
        };
        loop {
            let mut found = self.client.range(predecessor.clone()).await?;
            let Some(older) = found.kvs.pop() else {
                return Ok(self.read().await?);
            };
            self.wait_for_change(older.key, revision(found.header))
                .await?;
        }
    }

    /// Completes once the key has been deleted. An error says nothing about the key, and the lease
    /// bounds how long ownership can be in doubt, so errors are retried.
    pub(super) async fn deleted(&self) {
        loop {
            let has_changed = match self.read().await {
                Ok(None) => return,
                Ok(Some(found)) => {
                    let change = self.wait_for_change(self.key.clone(), revision(found.header));
                    change.await.is_ok()
                }
                Err(_) => false,
            };
            if !has_changed {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Reads the key. Returns `None` if it has been deleted, even if it was then created again.
    pub(super) async fn read(&self) -> Result<Option<pb::RangeResponse>, ClientError> {
        let found = self.client.range(key_request(self.key.clone())).await?;
        let created = found.kvs.first().map(|kv| kv.create_revision);
        Ok((created == Some(self.create_revision)).then_some(found))
    }

    async fn wait_for_change(&self, key: Bytes, revision: i64) -> Result<(), Failure> {
        let mut watches = watch_after(self.client, key_request(key), revision).await;
        next_change(&mut watches).await.map(drop)
    }
}

/// Returns a request for all keys in the queue `name`.
pub(super) fn all_keys(name: &OsStr) -> pb::RangeRequest {
    prefix_request(&[name.as_bytes(), b"/"].concat())
}

/// Watches the keys of `range` for changes after `revision`.
pub(super) async fn watch_after(
    client: &Client,
    range: pb::RangeRequest,
    revision: i64,
) -> Watches<'_> {
    let mut watches = client.watches().waiting_for_leader();
    let request = pb::WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: revision + 1,
        ..pb::WatchCreateRequest::default()
    };
    watches.add(request).await;
    watches
}

/// Returns the next watch response, or `None` if a compaction requires reading the keys again.
pub(super) async fn next_change(
    watches: &mut Watches<'_>,
) -> Result<Option<pb::WatchResponse>, Failure> {
    match watches.next().await?.1 {
        response if response.compact_revision != 0 => Ok(None),
        response if response.canceled => Err(Failure::general(response.cancel_reason)),
        response => Ok(Some(response)),
    }
}

/// Repeats a write until its outcome is known. The client library never does this, so each caller
/// must explain why a duplicate, even a delayed one, is harmless.
pub(super) async fn outlast_outage<T, F>(write: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match write().await {
            Err(error) if error.is_transient() => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
