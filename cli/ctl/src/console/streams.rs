//! The web console's two streaming APIs: watching a prefix, and searching keys. Both respond with
//! newline-delimited JSON.

use std::sync::Arc;

use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::keys::{KeyVersion, event_version};
use super::octets::Octets;
use super::response::{Body, BodySender, StreamClosed, stream};
use crate::range::{NO_END, continue_after, key_request, prefix_end, range_start};

/// Number of keys per range request during a search. etcd counts all remaining keys in the range on
/// every request, so smaller pages would make the whole search slower.
const SEARCH_PAGE_KEYS: i64 = 50_000;
/// Values in watch events are truncated to this many bytes before they are sent to the browser,
/// which can fetch the full value on demand.
const VALUE_PREVIEW_BYTES: usize = 4096;

/// A request to watch all keys under a prefix.
#[derive(Debug, Deserialize)]
pub(crate) struct WatchRequest {
    prefix: Octets,
}

/// One JSON line of the response to a [`WatchRequest`]. A line holds the events of one or more
/// revisions. The exception is the first line, which has no events: the watch starts just after
/// that line's `revision`.
#[derive(Debug, Default, Serialize)]
struct Changes {
    revision: i64,
    changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
struct Change {
    /// The key's new version. Its value may be truncated.
    now: KeyVersion,
    /// Length in bytes of the new value before truncation.
    size: usize,
    before: Option<KeyVersion>,
}

#[derive(Debug, Serialize)]
struct StreamError {
    error: String,
}

/// Streams the changes under a prefix until the browser disconnects or the watch fails.
pub(crate) fn watch(client: Arc<Client>, request: WatchRequest) -> Body {
    let (sender, body) = stream();
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            result = stream_changes(&client, &request.prefix.0, &sender) => {
                if let Err(error) = result {
                    // Sending fails only if the browser has already disconnected.
                    let _ = sender.send_line(&StreamError { error }).await;
                }
            }
        }
    });
    body
}

async fn stream_changes(client: &Client, prefix: &[u8], sender: &BodySender) -> Result<(), String> {
    let current = client.range(key_request(range_start(prefix)));
    let current = current.await.map_err(|error| error.to_string())?;
    let revision = current.header.map_or(0, |header| header.revision);
    let first_line = Changes {
        revision,
        changes: Vec::new(),
    };
    if sender.send_line(&first_line).await.is_err() {
        return Ok(());
    }
    let mut watches = client.watches().waiting_for_leader();
    let request = pb::WatchCreateRequest {
        key: range_start(prefix).into(),
        range_end: prefix_end(prefix).into(),
        start_revision: revision + 1,
        prev_kv: true,
        ..pb::WatchCreateRequest::default()
    };
    watches.add(request).await;
    loop {
        let (_, response) = watches.next().await.map_err(|error| error.to_string())?;
        if response.canceled {
            return Err(match response.cancel_reason.as_str() {
                "" => "the server canceled the watch".to_owned(),
                reason => reason.to_owned(),
            });
        }
        let changes = Changes {
            revision: response.header.map_or(0, |header| header.revision),
            changes: response.events.into_iter().map(Change::from).collect(),
        };
        if sender.send_line(&changes).await.is_err() {
            return Ok(());
        }
    }
}

impl From<quorate_proto::mvccpb::Event> for Change {
    fn from(mut event: quorate_proto::mvccpb::Event) -> Self {
        let before = event
            .prev_kv
            .take()
            .map(KeyVersion::from)
            .map(truncate_value);
        let now = event_version(event);
        Self {
            size: now.value.0.len(),
            now: truncate_value(now),
            before,
        }
    }
}

fn truncate_value(mut version: KeyVersion) -> KeyVersion {
    version.value.0.truncate(VALUE_PREVIEW_BYTES);
    version
}

