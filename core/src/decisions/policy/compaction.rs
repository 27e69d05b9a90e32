//! The schedule of auto-compaction, by age or by revision count. It matches etcd's.

use std::collections::VecDeque;
use std::time::Duration;

use crate::primitives::types::Time;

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
pub struct CompactionSchedule(Mode);

#[derive(Debug)]
enum Mode {
    Periodic {
        period: Duration,
        /// The store's revision at each recent check, oldest first. Once the member has been
        /// running for at least `period`, the oldest sample is the revision that the store had one
        /// `period` ago.
        samples: VecDeque<i64>,
        /// The time of the last compaction, or of startup if there has been none.
        last_compaction: Time,
        /// The minimum delay between the last compaction and the next.
        wait: Duration,
        compacted: i64,
    },
    Revisions {
        kept: i64,
        compacted: i64,
    },
}

impl CompactionSchedule {
    /// Creates a schedule that keeps the revisions that were written within the last `period`.
    pub fn periodic(period: Duration, now: Time) -> Self {
        Self(Mode::Periodic {
            period,
            samples: VecDeque::new(),
            last_compaction: now,
            wait: period,
            compacted: 0,
        })
    }

    /// Creates a schedule that keeps the last `kept` revisions.
    pub fn by_revisions(kept: i64) -> Self {
        Self(Mode::Revisions { kept, compacted: 0 })
    }

    /// Returns the interval between two checks of whether a compaction is due.
    pub fn interval(&self) -> Duration {
        match &self.0 {
            Mode::Periodic { period, .. } => {
                (*period).min(COMPACTION_INTERVAL_MAX) / CHECKS_PER_INTERVAL
            }
            Mode::Revisions { .. } => REVISION_INTERVAL,
        }
    }

    /// Samples the current revision. Called once per check interval, before sleeping.
    pub fn record_revision(&mut self, revision: i64) {
        let interval = self.interval();
        if let Mode::Periodic {
            period, samples, ..
        } = &mut self.0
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
    pub fn due_revision(&mut self, now: Time, revision: i64) -> Option<i64> {
        match &mut self.0 {
            Mode::Periodic {
                period,
                samples,
                last_compaction,
                wait,
                compacted,
            } => {
                let oldest = *samples.front()?;
                if now.since(*last_compaction) < *wait || oldest == *compacted {
                    return None;
                }
                *wait = (*period).min(COMPACTION_INTERVAL_MAX);
                Some(oldest)
            }
            Mode::Revisions { kept, compacted } => {
                let target = revision - *kept;
                (target > 0 && target != *compacted).then_some(target)
            }
        }
    }

    /// Records a successful compaction up to `revision`.
    pub fn on_compacted(&mut self, now: Time, revision: i64) {
        match &mut self.0 {
            Mode::Periodic {
                last_compaction,
                compacted,
                ..
            } => {
                *last_compaction = now;
                *compacted = revision;
            }
            Mode::Revisions { compacted, .. } => *compacted = revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(0);

    /// Runs the schedule for `minutes` against a store that gains ten revisions a minute. Returns
    /// each compaction as (minute, revision compacted to).
    fn compactions(mut schedule: CompactionSchedule, minutes: u64) -> Vec<(u64, i64)> {
        let (mut now, mut done) = (START, Vec::new());
        let revision = |now: Time| now.since(START).as_secs() as i64 / 6;
        while now.since(START) < Duration::from_secs(60 * minutes) {
            schedule.record_revision(revision(now));
            now = now.after(schedule.interval());
            if let Some(target) = schedule.due_revision(now, revision(now)) {
                done.push((now.since(START).as_secs() / 60, target));
                schedule.on_compacted(now, target);
            }
        }
        done
    }

    #[test]
    fn periodic_mode_retains_the_period_and_compacts_at_least_hourly() {
        let ten_minutes = CompactionSchedule::periodic(Duration::from_secs(600), START);
        assert_eq!(
            compactions(ten_minutes, 31),
            [(11, 10), (21, 110), (31, 210)]
        );
        let day = CompactionSchedule::periodic(Duration::from_secs(24 * 3600), START);
        let hourly = compactions(day, 27 * 60);
        assert_eq!(hourly.len(), 3, "{hourly:?}");
        assert_eq!(
            (hourly[1].0 - hourly[0].0, hourly[1].1 - hourly[0].1),
            (60, 600)
        );
    }

    #[test]
    fn revision_mode_retains_the_configured_count() {
        let hundred = CompactionSchedule::by_revisions(100);
        assert_eq!(
            compactions(hundred, 20),
            [(15, 50), (20, 100)],
            "no compaction until there are more than 100 revisions"
        );
    }
}
