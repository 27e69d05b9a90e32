//! Reads the selected keys from the cluster in key order, with bounded memory.
//!
//! A range request takes time in proportion to all keys in its range, because the server counts
//! them. Small pages over the whole prefix would thus take quadratic time. A scan instead lists
//! many keys without values, and then reads the values from narrow ranges.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use crate::commands::selection::range_of;
use crate::range::{continue_after, key_request};

/// The number of keys that one request lists. Typical keys then take about a megabyte.
const LISTED_KEYS: i64 = 10_000;
/// The size that a page of values aims for.
const PAGE_BYTES: usize = 4 << 20;
/// Limits a page in which the values are much larger than those before.
const PAGE_KEYS_MAX: usize = 128;

/// A cursor over the keys that a filter selects.
pub(super) struct Scan<'c> {
    client: &'c Client,
    filter: &'c KeyFilter,
    /// With 0, each request reads the latest revision, so a compaction cannot fail the scan.
    revision: i64,
    /// The request that lists the next keys, unless all are listed.
    next_listing: Option<pb::RangeRequest>,
    listed: VecDeque<Bytes>,
    page: VecDeque<KeyValue>,
    page_keys: usize,
}

impl<'c> Scan<'c> {
    pub(super) fn new(client: &'c Client, filter: &'c KeyFilter, revision: i64) -> Self {
        Self {
            client,
            filter,
            revision,
            next_listing: Some(range_of(filter)),
            listed: VecDeque::new(),
            page: VecDeque::new(),
            page_keys: 1,
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the next key with its value.
    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, ClientError> {
        while self.page.is_empty()
            && let Some(key) = self.next_key().await?
        {
            self.read_page(key).await?;
        }
        Ok(self.page.pop_front())
    }

    /// Returns the next key whose value has not been read.
    pub(super) async fn next_key(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            match self.listed.pop_front() {
                Some(key) if self.filter.contains(&key) => return Ok(Some(key)),
                Some(_) => {}
                None => match self.next_listing.take() {
                    Some(request) => self.list(request).await?,
                    None => return Ok(None),
                },
            }
        }
    }

    async fn list(&mut self, range: pb::RangeRequest) -> Result<(), ClientError> {
        let mut request = pb::RangeRequest {
            limit: LISTED_KEYS,
            keys_only: true,
            revision: self.revision,
            ..range
        };
        let response = self.client.range(request.clone()).await?;
        continue_after(&response, &mut request);
        self.next_listing = response.more.then_some(request);
        self.listed = response.kvs.into_iter().map(|kv| kv.key).collect();
        Ok(())
    }

    /// Reads `first` and the selected keys that directly follow it.
    async fn read_page(&mut self, first: Bytes) -> Result<(), ClientError> {
        let following = self.listed.iter().take(self.page_keys - 1);
        let count = following
            .take_while(|key| self.filter.contains(key))
            .count();
        let last = self.listed.drain(..count).next_back();
        let range_end = last.map(|last| [&last[..], &[0]].concat());
        let request = pb::RangeRequest {
            range_end: range_end.unwrap_or_default().into(),
            revision: self.revision,
            ..key_request(first)
        };
        self.page = self.client.range(request).await?.kvs.into();
        self.page.retain(|kv| self.filter.contains(&kv.key));
        let largest = self.page.iter().map(|kv| kv.value.len()).max();
        let fitting = PAGE_BYTES / largest.unwrap_or(0).max(1);
        self.page_keys = fitting.min(2 * self.page_keys).clamp(1, PAGE_KEYS_MAX);
        Ok(())
    }
}
