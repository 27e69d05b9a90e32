//! Follows the plan of `quoratectl check migration` to the letter, there and back, under load.
//!
//! Commands run as they are printed; only the programs that they name are looked up. The plan is asked for once, as an
//! operator would, so that the way back is the one that was promised before the move.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;

use super::Options;
use crate::fleet::trial::Trial;
use quorate_sim_real::patience::until;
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
    act: Act,
    command: Vec<String>,
    shows: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Act {
    Run,
    Await,
    Stop,
    Start,
}

/// Where programs are that a plan names.
struct Programs {
    known: Vec<(String, PathBuf)>,
    /// Where commands run, and leave their files.
    directory: tempfile::TempDir,
}

/// Reads `NAME=PATH`.
pub(super) fn program(text: &str) -> Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    Ok((name.to_owned(), PathBuf::from(path)))
}

/// Moves an etcd cluster there and back; `true` if everything holds.
pub(super) async fn follow(options: &Options, control: &Path) -> Result<bool, String> {
    let mut known = options.program.clone();
    known.push(("quorate".to_owned(), options.server.clone()));
    known.push(("quoratectl".to_owned(), control.to_owned()));
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let programs = Programs { known, directory };
    let etcd = Server::new(&options.etcd, &options.extra)?;
    let mut trial = Trial::begin(&options.load, &etcd, options.members, None).await?;
    let report = programs.plan(&trial).await?;
    if !report.ready || report.there.is_empty() {
        return Err(format!(
            "the migration plan is blocked or empty: {report:?}"
        ));
    }
    carry_out(&mut trial, &programs, "migrate", &report.there).await?;
    let moved = programs.plan(&trial).await?;
    if !moved.ready || !moved.there.is_empty() {
        return Err(format!(
            "the migration is incomplete after following the plan: {moved:?}"
        ));
    }
    carry_out(&mut trial, &programs, "roll back", &report.back).await?;
    trial.finish().await
}

/// What belongs to the exchange of one member is one step of the trial.
async fn carry_out(
    trial: &mut Trial,
    programs: &Programs,
    way: &str,
    steps: &[Step],
) -> Result<(), String> {
    for steps in steps.chunk_by(|step, _| matches!(step.act, Act::Stop | Act::Start)) {
        let title = match steps {
            [_, start, ..] => {
                let program = Path::new(&start.command[0]).file_name().unwrap_or_default();
                format!("{way}: {} runs {}", start.member, program.display())
            }
            [step, ..] => format!("{way}: {}", step.words()),
            [] => unreachable!("chunks hold something"),
        };
        trial
            .step(&title, async |trial| {
                for step in steps {
                    programs.carry_out(trial, step).await?;
                }
                Ok(())
            })
            .await?;
    }
    Ok(())
}

impl Step {
    /// What is asked of `quoratectl`, without addresses.
    fn words(&self) -> String {
        let words = self.command.iter().skip(1);
        let words = words.skip_while(|word| word.starts_with("--") || word.contains("://"));
        words.cloned().collect::<Vec<_>>().join(" ")
    }
}

impl Programs {
    async fn plan(&self, trial: &Trial) -> Result<Report, String> {
        let endpoints = trial.fleet.urls().join(",");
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

    async fn carry_out(&self, trial: &mut Trial, step: &Step) -> Result<(), String> {
        match step.act {
            Act::Stop => trial.fleet.stop(&step.member).await,
            Act::Start => {
                let (program, arguments) = step
                    .command
                    .split_first()
                    .ok_or("a step of the plan has no command")?;
                let server = Server::new(&self.find(program), &[])?;
                trial
                    .fleet
                    .exchange(&step.member, &server, arguments.to_vec());
                trial.fleet.start(&step.member).await
            }
            Act::Run => self.succeed(step).await,
            Act::Await => until(&step.words(), async || self.succeed(step).await).await,
        }
    }

    /// Runs a command that must succeed and show what it should, for each endpoint.
    async fn succeed(&self, step: &Step) -> Result<(), String> {
        let output = self.run(step.command.clone()).await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let endpoints = step.command.iter().map(|word| word.matches("://").count());
        let is_shown = step
            .shows
            .as_ref()
            .is_none_or(|shown| text.matches(shown).count() >= endpoints.sum());
        if output.status.success() && is_shown {
            return Ok(());
        }
        Err(format!("{}: {output:?}", step.command.join(" ")))
    }

    async fn run(&self, command: Vec<String>) -> Result<Output, String> {
        let (program, arguments) = command
            .split_first()
            .ok_or("a step of the plan has no command")?;
        let mut process = Command::new(self.find(program));
        process.args(arguments).current_dir(self.directory.path());
        // The clients go on meanwhile.
        let output = tokio::task::spawn_blocking(move || process.output()).await;
        let output = output.map_err(|error| error.to_string())?;
        output.map_err(|error| format!("{program}: {error}"))
    }

    /// A program by the name that a plan gives it: that of a known one, or its path.
    fn find(&self, name: &str) -> PathBuf {
        let mut known = self.known.iter();
        let found = known.find(|(known, _)| known == name);
        let path = found.map_or_else(|| PathBuf::from(name), |(_, path)| path.clone());
        std::path::absolute(&path).unwrap_or(path)
    }
}
