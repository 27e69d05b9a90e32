//! `run --real`: runs scenarios against real server processes. The work is delegated to a separate
//! binary, because this crate must not use sockets.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use super::arguments::parse_duration;
use super::help::MAINTAINERS;
use super::{CommandResult, RunArguments};

/// `RUNNER` is the binary that runs scenarios against real servers. `SERVER` is the server binary
/// that the runner tests by default.
const RUNNER: &str = "quorate-sim-real";
const SERVER: &str = "quorate";

#[derive(Debug, clap::Args)]
pub(super) struct Real {
    /// Run one seed of each scenario, or random seeds [default: 0..5], against real server
    /// processes in network namespaces.
    #[arg(long, conflicts_with_all = ["suite", "trace", "standard", "time_limit", "fail_fast"])]
    real: bool,
    /// With --real: a server binary that accepts etcd's flags; repeat to compare several [default:
    /// quorate in the same directory as this binary].
    #[arg(long, value_name = "PATH", requires = "real")]
    binary: Vec<PathBuf>,
    /// With --real: stop the workload and faults after this time instead of the scenario's
    /// duration.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "real", help_heading = MAINTAINERS)]
    cut: Option<Duration>,
    /// With --real: start the members on this older Quorate binary, and do a rolling upgrade and a
    /// rollback during the faults.
    #[arg(long, value_name = "PATH", requires = "real", help_heading = MAINTAINERS)]
    upgrade_from: Option<PathBuf>,
    /// With --real: send the [[traffic]] through this build of e2e/bench/go-client, and not through
    /// a model of etcd's Go client.
    #[arg(long, value_name = "PATH", requires = "real", help_heading = MAINTAINERS)]
    go_client: Option<PathBuf>,
}

impl Real {
    pub(super) fn is_enabled(&self) -> bool {
        self.real
    }

    /// Runs `quorate-sim-real` with the relevant arguments and returns its exit code.
    pub(super) fn run(&self, runs: &RunArguments, out: &Path) -> CommandResult {
        let runner = sibling_binary(RUNNER, RUNNER)?;
        let binaries = match self.binary.is_empty() {
            true => vec![sibling_binary(SERVER, RUNNER)?],
            false => self.binary.clone(),
        };
        let mut command = Command::new(&runner);
        command.arg("run").args(["--jobs", &runs.jobs.to_string()]);
        command.arg("--out").arg(out);
        for binary in &binaries {
            command.arg("--binary").arg(binary);
        }
        if let Some(seed) = runs.seed {
            command.args(["--seed", &seed.to_string()]);
        }
        if let Some(seeds) = &runs.seeds {
            command.args(["--seeds", &format!("{}..{}", seeds.start, seeds.end)]);
        }
        if let Some(old_binary) = &self.upgrade_from {
            command.arg("--upgrade-from").arg(old_binary);
        }
        if let Some(go_client) = &self.go_client {
            command.arg("--go-client").arg(go_client);
        }
        if let Some(cut) = self.cut {
            command.args(["--cut", &cut.as_secs().to_string()]);
        }
        if runs.json {
            command.arg("--json");
        }
        command.arg("--").args(&runs.scenarios);
        let failed = |error| format!("cannot run {}: {error}", runner.display());
        let status = command.status().map_err(failed)?;
        Ok(ExitCode::from(status.code().map_or(2, |code| code as u8)))
    }
}

/// Returns the path of the binary `name` in the same directory as the current binary. If it is
/// missing, the error explains how to build the server and `runner`.
pub(super) fn sibling_binary(name: &str, runner: &str) -> Result<PathBuf, String> {
    let current = std::env::current_exe().map_err(|error| error.to_string())?;
    let binary = current.with_file_name(name);
    if binary.is_file() {
        return Ok(binary);
    }
    let directory = current.parent().unwrap_or(Path::new("."));
    let release = match directory.ends_with("release") {
        true => " --release",
        false => "",
    };
    Err(format!(
        "cannot find {name} in {}; build it with: cargo build{release} --bin {SERVER} --bin {runner}",
        directory.display()
    ))
}
