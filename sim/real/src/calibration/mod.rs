//! `calibrate`: runs every fault of the production base in the simulator and on real processes with
//! etcd's Go client, and compares what the clients saw.

mod cases;
mod table;

use std::fs;
use std::path::{Path, PathBuf};

use quorate_sim::engine::run::{catch_panics, run_at_most};
use quorate_sim::report::comparison::Figures;
use quorate_sim::scenario::Scenario;
use quorate_sim_real::server::Server;

use self::table::{Agreement, Line};
use crate::child::{SingleRun, check_namespaces, run_all};

/// The file in a real run's directory that holds its figures.
const FIGURES_FILE: &str = "figures.json";
const JOBS_MAX: u64 = 64;
/// How many times as many simulated runs a case gets if only its real runs lose something.
const RARE_LOSS_FACTOR: u64 = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Calibrate {
    /// Run only the cases whose titles contain one of these texts.
    #[arg(value_name = "TEXT")]
    filters: Vec<String>,
    /// Server binary. Use an optimized build.
    #[arg(long, value_name = "PATH")]
    binary: PathBuf,
    /// A build of e2e/bench/go-client.
    #[arg(long, value_name = "PATH")]
    go_client: PathBuf,
    /// Real runs of each case.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
    /// Simulated runs of each case. Ten times as many run if only the real runs lose something.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of parallel real runs [default: one per CPU]. More can starve the members, which
    /// distorts the figures.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=JOBS_MAX))]
    jobs: Option<u64>,
    /// Keep the real runs that the directory already has, for example after a change to the model.
    #[arg(long)]
    resume: bool,
    /// Directory for the scenarios, their reports and calibration.md.
    #[arg(long, value_name = "DIR", default_value = "quorate-sim/calibration")]
    out: PathBuf,
}

impl Calibrate {
    /// Returns whether all runs have passed, and no figure differs by more than chance explains.
    pub(crate) fn run(&self) -> Result<bool, String> {
        let server = Server::new(&self.binary, &[])?;
        check_namespaces()?;
        let mut cases = cases::all();
        if !self.filters.is_empty() {
            cases.retain(|case| self.filters.iter().any(|it| case.title.contains(it)));
        }
        if cases.is_empty() {
            return Err(format!("no case has a title with {:?}", self.filters));
        }
        let mut scenarios = Vec::new();
        for case in &cases {
            let (file, text) = (self.out.join(case.name() + ".toml"), case.scenario());
            write(&file, &text)?;
            scenarios.push(
                Scenario::parse(&file.to_string_lossy(), &text).map_err(|it| it.to_string())?,
            );
        }
        let mut has_passed = self.run_real(&scenarios, &server)?;
        catch_panics();
        let mut lines = Vec::new();
        for (case, scenario) in cases.into_iter().zip(&scenarios) {
            let directories = (0..self.runs).map(|seed| self.directory(scenario, seed));
            let real = Vec::from_iter(directories.filter_map(|it| read_figures(&it)));
            match compare(case.title, real, self.seeds, |it| simulate(scenario, it)) {
                Ok(line) => lines.push(line),
                Err(error) => {
                    eprintln!("{error}");
                    has_passed = false;
                }
            }
        }
        let text = table::markdown(&lines);
        write(&self.out.join("calibration.md"), &text)?;
        print!("{text}");
        let mut cells = lines.iter().flat_map(Line::cells);
        Ok(has_passed
            && cells.all(|(_, it)| matches!(it, Agreement::Close | Agreement::WithinSpread)))
    }

