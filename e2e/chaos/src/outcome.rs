//! The result of one run, and the rules that decide whether it failed.

use std::time::Duration;

use clap::ValueEnum as _;

use crate::command::Exit;
use crate::trace::Trace;
use crate::verdict::{self, Finding, Severity, Verdict};

/// The user's adjustments to the verdicts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    /// The verdicts whose warnings are errors. `None` stands for all verdicts.
    pub(crate) deny: Vec<Option<Verdict>>,
    pub(crate) allow: Vec<Verdict>,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) exit: Exit,
    /// The end of the command's stdout and stderr.
    pub(crate) output: String,
    pub(crate) trace: Trace,
    /// The findings, errors first.
    pub(crate) findings: Vec<Finding>,
    /// Each verdict that the policy does not ignore, and whether the run exercised it.
    pub(crate) exercised: Vec<(Verdict, bool)>,
    pub(crate) restarts: usize,
    /// Whether the readiness probe succeeded, or there was none.
    pub(crate) was_ready: bool,
    /// The time that the cluster took to become ready.
    pub(crate) startup: Duration,
}

/// The main reason that a run failed. Shrinking looks for runs with the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Verdict(Verdict),
    Exit(Exit),
}

impl Policy {
    pub(crate) fn exercised(&self, trace: &Trace, findings: &[Finding]) -> Vec<(Verdict, bool)> {
        let verdicts = Verdict::value_variants()
            .iter()
            .filter(|it| !self.allow.contains(it));
        let is_found = |verdict| findings.iter().any(|it| it.verdict == verdict);
        verdicts
            .map(|it| (*it, is_found(*it) || verdict::is_exercised(trace, *it)))
            .collect()
    }

    pub(crate) fn judge(&self, trace: &Trace) -> Vec<Finding> {
        let mut findings = verdict::judge(trace);
        findings.retain(|finding| !self.allow.contains(&finding.verdict));
        for finding in &mut findings {
            if self.deny.contains(&None) || self.deny.contains(&Some(finding.verdict)) {
                finding.severity = Severity::Error;
            }
        }
        findings.sort_by_key(|finding| finding.severity);
        findings
    }
}

impl Outcome {
    /// Returns every reason that the run failed, the most informative first.
    pub(crate) fn failures(&self) -> impl Iterator<Item = Failure> {
        let errors = self
            .findings
            .iter()
            .filter(|it| it.severity == Severity::Error);
        let exit = (!self.exit.is_success()).then_some(Failure::Exit(self.exit));
        errors.map(|it| Failure::Verdict(it.verdict)).chain(exit)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failures().next().is_some()
    }
}
