//! The `page` subcommand: reruns one seed and writes its HTML report.

use std::path::PathBuf;
use std::process::ExitCode;

use quorate_sim::report::page::{self, Findings};
use quorate_sim::runtime::record::record;

use super::arguments::SeedArguments;
use super::explain::explain;
use super::{CommandResult, emit};

#[derive(Debug, clap::Args)]
pub(super) struct Page {
    #[command(flatten)]
    run: SeedArguments,
    /// Output file [default: <scenario>-<seed>.html in the current directory].
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Page {
    pub(super) fn run(&self) -> CommandResult {
        let (source, seed) = self.run.resolve()?;
        let default_path = || PathBuf::from(format!("{}-{seed}.html", source.name()));
        let file = self.output.clone().unwrap_or_else(default_path);
        let (report, record) = record(|| source.run(seed, false));
        let failure = report.failure.as_ref();
        let html = page::HtmlReport {
            title: &source.describe(seed),
            command: &failure.map_or_else(|| source.repro(seed), |it| source.repro_of(seed, it)),
            schedule: &explain(&source, seed),
            record: &record,
            failure,
            findings: Findings::default(),
        };
        let path = file.display();
        page::write(&file, &html).map_err(|error| format!("cannot write {path}: {error}"))?;
        let verdict = match &report.failure {
            Some(failure) => format!("failed: {} ({})", failure.anomaly(), failure.checker),
            None => "passed".to_owned(),
        };
        emit(format_args!(
            "{} {verdict}; wrote the HTML report to {path}",
            html.title
        ));
        Ok(ExitCode::SUCCESS)
    }
}
