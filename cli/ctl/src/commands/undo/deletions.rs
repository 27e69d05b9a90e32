//! Tracks the keys that are deleted after the plan's revision.
//!
//! A comparison cannot tell a key that has stayed absent from one that was created and deleted
//! again. A watch can, up to the last revision that it has reported.

use std::collections::HashSet;
use std::time::Duration;

use quorate_etcd_cli::internal::KeyFilter;
use quorate_net::client::{Client, ClientError, Watches};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use tokio::time::timeout;

use super::error::UndoError;
use super::scan::range_of;

/// The interval between progress requests. etcd ignores them while a watch is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

/// The selected keys that were deleted after a revision. Only other clients' deletions take memory.
pub(super) struct Deletions<'c> {
    watches: Watches<'c>,
    filter: &'c KeyFilter,
    timeout: Duration,
    since: i64,
    /// The revision up to which `keys` is complete.
    reached: i64,
    keys: HashSet<Vec<u8>>,
}

impl<'c> Deletions<'c> {
    /// Starts a watch after revision `since`. Once it exists, a compaction no longer affects it.
    pub(super) async fn watch(
        client: &'c Client,
        filter: &'c KeyFilter,
        since: i64,
        timeout: Duration,
    ) -> Result<Self, UndoError> {
        let range = range_of(filter);
        let mut watches = client.watches().waiting_for_leader();
        let request = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: since + 1,
            filters: vec![FilterType::Noput.into()],
            ..pb::WatchCreateRequest::default()
        };
        watches.add(request).await;
        let mut deletions = Self {
            watches,
            filter,
            timeout,
            since,
            reached: since,
            keys: HashSet::new(),
        };
        deletions.receive(false).await?;
        Ok(deletions)
    }

    /// Returns the revision after which deletions are tracked.
    pub(super) fn since(&self) -> i64 {
        self.since
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    /// Waits until all deletions up to `revision` are known.
    pub(super) async fn catch_up(&mut self, revision: i64) -> Result<(), UndoError> {
        while self.reached < revision {
            self.receive(true).await?;
        }
        Ok(())
    }

    /// Processes one response of the watch.
    async fn receive(&mut self, requests_progress: bool) -> Result<(), UndoError> {
        let watches = &mut self.watches;
        let next = async {
            loop {
                if requests_progress {
                    watches.request_progress().await;
                }
                if let Ok(next) = timeout(PROGRESS_INTERVAL, watches.next_or_created()).await {
                    return next;
                }
            }
        };
        let next = timeout(self.timeout, next).await;
        let (_, response) = next.unwrap_or(Err(ClientError::Deadline))?;
        if response.compact_revision > 0 {
            return Err(UndoError::PlanCompacted(self.since));
        }
        if response.canceled {
            return Err(UndoError::WatchCanceled(response.cancel_reason));
        }
        if response.events.is_empty() && !response.created {
            let progress = response.header.unwrap_or_default().revision;
            self.reached = self.reached.max(progress);
        }
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            self.reached = self.reached.max(kv.mod_revision);
            if self.filter.contains(&kv.key) {
                self.keys.insert(kv.key.to_vec());
            }
        }
        Ok(())
    }
}
