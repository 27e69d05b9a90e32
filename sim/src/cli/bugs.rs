//! The `injected-bugs` subcommand: injects known bugs one at a time and measures how quickly the
//! simulator finds each. Also implements the global flag `--inject-bug`.

use std::path::PathBuf;

use quorate_core::bugs::{self, Bug};
use quorate_etcd_cli::table::Table;
use quorate_sim::search::bugs::{BugTarget, Detection, Search, SearchResult, site};
use serde_json::json;

use super::arguments::cores;
use super::{CommandResult, accuracy, emit, exit_code};

#[derive(Debug, clap::Args)]
pub(super) struct InjectedBugs {
    /// Bugs to inject, such as B07 or old-id [default: all, except those that only the model checker tests].
    #[arg(value_name = "BUG", value_parser = parse_bug)]
    bugs: Vec<Bug>,
    /// Give up on a bug after this many seeds.
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Number of independent searches per bug, each starting at a different seed.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    searches: u64,
    /// Number of parallel searches [default: one per CPU].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: Option<u64>,
    /// Test the cause analysis: minimize one failure per bug and compare the result with the known
    /// cause.
    #[arg(long, conflicts_with_all = ["searches", "json"])]
    causes: bool,
    /// Check which module the report names for one failure per bug, before and after minimizing.
    #[arg(long, conflicts_with_all = ["searches", "json", "causes", "groups"])]
    modules: bool,
    /// With --causes: directory for each bug's scenario, regression test and reports.
    #[arg(long, value_name = "DIR", requires = "causes")]
    out: Option<PathBuf>,
    /// Collect N failures, group them by cause, and check that each group matches one bug.
    #[arg(long, value_name = "N", conflicts_with_all = ["searches", "json", "causes"], value_parser = clap::value_parser!(u64).range(1..=100_000))]
    groups: Option<u64>,
    /// Print one JSON object per bug instead of a table.
    #[arg(long)]
    json: bool,
}

/// One row of the output table: the results of all searches for one injected bug. Each search tries
/// a different range of seeds.
struct Row<'a> {
    target: &'a BugTarget,
    searches: Vec<SearchResult>,
}

impl InjectedBugs {
    pub(super) fn run(&self) -> CommandResult {
        let targets = self.selected()?.into_iter().map(BugTarget::new);
        let targets = targets.collect::<Result<Vec<_>, _>>()?;
        let jobs = self.jobs.map_or_else(cores, |jobs| jobs as usize);
        if self.modules {
            return Ok(accuracy::check_modules(&targets, self.seeds, jobs));
        }
        if self.causes {
            let out = self.out.as_deref();
            return Ok(accuracy::check_causes(&targets, self.seeds, jobs, out));
        }
        if let Some(failures) = self.groups {
            return Ok(accuracy::check_groups(&targets, failures, self.seeds, jobs));
        }
        let search = Search {
            searches: self.searches,
            seeds_max: self.seeds,
            jobs,
        };
        let new_row = |target| Row {
            target,
            searches: Vec::new(),
        };
        let mut rows: Vec<_> = targets.iter().map(new_row).collect();
        let mut finished = 0;
        search.run(&targets, |result| {
            finished += 1;
            let id = targets[result.target_index].bug.id();
            let caught = result.detection.as_ref();
            let outcome = caught.map_or("not found".to_owned(), |it| {
                format!("caught by {} at seed {}", it.property, it.seed)
            });
            let total = targets.len() as u64 * self.searches;
            let seconds = result.took.as_secs_f64();
            eprintln!("{finished}/{total} {id}: {outcome}, {seconds:.1} s");
            rows[result.target_index].searches.push(result);
        });
        self.print(&rows);
        Ok(exit_code(rows.iter().all(Row::is_found)))
    }

    fn selected(&self) -> Result<Vec<Bug>, String> {
        self.bugs.iter().try_for_each(|bug| self.check(*bug))?;
        let is_selected = |bug: &Bug| match self.bugs.is_empty() {
            true => self.check(*bug).is_ok(),
            false => self.bugs.contains(bug),
        };
        Ok(Bug::ALL.iter().copied().filter(is_selected).collect())
    }

    /// Fails if this command cannot test `bug`.
    fn check(&self, bug: Bug) -> Result<(), String> {
        let id = bug.id();
        if Bug::LEFT_TO_MODEL.contains(&bug) {
            return Err(format!(
                "{id} is tested only by the model checker; run `cargo model replay`"
            ));
        }
        let needs_known_cause = self.causes || self.modules || self.groups.is_some();
        if needs_known_cause && site(bug).is_none() {
            return Err(format!(
                "the cause of {id} is not recorded; --causes, --modules and --groups take B01 to B40"
            ));
        }
        Ok(())
    }

