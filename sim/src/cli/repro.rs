//! The `repro` subcommand: reruns one seed and prints its event trace.

use std::process::ExitCode;

use quorate_sim::runtime::record::record;
use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim::search::cause::{Attribution, Headline, text};

use super::arguments::SeedArguments;
use super::case_source::CaseSource;
use super::explain::explain;
use super::output::emit_field;
use super::{CommandResult, emit};

#[derive(Debug, clap::Args)]
pub(super) struct Repro {
    #[command(flatten)]
    run: SeedArguments,
    /// Do not print the event trace.
    #[arg(long)]
    quiet: bool,
}

impl Repro {
    pub(super) fn run(&self) -> CommandResult {
        let (source, seed) = self.run.resolve()?;
        Ok(reproduce(seed, &source, self.quiet))
    }
}

pub(super) fn reproduce(seed: u64, source: &CaseSource, quiet: bool) -> ExitCode {
    source.warn(seed..=seed, true);
    if !quiet {
        emit(explain(source, seed));
        emit(quorate_sim::runtime::trace::LEGEND);
    }
    let report = source.run(seed, !quiet);
    let (name, events) = (source.describe(seed), report.events);
    let hash = report
        .hash
        .map_or("unknown".to_owned(), |hash| hash.to_string());
    let Some(failure) = &report.failure else {
        if quiet {
            emit(explain(source, seed));
        }
        if let CaseSource::Scenario(scenario) = source {
            let mut coverage = FaultCoverage::default();
            coverage.add(scenario.fault_names(seed), &report.injected);
            for gap in coverage.gaps() {
                emit_field("Not covered:", gap);
            }
        }
        emit(format_args!(
            "PASSED: {name}, {events} events, trace hash {hash}"
        ));
        return ExitCode::SUCCESS;
    };
    // The failure report needs an in-memory record of all events. Recording is slow, so the first
    // run went without it and the failing seed is now run again.
    let (_, record) = record(|| source.run(seed, false));
    let headline = Headline::new(failure, &record, source.repro(seed));
    let attribution = Attribution::find(&source.case(seed));
    let headline = attribution
        .iter()
        .fold(headline, Headline::with_attribution);
    let gap = if quiet { "" } else { "\n" };
    let report =
        super::artifacts::summary(&headline, source, text::rule(failure), attribution.as_ref());
    emit(format_args!("{gap}{report}"));
    let evidence = record.simplify(&failure.message);
    if evidence != headline.evidence {
        emit_field("Full evidence:", evidence);
    }
    emit("");
    if quiet {
        emit(explain(source, seed));
    }
    emit(format_args!(
        "FAILED: {name}, after {events} events, trace hash {hash}"
    ));
    emit(format_args!("To reproduce:\n{}", headline.command));
    ExitCode::from(1)
}
