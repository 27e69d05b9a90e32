//! The `history` subcommand: exports a client history for a consistency checker. The supported
//! checkers are the simulator's own `judge` subcommand, Porcupine and Elle.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_sim::case::load::{Group, Work};
use quorate_sim::engine::run::run_at_most;
use quorate_sim::oracle::history::{self, read_lines, write_elle, write_line, write_porcupine};
use quorate_sim::runtime::record::record;

use super::CommandResult;
use super::arguments::find_one;
use super::case_source::CaseSource;

/// The size of the `Work::Register` workload, as (number of clients, number of keys). Only this
/// workload records a client history that can be exported. If a run does not include the workload,
/// it is added with this size.
const REGISTER_WORKLOAD: (u64, u64) = (3, 2);

#[derive(Debug, clap::Args)]
pub(super) struct History {
    /// A seed to simulate, or a history file to convert (one operation per line).
    #[arg(value_name = "SEED|FILE")]
    of: String,
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Lines)]
    format: Format,
    /// Output file [default: stdout].
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    /// One operation per line, the input format of `judge`.
    Lines,
    /// JSON for the Porcupine checker in `sim/porcupine`.
    Porcupine,
    /// EDN for Elle's `rw-register` checker.
    Elle,
}

impl History {
    pub(super) fn run(&self) -> CommandResult {
        let failed = |reason| format!("cannot export the history of {}: {reason}", self.of);
        let history = match self.of.parse() {
            Ok(seed) => simulate_history(seed, &find_one(self.scenario.as_deref())?),
            Err(_) => read_history(Path::new(&self.of)).map_err(failed)?,
        };
        let text = match self.format {
            Format::Lines => history.0.iter().map(|it| write_line(it) + "\n").collect(),
            Format::Elle => write_elle(&history),
            Format::Porcupine => write_porcupine(&history).map_err(|it| failed(it.to_string()))?,
        };
        let written = match &self.output {
            Some(file) => std::fs::write(file, text),
            None => std::io::stdout().write_all(text.as_bytes()),
        };
        written.map_err(|error| failed(format!("cannot write the output: {error}")))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Runs `seed` and returns the requests and responses of its `Work::Register` clients, which read
/// and write keys that no other client uses. Adds such clients if the workload has none.
fn simulate_history(seed: u64, source: &CaseSource) -> history::History {
    let mut case = source.case(seed);
    let groups = &mut case.options.load.groups;
    if !groups.iter().any(|group| group.work == Work::Register) {
        eprintln!(
            "note: this run has no `register` workload, so three register clients were added"
        );
        let (clients, keys) = REGISTER_WORKLOAD;
        groups.push(Group {
            clients,
            keys,
            ..Group::of(Work::Register)
        });
    }
    let (report, record) = record(|| run_at_most(case, false, u64::MAX));
    if let Some(failure) = report.failure {
        let evidence = record.simplify(&failure.message);
        eprintln!("warning: the run failed: {}: {evidence}", failure.anomaly());
    }
    record.registers
}

fn read_history(file: &Path) -> Result<history::History, String> {
    let file = File::open(file).map_err(|error| error.to_string())?;
    let (history, _) = read_lines(BufReader::new(file)).map_err(|error| error.to_string())?;
    Ok(history)
}
