//! The `judge` subcommand: checks a client history from a file for linearizability. No cluster is
//! simulated.
//!
//! The exit code is 0 if the history is linearizable, 1 if it is not, and 2 if the file is invalid
//! or the search limit is reached.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use quorate_sim::oracle::history::{HistoryError, read_lines};

use super::CommandResult;

#[derive(Debug, clap::Args)]
pub(super) struct Judge {
    /// History file with one operation per line, as `history` writes it, or - for stdin.
    file: PathBuf,
}

impl Judge {
    pub(super) fn run(&self) -> CommandResult {
        let failed = |reason| format!("{}: {reason}", self.file.display());
        Ok(check_file(&self.file).map_err(failed)?)
    }
}

/// Checks the history in `file` and prints the verdict. The path `-` means stdin.
fn check_file(file: &Path) -> Result<ExitCode, String> {
    let input: Box<dyn Read> = match file == Path::new("-") {
        true => Box::new(std::io::stdin()),
        false => Box::new(File::open(file).map_err(|error| error.to_string())?),
    };
    let (history, lines) = read_lines(BufReader::new(input)).map_err(|error| error.to_string())?;
    if history.0.is_empty() {
        return Err("the history is empty".to_owned());
    }
    let start = Instant::now();
    match history.check() {
        Ok(stats) => {
            let (operations, elapsed) = (history.0.len(), start.elapsed());
            println!(
                "linearizable: {operations} operations ({} completed writes, {} completed reads, \
                 {} writes with unknown outcome, of which {} were observed) in {} independent key \
                 groups, checked in {elapsed:.1?}",
                stats.writes, stats.reads, stats.unknown, stats.unknown_seen, stats.groups
            );
            Ok(ExitCode::SUCCESS)
        }
        Err(HistoryError::Violation {
            operation,
            other,
            reason,
        }) => {
            let other = other.map(|other| format!(" (conflicts with line {})", lines[other]));
            let (line, other) = (lines[operation], other.unwrap_or_default());
            println!("NOT linearizable: line {line}{other}: {reason}");
            Ok(ExitCode::from(1))
        }
        Err(HistoryError::Malformed { operation, reason }) => {
            Err(format!("line {}: {reason}", lines[operation]))
        }
        Err(HistoryError::GaveUp { operation }) => Err(format!(
            "result unknown: the search limit was reached at line {}",
            lines[operation]
        )),
    }
}
