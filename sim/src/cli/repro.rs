//! `repro`: one seed again, with its events.

use std::process::ExitCode;

use quorate_sim::cause::{Headline, text};
use quorate_sim::record::record;
use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::say;
use crate::explain::explain;
use crate::subject::Subject;

#[derive(Debug, clap::Args)]
pub(super) struct Repro {
    /// The seed to run.
    seed: u64,
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// Use the same configuration as `run --standard`.
    #[arg(long, conflicts_with = "scenario")]
    standard: bool,
    /// Do not print the event trace.
    #[arg(long)]
    quiet: bool,
}

impl Repro {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let subject = match self.standard {
            true => Subject::Standard,
            false => find_one(self.scenario.as_deref())?,
        };
        Ok(repeat(self.seed, &subject, self.quiet))
    }
}

fn repeat(seed: u64, subject: &Subject, quiet: bool) -> ExitCode {
    if !quiet {
        say(explain(subject, seed));
        say(quorate_sim::trace::LEGEND);
    }
    let report = subject.run(seed, !quiet);
    let Some(failure) = &report.failure else {
        if quiet {
            say(explain(subject, seed));
        }
        let hash = report.hash.map(|hash| hash.to_string());
        let (events, hash) = (report.events, hash.unwrap_or_default());
        say(format_args!(
            "PASSED: seed {seed}, {events} events, trace hash {hash}"
        ));
        return ExitCode::SUCCESS;
    };
    // Recording is slow, so only a failing run pays for it.
    let (_, record) = record(|| subject.run(seed, false));
    let headline = Headline::new(failure, &record, subject.repro(seed));
    let gap = if quiet { "" } else { "\n" };
    say(format_args!("{gap}{headline}\n"));
    say(format_args!("Property:      {}", text::rule(failure)));
    let evidence = record.plain(&failure.message);
    if evidence != headline.evidence {
        say(format_args!("Full evidence: {evidence}"));
    }
    say("");
    if quiet {
        say(explain(subject, seed));
    }
    say(format_args!(
        "FAILED: seed {seed}, after {} events",
        report.events
    ));
    say(format_args!("To reproduce:\n{}", headline.command));
    ExitCode::from(1)
}
