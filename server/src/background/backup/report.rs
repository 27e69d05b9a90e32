//! Converts notices from the backup state machine to log lines and metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::writer::{Notice, Writer};
use tracing::{error, info, warn};

use super::observer::Observer;
use crate::telemetry::metrics::Metrics;

/// The interval at which a persistent failure is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The interval at which the same ignored objects are logged again. Every listing reports them.
const IGNORED_REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Reporter {
    /// The value of `--backup-dir`.
    target: String,
    metrics: Arc<Metrics>,
    failing_since: Option<Instant>,
    /// The failures that were logged within the last [`REPEAT_INTERVAL`].
    logged: Vec<(String, Instant)>,
    /// The warnings that were logged within the last [`IGNORED_REPEAT_INTERVAL`].
    ignored: Vec<(String, Instant)>,
}

impl Reporter {
    pub(super) fn new(target: String, metrics: Arc<Metrics>) -> Self {
        Self {
            target,
            metrics,
            failing_since: None,
            logged: Vec::new(),
            ignored: Vec::new(),
        }
    }

    pub(super) fn report(&mut self, writer: &mut Writer, observer: &Observer) {
        let metrics = &self.metrics.work.backups;
        metrics
            .set_oldest_pending_write(writer.behind_since().map(|since| observer.instant(since)));
        metrics.conflict.set(writer.has_conflict().into());
        metrics.unrelated.set(writer.is_unrelated().into());
        metrics.unwritable.set(writer.is_unwritable().into());
        for notice in writer.take_notices() {
            self.on_notice(notice);
        }
    }

    /// Logs that the backup target holds objects that this member's keys do not authenticate.
    pub(super) fn on_ignored_objects(&mut self, reason: String) {
        self.ignored
            .retain(|(_, at)| at.elapsed() < IGNORED_REPEAT_INTERVAL);
        if self.ignored.iter().all(|(known, _)| *known != reason) {
            let place = &self.target;
            warn!(place, reason, "cannot authenticate some backup objects");
            self.ignored.push((reason, Instant::now()));
        }
    }

    fn on_notice(&mut self, notice: Notice) {
        let (metrics, place) = (&self.metrics.work.backups, &self.target);
        match notice {
            Notice::Started(timeline, entry) => info!(
                timeline,
                entry, "started continuous backup on a new timeline"
            ),
            Notice::Resumed(timeline, entry) => info!(timeline, entry, "resumed continuous backup"),
            Notice::SnapshotStored(time, bytes) => {
                metrics.snapshot_taken.set(time.0 / 1000);
                info!(bytes, %time, "uploaded a full snapshot to the backup target");
            }
            Notice::Removed(objects) => info!(objects, "removed old backups"),
            Notice::Foreign(timelines) => info!(
                place,
                timelines = timelines.join(","),
                "retention skips timelines that may belong to another cluster with the same id; \
                 delete them when they are no longer needed"
            ),
            Notice::Failed(error) => {
                self.failing_since.get_or_insert_with(Instant::now);
                if self.record_failure(&error, "upload") {
                    let place = &self.target;
                    warn!(place, error, "cannot write to the backup target; retrying");
                }
            }
            Notice::CheckFailed(error) => {
                if self.record_failure(&error, "check") {
                    let place = &self.target;
                    warn!(
                        place,
                        error, "cannot use the backup target from this member"
                    );
                }
            }
            Notice::RemoveFailed(error) => warn!(error, "cannot remove old backups"),
            Notice::Recovered => {
                self.logged.clear();
                let after = self.failing_since.take().map(|since| since.elapsed());
                let after = after.unwrap_or_default();
                info!(?after, "backup uploads are succeeding again");
            }
            Notice::Lost(reason) => {
                metrics.failures.increment();
                metrics.losses.increment();
                error!(
                    place,
                    reason,
                    "part of the backup history is lost; run `quorateutl backup verify --all`"
                );
            }
            Notice::Conflict(timeline) => warn!(
                place,
                timeline,
                "another cluster with the same id is writing backups to this target; give it its \
                 own --backup-dir"
            ),
            Notice::Unrelated => error!(
                place,
                "this cluster started empty, or from an older state, next to the backup of an \
                 earlier cluster with the same id; run `quorateutl backup verify` to list both"
            ),
            Notice::ClockStep(step_ms) => warn!(
                step_ms,
                "backup timestamps jumped after a clock change; use --revision to restore to a \
                 point near this time"
            ),
            notice => info!(?notice, "backup event"),
        }
    }

    /// Counts a failure of `operation`, and returns whether to log it.
    fn record_failure(&mut self, error: &str, operation: &str) -> bool {
        self.metrics.work.backups.failures.increment();
        self.logged.retain(|(_, at)| at.elapsed() < REPEAT_INTERVAL);
        // Suppress repeats by comparing only the root cause, which follows the last ": " in the
        // message. The text before it includes a file path, which differs between attempts.
        let cause = error.rsplit(": ").next().unwrap_or_default();
        let failure = format!("{operation}: {cause}");
        let is_new = self.logged.iter().all(|(known, _)| *known != failure);
        if is_new {
            self.logged.push((failure, Instant::now()));
        }
        is_new
    }
}
