//! List-and-watch: reads a prefix, follows its changes, and reads it again after a compaction or a
//! restore.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, Stream, StreamExt as _};
use quorate_proto::etcdserverpb as pb;
use tokio::time::sleep;
use tracing::warn;

use super::sync_stream::SyncStream;
use super::{RETRY_DELAY, Retry};
use crate::api::{Client, Event, GetOptions, KeyValue, ResponseHeader};
use crate::error::{Error, Result};
use crate::raw::{RetryLog, Watches};

/// The page size of a list, so that a broken connection repeats only part of a large prefix.
const PAGE_KEYS: i64 = 1000;

impl Client {
    /// Returns the keys that start with `prefix`, and then every change to them.
    ///
    /// No request is sent until the stream is polled. See [`ListWatch`] for an example.
    pub fn list_and_watch(&self, prefix: impl Into<Vec<u8>>) -> ListWatch {
        let follower = Follower::new(self, prefix.into());
        let next = |mut follower: Follower| async { Some((follower.next().await, follower)) };
        ListWatch(SyncStream::new(stream::unfold(follower, next)))
    }
}

/// An endless stream of the updates that keep a copy of a prefix current. It waits out any outage.
///
/// [`Client::list_and_watch`] creates the stream. Unlike a plain watch, it recovers from a
/// compaction or a restore by listing the keys again.
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use std::collections::BTreeMap;
/// use quorate_client::{EventType, Update};
///
/// let mut cache = BTreeMap::new();
/// let mut updates = client.list_and_watch("/config/");
/// loop {
///     match updates.message().await? {
///         Update::Snapshot { kvs, .. } => {
///             cache = kvs.into_iter().map(|kv| kv.into_key_value()).collect();
///         }
///         Update::Events { events, .. } => {
///             for event in events {
///                 let Some(kv) = event.kv() else { continue };
///                 let (key, value) = kv.clone().into_key_value();
///                 match event.event_type() {
///                     EventType::Put => cache.insert(key, value),
///                     EventType::Delete => cache.remove(&key),
///                 };
///             }
///         }
///     }
/// }
/// # Ok(()) }
/// ```
#[must_use]
pub struct ListWatch(SyncStream<Result<Update>>);

/// An update to a copy of a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// Replaces the whole copy. This is the first update, and the next one after a compaction has
    /// discarded unread events or the cluster was restored. A restore can lower the revision.
    #[non_exhaustive]
    Snapshot {
        /// The revision of the snapshot.
        revision: i64,
        /// All keys, in key order.
        kvs: Vec<KeyValue>,
    },
    /// The changes since the previous update. A revision is never split across updates.
    #[non_exhaustive]
    Events {
        /// The revision of the last event.
        revision: i64,
        /// The changes, in revision order.
        events: Vec<Event>,
    },
}

impl ListWatch {
    /// Returns the next update. Cancel safe.
    ///
    /// # Errors
    /// Returns only permanent errors, such as [`Error::is_permission_denied`] or [`Error::Tls`].
    /// The next call starts over with a snapshot.
    pub async fn message(&mut self) -> Result<Update> {
        self.next().await.expect("the stream is endless")
    }
}

impl Stream for ListWatch {
    type Item = Result<Update>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl fmt::Debug for ListWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListWatch").finish_non_exhaustive()
    }
}

pub(super) struct Follower {
    client: Client,
    range: pb::RangeRequest,
    watches: Option<Watches>,
    has_failed: bool,
    /// The header of the response behind the last update.
    pub(super) header: ResponseHeader,
}

impl Follower {
    pub(super) fn new(client: &Client, prefix: Vec<u8>) -> Self {
        let options = GetOptions::new().with_prefix().with_limit(PAGE_KEYS);
        Self {
            client: client.clone(),
            range: options.into_request(prefix),
            watches: None,
            has_failed: false,
            header: ResponseHeader::default(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Update> {
        if self.has_failed {
            // A permanent error repeats at once, so a caller that only logs it would spin.
            sleep(RETRY_DELAY).await;
        }
        let update = self.update().await;
        self.has_failed = update.is_err();
        update
    }

    async fn update(&mut self) -> Result<Update> {
        if let Some(mut watches) = self.watches.take()
            && let Some(response) = next_change(&mut watches).await?
        {
            self.watches = Some(watches);
            self.header = response.header.unwrap_or_default().into();
            let events: Vec<Event> = response.events.into_iter().map(Into::into).collect();
            let last = events.last().and_then(Event::kv);
            let revision = last.map_or(0, KeyValue::mod_revision);
            return Ok(Update::Events { revision, events });
        }
        let kvs = self.list().await?;
        let revision = self.header.revision();
        self.watches = Some(watch_after(&self.client, self.range.clone(), &self.header));
        Ok(Update::Snapshot { revision, kvs })
    }

    /// Reads all pages at the revision of the first one.
    async fn list(&mut self) -> Result<Vec<KeyValue>> {
        let (mut request, mut kvs) = (self.range.clone(), Vec::new());
        let (mut client, mut log) = (self.client.clone(), RetryLog::default());
        loop {
            let page = match read_page(&mut client, &request).await {
                Err(error) if error.is_compacted() => {
                    log.record("list keys before a compaction", &error);
                    request = self.range.clone();
                    kvs = Vec::new();
                    continue;
                }
                page => page?,
            };
            if request.revision == 0 {
                self.header = page.header.unwrap_or_default().into();
                request.revision = self.header.revision();
            }
            kvs.extend(page.kvs.into_iter().map(KeyValue::from));
            match kvs.last() {
                Some(last) if page.more => request.key = [last.key(), b"\0"].concat().into(),
                _ => return Ok(kvs),
            }
        }
    }
}

/// Reads one page, and waits out any outage. Each timeout doubles the call timeout of `client`,
/// because the time that a page needs depends on its values and on the link.
async fn read_page(client: &mut Client, request: &pb::RangeRequest) -> Result<pb::RangeResponse> {
    let mut retry = Retry::default();
    loop {
        let error = match client.call(request.clone()).await {
            Ok(page) => return Ok(page),
            Err(error) => error,
        };
        if let (Error::Timeout, Some(timeout)) = (&error, &mut client.raw.call_timeout) {
            *timeout = timeout.saturating_mul(2).max(RETRY_DELAY);
        }
        retry.after("list keys", error).await?;
    }
}

/// Watches the keys of `range` for changes after the read that returned `header`.
pub(super) fn watch_after(
    client: &Client,
    range: pb::RangeRequest,
    header: &ResponseHeader,
) -> Watches {
    let mut watches = client.raw.watches().waiting_for_leader();
    watches.history.observe(&pb::ResponseHeader {
        cluster_id: header.cluster_id(),
        revision: header.revision(),
        ..pb::ResponseHeader::default()
    });
    watches.add(pb::WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: header.revision() + 1,
        // Keeps the resume revision of an idle watch ahead of compactions.
        progress_notify: true,
        ..pb::WatchCreateRequest::default()
    });
    watches
}

/// Returns the next events, or `None` if a compaction or a restore requires reading the keys again.
pub(super) async fn next_change(watches: &mut Watches) -> Result<Option<pb::WatchResponse>> {
    loop {
        let response = match watches.next().await {
            Err(Error::Restored) => {
                warn!("the cluster was restored or replaced; reading the keys again");
                return Ok(None);
            }
            next => next?.1,
        };
        match response {
            response if response.compact_revision != 0 => return Ok(None),
            response if response.canceled => return Err(Error::WatchError(response.cancel_reason)),
            response if response.events.is_empty() => {}
            response => return Ok(Some(response)),
        }
    }
}
