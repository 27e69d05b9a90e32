//! The totals over all seeds, as text, JSON and JUnit XML.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim_search::junit::{self, Status, TestCase};
use serde_json::{Value, json};

use super::seed::{Report, count};
use crate::verdict::Verdict;

#[derive(Debug, Default)]
pub(crate) struct Summary {
    failed: usize,
    /// The number of seeds that passed with a warning.
    warned: usize,
    /// The number of seeds that passed without any fault.
    skipped: usize,
    /// The number of injected faults of each kind.
    faults: BTreeMap<&'static str, usize>,
    /// The number of seeds that exercised each verdict. Ignored verdicts are absent.
    exercised: BTreeMap<Verdict, usize>,
    /// The JUnit test case of each seed.
    cases: BTreeMap<u64, TestCase>,
    /// The faults of the scenario, if there is one.
    pub(crate) planned: FaultCoverage,
}

impl Summary {
    pub(crate) fn add(&mut self, report: &Report) {
        let (outcome, seed) = (&report.outcome, report.plan.seed);
        for injection in outcome.trace.injected() {
            *self.faults.entry(injection.fault.kind.name()).or_default() += 1;
        }
        for &(verdict, is_exercised) in &outcome.exercised {
            *self.exercised.entry(verdict).or_default() += usize::from(is_exercised);
        }
        let (status, message) = if outcome.has_failed() {
            self.failed += 1;
            (Status::Failed, report.reasons())
        } else if outcome.trace.injected().next().is_none() {
            self.skipped += 1;
            (Status::Skipped, "no fault was injected".to_owned())
        } else {
            self.warned += usize::from(!outcome.findings.is_empty());
            (Status::Passed, String::new())
        };
        let case = TestCase {
            name: format!("seed {seed}"),
            time: outcome.trace.end,
            status,
            message,
            text: report.text(),
        };
        self.cases.insert(seed, case);
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.failed > 0 || self.planned.has_failed()
    }

    pub(crate) fn has_faults(&self) -> bool {
        !self.faults.is_empty()
    }

    pub(crate) fn text(&self) -> String {
        let (seeds, failed) = (self.cases.len(), self.failed);
        let warned = match self.warned {
            0 => String::new(),
            warned => format!(" ({warned} with warnings)"),
        };
        let faults = self.faults.iter().map(|(kind, it)| format!("{it} {kind}"));
        let faults = match self.has_faults() {
            true => format!("Injected: {}.", faults.collect::<Vec<_>>().join(", ")),
            false => "No fault was injected, so no failure handling was tested.".to_owned(),
        };
        let (total, passed) = (count(seeds, "seed"), seeds - failed);
        let (coverage, mut gaps) = (self.coverage(), String::new());
        let label = match self.planned.has_failed() {
            true => "FAILED",
            false => "Not covered",
        };
        for gap in self.planned.gaps() {
            gaps += &format!("{label}: {gap}.\n");
        }
        format!("{total}: {passed} passed{warned}, {failed} failed.\n{faults}\n{gaps}{coverage}")
    }

    /// Lists the verdicts that the seeds exercised, and how to exercise the others.
    fn coverage(&self) -> String {
        let (mut tested, mut untested) = (Vec::new(), String::new());
        for (verdict, &seeds) in &self.exercised {
            let id = verdict.id();
            match seeds {
                0 => untested += &format!("\nNot tested: {id}. {}", verdict.how_to_exercise()),
                _ => tested.push(format!("{id} ({})", count(seeds, "seed"))),
            }
        }
        match tested.is_empty() {
            true => format!("Tested: no verdict.{untested}"),
            false => format!("Tested: {}.{untested}", tested.join(", ")),
        }
    }

    pub(crate) fn json(&self) -> Value {
        let exercised = self.exercised.iter().map(|(it, seeds)| (it.id(), *seeds));
        json!({"summary": {
            "seeds": self.cases.len(),
            "failed": self.failed,
            "warned": self.warned,
            "without_faults": self.skipped,
            "faults": self.faults,
            "unmet": self.planned.gaps(),
            "exercised": Value::from_iter(exercised),
        }})
    }

    /// Formats all seeds as a JUnit test suite. `error` is the reason that the search was aborted.
    pub(crate) fn junit(&self, error: Option<&str>) -> String {
        let case = |name: &str, status, message| TestCase {
            name: name.to_owned(),
            time: Duration::ZERO,
            status,
            message,
            text: String::new(),
        };
        let mut cases = Vec::from_iter(self.cases.values().cloned());
        if self.planned.has_failed() {
            cases.push(case(
                "faults",
                Status::Failed,
                self.planned.gaps().join("; "),
            ));
        }
        cases.extend(error.map(|it| case("setup", Status::Error, it.to_owned())));
        junit::format("chaos", &cases)
    }
}
