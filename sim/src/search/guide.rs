//! Guided search, as in a greybox fuzzer: replays a run up to a rare situation, and branches there
//! with new faults and new random choices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_sim_search::Corpus;

use crate::case::options::{Branch, Case, Options};
use crate::case::plan::Action;
use crate::engine::run::{SeedReport, run_observed};
use crate::engine::world::{Feedback, Sighting};
use crate::runtime::random::{Purpose, Stream};

/// The limit keeps the command that reproduces a run short.
const BRANCHES_MAX: usize = 6;
/// The share of plain seeds among the runs, in parts per million.
const PLAIN_PPM: u32 = 300_000;
/// Each plain seed is the most promising of this many.
const CANDIDATES: u64 = 8;
/// A seed's features count as twice as expensive after this many branches, so that others get a turn.
const BRANCHES_PER_SEED: u64 = 10;
/// Without this addition to the events of each run, single members would take over the corpus.
const COST_MIN: u64 = 2_000;
/// Only plain seeds run until there have been this many, because every feature is rare at first.
const FIRST_RUNS: u64 = 10;

/// The state of one guided search. With one thread, the same seeds always lead to the same runs.
#[derive(Debug, Default)]
pub struct Guide(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    corpus: Corpus<(Arc<Path>, Sighting)>,
    runs: u64,
    /// The number of branches of each seed.
    branches: BTreeMap<u64, u64>,
    /// The number of plain seeds that had each kind of fault, setting or workload.
    ingredients: BTreeMap<&'static str, u64>,
}

/// Identifies a run: a seed, and the branches that lead away from its plain run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Path {
    /// The seed.
    pub seed: u64,
    /// The branches, which [`Case::with_branches`] applies.
    pub branches: Vec<Branch>,
}

impl Path {
    /// Returns the path of the plain run of `seed`.
    pub fn plain(seed: u64) -> Self {
        Self {
            seed,
            branches: Vec::new(),
        }
    }
}

impl Guide {
    /// Chooses run `number`: a branch of an earlier run, or a new seed. `sample` returns the case of
    /// a seed.
    pub fn choose(&self, number: u64, sample: impl Fn(u64) -> Case) -> Path {
        let (state, stream) = (
            &mut *self.lock(),
            &mut Stream::new(number, Purpose::Plan, 41),
        );
        state.runs += 1;
        let is_branch = state.runs > FIRST_RUNS && !stream.chance(PLAIN_PPM);
        let picked = is_branch.then(|| state.corpus.pick(stream.next_u64()));
        let Some((parent, sighting)) = picked.flatten() else {
            // A scenario file holds a seed as a signed number.
            let first = number.wrapping_mul(CANDIDATES) & i64::MAX as u64;
            return Path::plain(state.choose_seed((first..first + CANDIDATES).map(sample)));
        };
        *state.branches.entry(parent.seed).or_default() += 1;
        // An earlier branch varies how the situation comes about.
        let back_ns = match stream.chance(300_000) {
            true => stream.between(0, sighting.at_ns) >> stream.between(1, 10),
            false => 0,
        };
        let mut path = Path::clone(parent);
        path.branches.push(Branch {
            at_ns: sighting.at_ns - back_ns,
            member: sighting.member,
            salt: stream.below(1_000),
        });
        path
    }

    /// Runs `path` and learns from it. `plain` is the case of the path's seed.
    pub fn run(&self, plain: Case, path: &Path) -> SeedReport {
        // A script's expectations allow no other faults.
        let is_scripted = plain
            .options
            .actions()
            .any(|it| matches!(it, Action::BackupScript { .. }));
        let from_ns = path.branches.last().map_or(0, |it| it.at_ns);
        let mut feedback = Some(Feedback::after(from_ns));
        let case = plain.with_branches(&path.branches);
        let keeps_length = case.options.has_backups();
        let report = run_observed(case, false, u64::MAX, &mut feedback);
        // The branches of a failed run would mostly repeat its failure.
        if let Some(feedback) = feedback
            && report.failure.is_none()
            && path.branches.len() < BRANCHES_MAX
            && !is_scripted
        {
            let (path, state) = (Arc::new(path.clone()), &mut *self.lock());
            let wear = BRANCHES_PER_SEED + state.branches.get(&path.seed).unwrap_or(&0);
            for sighting in feedback.sightings {
                let skipped = if keeps_length {
                    0
                } else {
                    feedback.events - sighting.events
                };
                state.corpus.add(
                    sighting.feature,
                    (COST_MIN + report.events - skipped) * wear / BRANCHES_PER_SEED,
                    (path.clone(), sighting),
                );
            }
        }
        report
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no run holds the lock")
    }
}