/// A request to search a key range. A key matches if it contains `text`, ignoring ASCII case.
#[derive(Debug, Deserialize)]
pub(crate) struct SearchRequest {
    from: Octets,
    /// The exclusive end of the range that starts at `from`. If it is `None`, the range is all keys
    /// with the prefix `from`. If it is empty, the range has no upper bound.
    to: Option<Octets>,
    text: Octets,
    revision: i64,
    limit: usize,
}

#[derive(Debug, Default, Serialize)]
struct SearchProgress {
    keys: Vec<Octets>,
    /// Number of keys scanned so far.
    searched: i64,
    /// Number of keys in the range.
    total: i64,
    done: bool,
}

/// Streams the keys that match `query`. Stops at the query's limit or at the end of the key range.
pub(crate) fn search(client: Arc<Client>, query: SearchRequest) -> Body {
    let (sender, body) = stream();
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            _ = stream_matches(&client, &query, &sender) => {}
        }
    });
    body
}

async fn stream_matches(
    client: &Client,
    query: &SearchRequest,
    sender: &BodySender,
) -> Result<(), StreamClosed> {
    let end = match &query.to {
        None => prefix_end(&query.from.0),
        Some(to) if to.0.is_empty() => NO_END.to_vec(),
        Some(to) => to.0.clone(),
    };
    let text = query.text.0.to_ascii_lowercase();
    let mut request = pb::RangeRequest {
        key: range_start(&query.from.0).into(),
        range_end: end.into(),
        revision: query.revision,
        // An empty search text matches every key, so fetch only the number of results requested.
        limit: if text.is_empty() {
            i64::try_from(query.limit).unwrap_or(SEARCH_PAGE_KEYS)
        } else {
            SEARCH_PAGE_KEYS
        },
        keys_only: true,
        ..pb::RangeRequest::default()
    };
    let (mut searched, mut found) = (0, 0);
    loop {
        let page = match client.range(request.clone()).await {
            Ok(page) => page,
            Err(error) => {
                let error = error.to_string();
                return sender.send_line(&StreamError { error }).await;
            }
        };
        let total = searched + page.count;
        searched += page.kvs.len() as i64;
        continue_after(&page, &mut request);
        let keys = page.kvs.into_iter().map(|kv| Octets(kv.key.into()));
        let keys = keys.filter(|key| contains(&key.0, &text));
        let keys: Vec<Octets> = keys.take(query.limit - found).collect();
        found += keys.len();
        let done = !page.more || found == query.limit;
        let line = SearchProgress {
            keys,
            searched,
            total,
            done,
        };
        sender.send_line(&line).await?;
        if done {
            return Ok(());
        }
    }
}

/// Returns whether `key` contains `text`, ignoring ASCII case.
fn contains(key: &[u8], text: &[u8]) -> bool {
    text.is_empty()
        || key
            .windows(text.len())
            .any(|window| window.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::console::mock_kv::{MockKv, REVISION};

    #[tokio::test]
    async fn search_reads_every_page_at_one_revision() {
        let keys = (0..=SEARCH_PAGE_KEYS).map(|number| format!("/{number:05}").into_bytes());
        let mock = MockKv::new(keys, 0);
        let client = Arc::new(mock.serve().await);
        // Each search reads two pages. A search at revision 3 reads both at that revision. A search
        // at revision 0 (latest) must read its second page at the revision that the first response
        // reported.
        for (revision, expected) in [(3, [3, 3]), (0, [0, REVISION])] {
            let query = SearchRequest {
                from: Octets(b"/".to_vec()),
                to: None,
                text: Octets(b"no match".to_vec()),
                revision,
                limit: 1,
            };
            search(Arc::clone(&client), query).collect().await.unwrap();
            let requested = std::mem::take(&mut *mock.requested_revisions.lock().unwrap());
            assert_eq!(requested, expected);
        }
    }

    #[test]
    fn search_ignores_ascii_case() {
        assert!(contains(b"/app/Frontend", b"front"));
        assert!(contains(b"/app", b""));
        assert!(!contains(b"/app", b"/apple"));
        assert!(contains(b"a\xff\x00b", b"\xff\x00"));
    }
}
