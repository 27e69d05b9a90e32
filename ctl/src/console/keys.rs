//! One key: what it holds, what it held, and changes that overwrite nothing that was not seen.

use std::time::Duration;

use hyper::StatusCode;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use serde::{Deserialize, Serialize};

use super::octets::Octets;
use super::response::ApiError;

/// etcd's words for a revision that is gone.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// Versions in one answer.
const VERSIONS_MAX: usize = 50;
/// So many revisions are searched for a key's earlier lives without being asked: a server reads all of them.
const SCAN_REVISIONS_MAX: i64 = 20_000;
/// How often a watch that searches the past is asked how far it is.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

/// A key as it was from one revision on.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyVersion {
    pub(crate) key: Octets,
    pub(crate) value: Octets,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    pub(crate) version: i64,
    /// In hexadecimal digits; empty if there is none.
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

/// A lease as etcdctl names it; nothing for none.
pub(crate) fn format_lease_id(lease: i64) -> String {
    match lease {
        0 => String::new(),
        lease => format!("{lease:016x}"),
    }
}

/// Reads such a name.
pub(crate) fn parse_lease_id(text: &str) -> Result<i64, ApiError> {
    if text.is_empty() {
        return Ok(0);
    }
    let id = u64::from_str_radix(text, 16);
    id.map(u64::cast_signed)
        .map_err(|_| ApiError::bad_request("the lease ID must be hexadecimal"))
}

/// A key and a moment.
#[derive(Debug, Deserialize)]
pub(crate) struct GetRequest {
    key: Octets,
    revision: i64,
}

/// What a key holds, if it is there.
#[derive(Debug, Serialize)]
pub(crate) struct GetResponse {
    revision: i64,
    version: Option<KeyVersion>,
}

/// Reads a key.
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

/// A new value for a key that was seen.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Change {
    pub(crate) key: Octets,
    /// None deletes the key.
    pub(crate) value: Option<Octets>,
    /// The revision of the last change that was seen; 0 for a key that was not there.
    pub(crate) seen: i64,
    /// For a key that was not there; any other one keeps its own.
    #[serde(default)]
    pub(crate) lease: String,
}

/// When a change was made.
#[derive(Debug, Serialize)]
pub(crate) struct ChangeResponse {
    pub(crate) revision: i64,
}

/// Makes changes in one transaction, unless somebody else has changed one of the keys.
pub(crate) async fn apply_changes(
    client: &Client,
    changes: &[Change],
) -> Result<ChangeResponse, ApiError> {
    let mut request = pb::TxnRequest::default();
    for change in changes {
        let key = bytes::Bytes::copy_from_slice(&change.key.0);
        request.compare.push(pb::Compare {
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(change.seen)),
            ..pb::Compare::default()
        });
        let operation = match &change.value {
            Some(value) => Request::RequestPut(pb::PutRequest {
                key,
                value: value.0.clone().into(),
                lease: if change.seen == 0 {
                    parse_lease_id(&change.lease)?
                } else {
                    0
                },
                ignore_lease: change.seen != 0,
                ..pb::PutRequest::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                ..pb::DeleteRangeRequest::default()
            }),
        };
        request.success.push(pb::RequestOp {
            request: Some(operation),
        });
    }
    let response = client.txn(request).await?;
    if !response.succeeded {
        return Err(ApiError::conflict(
            "write conflict: another client changed a key after it was read; the transaction was \
             not applied",
        ));
    }
    Ok(ChangeResponse {
        revision: response.header.map_or(0, |header| header.revision),
    })
}

/// Which versions of a key are wanted.
#[derive(Debug, Deserialize)]
pub(crate) struct HistoryRequest {
    key: Octets,
    /// Those before this revision; 0 for all.
    before: i64,
    /// Searches for earlier lives of the key, however many revisions there are.
    deep: bool,
}

/// Versions, the newest first.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    versions: Vec<KeyVersion>,
    /// There are older ones: ask for those before the last one.
    has_more: bool,
    /// So many revisions before the last version were not searched for earlier lives.
    unsearched: i64,
    /// The oldest revision that can be read.
    oldest: i64,
}

/// The versions of a key that are not compacted.
pub(crate) async fn history(client: &Client, request: HistoryRequest) -> Result<History, ApiError> {
    let key = &request.key.0;
    let mut history = History {
        oldest: oldest_revision(client, key).await?,
        ..History::default()
    };
    // A version leads to the one before it: the value just before its revision.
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
    // The key was not there at this revision. Only the events tell whether it was before.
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
    Ok(history)
}

/// The oldest revision that can be read, found by halves.
pub(crate) async fn oldest_revision(client: &Client, key: &[u8]) -> Result<i64, ClientError> {
    let (mut readable, _) = read(client, key, 0).await?;
    let mut compacted = 0;
    // Mostly nothing is compacted, or nearly everything.
    let mut middle = 1;
    while compacted + 1 < readable {
        match read(client, key, middle).await {
            Ok(_) => readable = middle,
            Err(error) if error.to_string() == COMPACTED => compacted = middle,
            Err(error) => return Err(error),
        }
        middle = compacted + (readable - compacted) / 2;
    }
    Ok(readable)
}

/// What happened to a key from one revision to another, both included.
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

/// The version that an event made.
pub(crate) fn event_version(event: Event) -> KeyVersion {
    let deleted = event.r#type() == EventType::Delete;
    KeyVersion {
        deleted,
        ..event.kv.unwrap_or_default().into()
    }
}
