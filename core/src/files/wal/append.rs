//! The unit of work that a node gives to the WAL.

use quorate_proto::raftpb;

use crate::files::checkpoint::Install;
use crate::primitives::types::{Index, Term, WriteNumber};

/// One append to the WAL. Writes are executed in order, and none is executed after a failed one.
#[derive(Clone, Debug, Default)]
pub struct Write {
    /// The write's sequence number, starting at 1.
    pub number: WriteNumber,
    /// Entries to append. They may overwrite the tail of the log.
    pub entries: Vec<raftpb::Entry>,
    /// The hard state after these entries, if it changed.
    pub hard_state: Option<raftpb::HardState>,
    /// A received snapshot that must be durably installed before any of this write reaches the
    /// disk.
    pub install: Option<Box<Install>>,
    /// A snapshot record, which marks the checkpoint at its index as durable.
    pub snapshot: Option<SnapshotRecord>,
    /// Entries before this index may be purged once this write is durable.
    pub purge_before: Option<Index>,
    /// Whether `Input::Written` must wait for an fsync. A write that changes only the commit
    /// index needs no fsync.
    pub must_sync: bool,
}

/// A WAL record that marks a checkpoint as durable.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotRecord {
    /// The applied index of the checkpoint.
    pub index: Index,
    /// The term of the entry at that index.
    pub term: Term,
    /// The voters and learners at that index.
    pub conf_state: raftpb::ConfState,
}
