//! Finds the revisions that deleted the selected keys. The cluster has those that it has not
//! compacted, and an automatic backup has the earlier ones.

use std::collections::HashMap;
use std::io;
use std::process::Stdio;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_etcd_cli::go::quote::quote;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::event::EventType;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use super::backup::BackupFlags;
use super::deletions::REPLAY_WAIT;
use super::error::UndoError;
use super::plan::{Source, Subject};
use crate::commands::changes::{Changes, ChangesError};
use crate::commands::quorateutl;
use crate::commands::selection::range_of;

/// The first and the last revision that deleted a key.
#[derive(Clone, Copy)]
pub(super) struct Deleted {
    pub(super) first: i64,
    pub(super) last: i64,
}

/// The deletions between the revision to return to and the start of the command.
pub(super) struct PastDeletions<'f> {
    filter: &'f KeyFilter,
    /// The revision after the one to return to.
    next: i64,
    current: i64,
    keys: HashMap<Box<[u8]>, Deleted>,
    /// The cluster no longer has the changes up to this revision, or 0 if it has all.
    pub(super) compacted: i64,
    /// Whether revision `next` has deleted a selected key or, if it has not, has put one.
    pub(super) next_change: Option<EventType>,
}

/// A line from `quorateutl history`.
#[derive(Deserialize)]
struct Line {
    r#type: String,
    revision: i64,
    key: String,
}

impl<'f> PastDeletions<'f> {
    pub(super) async fn find(
        client: &Client,
        filter: &'f KeyFilter,
        subject: &Subject,
        backup: &BackupFlags,
        current: i64,
    ) -> Result<Self, UndoError> {
        let mut found = Self {
            filter,
            next: subject.revision + 1,
            current,
            keys: HashMap::new(),
            compacted: 0,
            next_change: None,
        };
        while let Err(error) = found.read_cluster(client).await {
            match error {
                ChangesError::Compacted(_) if subject.source() == Source::Cluster => {
                    return Err(UndoError::Compacted);
                }
                ChangesError::Compacted(at) if at > found.compacted => found.compacted = at,
                error => return Err(error.into()),
            }
        }
        if found.compacted > 0 && subject.source() == Source::Backup {
            found.read_backup(backup, subject.cluster_id).await?;
        }
        Ok(found)
    }

    pub(super) fn of(&self, key: &[u8]) -> Option<Deleted> {
        self.keys.get(key).copied()
    }

    async fn read_cluster(&mut self, client: &Client) -> Result<(), ChangesError> {
        // The compacted revision itself may have lost some of its deletions.
        let first = self.next.max(self.compacted + 1);
        let without_puts = vec![FilterType::Noput.into()];
        self.replay(client, first, self.current, without_puts)
            .await?;
        if self.next_change.is_none() && first == self.next {
            self.replay(client, first, first.min(self.current), Vec::new())
                .await?;
        }
        Ok(())
    }

    async fn replay(
        &mut self,
        client: &Client,
        first: i64,
        last: i64,
        filters: Vec<i32>,
    ) -> Result<(), ChangesError> {
        if first > last {
            return Ok(());
        }
        let range = range_of(self.filter);
        let request = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: first,
            filters,
            ..pb::WatchCreateRequest::default()
        };
        let mut changes = Changes::watch(client, request).await?;
        while changes.reached() < last {
            let events = match changes.lacks_progress() {
                true => changes.receive(REPLAY_WAIT).await?,
                false => changes.next_until(last).await?,
            };
            let Some(events) = events else { break };
            for event in events {
                let (change, kv) = (event.r#type(), event.kv.unwrap_or_default());
                self.add(change, &kv.key, kv.mod_revision);
            }
        }
        Ok(())
    }

    /// Ignores the tool's exit status, which also reports a backup that has stopped. The keys that
    /// it does not list were deleted at an unknown revision.
    async fn read_backup(&mut self, backup: &BackupFlags, cluster: u64) -> Result<(), UndoError> {
        let failed =
            |error: io::Error| UndoError::Backup(format!("`quorateutl history` failed: {error}"));
        let process = quorateutl::launch("undo --backup", |tool| {
            Command::from(tool)
                .args(["history", "--all", "--quoted", "--write-out=json"])
                .arg(format!("--prefix={}", self.filter.is_prefix))
                .arg(format!("--since-revision={}", self.next))
                .args(backup.history_arguments(cluster))
                .arg(quote(&self.filter.key))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .spawn()
        });
        let mut process = process.map_err(UndoError::Backup)?;
        let mut lines = BufReader::new(process.stdout.take().expect("stdout is a pipe")).lines();
        while let Some(line) = lines.next_line().await.map_err(failed)? {
            let line: Line = serde_json::from_str(&line).map_err(|it| failed(it.into()))?;
            if line.revision > self.compacted {
                break;
            }
            let key = STANDARD.decode(line.key);
            let key = key.map_err(|error| failed(io::Error::other(error)))?;
            let change = match &*line.r#type {
                "delete" => EventType::Delete,
                _ => EventType::Put,
            };
            self.add(change, &key, line.revision);
        }
        Ok(())
    }

    fn add(&mut self, change: EventType, key: &[u8], revision: i64) {
        if revision > self.current || !self.filter.contains(key) {
            return;
        }
        if revision == self.next && self.next_change != Some(EventType::Delete) {
            self.next_change = Some(change);
        }
        if change == EventType::Delete {
            let (first, last) = (revision, revision);
            let deleted = self.keys.entry(key.into());
            let deleted = deleted.or_insert(Deleted { first, last });
            deleted.first = deleted.first.min(revision);
            deleted.last = deleted.last.max(revision);
        }
    }
}
