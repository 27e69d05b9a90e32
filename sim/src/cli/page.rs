//! The `page` subcommand: reruns one seed and writes its HTML report.

use std::path::PathBuf;
use std::process::ExitCode;

use quorate_sim::page::{self, Findings};
use quorate_sim::record::record;
use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::emit;
use crate::cli::case_source::CaseSource;
use crate::explain::explain;

#[derive(Debug, clap::Args)]
pub(super) struct Page {
    /// The seed to run.
    seed: u64,
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// Use the same configuration as `run --standard`.
    #[arg(long, conflicts_with = "scenario")]
    standard: bool,
    /// Output file [default: <scenario>-<seed>.html in the current directory].
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Page {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let (seed, source) = (self.seed, self.source()?);
        let default_path = || PathBuf::from(format!("{}-{seed}.html", source.name()));
        let file = self.output.clone().unwrap_or_else(default_path);
        let (report, record) = record(|| source.run(seed, false));
        let written = page::write(
            &file,
            &page::HtmlReport {
                title: &source.describe(seed),
                command: &source.repro(seed),
                schedule: &explain(&source, seed),
                record: &record,
                failure: report.failure.as_ref(),
                findings: Findings::default(),
            },
        );
        if let Err(error) = written {
            eprintln!("cannot write {}: {error}", file.display());
            return Ok(ExitCode::from(2));
        }
        let verdict = match &report.failure {
            Some(failure) => format!("failed: {} ({})", failure.anomaly(), failure.checker),
            None => "passed".to_owned(),
        };
        emit(format_args!(
            "seed {seed} {verdict}; wrote the HTML report to {}",
            file.display()
        ));
        Ok(ExitCode::SUCCESS)
    }

    fn source(&self) -> Result<CaseSource, ScenarioError> {
        match self.standard {
            true => Ok(CaseSource::Standard),
            false => find_one(self.scenario.as_deref()),
        }
    }
}
