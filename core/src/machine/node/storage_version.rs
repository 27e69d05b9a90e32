//! Tracks the storage version, which tells an operator which etcd can start on the data directory.
//!
//! A checkpoint's version counts only once the WAL has a durable snapshot record for it. Until
//! then, etcd would replay the entries of a newer cluster version.

use super::context::Context;
use super::versions::is_at_downgrade_target;
use crate::primitives::types::{Index, WriteNumber};
use crate::state::member::version::MajorMinor;

#[derive(Clone, Copy, Debug, Default)]
struct File {
    index: Index,
    /// `None` if the file shows no version, or if there is no file.
    version: Option<MajorMinor>,
}

/// The storage versions of the member's checkpoints.
#[derive(Debug, Default)]
pub(super) struct StorageVersion {
    /// The checkpoint that is being written.
    next: File,
    /// The current `db` file.
    latest: File,
    /// The WAL write that records `latest`.
    record_write: WriteNumber,
    /// The checkpoint that counts until `record_write` is durable.
    previous: File,
    /// The lowest index at which a checkpoint covers the latest entry that lowered the cluster
    /// version. An older binary cannot replay the entries before that one.
    downgrade_index: Index,
}

impl StorageVersion {
    /// `cx.state` must be either empty or freshly loaded from a checkpoint.
    pub(super) fn new(cx: &Context) -> Self {
        let latest = loaded_file(cx);
        let is_recorded = cx.consensus.applied() >= latest.index;
        let mut tracker = Self {
            latest,
            ..Self::default()
        };
        // A crash has separated the downgrade's checkpoint from its snapshot record.
        if is_at_downgrade_target(&cx.state) && !is_recorded {
            tracker.on_downgrade(latest.index.next());
        }
        tracker
    }

    /// Returns the version of the durable checkpoint, or `None` if it has none or if the WAL
    /// continues with entries that need a newer version.
    pub(super) fn current(&self, cx: &Context) -> Option<MajorMinor> {
        let file = self.recorded(cx);
        let version = file.version?;
        let is_enough = match cx.state.wanted_storage_version() {
            Some(wanted) if file.index < self.downgrade_index => version > wanted,
            Some(wanted) => version >= wanted,
            None => true,
        };
        is_enough.then_some(version)
    }

    /// Returns whether a downgrade is in progress, and its target version can start on the data.
    pub(super) fn is_ready_for_downgrade(&self, cx: &Context) -> bool {
        is_at_downgrade_target(&cx.state) && self.current(cx) == cx.state.wanted_storage_version()
    }

    pub(super) fn needs_checkpoint(&self, cx: &Context) -> bool {
        let wanted = cx.state.wanted_storage_version();
        let is_outdated = wanted.is_some() && wanted != self.latest.version;
        let is_kept_current = cx.config.keeps_storage_version_current;
        self.latest.index < self.downgrade_index || (is_kept_current && is_outdated)
    }

    /// Records that the entry at `index` lowered the cluster version.
    pub(super) fn on_downgrade(&mut self, index: Index) {
        self.downgrade_index = self.downgrade_index.max(index);
    }

    pub(super) fn on_checkpoint_started(&mut self, cx: &Context) {
        self.next = File {
            index: cx.state.index,
            version: Some(cx.state.storage_version_to_write()),
        };
    }

    /// Call this right after emitting the checkpoint's snapshot record.
    pub(super) fn on_checkpoint_written(&mut self, cx: &Context) {
        self.replace_latest(cx, self.next);
    }

    /// Call this after emitting the WAL write that installs the snapshot in `cx.state`.
    pub(super) fn on_snapshot_installed(&mut self, cx: &Context) {
        self.replace_latest(cx, loaded_file(cx));
    }

    fn replace_latest(&mut self, cx: &Context, file: File) {
        self.previous = self.recorded(cx);
        self.latest = file;
        self.record_write = cx.consensus.last_write();
    }

    fn recorded(&self, cx: &Context) -> File {
        match cx.consensus.is_write_durable(self.record_write) {
            true => self.latest,
            false => self.previous,
        }
    }
}

fn loaded_file(cx: &Context) -> File {
    File {
        index: cx.state.index,
        version: cx.state.loaded_storage_version,
    }
}
