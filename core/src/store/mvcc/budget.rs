//! Limits the work of one step of a long operation, without using a clock.

use std::task::Poll;

use super::stored_record::{Access, StoredRecord};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;

/// The number of rows after which a scan releases the store's lock.
const BATCH_ROWS_MAX: Size = Size::new("budget batch rows", if SMALL_SIZES { 4 } else { 128 });

/// Reading this many bytes takes about as long as deleting or scanning a few rows.
const BYTES_PER_ROW: usize = 1024;

/// The number of rows (versions of keys) that an operation may still visit before it must pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budget {
    rows: usize,
}

impl Budget {
    /// A budget for callers that run an operation to completion.
    pub(crate) const UNLIMITED: Self = Self::new(usize::MAX);

    pub(crate) const fn new(rows: usize) -> Self {
        Self { rows }
    }

    /// Runs a resumable operation to completion.
    pub(crate) fn unlimited<T>(poll: impl FnOnce(&mut Self) -> Poll<T>) -> T {
        match poll(&mut Self::new(usize::MAX)) {
            Poll::Ready(result) => result,
            Poll::Pending => panic!("the operation needs a value that is damaged on disk"),
        }
    }

    pub(crate) fn rows(self) -> usize {
        self.rows
    }

    pub(crate) fn is_spent(self) -> bool {
        self.rows == 0
    }

    /// Returns how many rows to visit under one acquisition of the store's lock. The result is
    /// never zero, so that every batch makes progress.
    pub(crate) fn batch_rows(self) -> usize {
        self.rows.clamp(1, BATCH_ROWS_MAX.get())
    }

    pub(crate) fn spend(&mut self, rows: usize) {
        self.rows = self.rows.saturating_sub(rows);
    }

    /// Returns whether to pause until `record` is no longer cold, and spends the budget if so. An
    /// operation with an unlimited budget blocks instead.
    pub(super) fn pauses_for(&mut self, record: &StoredRecord) -> bool {
        let is_limited = self.rows < usize::MAX / 2;
        let pauses = is_limited && record.load_in_background(Access::Random);
        if pauses {
            self.rows = 0;
        }
        pauses
    }

    /// Charges for copying `bytes` bytes.
    pub(crate) fn spend_bytes(&mut self, bytes: usize) {
        self.spend(bytes / BYTES_PER_ROW);
    }
}
