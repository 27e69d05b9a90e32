//! Estimates when each Raft entry was acknowledged to its client, for point-in-time restore.
//!
//! Entries carry no timestamp, so every member records the time at which it applies them. Followers
//! record it too, although only the leader uploads backups. A follower that becomes leader must
//! upload the entries that the previous leader did not upload.
//!
//! The estimate is an interval. The upper bound is the time at which the entry was applied. The
//! lower bound is the start time of the last linearizable read that did not see the entry.

use std::time::Duration;

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::MemberId;

use crate::moment::Moment;

/// The precision of the timestamps of backed-up Raft entries. The exact time at which an entry was
/// acknowledged to its client is unknown, so the time is tracked as an interval. If an interval is
/// longer than `PRECISION`, the backup records both of its ends. A restore to a time inside such an
/// interval is rejected.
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
    /// The time at which this observation ended, after the member's Raft status was read.
    pub after: ClockReading,
    /// Whether a linearizable read (ReadIndex) succeeded after the time `before`, and before the
    /// status was read.
    pub is_confirmed: bool,
    /// The current term.
    pub term: u64,
    /// The current term, if this member is the leader.
    pub leader_term: Option<u64>,
    /// The applied index.
    pub applied: u64,
    /// The store revision at the applied index.
    pub revision: i64,
}

impl Observation {
    /// How often a member confirms its status with a linearizable read. Each read costs one round
    /// of Raft heartbeats.
    pub const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

    /// Describes the `status` of `member`, which was read between `before` and `after`.
    pub fn new(
        member: MemberId,
        status: &Status,
        (before, after): (ClockReading, ClockReading),
        is_confirmed: bool,
    ) -> Self {
        Self {
            before,
            after,
            is_confirmed,
            term: status.term.0,
            leader_term: (status.leader == Some(member)).then_some(status.term.0),
            applied: status.applied.0,
            revision: status.revision.0,
        }
    }

    /// Returns whether a member with this status should confirm it with a linearizable read. Until
    /// the member has published its name and client URLs, the Raft log might not contain any entry
    /// that identifies the member.
    pub fn can_confirm(status: &Status) -> bool {
        status.leader.is_some() && status.is_published
    }
}

/// Lower and upper bounds on the times at which a group of entries was acknowledged to clients. The
/// group consists of all entries that the member applied between two readings of its Raft status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The Raft index of the last entry in the group.
    index: u64,
    pub(crate) revision: i64,
    /// The lower bound: no entry in the sample had been acknowledged at this time.
    since: Option<ClockReading>,
    /// The upper bound: the member had applied all of this sample's Raft entries by this time.
    pub(crate) until: ClockReading,
}

/// Tracks when each Raft entry was acknowledged to its client. The exact time is unknown, so this
/// type keeps a lower and an upper bound. It covers only the entries that this process has applied.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    samples: Vec<Sample>,
    /// The start time of the last successful linearizable read.
    confirmed: Option<ClockReading>,
    /// A lower bound on the time at which this member was elected leader of `term`. It is the last
    /// time that the member was seen not to lead that term. If the member was never seen in that
    /// state, it is the time of the first status reading.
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

    /// Returns the `Sample` that covers the Raft entry at `index`, or `None` if that entry has not
    /// been applied. A `Sample` covers a range of entries, and holds the earliest and latest time
    /// at which they can have been acknowledged to clients.
    pub(crate) fn sample(&self, index: u64) -> Option<&Sample> {
        let at = self.samples.partition_point(|sample| sample.index < index);
        self.samples.get(at)
    }

    /// Returns bounds on the time at which the Raft entry at `index` was acknowledged to its
    /// client, as (upper bound, lower bound).
    ///
    /// The upper bound is a time by which this member had applied the entry. The lower bound is
    /// `None` if the upper bound alone is precise enough. If the entry predates this process, the
    /// lower bound is the caller's `floor` argument.
    pub(crate) fn time_bounds(
        &self,
        index: u64,
        term: u64,
        floor: Moment,
    ) -> (Moment, Option<Moment>) {
        let sample = self.sample(index).expect("only applied entries are copied");
        // If this member was elected leader in the entry's term, the entry was proposed after that
        // election. The election time is then another lower bound on when the entry was
        // acknowledged.
        let elected = self.elected.filter(|_| Some(term) == self.term);
        let since = sample.since.into_iter().chain(elected);
        let since = match since.max_by_key(|since| since.monotonic) {
            Some(since) if is_precise(since, sample.until) => None,
            Some(since) => Some(since.wall),
            None => Some(floor),
        };
        (sample.until.wall, since)
    }

    /// Returns the time up to which a backup that ends at `index` is known to be complete. No entry
    /// after `index` was acknowledged to a client before this time.
    pub(crate) fn complete_until(&self, index: u64) -> Option<Moment> {
        let next = self.sample(index + 1);
        let since = next.map_or(self.confirmed, |sample| sample.since);
        since.map(|since| since.wall)
    }

    /// Merges old timestamp samples, so that the number of samples falls by at least a quarter.
    /// First merges adjacent samples that together span at most [`PRECISION`]. If too many samples
    /// remain, also merges the oldest samples into one, regardless of the time that they span.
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