impl State {
    /// Returns the seed that has the rarest ingredients for its cost.
    fn choose_seed(&mut self, candidates: impl Iterator<Item = Case>) -> u64 {
        let rarity = |name| (1 << 40) / (1 + self.ingredients.get(name).unwrap_or(&0));
        let best = candidates.max_by_key(|Case { options, .. }| {
            ingredients(options).into_iter().map(rarity).sum::<u64>()
                / (COST_MIN + estimated_events(options))
        });
        let best = best.expect("there are candidates");
        for name in ingredients(&best.options) {
            *self.ingredients.entry(name).or_default() += 1;
        }
        best.seed
    }
}

fn ingredients(options: &Options) -> BTreeSet<&'static str> {
    let workloads = options.load.groups.iter().map(|it| it.work.name());
    options
        .actions()
        .map(|it| it.name())
        .chain(workloads)
        .collect()
}

/// Each heartbeat and each operation costs a few events per member.
fn estimated_events(options: &Options) -> u64 {
    let ticks = options.safety_ns / options.tick.as_nanos() as u64;
    // A small cluster is cheap, but tests less.
    6 * options.members.max(3) * (ticks + options.load.operations_in(options.safety_ns) / 4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::run::run_at_most;
    use crate::scenario::Scenario;
    use crate::scenario::write::write;

    fn small_case(seed: u64) -> Case {
        let text = "format = 1\nname = 'x'\nbase = 'plain'\n[time]\nsafety = '4s'\n\
            [[load]]\nkind = 'put'\n[[fault]]\ndo = 'crash'\nfrom = '2s'\nrestart_after = '1s'";
        Scenario::parse("x.toml", text).unwrap().sample(seed)
    }

    #[test]
    fn branch_repeats_its_parent_and_then_differs() {
        let parent = small_case(1);
        let mut feedback = Some(Feedback::after(0));
        let hash = run_observed(parent.clone(), false, u64::MAX, &mut feedback).hash;
        let prefix = |case: &Case, events| run_at_most(case.clone(), false, events).hash;
        assert_eq!(prefix(&parent, u64::MAX), hash, "observing changed the run");
        let Sighting {
            at_ns,
            member,
            events,
            ..
        } = feedback.unwrap().sightings.pop().unwrap();
        for salt in 0..20 {
            let child = parent.clone().with_branches(&[Branch {
                at_ns,
                member,
                salt,
            }]);
            assert_eq!(prefix(&child, events), prefix(&parent, events));
            assert_ne!(prefix(&child, events + 50), prefix(&parent, events + 50));
        }
    }

    #[test]
    fn search_reaches_more_than_its_seeds_and_each_run_can_be_reproduced() {
        let (guide, mut has_partition) = (Guide::default(), false);
        for seed in 0..60 {
            let path = guide.choose(seed, small_case);
            let report = guide.run(small_case(path.seed), &path);
            assert_eq!(report.failure, None, "{path:?}");
            has_partition |= report.counts.contains_key("partition");
            if !path.branches.is_empty() {
                let parsed = Vec::from_iter(
                    path.branches
                        .iter()
                        .map(|it| it.to_string().parse().unwrap()),
                );
                let text = write("x", "", &small_case(path.seed).with_branches(&parsed));
                let saved = Scenario::parse("x.toml", &text).unwrap().sample(path.seed);
                assert_eq!(
                    run_at_most(saved, false, u64::MAX).hash,
                    report.hash,
                    "{text}"
                );
            }
        }
        assert!(has_partition);
    }

    #[test]
    fn any_branch_can_be_written_as_a_scenario() {
        for seed in 0..300 {
            let branch = |salt| Branch {
                at_ns: seed * salt * 20_000_000,
                member: 1 + seed % 9,
                salt,
            };
            let text = write(
                "x",
                "",
                &Case::sample(seed).with_branches(&[branch(2), branch(1)]),
            );
            Scenario::parse("x.toml", &text).unwrap_or_else(|it| panic!("{it}\n{text}"));
        }
        for text in [
            "",
            "1:2",
            "1:0:3",
            "1:2:3:4",
            "a:1:1",
            "18446744073709551615:1:1",
        ] {
            assert!(text.parse::<Branch>().is_err(), "{text}");
        }
    }
}
