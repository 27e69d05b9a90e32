//! The start of a member: in which phase it is, how long each took, and whether it gets on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::since_first_asked;

/// A member that reads its data and has read nothing new for so long does not live any more.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A part of the start, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Taking the data directory, which another process may hold.
    Directory,
    /// Reading the log.
    Log,
    /// Reading the image of the data.
    Checkpoint,
    /// Asking other members: to join them, to found a cluster with them, or to compare data.
    Others,
    /// Applying the end of the log, and waiting until the cluster has a leader that knows this member.
    Cluster,
}

impl Phase {
    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Directory => "directory",
            Self::Log => "log",
            Self::Checkpoint => "checkpoint",
            Self::Others => "others",
            Self::Cluster => "cluster",
        }
    }

    /// What the member does, for people.
    pub fn words(self) -> &'static str {
        match self {
            Self::Directory => "opening the data directory",
            Self::Log => "reading the WAL",
            Self::Checkpoint => "reading the checkpoint",
            Self::Others => "contacting the other members",
            Self::Cluster => "waiting for the cluster",
        }
    }

    /// Whether it ends when others do something: then waiting is no sign of death.
    fn waits_for_others(self) -> bool {
        matches!(self, Self::Others | Self::Cluster)
    }
}

/// Grows whenever a disk has done something.
#[derive(Clone, Debug, Default)]
pub struct Activity(Arc<AtomicU64>);

impl Activity {
    /// It has.
    pub fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One start. Moments are those of the process's stopwatch.
#[derive(Debug, Default)]
pub struct Start {
    /// What the disk does meanwhile.
    pub activity: Activity,
    phases: Mutex<Phases>,
}

#[derive(Debug, Default)]
struct Phases {
    /// Each with when it began.
    begun: Vec<(Phase, Duration)>,
    /// When the last one ended.
    ended: Option<Duration>,
    /// The activity at the last look, and when it was another.
    seen: u64,
    changed: Duration,
}

impl Start {
    /// The next phase begins.
    pub fn enter(&self, phase: Phase) {
        self.enter_at(phase, since_first_asked());
    }

    /// The member serves.
    pub(crate) fn end(&self) {
        self.phases().ended = Some(since_first_asked());
    }

    /// The phases so far, each with the time it took.
    pub fn phases_took(&self) -> Vec<(Phase, Duration)> {
        self.took_at(since_first_asked())
    }

    /// The present phase and for how long it has lasted; none once the member serves.
    pub fn present(&self, now: Duration) -> Option<(Phase, Duration)> {
        let phases = self.phases();
        let (phase, began) = *phases.begun.last().filter(|_| phases.ended.is_none())?;
        Some((phase, now.saturating_sub(began)))
    }

    /// For how long nothing has moved that should.
    pub fn stuck_for(&self, now: Duration) -> Duration {
        let count = self.activity.count();
        let mut phases = self.phases();
        if phases.seen != count {
            (phases.seen, phases.changed) = (count, now);
        }
        match phases.begun.last() {
            Some((phase, began)) if phases.ended.is_none() && !phase.waits_for_others() => {
                now.saturating_sub(phases.changed.max(*began))
            }
            _ => Duration::ZERO,
        }
    }

    fn enter_at(&self, phase: Phase, now: Duration) {
        self.phases().begun.push((phase, now));
    }

    fn took_at(&self, now: Duration) -> Vec<(Phase, Duration)> {
        let phases = self.phases();
        let end = phases.ended.unwrap_or(now);
        let began = |(_, began): &(Phase, Duration)| *began;
        let ends = phases.begun.iter().skip(1).map(began).chain([end]);
        let begun = phases.begun.iter().zip(ends);
        begun
            .map(|((phase, began), end)| (*phase, end.saturating_sub(*began)))
            .collect()
    }

    fn phases(&self) -> std::sync::MutexGuard<'_, Phases> {
        self.phases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn each_phase_lasts_until_the_next_one() {
        let start = Start::default();
        assert_eq!(start.present(at(1)), None);
        start.enter_at(Phase::Log, at(1));
        start.enter_at(Phase::Checkpoint, at(4));
        assert_eq!(start.present(at(9)), Some((Phase::Checkpoint, at(5))));
        let took = [(Phase::Log, at(3)), (Phase::Checkpoint, at(5))];
        assert_eq!(start.took_at(at(9)), took);
        start.end();
        assert_eq!(start.present(at(99)), None);
    }

    #[test]
    fn a_start_is_stuck_when_its_disk_does_nothing_and_not_when_it_waits_for_others() {
        let start = Start::default();
        start.enter_at(Phase::Log, at(0));
        assert_eq!(start.stuck_for(at(100)), at(100));
        start.activity.note();
        assert_eq!(start.stuck_for(at(110)), at(0));
        assert_eq!(start.stuck_for(at(240)), at(130));
        start.enter_at(Phase::Checkpoint, at(241));
        assert_eq!(start.stuck_for(at(250)), at(9));
        start.enter_at(Phase::Cluster, at(260));
        assert_eq!(start.stuck_for(at(9999)), at(0));
    }
}
