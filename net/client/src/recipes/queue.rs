//! The queue of keys behind a lock or an election. Each waiter creates `NAME/LEASE`, and the key
//! with the lowest create revision is the owner.
//!
//! Like etcdctl, this module uses the KV and Watch services and not the Lock and Election services.
//! etcd's proxy does not apply its namespace to those. etcd also deletes the key of a canceled
//! `Lock` call, even if the client has since acquired the lock through another member.

use tokio::time::sleep;
use tonic::Code;

use super::list_watch::{next_change, watch_after};
use super::{RETRY_DELAY, outlast_outage};
use crate::api::{
    Client, Compare, CompareOp, GetOptions, GetResponse, KeyValue, PutOptions, ResponseHeader,
    SortOrder, SortTarget, Txn, TxnOp,
};
use crate::error::{Error, Loss, Result};
use crate::raw::RetryLog;

const READ_KEY: &str = "read a lock's key";

/// This client's key in a queue.
#[derive(Debug)]
pub(super) struct QueueKey {
    client: Client,
    prefix: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) create_revision: i64,
}

impl QueueKey {
    /// Joins the end of the queue `name`.
    pub(super) async fn create(
        client: &Client,
        name: Vec<u8>,
        lease: i64,
        value: Vec<u8>,
    ) -> Result<Self> {
        let prefix = prefix(name);
        let key = [&prefix, format!("{lease:x}").as_bytes()].concat();
        let is_absent = Compare::create_revision(&*key, CompareOp::Equal, 0);
        let put = TxnOp::put(&*key, value, Some(PutOptions::new().with_lease(lease)));
        let create = Txn::new().when([is_absent]).and_then([put]);
        // A second copy has no effect: it finds either the key, or that the lease is gone.
        let created = outlast_outage("join a lock's queue", || client.txn(create.clone()));
        let response = match created.await {
            Err(error) if error.code() == Code::NotFound => return Err(Loss::LeaseGone.into()),
            response => response?,
        };
        let create_revision = if response.succeeded() {
            revision(response.header())
        } else {
            let found = outlast_outage(READ_KEY, || client.get(&*key, None)).await;
            created_at(&found.map_err(Error::into_outcome_unknown)?).ok_or(Loss::KeyDeleted)?
        };
        Ok(Self {
            client: client.clone(),
            prefix,
            key,
            create_revision,
        })
    }

    /// Waits until all older keys are gone, and reads this key. Returns `None` if it is gone too.
    pub(super) async fn wait_until_first(&self) -> Result<Option<GetResponse>> {
        let predecessor = GetOptions::new()
            .with_prefix()
            .with_max_create_revision(self.create_revision - 1)
            .with_sort(SortTarget::Create, SortOrder::Descend)
            .with_limit(1);
        loop {
            let read = || self.client.get(&*self.prefix, Some(predecessor.clone()));
            let found = outlast_outage("read a lock's queue", read).await?;
            let Some(older) = found.kvs().first() else {
                return self.read().await;
            };
            self.wait_for_change(older.key(), &found).await?;
        }
    }

    /// Completes once the key has been deleted. An error says nothing about the key, and the lease
    /// bounds how long ownership can be in doubt, so errors are retried.
    pub(super) async fn deleted(&self) {
        let mut log = RetryLog::default();
        loop {
            let changed = match self.read().await {
                Ok(None) => return,
                Ok(Some(found)) => self.wait_for_change(&self.key, &found).await,
                Err(error) => Err(error),
            };
            if let Err(error) = changed {
                log.record("monitor a lock's key", &error);
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Reads the key. Returns `None` if it has been deleted, even if it was then created again.
    pub(super) async fn read(&self) -> Result<Option<GetResponse>> {
        let found = outlast_outage(READ_KEY, || self.client.get(&*self.key, None)).await?;
        Ok((created_at(&found) == Some(self.create_revision)).then_some(found))
    }

    async fn wait_for_change(&self, key: &[u8], since: &GetResponse) -> Result<()> {
        let range = GetOptions::new().into_request(key);
        let header = since.header().cloned().unwrap_or_default();
        let mut watches = watch_after(&self.client, range, &header);
        next_change(&mut watches).await.map(drop)
    }
}

/// Returns the prefix of all keys in the queue `name`.
pub(super) fn prefix(mut name: Vec<u8>) -> Vec<u8> {
    name.push(b'/');
    name
}

fn created_at(found: &GetResponse) -> Option<i64> {
    found.kvs().first().map(KeyValue::create_revision)
}

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, ResponseHeader::revision)
}
