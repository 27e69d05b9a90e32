//! The member's own log, as its thread reads it for others.

use std::sync::Arc;

use quorate_core::replica::{Copied, Work};
use quorate_core::types::Index;
use quorate_proto::raftpb::Entry;
use tokio::sync::mpsc;
use tracing::warn;

use crate::queue::Queue;

/// Asks the log thread for entries, one question at a time.
#[derive(Debug)]
pub(super) struct WalReader {
    work: Arc<Queue<Work>>,
    copied: mpsc::UnboundedReceiver<Copied>,
}

impl WalReader {
    pub(super) fn new(work: Arc<Queue<Work>>, copied: mpsc::UnboundedReceiver<Copied>) -> Self {
        Self { work, copied }
    }

    /// Entries from `first` on, at most to `last`, and about so many bytes; none if the log does not go back so far.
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
        assert_eq!(copied.first, first, "one question at a time");
        // An entry that cannot be read is as lost to the backup as one that was purged.
        Ok(copied.entries.unwrap_or_else(|error| {
            warn!(entry = first.0, %error, "cannot read the WAL for the backup");
            Vec::new()
        }))
    }
}
