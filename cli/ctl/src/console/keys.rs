//! The console's API for a single key: reads, version history, and compare-and-swap writes that
//! never overwrite a concurrent change.

use std::time::Duration;

use hyper::StatusCode;
use quorate_net::client::{Client, ClientError};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::{errors, etcdserverpb as pb};
use serde::{Deserialize, Serialize};

use super::octets::Octets;
use super::response::ApiError;
use crate::conditional::{self, Write};

/// Page size of a key's version history, in versions.
const VERSIONS_MAX: usize = 50;
/// Limits the search for the versions that a key had before it was deleted. That search is
/// expensive, because the server must read every past revision. The search is skipped if it would
/// cover more revisions than this limit, unless the request sets [`HistoryRequest::deep`].
const SCAN_REVISIONS_MAX: i64 = 20_000;
/// Interval between progress requests on a watch that replays past events. The revision in a
/// progress notification shows whether the replay is complete.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

/// One version of a key, or its deletion.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyVersion {
    pub(crate) key: Octets,
    pub(crate) value: Octets,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    pub(crate) version: i64,
    /// The lease ID in hexadecimal; empty if the key has no lease.
    pub(crate) lease: String,
    pub(crate) deleted: bool,
}

impl From<KeyValue> for KeyVersion {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key[..].into(),
            value: kv.value[..].into(),
            created: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
            lease: format_lease_id(kv.lease),
            deleted: false,
        }
    }
}

/// Formats a lease ID as etcdctl does, or returns an empty string for 0 (no lease).
pub(crate) fn format_lease_id(lease: i64) -> String {
    match lease {
        0 => String::new(),
        lease => format!("{lease:016x}"),
    }
}

/// Parses a hexadecimal lease ID. An empty string yields 0 (no lease).
pub(crate) fn parse_lease_id(text: &str) -> Result<i64, ApiError> {
    if text.is_empty() {
        return Ok(0);
    }
    let id = u64::from_str_radix(text, 16);
    id.map(u64::cast_signed)
        .map_err(|_| ApiError::bad_request("the lease ID must be hexadecimal"))
}

/// A request to read a key at a revision, where 0 means the latest.
#[derive(Debug, Deserialize)]
pub(crate) struct GetRequest {
    key: Octets,
    revision: i64,
}

/// The store's current revision, and the key's value and metadata if the key exists.
#[derive(Debug, Serialize)]
pub(crate) struct GetResponse {
    revision: i64,
    version: Option<KeyVersion>,
}

/// Reads a key at the requested revision.
pub(crate) async fn get(client: &Client, request: GetRequest) -> Result<GetResponse, ApiError> {
    let (revision, kv) = read(client, &request.key.0, request.revision).await?;
    Ok(GetResponse {
        revision,
        version: kv.map(KeyVersion::from),
    })
}

async fn read(
    client: &Client,
    key: &[u8],
    revision: i64,
) -> Result<(i64, Option<KeyValue>), ClientError> {
    let request = pb::RangeRequest {
        key: key.to_vec().into(),
        revision,
        ..pb::RangeRequest::default()
    };
    let response = client.range(request).await?;
    let revision = response.header.map_or(0, |header| header.revision);
    Ok((revision, response.kvs.into_iter().next()))
}

/// A put or delete that applies only if the key is unchanged since the browser read it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Change {
    pub(crate) key: Octets,
    /// The new value, or `None` to delete the key.
    pub(crate) value: Option<Octets>,
    /// The key's `mod_revision` when the browser read it, or 0 if the key did not exist.
    pub(crate) seen: i64,
    /// The hexadecimal ID of the key's new lease, or an empty string for no lease. With `None`, an
    /// existing key keeps its lease.
    pub(crate) lease: Option<String>,
}

impl Change {
    fn to_write(&self) -> Result<Write, ApiError> {
        let lease = self.lease.as_deref().map(parse_lease_id).transpose()?;
        let is_new = self.seen == 0;
        Ok(Write {
            key: self.key.0.clone().into(),
            seen: self.seen,
            value: self.value.clone().map(|value| value.0.into()),
            lease: lease.or(is_new.then_some(0)),
        })
    }
}

/// The revision at which a write was committed.
#[derive(Debug, Serialize)]
pub(crate) struct ChangeResponse {
    pub(crate) revision: i64,
}

/// Applies the changes in one transaction, or fails with a conflict if another client has changed
/// one of the keys.
pub(crate) async fn apply_changes(
    client: &Client,
    changes: &[Change],
) -> Result<ChangeResponse, ApiError> {
    let writes: Result<Vec<_>, _> = changes.iter().map(Change::to_write).collect();
    match conditional::commit(client, &writes?).await? {
        Some(revision) => Ok(ChangeResponse { revision }),
        None => Err(ApiError::conflict(
            "write conflict: another client changed a key after it was read; the transaction was \
             not applied",
        )),
    }
}

