//! Follows the plan of `quoratectl check migration` to the letter, there and back, under load.
//!
//! Commands run as they are printed; only the programs that they name are looked up. The plan is asked for once, as an
//! operator would, so that the way back is the one that was promised before the move.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;

use super::Options;
use crate::fleet::step_runner::StepRunner;
use quorate_sim_real::retry::until;
use quorate_sim_real::server::Server;

/// What `check migration -w json` prints, as far as it is needed here.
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

/// Where programs are that a plan names.
struct CommandRunner {
    binaries: Vec<(String, PathBuf)>,
    /// Where commands run, and leave their files.
    directory: tempfile::TempDir,
}

/// Reads `NAME=PATH`.
pub(super) fn parse_binary_arg(text: &str) -> Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    Ok((name.to_owned(), PathBuf::from(path)))
}

/// Moves an etcd cluster there and back; `true` if everything holds.
pub(super) async fn follow(options: &Options, quoratectl: &Path) -> Result<bool, String> {
    let mut known = options.program.clone();
    known.push(("quorate".to_owned(), options.server.clone()));
    known.push(("quoratectl".to_owned(), quoratectl.to_owned()));
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let commands = CommandRunner {
        binaries: known,
        directory,
    };
    let etcd = Server::new(&options.etcd, &options.extra)?;
    let mut runner = StepRunner::start(&options.load, &etcd, options.members, None).await?;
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

/// What belongs to the exchange of one member is one step of the trial.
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
            [] => unreachable!("chunks hold something"),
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
    /// What is asked of `quoratectl`, without addresses.
    fn label(&self) -> String {
        let arguments = self.command.iter().skip(1);
        let arguments =
            arguments.skip_while(|argument| argument.starts_with("--") || argument.contains("://"));
        arguments.cloned().collect::<Vec<_>>().join(" ")
    }
}

impl CommandRunner {
    async fn plan(&self, runner: &StepRunner) -> Result<Report, String> {
        let endpoints = runner.fleet.urls().join(",");
        let command = [
            "quoratectl",
            "--endpoints",
            &endpoints,
            "check",
            "migration",
        ];
        let command = command.into_iter().chain(["-w", "json"]).map(str::to_owned);
        // Its exit status says whether something is in the way; the output says what.
        let output = self.run(command.collect()).await?;
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{error}: {output:?}"))
    }

    async fn execute(&self, runner: &mut StepRunner, step: &Step) -> Result<(), String> {
        match step.act {
            Action::Stop => runner.fleet.stop(&step.member).await,
            Action::Start => {
                let (binary, arguments) = step
                    .command
                    .split_first()
                    .ok_or("a step of the plan has no command")?;
                let server = Server::new(&self.resolve(binary), &[])?;
                runner
                    .fleet
                    .replace_binary(&step.member, &server, arguments.to_vec());
                runner.fleet.start(&step.member).await
            }
            Action::Run => self.run_and_check(step).await,
            Action::Await => until(&step.label(), async || self.run_and_check(step).await).await,
        }
    }

    /// Runs a command that must succeed and show what it should, for each endpoint.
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
        let (binary, arguments) = command
            .split_first()
            .ok_or("a step of the plan has no command")?;
        let mut process = Command::new(self.resolve(binary));
        process.args(arguments).current_dir(self.directory.path());
        // The clients go on meanwhile.
        let output = tokio::task::spawn_blocking(move || process.output()).await;
        let output = output.map_err(|error| error.to_string())?;
        output.map_err(|error| format!("{binary}: {error}"))
    }

    /// A program by the name that a plan gives it: that of a known one, or its path.
    fn resolve(&self, name: &str) -> PathBuf {
        let mut known = self.binaries.iter();
        let found = known.find(|(known, _)| known == name);
        let path = found.map_or_else(|| PathBuf::from(name), |(_, path)| path.clone());
        std::path::absolute(&path).unwrap_or(path)
    }
}
