//! Tracks the keys that are deleted after the plan's revision.
//!
//! A comparison cannot tell a key that has stayed absent from one that was created and deleted
//! again. A watch can, up to the last revision that it has reported.

use std::collections::HashSet;
use std::time::Duration;

use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::Event;

use super::error::UndoError;
use super::scan::Scan;
use crate::commands::changes::Changes;
use crate::commands::selection::range_of;
use crate::range::read_header;

/// The wait for each response with past events, if no progress response ends them. etcd sends them on
/// a timer of 100 ms.
pub(super) const REPLAY_WAIT: Duration = Duration::from_millis(500);

/// The selected keys that were deleted after a revision. Only other clients' deletions take memory.
pub(super) struct Deletions<'c> {
    changes: Changes<'c>,
    filter: &'c KeyFilter,
    since: i64,
    keys: HashSet<Vec<u8>>,
}

impl<'c> Deletions<'c> {
    /// Finds the deletions after revision `since` up to `current`, and watches for later ones.
    pub(super) async fn watch(
        client: &'c Client,
        filter: &'c KeyFilter,
        since: i64,
        current: i64,
    ) -> Result<Self, UndoError> {
        let range = range_of(filter);
        let request = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: since + 1,
            filters: vec![FilterType::Noput.into()],
            ..pb::WatchCreateRequest::default()
        };
        let mut deletions = Self {
            changes: Changes::watch(client, request).await?,
            filter,
            since,
            keys: HashSet::new(),
        };
        deletions.catch_up(current).await?;
        if deletions.changes.lacks_progress() && since < current {
            while let Some(events) = deletions.changes.receive(REPLAY_WAIT).await? {
                deletions.add(events);
            }
            let compared = deletions.compare_listings(client).await;
            compared.map_err(|error| match error {
                UndoError::Compacted => UndoError::PlanCompacted(current),
                error => error,
            })?;
        }
        Ok(deletions)
    }

    /// Tracks the deletions after `since`, or as many of them as the cluster still has.
    pub(super) async fn watch_uncompacted(
        client: &'c Client,
        filter: &'c KeyFilter,
        mut since: i64,
    ) -> Result<Self, UndoError> {
        loop {
            let current = read_header(client, &filter.key).await?.revision;
            match Self::watch(client, filter, since, current).await {
                Err(UndoError::PlanCompacted(compacted)) if compacted > since => since = compacted,
                result => return result,
            }
        }
    }

    /// Forgets the deletions that were found so far.
    pub(super) fn forget(&mut self) {
        self.keys.clear();
    }

    /// Returns the revision after which deletions are tracked.
    pub(super) fn since(&self) -> i64 {
        self.since
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    /// Waits until all deletions up to `revision` are known, or without progress responses, all
    /// that have arrived.
    pub(super) async fn catch_up(&mut self, revision: i64) -> Result<(), UndoError> {
        while let Some(events) = self.changes.next_until(revision).await? {
            self.add(events);
        }
        Ok(())
    }

    fn add(&mut self, events: Vec<Event>) {
        let keys = events.into_iter().filter_map(|event| Some(event.kv?.key));
        let selected = keys.filter(|key| self.filter.contains(key));
        self.keys.extend(selected.map(|key| key.to_vec()));
    }

    /// Adds the keys that existed at `since` and are gone. Unlike the watch, this cannot be late.
    async fn compare_listings(&mut self, client: &Client) -> Result<(), UndoError> {
        let mut earlier = Scan::new(client, self.filter, self.since);
        let mut now = Scan::new(client, self.filter, 0);
        let mut existing = now.next_key().await?;
        while let Some(key) = earlier.next_key().await? {
            while existing.as_ref().is_some_and(|existing| *existing < key) {
                existing = now.next_key().await?;
            }
            if existing.as_ref() != Some(&key) {
                self.keys.insert(key.to_vec());
            }
        }
        Ok(())
    }
}
