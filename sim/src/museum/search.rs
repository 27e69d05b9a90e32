//! Looking for one bug, or for many at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use quorate_core::museum::{Bug, BugInfo, inject};

use crate::options::{Case, Options};
use crate::run::{SeedReport, run_at_most};
use crate::scenario::{self, Scenario, ScenarioError};

/// How far the seeds are apart with which the trails of a hunt begin.
pub const SEARCH_SEED_STRIDE: u64 = 1_000_000;

/// Bugs that random runs reach seldom, each with the scenario that leads there.
const SCENARIOS: &[(Bug, &str)] = &[
    (Bug::SingleVoterCommitsUnsynced, "single-member-power-loss"),
    (Bug::ReadContextUsedAgain, "reads-over-long-ways"),
    (Bug::ReadBeforeFirstCommit, "reads-under-new-leaders"),
    (Bug::VoteByLengthFirst, "long-log-of-an-old-leader"),
    (Bug::ChangeBeforeCommit, "replaced-under-everything"),
    (Bug::NewVoterNotCounted, "even-members"),
    (Bug::SnapshotWithLiveMembers, "learner-by-snapshot"),
    (Bug::FailedSyncRepeated, "failed-sync"),
    (Bug::ImageOverwritten, "crash-during-checkpoint"),
    (Bug::SnapshotsShareFile, "snapshot-to-a-slow-disk"),
    (Bug::CheckpointDuringInstall, "snapshot-to-a-slow-disk"),
    (Bug::LogBeforeImage, "power-loss-after-install"),
    (Bug::RevisionFromRows, "crash-during-compaction"),
    (Bug::LeasedKeysUnordered, "clocks-and-leases"),
    (Bug::ProgressBeforeEvents, "watch-progress"),
    (Bug::WatchBeginsAgain, "watch-across-a-snapshot"),
    (Bug::SlowWatchSkips, "watch-starved"),
    (Bug::DeletionAtBoundaryCompacted, "compaction-at-a-deletion"),
    (Bug::LoneDeletionUnindexed, "restart-after-a-compaction"),
    (Bug::FutureWatchLowered, "watch-across-a-snapshot"),
    (Bug::WatchUnindexed, "watch-across-a-snapshot"),
    (Bug::RevocationPassedOn, "late-renewals"),
    (Bug::EndedLeaseRenewed, "late-renewals"),
    (Bug::LockUnconfirmed, "lock-across-leaders"),
    (Bug::PermissionsUnmerged, "auth-across-leaders"),
];

/// A bug, and the runs in which it is looked for.
#[derive(Debug)]
pub struct BugTarget {
    /// The bug.
    pub exhibit: &'static BugInfo,
    /// A scenario, or random runs.
    pub scenario: Option<Scenario>,
}

/// How long is looked for each bug.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// How often the hunt begins anew, at other seeds.
    pub trails: u64,
    /// Seeds after which a trail is given up.
    pub seeds_max: u64,
    /// Trails that are followed at the same time.
    pub jobs: usize,
}

/// Where one trail has led.
#[derive(Debug)]
pub struct SearchResult {
    /// The place of its hunt.
    pub hunt: usize,
    /// What was caught; `None` if no run failed.
    pub catch: Option<Detection>,
    /// How long it took.
    pub took: Duration,
}

/// A run that fails because of the bug.
#[derive(Clone, Debug)]
pub struct Detection {
    /// Its seed.
    pub seed: u64,
    /// How many seeds were needed, itself included.
    pub seeds: u64,
    /// The property that does not hold.
    pub property: String,
    /// Events until then.
    pub events: u64,
    /// Whether the seed holds without the bug, as it must.
    pub holds_without: bool,
}

impl BugTarget {
    /// The hunt for a bug. Scenarios lie in `scenarios/`, from where the simulator is run.
    pub fn new(bug_info: &'static BugInfo) -> Result<Self, ScenarioError> {
        let found = SCENARIOS.iter().find(|(bug, _)| *bug == bug_info.bug);
        let scenario = found.map(|(_, name)| scenario::find(name)).transpose()?;
        Ok(Self {
            exhibit: bug_info,
            scenario: scenario.and_then(|mut found| found.pop()),
        })
    }

    /// The name of what is run.
    pub fn scenario_name(&self) -> &str {
        self.scenario.as_ref().map_or("random", |it| &it.name)
    }

    /// The run of a seed.
    pub fn case(&self, seed: u64) -> Case {
        match &self.scenario {
            Some(scenario) => scenario.case(seed),
            None => Case::new(seed, Options::sample(seed)),
        }
    }

    pub(super) fn run(&self, seed: u64) -> SeedReport {
        run_at_most(self.case(seed), false, u64::MAX)
    }

    /// The first run that fails from this seed on.
    pub fn find_failure(&self, from: u64, seeds_max: u64) -> Option<Detection> {
        inject(Some(self.exhibit.bug));
        let reports = (from..from + seeds_max).map(|seed| self.run(seed));
        let failed = reports.into_iter().find(|report| report.failure.is_some());
        inject(None);
        let failed = failed?;
        Some(Detection {
            seed: failed.seed,
            seeds: failed.seed - from + 1,
            property: failed.failure?.checker,
            events: failed.events,
            holds_without: self.run(failed.seed).failure.is_none(),
        })
    }
}

impl Search {
    /// Follows all trails of all hunts. `take` hears of each as it ends.
    pub fn run(&self, targets: &[BugTarget], mut on_result: impl FnMut(SearchResult)) {
        let run_search = |number: usize| {
            let (attempt, target) = (number / targets.len(), number % targets.len());
            let start = Instant::now();
            let from = (attempt as u64 + 1) * SEARCH_SEED_STRIDE;
            let detection = targets[target].find_failure(from, self.seeds_max);
            let elapsed = start.elapsed();
            SearchResult {
                hunt: target,
                catch: detection,
                took: elapsed,
            }
        };
        let all = targets.len() * self.trails as usize;
        parallel_for_each(self.jobs, all, run_search, |_, attempt| on_result(attempt));
    }
}

/// Does something with each number below `end`, on several threads. `take` hears what came of each as soon as it is there.
pub fn parallel_for_each<T: Send>(
    jobs: usize,
    end: usize,
    work: impl Fn(usize) -> T + Sync,
    mut on_result: impl FnMut(usize, T),
) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let (sender, receiver) = channel();
        for _ in 0..jobs {
            let (sender, next, work) = (sender.clone(), &next, &work);
            scope.spawn(move || {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= end {
                        break;
                    }
                    let _ = sender.send((number, work(number)));
                }
            });
        }
        drop(sender);
        receiver
            .iter()
            .for_each(|(number, it)| on_result(number, it));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn injected_bug_is_found_and_its_seed_passes_without_it() {
        let bug_info = quorate_core::museum::find("B09").expect("it is there");
        let targets = [BugTarget::new(bug_info).expect("no scenario is needed")];
        let search = Search {
            trails: 2,
            seeds_max: 50,
            jobs: 2,
        };
        let mut detections = Vec::new();
        search.run(&targets, |result| detections.extend(result.catch));
        assert_eq!(detections.len(), 2, "{detections:?}");
        assert!(detections.iter().all(|detection| detection.holds_without));
    }
}