    fn print(&self, rows: &[Row<'_>]) {
        if self.json {
            return rows.iter().for_each(|row| emit(row.to_json()));
        }
        let seeds = |row: &Row<'_>, percent| {
            let seeds = row.seeds_percentile(percent);
            seeds.map_or("-".to_owned(), |it| it.to_string())
        };
        let table = Table::new(rows)
            .left("bug", |row| row.target.bug.id())
            .right("found", |row| {
                format!("{}/{}", row.detections().count(), row.searches.len())
            })
            .right("median seeds", |row| seeds(row, 50))
            .right("p95 seeds", |row| seeds(row, 95))
            .right("events", Row::median_events)
            .right("seconds", |row| format!("{:.1}", row.mean_seconds()))
            .left("caught by", |row| row.properties().join(", "))
            .left("searched in", Row::searched_in);
        emit(table.text().trim_end());
        let found = rows.iter().filter(|row| row.is_found()).count();
        emit(format_args!("{found} of {} bugs found", rows.len()));
    }
}

impl Row<'_> {
    /// Returns whether every search caught the bug. A search catches the bug if it finds a seed
    /// that fails with the bug injected and passes without the bug.
    fn is_found(&self) -> bool {
        let is_caught = |result: &SearchResult| {
            result
                .detection
                .as_ref()
                .is_some_and(|it| it.passes_without_bug)
        };
        self.searches.iter().all(is_caught)
    }

    /// Returns a percentile of the number of seeds that were needed to catch this bug. Each search
    /// for a failing seed provides one sample. A search that gave up counts as needing infinitely
    /// many seeds. Returns `None` if the percentile is infinite.
    fn seeds_percentile(&self, percent: usize) -> Option<u64> {
        let needed =
            |result: &SearchResult| result.detection.as_ref().map_or(u64::MAX, |it| it.seeds);
        let mut needed: Vec<_> = self.searches.iter().map(needed).collect();
        needed.sort_unstable();
        let index = (needed.len() * percent).div_ceil(100).max(1) - 1;
        Some(needed[index]).filter(|seeds| *seeds != u64::MAX)
    }

    /// Returns the properties that caught the bug, the most frequent first.
    fn properties(&self) -> Vec<&str> {
        let all: Vec<_> = self.detections().map(|it| &*it.property).collect();
        let count = |property: &str| all.iter().filter(|it| **it == property).count();
        let mut properties = all.clone();
        properties.sort_unstable_by_key(|property| (usize::MAX - count(property), *property));
        properties.dedup();
        properties
    }

    fn median_events(&self) -> u64 {
        let mut events: Vec<_> = self.detections().map(|it| it.events).collect();
        events.sort_unstable();
        events.get(events.len() / 2).copied().unwrap_or(0)
    }

    fn mean_seconds(&self) -> f64 {
        let elapsed = self.searches.iter().map(|result| result.took.as_secs_f64());
        elapsed.sum::<f64>() / self.searches.len() as f64
    }

    /// Returns the failing run of each search, skipping the searches in which no run failed.
    fn detections(&self) -> impl Iterator<Item = &Detection> {
        self.searches.iter().filter_map(|it| it.detection.as_ref())
    }

    /// Names the suite or scenario, and any seeds that also fail without the bug.
    fn searched_in(&self) -> String {
        let name = self.target.runs.name();
        let unrelated = self.detections().filter(|it| !it.passes_without_bug);
        let unrelated: Vec<_> = unrelated.map(|it| it.seed.to_string()).collect();
        match unrelated.is_empty() {
            true => name.to_owned(),
            false => format!(
                "{name}; these seeds also fail without the bug: {}",
                unrelated.join(", ")
            ),
        }
    }

    fn to_json(&self) -> String {
        let bug = self.target.bug;
        let line = json!({
            "bug": bug.id(),
            "name": format!("{bug:?}"),
            "source": bug.source(),
            "mechanism": bug.mechanism(),
            "searched_in": self.target.runs.name(),
            "verdict": if self.is_found() { "found" } else { "missed" },
            "found": self.detections().count(),
            "searches": self.searches.len(),
            "properties": self.properties(),
            "seeds_median": self.seeds_percentile(50),
            "seeds_95": self.seeds_percentile(95),
            "events": self.median_events(),
            "seconds": self.mean_seconds(),
            "failing_seeds": self.detections().map(|it| it.seed).collect::<Vec<_>>(),
        });
        line.to_string()
    }
}

/// Parses the ID or the name of a bug.
pub(super) fn parse_bug(name: &str) -> Result<Bug, String> {
    Bug::find(name).ok_or_else(|| {
        let ids: Vec<_> = Bug::ALL.iter().map(|it| it.id()).collect();
        format!("expected a bug name, or one of {}", ids.join(", "))
    })
}

/// Injects `selected` into every run of this process.
pub(super) fn inject(selected: &[Bug]) {
    for bug in selected {
        bugs::set_injected(*bug, true);
    }
    bugs::share_with_new_threads();
}

/// Returns the arguments that inject the same bugs again, each with a leading space.
pub(super) fn bug_arguments() -> String {
    let arguments = bugs::injected().map(|bug| format!(" --inject-bug {}", bug.id()));
    arguments.collect()
}
