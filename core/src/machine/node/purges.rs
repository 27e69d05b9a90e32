//! Delays WAL purges, so that a copy of a running member's directory is usable.
//!
//! Programs such as kubeadm copy `snap` and then `wal`. If a checkpoint finishes in between, the
//! copy has the previous `db` file, and needs the entries that the new checkpoint covers.

use std::collections::VecDeque;

use super::context::Context;
use crate::primitives::types::{Index, Time};

/// The purges that wait for their delay to end.
#[derive(Debug, Default)]
pub(super) struct Purges {
    /// Whether the latest plan for disk space has no room for a delay.
    pub(super) is_space_low: bool,
    applied_bytes: u64,
    /// One element for each checkpoint within the delay, oldest first.
    delayed: VecDeque<DelayedPurge>,
}

#[derive(Debug)]
struct DelayedPurge {
    before: Index,
    due_at: Time,
    due_at_bytes: u64,
}

impl Purges {
    pub(super) fn on_applied(&mut self, bytes: u64) {
        self.applied_bytes += bytes;
    }

    /// Records that only a copy still needs the entries before `before`. Returns the index before
    /// which the WAL can be purged now.
    pub(super) fn schedule(&mut self, cx: &Context, before: Index) -> Index {
        let delay = cx.config.purge_delay;
        if delay.bytes == 0 || self.is_space_low {
            return before;
        }
        self.delayed.push_back(DelayedPurge {
            // A later copy needs the snapshot record, which can share a segment with its entry.
            before: Index(before.0.saturating_sub(1)),
            due_at: cx.now.after(delay.time),
            due_at_bytes: self.applied_bytes.saturating_add(delay.bytes),
        });
        Index(0)
    }

    pub(super) fn release_due(&mut self, cx: &mut Context) {
        let (now, bytes) = (cx.now, self.applied_bytes);
        let is_due = |it: &DelayedPurge| it.due_at <= now || it.due_at_bytes <= bytes;
        self.release(cx, self.delayed.partition_point(is_due));
    }

    /// Ends every delay. Returns whether that allows a purge.
    pub(super) fn release_all(&mut self, cx: &mut Context) -> bool {
        self.release(cx, self.delayed.len())
    }

    fn release(&mut self, cx: &mut Context, count: usize) -> bool {
        let before = self.delayed.drain(..count).map(|it| it.before).max();
        before.is_some_and(|it| cx.consensus.purge_before(it, &mut cx.out))
    }
}
