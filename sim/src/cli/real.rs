//! `run --real`: the same scenarios on real processes. Another program does it, since nothing here may know of sockets.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use super::RunArguments;
use super::arguments::parse_duration;

/// The program that runs them, and the server that it runs if none is named.
const PROGRAM: &str = "quorate-sim-real";
const SERVER: &str = "quorate";

#[derive(Debug, clap::Args)]
pub(super) struct Real {
    /// Run one seed of each scenario against real server processes in network namespaces.
    #[arg(long, requires = "scenarios", conflicts_with_all = ["seeds", "standard", "time_limit", "fail_fast"])]
    real: bool,
    /// With --real: a server binary that accepts etcd's flags; repeat to compare several [default:
    /// quorate in the same directory as this binary].
    #[arg(long, value_name = "PATH", requires = "real")]
    binary: Vec<PathBuf>,
    /// With --real: stop the workload and faults after this time instead of the scenario's duration.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "real")]
    cut: Option<Duration>,
}

impl Real {
    pub(super) fn is_wanted(&self) -> bool {
        self.real
    }

    /// Starts the program with what it needs to know. Its exit codes are those of this one.
    pub(super) fn run(&self, runs: &RunArguments, out: &Path) -> ExitCode {
        let program = match beside(PROGRAM) {
            Ok(program) => program,
            Err(error) => return misused(&error),
        };
        let binaries = match self.binary.is_empty() {
            true => beside(SERVER).map(|server| vec![server]),
            false => Ok(self.binary.clone()),
        };
        let binaries = match binaries {
            Ok(binaries) => binaries,
            Err(error) => return misused(&error),
        };
        let mut command = Command::new(&program);
        command.arg("run").args(["--jobs", &runs.jobs.to_string()]);
        command.arg("--out").arg(out);
        for binary in &binaries {
            command.arg("--binary").arg(binary);
        }
        if let Some(seed) = runs.seed {
            command.args(["--seed", &seed.to_string()]);
        }
        if let Some(cut) = self.cut {
            command.args(["--cut", &cut.as_secs().to_string()]);
        }
        if runs.json {
            command.arg("--json");
        }
        command.arg("--").args(&runs.scenarios);
        match command.status() {
            Ok(status) => ExitCode::from(status.code().map_or(2, |code| code as u8)),
            Err(error) => misused(&format!("cannot run {}: {error}", program.display())),
        }
    }
}

/// A program that lies beside this one.
fn beside(name: &str) -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let program = own.with_file_name(name);
    if program.is_file() {
        return Ok(program);
    }
    let folder = own.parent().unwrap_or(Path::new("."));
    let release = match folder.ends_with("release") {
        true => " --release",
        false => "",
    };
    Err(format!(
        "cannot find {name} in {}; build it with: cargo build{release} --bin {SERVER} --bin {PROGRAM}",
        folder.display()
    ))
}

fn misused(error: &str) -> ExitCode {
    eprintln!("{error}");
    ExitCode::from(2)
}
