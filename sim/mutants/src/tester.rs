//! Tests mutants (small injected code changes) in parallel. To test a mutant, enables it and
//! repeats the simulator runs that it affects. The test of a mutant ends when one of those runs
//! fails.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use crate::baseline::Baseline;
use crate::find::Mutant;
use crate::results::Outcome;
use crate::simulator::{ProcessExit, Simulator};

/// Tests mutants, which are small deliberate changes to the source code. For each mutant, the
/// tester enables the mutant and repeats the simulator runs that it would affect. `baseline` lists
/// those runs.
#[derive(Debug)]
pub(crate) struct MutantTester<'a> {
    pub(crate) simulator: &'a Simulator,
    pub(crate) baseline: &'a Baseline,
    /// The maximum number of simulated events to spend on one mutant, over all its runs.
    pub(crate) events_max: u64,
    pub(crate) jobs: usize,
}

impl MutantTester<'_> {
    /// Tests all `mutants` and calls `on_result` as each one finishes.
    pub(crate) fn run(
        &self,
        mutants: &[&Mutant],
        mut on_result: impl FnMut(&Mutant, Outcome) -> Result<(), String>,
    ) -> Result<(), String> {
        let next = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let (sender, receiver) = channel();
            for _ in 0..self.jobs {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                        if sender.send((mutant, self.test(mutant))).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            receiver
                .iter()
                .try_for_each(|(mutant, outcome)| on_result(mutant, outcome?))
        })
    }

    fn test(&self, mutant: &Mutant) -> Result<Outcome, String> {
        let number = mutant.number;
        let (runs, affected) = self.baseline.affected_runs(number, self.events_max);
        if affected == 0 {
            return Ok(match self.baseline.is_reached(number) {
                true => Outcome::Unchanged,
                false => Outcome::Unreached,
            });
        }
        let mut passed = 0;
        let mut killed = None;
        let exit = self.simulator.run(Some(number), &runs, |line| {
            let text = |name: &str| line[name].as_str().map(str::to_owned);
            if let Some(all) = line["all_broken"].as_array() {
                let all = all.iter().filter_map(|it| it.as_str().map(str::to_owned));
                if let Some(Outcome::Killed { all: broken, .. }) = &mut killed {
                    *broken = all.collect();
                }
            } else if let Some((by, run)) = text("broken").zip(text("run")) {
                let all = vec![by.clone()];
                killed = Some(Outcome::Killed { by, all, run });
            } else {
                passed += 1;
            }
        })?;
        if let Some(killed) = killed {
            return Ok(killed);
        }
        let by = match exit {
            ProcessExit::Done => {
                return Ok(Outcome::Unnoticed {
                    runs: passed,
                    changed: affected,
                });
            }
            ProcessExit::Aborted => "abort",
            ProcessExit::TimedOut => "no end",
            ProcessExit::OutOfMemory => "no end of memory",
        };
        Ok(Outcome::Killed {
            by: by.to_owned(),
            all: vec![by.to_owned()],
            run: runs.get(passed).copied().unwrap_or_default().to_owned(),
        })
    }
}
