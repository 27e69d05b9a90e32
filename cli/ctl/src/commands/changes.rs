//! Reads a range's changes up to a given revision from a watch, for `history` and `undo`.
//!
//! Only a progress response proves that no further event is due. A member sends none while it
//! replays its history, and a gRPC proxy never does. Silence is therefore no sign of an outage,
//! and a read decides whether the cluster is available.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError, Watches};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use tokio::time::{Instant, timeout};

use crate::failure::{describe_cause, print_stderr};
use crate::health::is_proxy_list;
use crate::range::read_header;

/// The interval between progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between reads while the watch is silent.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// etcd replays a few hundred thousand revisions in this time.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// The reason why the changes cannot be read.
#[derive(Debug)]
pub(super) enum ChangesError {
    Cluster(ClientError),
    /// The history before this revision is gone.
    Compacted(i64),
    Canceled(String),
    /// The cluster serves reads, but the watch has not passed this revision.
    Stalled(i64),
}

/// A watch on past and future changes.
pub(super) struct Changes<'c> {
    client: &'c Client,
    watches: Watches<'c>,
    /// A key that the user may read.
    key: Bytes,
    /// The revision up to which all events have been returned.
    reached: i64,
    lacks_progress: bool,
}

impl<'c> Changes<'c> {
    /// Starts the watch. Once it has caught up, a compaction no longer affects it.
    pub(super) async fn watch(
        client: &'c Client,
        request: pb::WatchCreateRequest,
    ) -> Result<Self, ChangesError> {
        let mut changes = Self {
            client,
            watches: client.watches().waiting_for_leader(),
            key: request.key.clone(),
            reached: request.start_revision - 1,
            lacks_progress: lacks_progress(client).await,
        };
        changes.watches.add(request).await;
        let started = Instant::now();
        // The first response confirms the watch, and has no events.
        while changes.receive(PROBE_INTERVAL).await?.is_none() {
            changes.probe(started).await?;
        }
        Ok(changes)
    }

    /// Returns the revision up to which all events have been returned.
    pub(super) fn reached(&self) -> i64 {
        self.reached
    }

    /// Returns whether [`Self::next_until`] may end before it has returned all events.
    pub(super) fn lacks_progress(&self) -> bool {
        self.lacks_progress
    }

    /// Returns further events, or `None` once all up to `revision` have been returned. If the
    /// endpoint [lacks progress responses](Self::lacks_progress), it returns `None` as soon as no event is waiting.
    pub(super) async fn next_until(
        &mut self,
        revision: i64,
    ) -> Result<Option<Vec<Event>>, ChangesError> {
        let started = Instant::now();
        let mut probes = 0;
        while self.reached < revision {
            if self.lacks_progress {
                return self.receive(Duration::ZERO).await;
            }
            self.watches.request_progress().await;
            if let Some(events) = self.receive(PROGRESS_INTERVAL).await? {
                return Ok(Some(events));
            }
            if started.elapsed() > PROBE_INTERVAL * (probes + 1) {
                self.probe(started).await?;
                probes += 1;
                if probes == 1 {
                    let first = self.reached + 1;
                    print_stderr(format_args!(
                        "waiting for the member to replay revisions {first} to {revision}"
                    ));
                }
            }
        }
        Ok(None)
    }

    /// Returns the events of the next response, or `None` if none arrives within `wait`.
    pub(super) async fn receive(
        &mut self,
        wait: Duration,
    ) -> Result<Option<Vec<Event>>, ChangesError> {
        let Ok(next) = timeout(wait, self.watches.next_or_created()).await else {
            return Ok(None);
        };
        let (_, response) = next.map_err(ChangesError::Cluster)?;
        if response.compact_revision > 0 {
            return Err(ChangesError::Compacted(response.compact_revision));
        }
        if response.canceled {
            return Err(ChangesError::Canceled(response.cancel_reason));
        }
        let reached = match response.events.last() {
            Some(last) => last.kv.as_ref().map_or(0, |kv| kv.mod_revision),
            None if response.created => 0,
            None => response.header.unwrap_or_default().revision,
        };
        self.reached = self.reached.max(reached);
        Ok(Some(response.events))
    }

    /// Fails if the cluster is unavailable, or if the watch has been silent for too long.
    async fn probe(&mut self, silent_since: Instant) -> Result<(), ChangesError> {
        let header = read_header(self.client, &self.key).await;
        header.map_err(ChangesError::Cluster)?;
        // The client may have moved to another of its endpoints.
        self.lacks_progress = lacks_progress(self.client).await;
        if silent_since.elapsed() > SILENCE_MAX {
            return Err(ChangesError::Stalled(self.reached));
        }
        Ok(())
    }
}

/// Returns whether the endpoint is a gRPC proxy, or an etcd that reports progress too early.
async fn lacks_progress(client: &Client) -> bool {
    let (list, status) = tokio::join!(client.member_list(false), client.status());
    list.is_ok_and(|list| is_proxy_list(&list))
        || status.is_ok_and(|status| reports_progress_early(&status.version))
}

fn reports_progress_early(version: &str) -> bool {
    let numbers = version.split(['.', '-']).map_while(|it| it.parse().ok());
    let numbers: Vec<u32> = numbers.collect();
    matches!(numbers[..], [3, ..=3, ..] | [3, 4, ..=30] | [3, 5, ..=12])
}

impl fmt::Display for ChangesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(error) => f.write_str(&describe_cause(error)),
            Self::Compacted(revision) => {
                write!(
                    f,
                    "the changes before revision {revision} have been compacted"
                )
            }
            Self::Canceled(reason) => write!(f, "cannot watch the keys: {reason}"),
            Self::Stalled(revision) => write!(
                f,
                "the member serves reads, but has not replayed the changes after revision \
                 {revision} in ten minutes; start at a later revision"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_from_the_releases_that_fixed_it() {
        let early = ["3.3.27", "3.4.30", "3.5.0-beta.4", "3.5.12"];
        assert!(early.into_iter().all(reports_progress_early));
        let fixed = ["3.4.31", "3.5.13", "3.6.0", "3.7.4", ""];
        assert!(!fixed.into_iter().any(reports_progress_early));
    }
}
