//! `page`: a run on one page.

use std::path::PathBuf;
use std::process::ExitCode;

use quorate_sim::page::{self, Findings};
use quorate_sim::record::record;
use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::say;
use crate::explain::explain;
use crate::subject::Subject;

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
        let (seed, subject) = (self.seed, self.subject()?);
        let usual = || PathBuf::from(format!("{}-{seed}.html", subject.name()));
        let file = self.output.clone().unwrap_or_else(usual);
        let (report, record) = record(|| subject.run(seed, false));
        let written = page::write(
            &file,
            &page::Page {
                title: &subject.describe(seed),
                command: &subject.repro(seed),
                schedule: &explain(&subject, seed),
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
        say(format_args!(
            "seed {seed} {verdict}; wrote the HTML report to {}",
            file.display()
        ));
        Ok(ExitCode::SUCCESS)
    }

    fn subject(&self) -> Result<Subject, ScenarioError> {
        match self.standard {
            true => Ok(Subject::Standard),
            false => find_one(self.scenario.as_deref()),
        }
    }
}
