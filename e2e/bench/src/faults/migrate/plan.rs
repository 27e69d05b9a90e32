//! Executes a migration plan under load, and then rolls the migration back. The plan is the list of
//! commands that `quoratectl check migration` prints.
//!
//! Commands run exactly as printed, except that binary names are resolved to paths. The rollback
//! steps come from the plan printed before the migration, as they would for an operator.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;

use super::Options;
use crate::faults::step_runner::{Placement, StepRunner};
use quorate_sim_real::server::Server;
use quorate_testkit::retry::until;

/// The fields of `quoratectl check migration -w json` that this test uses. `there` holds the steps
/// that migrate to Quorate, and `back` holds the steps that roll back to etcd.
#[derive(Debug, Deserialize)]
struct Report {
    ready: bool,
    there: Vec<Step>,
    back: Vec<Step>,
}

#[derive(Clone, Debug, Deserialize)]
struct Step {
    member: String,
    #[serde(rename = "do")]
    act: Action,
    command: Vec<String>,
    shows: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Run,
    Await,
    Stop,
    Start,
}

/// Runs the commands that `quoratectl check migration` printed. `binaries` maps the binary names in
/// those commands to paths.
struct CommandRunner {
    binaries: Vec<(String, PathBuf)>,
    /// The working directory of the commands, which holds any files that they create.
    directory: tempfile::TempDir,
}

/// Parses a `NAME=PATH` argument.
pub(super) fn parse_binary_arg(text: &str) -> Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    Ok((name.to_owned(), PathBuf::from(path)))
}

/// Migrates an etcd cluster to Quorate and rolls it back. Returns `true` if there was no violation.
pub(super) async fn follow(options: &Options, quoratectl: &Path) -> Result<bool, String> {
    let mut known = options.program.clone();
    known.push(("quorate".to_owned(), options.server.clone()));
    known.push(("quoratectl".to_owned(), quoratectl.to_owned()));
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let commands = CommandRunner {
        binaries: known,
        directory,
    };
    let etcd = Server::new(&options.etcd, &options.load.extra)?;
    let mut runner =
        StepRunner::start(&options.load, &etcd, options.members, Placement::Loopback).await?;
    let report = commands.plan(&runner).await?;
    if !report.ready || report.there.is_empty() {
        return Err(format!(
            "the migration plan is blocked or empty: {report:?}"
        ));
    }
    execute(&mut runner, &commands, "migrate", &report.there).await?;
    let moved = commands.plan(&runner).await?;
    if !moved.ready || !moved.there.is_empty() {
        return Err(format!(
            "the migration is incomplete after following the plan: {moved:?}"
        ));
    }
    execute(&mut runner, &commands, "roll back", &report.back).await?;
    runner.finish().await
}

/// Executes the steps of a migration plan, and reports each step as one row of the results. The
/// exception is a restart, whose three steps share one row: stopping the member, starting it, and
/// running the plan's next command.
async fn execute(
    runner: &mut StepRunner,
    commands: &CommandRunner,
    direction: &str,
    steps: &[Step],
) -> Result<(), String> {
    for steps in steps.chunk_by(|step, _| matches!(step.act, Action::Stop | Action::Start)) {
        let title = match steps {
            [_, start, ..] => {
                let binary = Path::new(&start.command[0]).file_name().unwrap_or_default();
                format!("{direction}: {} runs {}", start.member, binary.display())
            }
            [step, ..] => format!("{direction}: {}", step.label()),
            [] => unreachable!("chunks are never empty"),
        };
        runner
            .step(&title, async |runner| {
                for step in steps {
                    commands.execute(runner, step).await?;
                }
                Ok(())
            })
            .await?;
    }
    Ok(())
}

impl Step {
    /// Returns a label for the results: the step's `quoratectl` subcommand and its arguments,
    /// without the leading flags and endpoints.
    fn label(&self) -> String {
        let arguments = self.command.iter().skip(1);
        let arguments =
            arguments.skip_while(|argument| argument.starts_with("--") || argument.contains("://"));
        arguments.cloned().collect::<Vec<_>>().join(" ")
    }
}

impl CommandRunner {
    async fn plan(&self, runner: &StepRunner) -> Result<Report, String> {
        let endpoints = runner.cluster.client_urls().join(",");
        let command = format!("quoratectl --endpoints {endpoints} check migration -w json");
        let command = command.split(' ').map(str::to_owned);
        // Ignore the exit status. A nonzero status only signals that the migration is blocked, and
        // the JSON output reports that in more detail.
        let output = self.run(command.collect()).await?;
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{error}: {output:?}"))
    }

    async fn execute(&self, runner: &mut StepRunner, step: &Step) -> Result<(), String> {
        match step.act {
            Action::Stop => runner.cluster.stop_member(&step.member).await,
            Action::Start => {
                let (binary, arguments) = split(&step.command)?;
                let member = runner.cluster.member_mut(&step.member);
                member.binary = self.resolve(binary);
                member.try_launch_with(arguments)?;
                runner.cluster.start_member(&step.member).await
            }
            Action::Run => self.run_and_check(step).await,
            Action::Await => until(&step.label(), async || self.run_and_check(step).await).await,
        }
    }

    /// Runs a step's command, which must succeed. If `step.shows` is set, the command's output must
    /// contain that text at least once for each URL in the command's arguments.
    async fn run_and_check(&self, step: &Step) -> Result<(), String> {
        let output = self.run(step.command.clone()).await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let endpoints = step
            .command
            .iter()
            .map(|argument| argument.matches("://").count());
        let has_expected_output = step
            .shows
            .as_ref()
            .is_none_or(|expected| text.matches(expected).count() >= endpoints.sum());
        if output.status.success() && has_expected_output {
            return Ok(());
        }
        Err(format!("{}: {output:?}", step.command.join(" ")))
    }

    async fn run(&self, command: Vec<String>) -> Result<Output, String> {
        let (binary, arguments) = split(&command)?;
        let mut process = Command::new(self.resolve(binary));
        process.args(arguments).current_dir(self.directory.path());
        // Wait for the command on a blocking thread, so that the workload clients on this
        // single-threaded runtime keep running.
        let output = tokio::task::spawn_blocking(move || process.output()).await;
        let output = output.map_err(|error| error.to_string())?;
        output.map_err(|error| format!("{binary}: {error}"))
    }

    /// Resolves a binary name in a migration command to an absolute path. An unknown name is
    /// treated as a path.
    fn resolve(&self, name: &str) -> PathBuf {
        let mut known = self.binaries.iter();
        let found = known.find(|(known, _)| known == name);
        let path = found.map_or_else(|| PathBuf::from(name), |(_, path)| path.clone());
        std::path::absolute(&path).unwrap_or(path)
    }
}

/// Splits a command into its binary and its arguments.
fn split(command: &[String]) -> Result<(&String, &[String]), &'static str> {
    let split = command.split_first();
    split.ok_or("a step of the plan has no command")
}
