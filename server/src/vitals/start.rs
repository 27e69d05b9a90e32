//! Tracks startup progress: the current phase, the duration of each phase, and stalls.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::host::clock::stopwatch;
use crate::host::lock;

/// If startup makes no disk progress for this long, the member is considered stuck and `/livez`
/// fails.
pub(crate) const STARTUP_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A phase of startup. The variants are in chronological order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the lock on the data directory. Another process might still hold that lock.
    Directory,
    /// Reading the WAL.
    Log,
    /// Loading the checkpoint.
    Checkpoint,
    /// Contacting other members, either to join or bootstrap a cluster, or to run the initial
    /// corruption check.
    Others,
    /// Applying the remaining WAL entries, and waiting for the cluster to have a leader. That
    /// leader must know about this member.
    Cluster,
}

impl Phase {
    /// Returns the phase's label in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Directory => "directory",
            Self::Log => "log",
            Self::Checkpoint => "checkpoint",
            Self::Others => "others",
            Self::Cluster => "cluster",
        }
    }

    /// Returns a human-readable description of the phase.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Directory => "opening the data directory",
            Self::Log => "reading the WAL",
            Self::Checkpoint => "reading the checkpoint",
            Self::Others => "contacting the other members",
            Self::Cluster => "waiting for the cluster",
        }
    }

    /// Returns whether the phase depends on other members, so that a lack of progress is not a
    /// local failure.
    fn waits_for_others(self) -> bool {
        matches!(self, Self::Others | Self::Cluster)
    }
}

/// A shared counter that increases whenever the disk makes progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<AtomicU64>);

impl Activity {
    /// Records that the disk has made progress.
    pub(crate) fn record(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The progress of a member's startup. Each point in time is a reading of `clock::stopwatch`, the
/// monotonic clock that the whole process shares.
#[derive(Debug, Default)]
pub(crate) struct StartupProgress {
    /// A counter that increases whenever disk I/O makes progress. It is used to detect a stalled
    /// startup.
    pub activity: Activity,
    phases: Mutex<Phases>,
}

#[derive(Debug, Default)]
struct Phases {
    /// The phases entered so far, each with its start time.
    started: Vec<(Phase, Duration)>,
    /// The time at which startup finished.
    ended: Option<Duration>,
    /// The value of the disk activity counter at the last call to `stuck_for`. `last_activity_at`
    /// is the time at which `stuck_for` last saw the counter change.
    last_activity_count: u64,
    last_activity_at: Duration,
}

impl StartupProgress {
    /// Ends the current phase and starts `phase`.
    pub(crate) fn enter(&self, phase: Phase) {
        self.enter_at(phase, stopwatch());
    }

    /// Records that startup has finished and the member is serving.
    pub(crate) fn end(&self) {
        lock(&self.phases).ended = Some(stopwatch());
    }

    /// Returns the phases entered so far, each with its duration.
    pub(crate) fn phase_durations(&self) -> Vec<(Phase, Duration)> {
        self.durations_at(stopwatch())
    }

    /// Returns the current phase and how long it has lasted, or `None` once startup has finished.
    pub(crate) fn current_phase(&self, now: Duration) -> Option<(Phase, Duration)> {
        let phases = lock(&self.phases);
        let (phase, started) = *phases.started.last().filter(|_| phases.ended.is_none())?;
        Some((phase, now.saturating_sub(started)))
    }

    /// Returns the time since the disk last made progress, counting only the current startup phase.
    /// Returns zero in a phase that waits for other members, and after startup.
    pub(crate) fn stuck_for(&self, now: Duration) -> Duration {
        let count = self.activity.count();
        let mut phases = lock(&self.phases);
        if phases.last_activity_count != count {
            phases.last_activity_count = count;
            phases.last_activity_at = now;
        }
        match phases.started.last() {
            Some((phase, started)) if phases.ended.is_none() && !phase.waits_for_others() => {
                now.saturating_sub(phases.last_activity_at.max(*started))
            }
            _ => Duration::ZERO,
        }
    }

    fn enter_at(&self, phase: Phase, now: Duration) {
        let started = &mut lock(&self.phases).started;
        if started.last().is_none_or(|(last, _)| *last != phase) {
            started.push((phase, now));
        }
    }

    fn durations_at(&self, now: Duration) -> Vec<(Phase, Duration)> {
        let phases = lock(&self.phases);
        let end = phases.ended.unwrap_or(now);
        let start_of = |(_, start): &(Phase, Duration)| *start;
        let ends = phases.started.iter().skip(1).map(start_of).chain([end]);
        let spans = phases.started.iter().zip(ends);
        spans
            .map(|((phase, start), end)| (*phase, end.saturating_sub(*start)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn each_phase_ends_when_the_next_starts() {
        let start = StartupProgress::default();
        assert_eq!(start.current_phase(at(1)), None);
        start.enter_at(Phase::Log, at(1));
        start.enter_at(Phase::Checkpoint, at(4));
        assert_eq!(start.current_phase(at(9)), Some((Phase::Checkpoint, at(5))));
        let took = [(Phase::Log, at(3)), (Phase::Checkpoint, at(5))];
        assert_eq!(start.durations_at(at(9)), took);
        start.end();
        assert_eq!(start.current_phase(at(99)), None);
    }

    #[test]
    fn startup_stalls_on_an_idle_disk_but_not_while_waiting_for_peers() {
        let start = StartupProgress::default();
        start.enter_at(Phase::Log, at(0));
        assert_eq!(start.stuck_for(at(100)), at(100));
        start.activity.record();
        assert_eq!(start.stuck_for(at(110)), at(0));
        assert_eq!(start.stuck_for(at(240)), at(130));
        start.enter_at(Phase::Checkpoint, at(241));
        assert_eq!(start.stuck_for(at(250)), at(9));
        start.enter_at(Phase::Cluster, at(260));
        assert_eq!(start.stuck_for(at(9999)), at(0));
    }
}