    /// Stores the figures of each run that passes, and returns whether all do.
    fn run_real(&self, scenarios: &[Scenario], server: &Server) -> Result<bool, String> {
        let mut runs = Vec::new();
        for (seed, scenario) in
            (0..self.runs).flat_map(|seed| scenarios.iter().map(move |it| (seed, it)))
        {
            let out = self.directory(scenario, seed);
            if self.resume && read_figures(&out).is_some() {
                continue;
            }
            // A failed run must not leave the figures of an earlier one.
            write(&out.join(FIGURES_FILE), "")?;
            runs.push(SingleRun {
                scenario: scenario.file.clone(),
                seed,
                binary: server.binary.clone(),
                out,
                cut: None,
                upgrade_from: None,
                go_client: Some(self.go_client.clone()),
            });
        }
        let cores = std::thread::available_parallelism().map_or(1, |it| it.get() as u64);
        let jobs = self.jobs.unwrap_or(cores.min(JOBS_MAX));
        let results = run_all(&runs, jobs, |index, report| {
            let (name, total) = (runs[index].out.display(), runs.len());
            let verdict = report["message"].as_str().unwrap_or("passed");
            eprintln!("{}/{total} {name}: {verdict}", index + 1);
        });
        let mut has_passed = true;
        for (run, result) in runs.iter().zip(results) {
            match result
                .figures
                .filter(|_| result.report["verdict"] == "pass")
            {
                Some(figures) => write(
                    &run.out.join(FIGURES_FILE),
                    &serde_json::json!(figures).to_string(),
                )?,
                None => has_passed = false,
            }
        }
        Ok(has_passed)
    }

    fn directory(&self, scenario: &Scenario, seed: u64) -> PathBuf {
        self.out.join(format!("{}-{seed}", scenario.name))
    }
}

/// Sets the `real` runs of a case against simulated ones.
fn compare(
    title: String,
    real: Vec<Figures>,
    seeds: u64,
    simulate: impl Fn(u64) -> Result<Figures, String>,
) -> Result<Line, String> {
    if real.is_empty() {
        return Err(format!("{title}: no real run has passed"));
    }
    let simulated = (0..seeds).map(&simulate).collect::<Result<_, _>>()?;
    let mut line = Line {
        title,
        simulated,
        real,
    };
    // A few runs can miss a rare loss. More runs also widen the spread, which must not excuse a
    // figure that differs.
    let agreements = line.cells().map(|(_, agreement)| agreement);
    if agreements.contains(&Agreement::MissedLoss) && !agreements.contains(&Agreement::Different) {
        for seed in seeds..seeds.saturating_mul(RARE_LOSS_FACTOR) {
            line.simulated.push(simulate(seed)?);
        }
    }
    Ok(line)
}

fn simulate(scenario: &Scenario, seed: u64) -> Result<Figures, String> {
    let report = run_at_most(scenario.sample(seed), false, u64::MAX);
    match report.failure {
        Some(it) => Err(format!(
            "{}, seed {seed}, in simulation: {}",
            scenario.file, it.message
        )),
        None => Ok(Figures::of(&report.availability)),
    }
}

fn read_figures(directory: &Path) -> Option<Figures> {
    serde_json::from_slice(&fs::read(directory.join(FIGURES_FILE)).ok()?).ok()
}

fn write(file: &Path, text: &str) -> Result<(), String> {
    let created = fs::create_dir_all(file.parent().expect("it is in the output directory"));
    let written = created.and_then(|()| fs::write(file, text));
    written.map_err(|error| format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use quorate_sim::report::comparison::GroupFigures;

    use super::*;

    /// Returns a run in which each group of clients loses `lost` of its 100 leases.
    fn run(lost: u64) -> Figures {
        let mut group = serde_json::json!(GroupFigures::default());
        (group["leases"], group["lost_leases"]) = (100.into(), lost.into());
        Figures {
            groups: vec![serde_json::from_value(group).unwrap(); 5],
        }
    }

    /// Returns the number of simulated runs, and the agreement about leases.
    fn verdict(real: Figures, simulate: impl Fn(u64) -> Figures) -> (usize, Agreement) {
        let line = compare(String::new(), vec![real], 2, |seed| Ok(simulate(seed))).unwrap();
        (line.simulated.len(), line.cells()[6].1)
    }

    #[test]
    fn a_loss_counts_as_missed_only_if_ten_times_as_many_runs_miss_it() {
        let rare = |seed| run(u64::from(seed == 19));
        assert_eq!(verdict(run(0), rare), (2, Agreement::Close));
        assert_eq!(verdict(run(1), rare), (20, Agreement::Close));
        assert_eq!(verdict(run(1), |_| run(0)), (20, Agreement::MissedLoss));
    }

    #[test]
    fn more_runs_do_not_excuse_a_figure_that_differs() {
        let simulate = |seed| {
            let mut figures = run(if seed < 2 { 50 } else { 1 });
            figures.groups[3] = GroupFigures::default();
            figures
        };
        assert_eq!(verdict(run(1), simulate), (2, Agreement::Different));
    }
}