/// A request for a page of a key's version history.
#[derive(Debug, Deserialize)]
pub(crate) struct HistoryRequest {
    key: Octets,
    /// An exclusive upper bound on the revisions of the returned versions. With 0, the result
    /// starts at the latest version.
    before: i64,
    /// Whether to lift the `SCAN_REVISIONS_MAX` limit. That limit applies to the scan for old
    /// versions of a key that has since been deleted.
    deep: bool,
}

/// A page of a key's versions, newest first.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    versions: Vec<KeyVersion>,
    /// Whether older versions may exist. To fetch them, set [`HistoryRequest::before`] to the
    /// `modified` revision of the last version in this page.
    has_more: bool,
    /// The number of past revisions that were not scanned, or 0 if none were skipped. If the key
    /// was ever deleted, its earlier versions can be found only by scanning past revisions. By
    /// default, that scan is skipped if it would cover more than `SCAN_REVISIONS_MAX` revisions.
    unsearched: i64,
    /// The oldest revision that has not been compacted.
    oldest: i64,
}

/// Returns one page of the key's version history. The history excludes versions that compaction has
/// removed.
pub(crate) async fn history(client: &Client, request: HistoryRequest) -> Result<History, ApiError> {
    let key = &request.key.0;
    let mut history = History {
        oldest: oldest_revision(client, key).await?,
        ..History::default()
    };
    // Walk backward through the key's versions: a read at one revision before a version's
    // `mod_revision` returns the previous version.
    let mut revision = request.before;
    loop {
        if revision != 0 {
            revision -= 1;
            if revision < history.oldest {
                return Ok(history);
            }
        }
        let (current, kv) = read(client, key, revision).await?;
        let Some(kv) = kv else {
            if revision == 0 {
                revision = current;
            }
            break;
        };
        revision = kv.mod_revision;
        history.versions.push(kv.into());
        if history.versions.len() >= VERSIONS_MAX {
            history.has_more = true;
            return Ok(history);
        }
    }
    // The key did not exist at `revision`, but it may have existed earlier and been deleted. Only a
    // watch that replays past events can find those versions.
    let span = revision - history.oldest;
    if span > SCAN_REVISIONS_MAX && !request.deep {
        history.unsearched = span;
        return Ok(history);
    }
    let mut earlier = replay_events(client, key, history.oldest, revision).await?;
    if let (_, Some(kv)) = read(client, key, history.oldest).await?
        && kv.mod_revision < history.oldest
    {
        earlier.insert(0, kv.into());
    }
    history.versions.extend(earlier.into_iter().rev());
    history.has_more = history.versions.len() > VERSIONS_MAX;
    history.versions.truncate(VERSIONS_MAX);
    Ok(history)
}

/// Finds the oldest revision that has not been compacted, by binary search.
pub(crate) async fn oldest_revision(client: &Client, key: &[u8]) -> Result<i64, ClientError> {
    let (mut readable, _) = read(client, key, 0).await?;
    let mut compacted = 0;
    // Try revision 1 first instead of the midpoint. Usually either nothing or nearly everything is
    // compacted, and if nothing is, this one read ends the search.
    let mut middle = 1;
    while compacted + 1 < readable {
        match read(client, key, middle).await {
            Ok(_) => readable = middle,
            Err(error) if error.to_string() == errors::COMPACTED => compacted = middle,
            Err(error) => return Err(error),
        }
        middle = compacted + (readable - compacted) / 2;
    }
    Ok(readable)
}

/// Returns the versions of `key` from revision `first` to `last` inclusive, by replaying a watch.
async fn replay_events(
    client: &Client,
    key: &[u8],
    first: i64,
    last: i64,
) -> Result<Vec<KeyVersion>, ApiError> {
    let mut watches = client.watches();
    let request = pb::WatchCreateRequest {
        key: key.to_vec().into(),
        start_revision: first,
        ..pb::WatchCreateRequest::default()
    };
    watches.add(request).await;
    let mut found = Vec::new();
    let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        let response = tokio::select! {
            response = watches.next() => response?.1,
            _ = progress.tick() => {
                watches.request_progress().await;
                continue;
            }
        };
        if response.canceled {
            let message = "the history was compacted while it was being read";
            return Err(ApiError::new(StatusCode::BAD_GATEWAY, message));
        }
        let is_progress = response.events.is_empty();
        for event in response.events {
            let version = event_version(event);
            if version.modified > last {
                return Ok(found);
            }
            found.push(version);
        }
        if is_progress
            && response
                .header
                .is_some_and(|header| header.revision >= last)
        {
            return Ok(found);
        }
    }
}

/// Converts a watch event to the key version that it created.
fn event_version(event: Event) -> KeyVersion {
    let deleted = event.r#type() == EventType::Delete;
    KeyVersion {
        deleted,
        ..event.kv.unwrap_or_default().into()
    }
}
