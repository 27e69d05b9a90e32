//! Executes one run in a child process. The child re-executes itself in private network and mount
//! namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_sim::engine::run::missed_bound;
use quorate_sim::oracle::history::write_line;
use quorate_sim::report::comparison::Figures;
use quorate_sim::report::page::{self, Findings, HtmlReport};
use quorate_sim::scenario::Scenario;
use quorate_sim_real::network;
use quorate_sim_real::world::{
    RunConfig, RunResult, SupportedScenario, omissions, run, run_upgrade,
};
use serde_json::{Value, json};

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
    /// A build of e2e/bench/go-client that sends the traffic.
    #[arg(long)]
    pub(crate) go_client: Option<PathBuf>,
}

/// The field in which a child passes its figures to its parent. Users never see it.
const ENCODED_FIGURES: &str = "encoded_figures";

/// The result of a run in a child process.
pub(crate) struct ChildResult {
    pub(crate) report: Value,
    pub(crate) figures: Option<Figures>,
}

/// Fails if no child could create its network.
pub(crate) fn check_namespaces() -> Result<(), String> {
    network::check().map_err(|error| {
        format!(
            "cannot create the network namespaces that real processes need; run as root or enable \
             unprivileged user namespaces: {error}"
        )
    })
}

/// Executes `runs`, `jobs` at a time. `on_finish` gets the index and the report of each.
pub(crate) fn run_all(
    runs: &[SingleRun],
    jobs: u64,
    on_finish: impl Fn(usize, &mut Value) + Sync,
) -> Vec<ChildResult> {
    let results = Vec::from_iter(runs.iter().map(|_| OnceLock::new()));
    let next = AtomicUsize::new(0);
    let work = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for index in indexes.take_while(|index| *index < runs.len()) {
            let started = Instant::now();
            let mut report = run_child(&runs[index]);
            report["seconds"] = json!(started.elapsed().as_secs_f64());
            let figures = report
                .as_object_mut()
                .and_then(|it| it.remove(ENCODED_FIGURES));
            let figures = figures.and_then(|it| serde_json::from_value(it).ok());
            on_finish(index, &mut report);
            results[index].get_or_init(|| ChildResult { report, figures });
        }
    };
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    results
        .into_iter()
        .filter_map(OnceLock::into_inner)
        .collect()
}

/// Executes the run in a child process and returns the child's JSON report.
fn run_child(single_run: &SingleRun) -> Value {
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
    if let Some(go_client) = &single_run.go_client {
        command.arg("--go-client").arg(go_client);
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
    /// Executes the run in this process. Returns whether it has passed.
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
            go_client: self.go_client.clone(),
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
        let mut result = result?;
        let bounded = source.scenario().filter(|it| checks_bounds(it, self.cut));
        let measured = bounded.zip(result.availability.as_ref());
        result.missed_bound = measured.and_then(|(scenario, seen)| missed_bound(scenario, seen));
        let page = self
            .write_artifacts(&source, &config.scenario, &result)
            .map_err(fail)?;
        println!("{}", summary_json(&result, &config.scenario, &page));
        Ok(result.failure().is_none())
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

/// Returns whether real processes can decide the bounds of `scenario`. They only approximate a
/// `[[load]]`, and a run that is `cut` short may end before its outage.
pub(crate) fn checks_bounds(scenario: &Scenario, cut: Option<u64>) -> bool {
    cut.is_none() && !scenario.bounds_load()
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
    let (failure, figures) = (
        result.failure(),
        result.availability.as_ref().map(Figures::of),
    );
    let facts = result.facts.iter().filter(|(_, count)| *count > 0);
    let counts = result.own.0.iter().map(|(name, count)| (*name, *count));
    let facts: std::collections::BTreeMap<_, _> = facts.chain(counts).collect();
    let upgrade = result.upgrade.map(|it| {
        json!({"switches": it.switches, "mixed_probes": it.mixed_probes, "snapshot": it.snapshot})
    });
    json!({
        "verdict": if failure.is_none() { "pass" } else { "fail" },
        "checker": failure.as_ref().map(|it| &it.checker),
        "anomaly": failure.as_ref().map(|it| it.anomaly()),
        "message": failure.as_ref().map(|it| &it.message),
        "calls": result.calls.0,
        "answered": result.calls.1,
        "watched": result.watched,
        "judged_from_outside": result.compared.map(|compared| compared.writes + compared.reads),
        "facts": facts,
        "faults": result.faults,
        "injected": result.injected,
        "upgrade": upgrade,
        "figures": figures.as_ref().map(Figures::to_json),
        ENCODED_FIGURES: figures,
        "remarks": scenario_setup.remarks,
        "page": page,
    })
}
