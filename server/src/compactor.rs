//! Auto-compaction: the leader periodically compacts history by age or by revision count.
//!
//! The schedule matches etcd's. Each compaction is proposed through Raft like a client's request.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::event_loop::EventLoop;
pub use crate::retention::Retention;
use crate::services;

/// The interval between checks for a due compaction, if `--auto-compaction-mode` is `revision`.
/// etcd uses the same interval.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// The longest interval between compactions in periodic mode, as in etcd.
const COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The number of checks per compaction interval in periodic mode. Each check samples the store's
/// revision, and retries the last compaction if it failed.
const CHECKS_PER_INTERVAL: u32 = 10;

/// Decides when to compact, and up to which revision.
#[derive(Debug)]
enum Schedule {
    Time {
        period: Duration,
        /// The store's revision at each recent check, oldest first. Once the member has been
        /// running for at least `period`, the oldest sample is the revision that the store had one
        /// `period` ago.
        samples: VecDeque<i64>,
        /// The time of the last compaction, or of startup if there has been none.
        last_compaction: Instant,
        /// The minimum delay between the last compaction and the next.
        wait: Duration,
        compacted: i64,
    },
    Revisions {
        kept: i64,
        compacted: i64,
    },
}

impl Schedule {
    fn new(retention: Retention, now: Instant) -> Option<Self> {
        match retention {
            Retention::All => None,
            Retention::Time(period) => Some(Self::Time {
                period,
                samples: VecDeque::new(),
                last_compaction: now,
                wait: period,
                compacted: 0,
            }),
            Retention::Revisions(kept) => Some(Self::Revisions { kept, compacted: 0 }),
        }
    }

    /// Returns the interval between two checks of whether a compaction is due.
    fn interval(&self) -> Duration {
        match self {
            Self::Time { period, .. } => {
                (*period).min(COMPACTION_INTERVAL_MAX) / CHECKS_PER_INTERVAL
            }
            Self::Revisions { .. } => REVISION_INTERVAL,
        }
    }

    /// Samples the current revision. Called once per check interval, before sleeping.
    fn record_revision(&mut self, revision: i64) {
        let interval = self.interval();
        if let Self::Time {
            period, samples, ..
        } = self
        {
            let capacity = period.as_nanos() / interval.as_nanos().max(1);
            samples.push_back(revision);
            if samples.len() as u128 > capacity {
                samples.pop_front();
            }
        }
    }

    /// Returns the revision to compact to, if a compaction is due. `revision` is the store's
    /// current revision.
    fn due_revision(&mut self, now: Instant, revision: i64) -> Option<i64> {
        match self {
            Self::Time {
                period,
                samples,
                last_compaction,
                wait,
                compacted,
            } => {
                let oldest = *samples.front()?;
                if now.duration_since(*last_compaction) < *wait || oldest == *compacted {
                    return None;
                }
                *wait = (*period).min(COMPACTION_INTERVAL_MAX);
                Some(oldest)
            }
            Self::Revisions { kept, compacted } => {
                let target = revision - *kept;
                (target > 0 && target != *compacted).then_some(target)
            }
        }
    }

    /// Records a successful compaction up to `revision`.
    fn on_compacted(&mut self, now: Instant, revision: i64) {
        match self {
            Self::Time {
                last_compaction,
                compacted,
                ..
            } => (*last_compaction, *compacted) = (now, revision),
            Self::Revisions { compacted, .. } => *compacted = revision,
        }
    }
}

/// Runs auto-compaction for the lifetime of the member.
pub(crate) async fn run(retention: Retention, event_loop: EventLoop) {
    let state = event_loop.state();
    let Some(mut schedule) = Schedule::new(retention, Instant::now()) else {
        return;
    };
    loop {
        schedule.record_revision(state.view.revision().0);
        sleep(schedule.interval()).await;
        if state.leader() != Some(state.member) {
            continue;
        }
        let now = Instant::now();
        let Some(revision) = schedule.due_revision(now, state.view.revision().0) else {
            continue;
        };
        match services::compact_internal(&event_loop, revision).await {
            Ok(()) => {
                info!(revision, took = ?now.elapsed(), "completed auto compaction");
                schedule.on_compacted(now, revision);
            }
            Err(error) => warn!(revision, error = error.message(), "failed auto compaction"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the schedule for `minutes` against a store that gains ten revisions a minute. Returns
    /// each compaction as (minute, revision compacted to).
    fn compactions(retention: Retention, minutes: u64) -> Vec<(u64, i64)> {
        let start = Instant::now();
        let mut schedule = Schedule::new(retention, start).unwrap();
        let (mut now, mut done) = (start, Vec::new());
        let revision = |now: Instant| (now - start).as_secs() as i64 / 6;
        while now - start < Duration::from_secs(60 * minutes) {
            schedule.record_revision(revision(now));
            now += schedule.interval();
            if let Some(target) = schedule.due_revision(now, revision(now)) {
                done.push(((now - start).as_secs() / 60, target));
                schedule.on_compacted(now, target);
            }
        }
        done
    }

    #[tokio::test]
    async fn periodic_mode_retains_the_period_and_compacts_at_least_hourly() {
        let ten_minutes = Retention::Time(Duration::from_secs(600));
        assert_eq!(
            compactions(ten_minutes, 31),
            [(11, 10), (21, 110), (31, 210)]
        );
        let day = Retention::Time(Duration::from_secs(24 * 3600));
        let hourly = compactions(day, 27 * 60);
        assert_eq!(hourly.len(), 3, "{hourly:?}");
        assert_eq!(
            (hourly[1].0 - hourly[0].0, hourly[1].1 - hourly[0].1),
            (60, 600)
        );
    }

    #[tokio::test]
    async fn revision_mode_retains_the_configured_count() {
        let hundred = Retention::Revisions(100);
        assert_eq!(
            compactions(hundred, 20),
            [(15, 50), (20, 100)],
            "no compaction until there are more than 100 revisions"
        );
        assert!(Schedule::new(Retention::All, Instant::now()).is_none());
    }
}
