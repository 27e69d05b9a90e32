//! Checks a client history from a file for linearizability (`quorate-sim judge`). No cluster is
//! simulated.
//!
//! The exit code is 0 if the history is linearizable, 1 if it is not, and 2 if the file is invalid
//! or the search limit is reached.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use quorate_sim::history::{CheckStats, HistoryError, read_lines};

/// Checks the history in `file` and prints the verdict. The path `-` means stdin.
pub(crate) fn check_history(file: &Path) -> ExitCode {
    let input: Box<dyn BufRead> = if file == Path::new("-") {
        Box::new(BufReader::new(std::io::stdin()))
    } else {
        match File::open(file) {
            Ok(file) => Box::new(BufReader::new(file)),
            Err(error) => return fail(file, &error.to_string()),
        }
    };
    let (history, lines) = match read_lines(input) {
        Ok(read) => read,
        Err(error) => return fail(file, &error.to_string()),
    };
    if history.0.is_empty() {
        return fail(file, "the history is empty");
    }
    let start = Instant::now();
    let line = |operation: usize| lines[operation];
    match history.check() {
        Ok(compared) => {
            let CheckStats {
                writes,
                reads,
                unknown,
                unknown_seen,
                groups,
                ..
            } = compared;
            println!(
                "linearizable: {} operations ({writes} completed writes, {reads} completed reads, {unknown} writes with \
                 unknown outcome, of which {unknown_seen} were observed) in {groups} independent key groups, checked in {:.1?}",
                history.0.len(),
                start.elapsed()
            );
            ExitCode::SUCCESS
        }
        Err(HistoryError::Violation {
            operation,
            other,
            reason,
        }) => {
            let other = other.map(|other| format!(" (conflicts with line {})", line(other)));
            println!(
                "NOT linearizable: line {}{}: {reason}",
                line(operation),
                other.unwrap_or_default()
            );
            ExitCode::from(1)
        }
        Err(HistoryError::Malformed { operation, reason }) => {
            fail(file, &format!("line {}: {reason}", line(operation)))
        }
        Err(HistoryError::GaveUp { operation }) => {
            let line = line(operation);
            fail(
                file,
                &format!("result unknown: the search limit was reached at line {line}"),
            )
        }
    }
}

fn fail(file: &Path, reason: &str) -> ExitCode {
    eprintln!("{}: {reason}", file.display());
    ExitCode::from(2)
}
