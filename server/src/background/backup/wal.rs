//! Reads Raft entries for the backup from the local WAL, through the WAL thread.

use std::sync::Arc;

use quorate_core::machine::replica::{Copied, Work};
use quorate_core::primitives::types::Index;
use quorate_proto::raftpb::Entry;
use tokio::sync::mpsc;
use tracing::warn;

use crate::host::queue::Queue;

/// Requests entries from the WAL thread, with at most one request outstanding.
#[derive(Debug)]
pub(super) struct WalReader {
    work: Arc<Queue<Work>>,
    copied: mpsc::UnboundedReceiver<Copied>,
}

impl WalReader {
    pub(super) fn new(work: Arc<Queue<Work>>, copied: mpsc::UnboundedReceiver<Copied>) -> Self {
        Self { work, copied }
    }

    /// Returns the entries from `first` through at most `last`, limited to about `bytes_max` bytes.
    /// The result is empty if the WAL no longer contains `first`.
    pub(super) async fn copy(
        &mut self,
        first: Index,
        last: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, String> {
        self.work.push(Work::Copy {
            first,
            last,
            bytes_max,
        });
        let copied = self
            .copied
            .recv()
            .await
            .ok_or("the member is shutting down")?;
        assert_eq!(copied.first, first, "only one copy request is outstanding");
        // Treat a read error like entries that were purged from the WAL, and return an empty list.
        // In both cases, the backup cannot get the entries.
        Ok(copied.entries.unwrap_or_else(|error| {
            warn!(entry = first.0, %error, "cannot read the WAL for the backup");
            Vec::new()
        }))
    }
}
