//! What comes while it happens: changes below a prefix, and keys that a search finds. Both are lines of JSON.

use std::sync::Arc;

use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::folder::{end_of, first_of};
use super::keys::{Version, version_of};
use super::octets::Octets;
use super::reply::{Body, Gone, Parts, stream};

/// Keys that a search reads at once. Each time etcd counts all that are left, so that fewer would take longer.
const SEARCHED_AT_ONCE: i64 = 50_000;
/// Values in the stream of changes are cut to this: the whole one is a click away.
const SHOWN_BYTES_MAX: usize = 4096;

/// What to watch.
#[derive(Debug, Deserialize)]
pub(crate) struct Watched {
    prefix: Octets,
}

/// Changes of one revision, or of several; the first line has none, and says from where on.
#[derive(Debug, Default, Serialize)]
struct Changes {
    revision: i64,
    changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
struct Change {
    /// The value may be cut.
    now: Version,
    /// The value in full.
    size: usize,
    before: Option<Version>,
}

#[derive(Debug, Serialize)]
struct Ended {
    error: String,
}

/// Sends changes until the page is closed.
pub(crate) fn watch(client: Arc<Client>, watched: Watched) -> Body {
    let (parts, body) = stream();
    tokio::spawn(async move {
        tokio::select! {
            () = parts.closed() => {}
            ended = tell_changes(&client, &watched.prefix.0, &parts) => {
                if let Err(error) = ended {
                    // A reader that has gone needs no reason.
                    let _ = parts.line(&Ended { error }).await;
                }
            }
        }
    });
    body
}

async fn tell_changes(client: &Client, prefix: &[u8], parts: &Parts) -> Result<(), String> {
    let now = client.range(pb::RangeRequest {
        key: first_of(prefix).into(),
        ..pb::RangeRequest::default()
    });
    let now = now.await.map_err(|error| error.to_string())?;
    let revision = now.header.map_or(0, |header| header.revision);
    let begin = Changes {
        revision,
        changes: Vec::new(),
    };
    if parts.line(&begin).await.is_err() {
        return Ok(());
    }
    let mut watches = client.watches();
    let request = pb::WatchCreateRequest {
        key: first_of(prefix).into(),
        range_end: end_of(prefix).into(),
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
        if parts.line(&changes).await.is_err() {
            return Ok(());
        }
    }
}

impl From<quorate_proto::mvccpb::Event> for Change {
    fn from(mut event: quorate_proto::mvccpb::Event) -> Self {
        let before = event.prev_kv.take().map(Version::from).map(cut);
        let now = version_of(event);
        Self {
            size: now.value.0.len(),
            now: cut(now),
            before,
        }
    }
}

fn cut(mut version: Version) -> Version {
    version.value.0.truncate(SHOWN_BYTES_MAX);
    version
}

/// What to find: keys in a range that contain a text, in capitals or not.
#[derive(Debug, Deserialize)]
pub(crate) struct Sought {
    from: Octets,
    /// None means all keys that begin with `from`; an empty one means all keys behind it.
    to: Option<Octets>,
    text: Octets,
    revision: i64,
    limit: usize,
}

#[derive(Debug, Default, Serialize)]
struct Found {
    keys: Vec<Octets>,
    /// Keys that were looked at.
    searched: i64,
    /// Keys in the range.
    total: i64,
    done: bool,
}

/// Finds keys until there are enough.
pub(crate) fn search(client: Arc<Client>, sought: Sought) -> Body {
    let (parts, body) = stream();
    tokio::spawn(async move {
        tokio::select! {
            () = parts.closed() => {}
            _ = tell_found(&client, &sought, &parts) => {}
        }
    });
    body
}

async fn tell_found(client: &Client, sought: &Sought, parts: &Parts) -> Result<(), Gone> {
    let end = match &sought.to {
        None => end_of(&sought.from.0),
        Some(to) if to.0.is_empty() => end_of(b""),
        Some(to) => to.0.clone(),
    };
    let text = sought.text.0.to_ascii_lowercase();
    let mut request = pb::RangeRequest {
        key: first_of(&sought.from.0).into(),
        range_end: end.into(),
        revision: sought.revision,
        // Without a text to look for, the first ones will do.
        limit: if text.is_empty() {
            i64::try_from(sought.limit).unwrap_or(SEARCHED_AT_ONCE)
        } else {
            SEARCHED_AT_ONCE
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
                return parts.line(&Ended { error }).await;
            }
        };
        let total = searched + page.count;
        searched += page.kvs.len() as i64;
        request.revision = page.header.map_or(0, |header| header.revision);
        if let Some(last) = page.kvs.last() {
            request.key = [&last.key[..], &[0]].concat().into();
        }
        let keys = page.kvs.into_iter().map(|kv| Octets(kv.key.into()));
        let keys = keys.filter(|key| contains(&key.0, &text));
        let keys: Vec<Octets> = keys.take(sought.limit - found).collect();
        found += keys.len();
        let done = !page.more || found == sought.limit;
        let line = Found {
            keys,
            searched,
            total,
            done,
        };
        parts.line(&line).await?;
        if done {
            return Ok(());
        }
    }
}

/// Whether a key has a text, which is in small letters, somewhere.
fn contains(key: &[u8], text: &[u8]) -> bool {
    text.is_empty()
        || key
            .windows(text.len())
            .any(|window| window.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_in_capitals_or_not() {
        assert!(contains(b"/app/Frontend", b"front"));
        assert!(contains(b"/app", b""));
        assert!(!contains(b"/app", b"/apple"));
        assert!(contains(b"a\xff\x00b", b"\xff\x00"));
    }
}
