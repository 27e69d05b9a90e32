//! The `repro` subcommand: reruns one seed and prints its event trace.

use std::process::ExitCode;

use quorate_sim::cause::{Headline, text};
use quorate_sim::record::record;
use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::emit;
use crate::cli::case_source::CaseSource;
use crate::explain::explain;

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
        let source = match self.standard {
            true => CaseSource::Standard,
            false => find_one(self.scenario.as_deref())?,
        };
        Ok(reproduce(self.seed, &source, self.quiet))
    }
}

fn reproduce(seed: u64, source: &CaseSource, quiet: bool) -> ExitCode {
    if !quiet {
        emit(explain(source, seed));
        emit(quorate_sim::trace::LEGEND);
    }
    let report = source.run(seed, !quiet);
    let Some(failure) = &report.failure else {
        if quiet {
            emit(explain(source, seed));
        }
        let hash = report.hash.map(|hash| hash.to_string());
        let (events, hash) = (report.events, hash.unwrap_or_default());
        emit(format_args!(
            "PASSED: seed {seed}, {events} events, trace hash {hash}"
        ));
        return ExitCode::SUCCESS;
    };
    // Recording is slow, so rerun with recording only after the run has failed.
    let (_, record) = record(|| source.run(seed, false));
    let headline = Headline::new(failure, &record, source.repro(seed));
    let gap = if quiet { "" } else { "\n" };
    emit(format_args!("{gap}{headline}\n"));
    emit(format_args!("Property:      {}", text::rule(failure)));
    let evidence = record.simplify(&failure.message);
    if evidence != headline.evidence {
        emit(format_args!("Full evidence: {evidence}"));
    }
    emit("");
    if quiet {
        emit(explain(source, seed));
    }
    emit(format_args!(
        "FAILED: seed {seed}, after {} events",
        report.events
    ));
    emit(format_args!("To reproduce:\n{}", headline.command));
    ExitCode::from(1)
}
