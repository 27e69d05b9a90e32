//! Streams the changes under a prefix to the browser, as newline-delimited JSON.
//!
//! Each line has the revision up to which the browser has seen every change, so the browser can
//! resume from it. The stream never skips a change without saying so, and never stays silent: it
//! sends a heartbeat, or ends with an error if the cluster stops responding.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::keys::format_lease_id;
use super::octets::Octets;
use super::response::{ApiError, Body, BodySender, stream_lines};
use crate::range::{prefix_range, read_header};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Together with the heartbeat interval, this stays below the browser's 10 s limit on silence.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a change waits for others to share its line. This limits how often the
/// browser redraws under load.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// A line is sent early once it has this many changes. A larger transaction still takes one line,
/// but only this many of its changes have values.
const BATCH_CHANGES: usize = 1000;
/// Larger values are left out, and the browser reads them on demand.
const VALUE_BYTES_MAX: usize = 4096;

/// A request to watch all keys under a prefix.
#[derive(Debug, Deserialize)]
pub(crate) struct WatchRequest {
    prefix: Octets,
    /// The revision of the last line that the browser has received, or `None` to start now.
    after: Option<i64>,
}

/// One line of the response.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Line {
    revision: i64,
    /// Whether the watch starts at `revision` without a replay of the earlier changes.
    is_restart: bool,
    changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
struct Change {
    key: Octets,
    revision: i64,
    kind: Kind,
    lease: String,
    /// The length of the new value in bytes.
    size: usize,
    /// Both values in full, or neither.
    values: Option<Values>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum Kind {
    New,
    Changed,
    Deleted,
}

#[derive(Debug, Serialize)]
struct Values {
    before: Option<Octets>,
    after: Option<Octets>,
}

/// Streams the changes under a prefix until the browser disconnects or the watch fails.
pub(crate) fn watch(client: Arc<Client>, request: WatchRequest) -> Body {
    stream_lines(|sender| async move {
        let mut after = request.after;
        loop {
            forward_changes(&client, &request.prefix.0, after.take(), &sender).await?;
        }
    })
}

/// Sends the changes after the revision `after`. Returns `Ok` if the watch must restart, because
/// the cluster no longer has those changes.
async fn forward_changes(
    client: &Client,
    prefix: &[u8],
    after: Option<i64>,
    sender: &BodySender,
) -> Result<(), ApiError> {
    let current = current_revision(client, prefix).await?;
    // A restore from a backup can lower the revision.
    let after = after.filter(|after| *after <= current);
    let mut line = Line {
        revision: after.unwrap_or(current),
        is_restart: after.is_none(),
        changes: Vec::new(),
    };
    let (key, range_end) = prefix_range(prefix.to_vec());
    let mut watches = client.watches();
    let request = pb::WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision: line.revision + 1,
        prev_kv: true,
        ..pb::WatchCreateRequest::default()
    };
    watches.add(request).await;

    let mut heartbeat = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut send_at: Option<Instant> = None;
    let (mut is_created, mut has_responded) = (false, false);
    loop {
        tokio::select! {
            response = watches.next_or_created() => {
                let (_, response) = response?;
                if response.compact_revision > 0 {
                    return Ok(());
                }
                if response.canceled {
                    return Err(canceled(&response.cancel_reason));
                }
                is_created = true;
                has_responded |= line.add(response);
                send_at.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                if line.changes.len() < BATCH_CHANGES {
                    continue;
                }
            }
            _ = heartbeat.tick() => {
                // The client reconnects silently, and not every server reports progress.
                if !has_responded && current_revision(client, prefix).await? < line.revision {
                    return Ok(());
                }
                has_responded = false;
                watches.request_progress().await;
                if !is_created {
                    continue;
                }
            }
            () = tokio::time::sleep_until(send_at.unwrap_or_else(Instant::now)),
                if send_at.is_some() => {}
        }
        // The cluster may have been recreated. The browser resumes, and reloads its views.
        if watches.has_resumed() {
            let message = "the connection to the cluster was interrupted";
            return Err(ApiError::new(StatusCode::BAD_GATEWAY, message));
        }
        sender.send_line(&line).await?;
        line.is_restart = false;
        line.changes.clear();
        send_at = None;
    }
}

/// Returns the revision of a linearizable read, which needs a quorum.
async fn current_revision(client: &Client, prefix: &[u8]) -> Result<i64, ApiError> {
    match timeout(READ_TIMEOUT, read_header(client, prefix)).await {
        Ok(header) => Ok(header?.revision),
        Err(_) => Err(ApiError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "the cluster does not respond, or has no quorum",
        )),
    }
}

fn canceled(reason: &str) -> ApiError {
    let message = match reason {
        "" => "the server canceled the watch",
        reason => reason,
    };
    ApiError::new(StatusCode::BAD_GATEWAY, message)
}

impl Line {
    /// Adds a response's changes, and returns whether its member is at least as new as this line.
    fn add(&mut self, response: pb::WatchResponse) -> bool {
        let member_revision = response.header.map_or(0, |header| header.revision);
        // During a replay, only the header of a progress notification shows how far it has come.
        if response.events.is_empty() && !response.created {
            self.revision = self.revision.max(member_revision);
        }
        for event in response.events {
            let change = Change::new(event, self.changes.len() < BATCH_CHANGES);
            self.revision = change.revision;
            self.changes.push(change);
        }
        member_revision >= self.revision
    }
}

impl Change {
    fn new(event: Event, may_have_values: bool) -> Self {
        let is_deleted = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        let kind = match (is_deleted, kv.version) {
            (true, _) => Kind::Deleted,
            (false, 1) => Kind::New,
            (false, _) => Kind::Changed,
        };
        let before = event.prev_kv.map(|kv| kv.value);
        // A compaction can remove the previous value of a replayed change.
        let knows_before = before.is_some() || kind == Kind::New;
        let largest = kv.value.len().max(before.as_ref().map_or(0, |it| it.len()));
        let has_values = may_have_values && knows_before && largest <= VALUE_BYTES_MAX;
        Self {
            key: kv.key[..].into(),
            revision: kv.mod_revision,
            kind,
            lease: format_lease_id(kv.lease),
            size: kv.value.len(),
            values: has_values.then(|| Values {
                before: before.map(|value| value[..].into()),
                after: (!is_deleted).then(|| kv.value[..].into()),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_partial_replay_resumes_after_its_last_change() {
        let mut line = Line {
            revision: 3,
            is_restart: false,
            changes: Vec::new(),
        };
        let progress = pb::WatchResponse {
            header: Some(pb::ResponseHeader {
                revision: 9,
                ..pb::ResponseHeader::default()
            }),
            ..pb::WatchResponse::default()
        };
        line.add(pb::WatchResponse {
            created: true,
            ..progress.clone()
        });
        assert_eq!(line.revision, 3);
        let event = Event {
            kv: Some(KeyValue {
                mod_revision: 5,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        line.add(pb::WatchResponse {
            events: vec![event],
            ..progress.clone()
        });
        assert_eq!(line.revision, 5);
        line.add(progress);
        assert_eq!(line.revision, 9);
    }
}
