//! Estimates when each Raft entry was acknowledged to its client, for point-in-time restore.
//!
//! Entries carry no timestamp, so every member records when it applies them. This includes
//! followers, because a follower that becomes leader uploads the entries that the previous leader
//! did not upload.
//!
//! The estimate is an interval. The upper bound is the time at which the entry was applied. The
//! lower bound is the start time of the last linearizable read that did not see the entry.

use std::time::Duration;

use crate::moment::Moment;

/// The precision of the timestamps of backed-up Raft entries. The time at which an entry was
/// acknowledged is known only as an interval. If the interval is longer than this, the backup's log
/// segment records both ends of the interval, and a restore to a time within the interval is
/// rejected.
pub(crate) const PRECISION: Duration = Duration::from_secs(1);

/// The maximum number of [`Sample`]s kept in memory, about 2 MiB in total. Samples accumulate while
/// the backup target is unreachable. At one sample per [`PRECISION`], the limit is enough for an
/// outage of several hours.
const SAMPLES_MAX: usize = 32 << 10;

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    pub(crate) wall: Moment,
    pub(crate) monotonic: Duration,
}

impl ClockReading {
    /// Creates a reading. `monotonic` is measured from any instant that is fixed for the life of
    /// the process.
    pub fn new(wall: Moment, monotonic: Duration) -> Self {
        Self { wall, monotonic }
    }
}

/// One reading of a member's Raft status.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Observation {
    /// The time at which this observation began. It precedes both the optional linearizable read
    /// and the reading of the member's Raft status.
    pub before: ClockReading,
    /// The time after the status was read.
    pub after: ClockReading,
    /// Whether a linearizable read (ReadIndex) succeeded between `before` and reading the status.
    pub is_confirmed: bool,
    /// The current term, if this member is the leader.
    pub leader_term: Option<u64>,
    /// The applied index.
    pub applied: u64,
    /// The store revision at the applied index.
    pub revision: i64,
}

/// Lower and upper bounds on the times at which a group of entries was acknowledged to clients. The
/// group consists of all entries that the member applied between two readings of its Raft status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The index of the last entry in the sample.
    index: u64,
    pub(crate) revision: i64,
    /// The lower bound: no entry in the sample had been acknowledged at this time.
    since: Option<ClockReading>,
    /// The upper bound: every entry in the sample had been applied by this time.
    pub(crate) until: ClockReading,
}

/// Tracks the earliest and latest time at which each Raft entry can have been acknowledged to its
/// client. Covers the entries that this process has applied.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    samples: Vec<Sample>,
    /// The start time of the last successful linearizable read.
    confirmed: Option<ClockReading>,
    /// A lower bound on the time at which this member was elected. It is the time of the last
    /// observation in which the member was not yet the leader of `term`.
    elected: Option<ClockReading>,
    term: Option<u64>,
    previous: Option<ClockReading>,
}

impl Timestamps {
    pub(crate) fn record(&mut self, observation: &Observation) {
        if observation.leader_term != self.term {
            self.term = observation.leader_term;
            self.elected = self.previous.or(Some(observation.before));
        }
        self.previous = Some(observation.before);
        if observation.applied > self.applied() {
            self.samples.push(Sample {
                index: observation.applied,
                revision: observation.revision,
                since: self.confirmed,
                until: observation.after,
            });
        }
        if observation.is_confirmed {
            self.confirmed = Some(observation.before);
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.shrink();
        }
    }

    pub(crate) fn applied(&self) -> u64 {
        self.samples.last().map_or(0, |sample| sample.index)
    }

    /// Returns the sample whose range of Raft entries includes `index`, or `None` if that entry has
    /// not been applied. A sample holds the earliest and latest possible acknowledgment time of its
    /// entries.
    pub(crate) fn sample(&self, index: u64) -> Option<&Sample> {
        let at = self.samples.partition_point(|sample| sample.index < index);
        self.samples.get(at)
    }

    /// Returns (upper bound, lower bound) for the time at which the Raft entry at `index` was
    /// acknowledged. The upper bound is a time by which the entry had been applied. The lower bound
    /// is `None` if the upper bound alone is precise enough. For entries from before this process
    /// started, `floor` serves as the lower bound.
    pub(crate) fn time_bounds(
        &self,
        index: u64,
        term: u64,
        floor: Moment,
    ) -> (Moment, Option<Moment>) {
        let sample = self.sample(index).expect("only applied entries are copied");
        // If this member was elected leader in the entry's term, the entry was proposed after that
        // election. The election time is then a second lower bound on the entry's time.
        let elected = self.elected.filter(|_| Some(term) == self.term);
        let since = sample.since.into_iter().chain(elected);
        let since = match since.max_by_key(|since| since.monotonic) {
            Some(since) if is_precise(since, sample.until) => None,
            Some(since) => Some(since.wall),
            None => Some(floor),
        };
        (sample.until.wall, since)
    }

    /// Returns the latest time at which every acknowledged entry is known to have had an index of
    /// at most `index`. A backup that ends at `index` is complete up to this time.
    pub(crate) fn complete_until(&self, index: u64) -> Option<Moment> {
        let next = self.sample(index + 1);
        let since = next.map_or(self.confirmed, |sample| sample.since);
        since.map(|since| since.wall)
    }

    /// Reduces the number of samples by at least a quarter, by merging old samples. A merged sample
    /// normally spans at most [`PRECISION`]. If those merges do not remove enough samples, the
    /// oldest samples are merged into one that spans a longer time.
    fn shrink(&mut self) {
        let recent = self.samples.split_off(SAMPLES_MAX * 3 / 4);
        self.samples.dedup_by(|next, kept| {
            let merges = kept.since.is_some_and(|it| is_precise(it, next.until));
            if merges {
                let since = kept.since;
                *kept = Sample { since, ..*next };
            }
            merges
        });
        let excess = self.samples.len().saturating_sub(SAMPLES_MAX / 2);
        self.samples[excess].since = self.samples[0].since;
        self.samples.drain(..excess);
        self.samples.extend(recent);
    }
}

fn is_precise(since: ClockReading, until: ClockReading) -> bool {
    until.monotonic.saturating_sub(since.monotonic) <= PRECISION
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_samples_still_bound_every_entry() {
        let mut timestamps = Timestamps::default();
        let last = 400_000;
        // Entry N is acknowledged at N * 100 ms.
        for index in 1..=last {
            let now = ClockReading::new(
                Moment(index as i64 * 100),
                Duration::from_millis(index * 100),
            );
            timestamps.record(&Observation {
                before: now,
                after: now,
                is_confirmed: true,
                applied: index,
                ..Observation::default()
            });
        }
        assert!(timestamps.samples.len() < SAMPLES_MAX);
        for index in 1..=last {
            let acknowledged = Moment(index as i64 * 100);
            let (until, since) = timestamps.time_bounds(index, 1, Moment(0));
            let earliest = since.unwrap_or(until.before(PRECISION));
            assert!(earliest <= acknowledged && acknowledged <= until, "{index}");
            assert!(since.is_none() || index < last - 100_000, "{index}");
        }
    }
}
