//! Executes one run in a child process. The child re-executes itself in private network and mount
//! namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_sim::oracle::history::write_line;
use quorate_sim::report::comparison::Figures;
use quorate_sim::report::page::{self, Findings, HtmlReport};
use quorate_sim_real::network;
use quorate_sim_real::world::{
    RunConfig, RunResult, SupportedScenario, omissions, run, run_upgrade,
};
use serde_json::{Value, json};

use crate::comparison::ENCODED_FIGURES;
use crate::source::Source;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SingleRun {
    /// Scenario file, or - for a random run.
    pub(crate) scenario: String,
    /// Seed to run.
    pub(crate) seed: u64,
    /// Server binary.
    pub(crate) binary: PathBuf,
    /// Directory for the HTML report, the client history and the server logs.
    pub(crate) out: PathBuf,
    /// Maximum duration of the workload and faults, in seconds.
    #[arg(long)]
    pub(crate) cut: Option<u64>,
    /// Server binary to upgrade from and to roll back to.
    #[arg(long)]
    pub(crate) upgrade_from: Option<PathBuf>,
}

/// Executes the run in a child process and returns the child's JSON report.
pub(crate) fn run_child(single_run: &SingleRun) -> Value {
    let failed =
        |message: String| json!({"verdict": "fail", "checker": "process", "message": message});
    let binary = match std::env::current_exe() {
        Ok(binary) => binary,
        Err(error) => return failed(error.to_string()),
    };
    let mut command = Command::new(binary);
    command
        .args(["one", &single_run.scenario, &single_run.seed.to_string()])
        .args([&single_run.binary, &single_run.out])
        .stdin(Stdio::null());
    if let Some(cut) = single_run.cut {
        command.args(["--cut", &cut.to_string()]);
    }
    if let Some(old_binary) = &single_run.upgrade_from {
        command.arg("--upgrade-from").arg(old_binary);
    }
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => return failed(error.to_string()),
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_default();
    serde_json::from_str(last)
        .unwrap_or_else(|_| failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

impl SingleRun {
    /// Executes the run in this process. Returns `true` if no property was violated.
    pub(crate) fn run(&self) -> Result<bool, String> {
        network::enter()?;
        let source = Source::from_file(&self.scenario)?;
        let scenario_setup = source.resolve(self.seed)?;
        let fail = |error: std::io::Error| format!("{}: {error}", self.out.display());
        let directory = tempfile::Builder::new()
            .prefix("quorate-real-")
            .tempdir()
            .map_err(fail)?;
        let config = RunConfig {
            seed: self.seed,
            scenario: scenario_setup,
            binary: self.binary.clone(),
            safety_max: self.cut.map(Duration::from_secs),
            directory: directory.path().to_path_buf(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(fail)?;
        let result = match &self.upgrade_from {
            Some(old_binary) => runtime.block_on(run_upgrade(&config, old_binary)),
            None => runtime.block_on(run(&config)),
        };
        fs::create_dir_all(&self.out).map_err(fail)?;
        // Save the server logs even if the run failed to produce a result.
        copy_logs(directory.path(), &self.out).map_err(fail)?;
        let result = result?;
        let page = self
            .write_artifacts(&source, &config.scenario, &result)
            .map_err(fail)?;
        println!("{}", summary_json(&result, &config.scenario, &page));
        Ok(result.violation.is_none())
    }

    /// Writes the client history and the HTML report, and returns the report's path.
    fn write_artifacts(
        &self,
        source: &Source,
        scenario_setup: &SupportedScenario,
        result: &RunResult,
    ) -> Result<PathBuf, std::io::Error> {
        let lines = result.history.0.iter().map(|it| write_line(it) + "\n");
        fs::write(self.out.join("history.jsonl"), lines.collect::<String>())?;
        let binary = self.binary.display();
        let file = self.out.join("page.html");
        let faults = scenario_setup
            .options
            .plan
            .iter()
            .map(|fault| format!("  {fault}\n"));
        let faults: String = faults.collect();
        let remarks = scenario_setup.remarks.iter().map(|it| format!("  {it}\n"));
        let omitted = omissions(&source.case(self.seed)).into_iter();
        let omitted = omitted.map(|it| format!("  omitted: {it}\n"));
        let remarks: String = remarks.chain(omitted).collect();
        let about = source.scenario().map_or("", |it| &it.about);
        let mut command = format!(
            "quorate-sim run --real{} --seed {} --binary {binary}",
            source.argument(),
            self.seed
        );
        if let Some(cut) = self.cut {
            command += &format!(" --cut {cut}s");
        }
        if let Some(old_binary) = &self.upgrade_from {
            command += &format!(" --upgrade-from {}", old_binary.display());
        }
        page::write(
            &file,
            &HtmlReport {
                title: &format!("{}, seed {}, on {binary}", source.name(), self.seed),
                command: &command,
                schedule: &format!("{about}\n{faults}{remarks}"),
                record: &result.record(),
                failure: result.failure().as_ref(),
                findings: Findings::default(),
            },
        )?;
        Ok(file)
    }
}

fn copy_logs(from: &Path, to: &Path) -> std::io::Result<()> {
    for file in fs::read_dir(from)? {
        let path = file?.path();
        if let Some(name) = path.file_name()
            && path.extension().is_some_and(|extension| extension == "log")
        {
            fs::copy(&path, to.join(name))?;
        }
    }
    Ok(())
}

fn summary_json(result: &RunResult, scenario_setup: &SupportedScenario, page: &Path) -> Value {
    let violation = result.violation.as_ref();
    let facts = result.facts.iter().filter(|(_, count)| *count > 0);
    let counts = result.own.0.iter().map(|(name, count)| (*name, *count));
    let facts: std::collections::BTreeMap<_, _> = facts.chain(counts).collect();
    let upgrade = result.upgrade.map(|it| {
        json!({"switches": it.switches, "mixed_probes": it.mixed_probes, "snapshot": it.snapshot})
    });
    json!({
        "verdict": if violation.is_none() { "pass" } else { "fail" },
        "checker": violation.map(|violation| violation.property()),
        "anomaly": result.failure().map(|it| it.anomaly().to_owned()),
        "message": violation.map(|violation| &violation.detail),
        "calls": result.calls.0,
        "answered": result.calls.1,
        "watched": result.watched,
        "judged_from_outside": result.compared.map(|compared| compared.writes + compared.reads),
        "facts": facts,
        "faults": result.faults,
        "injected": result.injected,
        "upgrade": upgrade,
        "figures": result.figures.as_ref().map(Figures::to_json),
        ENCODED_FIGURES: result.figures.as_ref().map(Figures::encode),
        "remarks": scenario_setup.remarks,
        "page": page,
    })
}
