//! One run, in a process of its own, which begins again in namespaces of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_sim::history::write_line;
use quorate_sim::page::{self, Findings, Page};
use quorate_sim::scenario::{self, Scenario};
use quorate_sim_real::network;
use quorate_sim_real::world::{Doable, Order, Ran, doable, run};
use serde_json::{Value, json};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct One {
    /// Scenario file.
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
}

/// Runs it in another process; the report.
pub(crate) fn run_child(one: &One) -> Value {
    let failed =
        |message: String| json!({"verdict": "fail", "checker": "process", "message": message});
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return failed(error.to_string()),
    };
    let mut command = Command::new(program);
    command
        .args(["one", &one.scenario, &one.seed.to_string()])
        .args([&one.binary, &one.out])
        .stdin(Stdio::null());
    if let Some(cut) = one.cut {
        command.args(["--cut", &cut.to_string()]);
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

impl One {
    /// Runs it here; `true` if everything holds.
    pub(crate) fn run(&self) -> Result<bool, String> {
        network::enter()?;
        let found = scenario::find(&self.scenario).map_err(|error| error.to_string())?;
        let [scenario] = &found[..] else {
            return Err(format!("{}: expected one scenario", self.scenario));
        };
        let doable = doable(scenario, self.seed)?;
        let fail = |error: std::io::Error| format!("{}: {error}", self.out.display());
        let directory = tempfile::Builder::new()
            .prefix("quorate-real-")
            .tempdir()
            .map_err(fail)?;
        let order = Order {
            seed: self.seed,
            doable,
            binary: self.binary.clone(),
            safety_max: self.cut.map(Duration::from_secs),
            directory: directory.path().to_path_buf(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(fail)?;
        let ran = runtime.block_on(run(&order));
        fs::create_dir_all(&self.out).map_err(fail)?;
        // The servers' own words are there even if nothing came of the run.
        copy_logs(directory.path(), &self.out).map_err(fail)?;
        let ran = ran?;
        let page = self.leave(scenario, &order.doable, &ran).map_err(fail)?;
        println!("{}", describe(&ran, &order.doable, &page));
        Ok(ran.violation.is_none())
    }

    /// Writes history and page. The page's file.
    fn leave(
        &self,
        scenario: &Scenario,
        doable: &Doable,
        ran: &Ran,
    ) -> Result<PathBuf, std::io::Error> {
        let lines = ran.history.0.iter().map(|it| write_line(it) + "\n");
        fs::write(self.out.join("history.jsonl"), lines.collect::<String>())?;
        let binary = self.binary.display();
        let file = self.out.join("page.html");
        let faults = doable
            .options
            .plan
            .iter()
            .map(|fault| format!("  {fault}\n"));
        let faults: String = faults.collect();
        let remarks: String = doable
            .remarks
            .iter()
            .map(|it| format!("  {it}\n"))
            .collect();
        page::write(
            &file,
            &Page {
                title: &format!("{}, seed {}, on {binary}", scenario.name, self.seed),
                command: &format!(
                    "quorate-sim run --real {} --seed {} --binary {binary}",
                    scenario.file, self.seed
                ),
                schedule: &format!("{}\n{faults}{remarks}", scenario.about),
                record: &ran.record(),
                failure: ran.failure().as_ref(),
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
            && path.extension().is_some_and(|end| end == "log")
        {
            fs::copy(&path, to.join(name))?;
        }
    }
    Ok(())
}

fn describe(ran: &Ran, doable: &Doable, page: &Path) -> Value {
    let violation = ran.violation.as_ref();
    let facts = ran.facts.iter().filter(|(_, count)| *count > 0);
    let own = ran.own.0.iter().map(|(name, count)| (*name, *count));
    let facts: std::collections::BTreeMap<_, _> = facts.chain(own).collect();
    json!({
        "verdict": if violation.is_none() { "pass" } else { "fail" },
        "checker": violation.map(|violation| violation.property),
        "message": violation.map(|violation| &violation.detail),
        "calls": ran.calls.0,
        "answered": ran.calls.1,
        "watched": ran.watched,
        "judged_from_outside": ran.compared.map(|compared| compared.writes + compared.reads),
        "facts": facts,
        "faults": ran.faults,
        "remarks": doable.remarks,
        "page": page,
    })
}
