//! The retention policy of auto-compaction.

use std::time::Duration;

/// How much history to keep, from `--auto-compaction-mode` and `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Keep everything.
    All,
    /// Keep the revisions that were written within this period.
    Time(Duration),
    /// Keep this many revisions.
    Revisions(i64),
}
