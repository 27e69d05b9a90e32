//! `museum`: known bugs, planted one at a time, and how soon each is found.

use std::path::PathBuf;
use std::process::ExitCode;

use quorate_core::museum::{Bug, CATALOGUE};
use quorate_sim::museum::{Hunt, Search, TRAIL_SEEDS, Trail, parse};
use quorate_sim::scenario::ScenarioError;
use serde_json::json;

use super::{say, truth};

#[derive(Debug, clap::Args)]
pub(super) struct Museum {
    /// Bugs to inject, from B01 to B40 [default: all].
    #[arg(value_name = "BUG", value_parser = parse)]
    bugs: Vec<Bug>,
    /// Give up on a bug after this many seeds.
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Number of independent searches per bug, each starting at a different seed.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    trails: u64,
    /// Number of parallel searches [default: one per CPU].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: Option<u64>,
    /// Test the cause analysis: minimize one failure per bug and compare the result with the known cause.
    #[arg(long, conflicts_with_all = ["trails", "json"])]
    causes: bool,
    /// With --causes: directory for each bug's scenario, regression test and reports.
    #[arg(long, value_name = "DIR", requires = "causes")]
    out: Option<PathBuf>,
    /// Test failure grouping: collect N failures and check that each group matches one bug.
    #[arg(long, value_name = "N", conflicts_with_all = ["trails", "json", "causes"], value_parser = clap::value_parser!(u64).range(1..=100_000))]
    groups: Option<u64>,
    /// Print one JSON object per bug instead of a table.
    #[arg(long)]
    json: bool,
}

/// What the trails of one hunt came to.
struct Row<'a> {
    hunt: &'a Hunt,
    trails: Vec<Trail>,
}

impl Museum {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let wanted = CATALOGUE
            .iter()
            .filter(|exhibit| self.bugs.is_empty() || self.bugs.contains(&exhibit.bug));
        let hunts = wanted.map(Hunt::new).collect::<Result<Vec<_>, _>>()?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let jobs = self.jobs.map_or(cores, |jobs| jobs as usize);
        if self.causes {
            let out = self.out.as_deref();
            return Ok(truth::find(&hunts, TRAIL_SEEDS, self.seeds, jobs, out));
        }
        if let Some(failures) = self.groups {
            return Ok(truth::sort(&hunts, failures, self.seeds, jobs));
        }
        let search = Search {
            trails: self.trails,
            seeds_max: self.seeds,
            jobs,
        };
        let of = |hunt| Row {
            hunt,
            trails: Vec::new(),
        };
        let mut rows: Vec<_> = hunts.iter().map(of).collect();
        let mut over = 0;
        search.run(&hunts, |trail| {
            over += 1;
            let id = hunts[trail.hunt].exhibit.id;
            let caught = trail.catch.as_ref();
            let end = caught.map_or("not found".to_owned(), |it| {
                format!("caught by {} at seed {}", it.property, it.seed)
            });
            let of_all = hunts.len() as u64 * self.trails;
            eprintln!(
                "{over}/{of_all} {id}: {end}, {:.1} s",
                trail.took.as_secs_f64()
            );
            rows[trail.hunt].trails.push(trail);
        });
        self.print(&rows);
        let is_good = rows.iter().all(Row::is_found);
        Ok(ExitCode::from(u8::from(!is_good)))
    }

    fn print(&self, rows: &[Row<'_>]) {
        if self.json {
            return rows.iter().for_each(|row| say(row.to_json()));
        }
        say("            seeds needed");
        say("bug  found  median   p95   events  seconds  caught by                searched in");
        rows.iter().for_each(|row| say(row.to_line()));
        let found = rows.iter().filter(|row| row.is_found()).count();
        say(format_args!("{found} of {} bugs found", rows.len()));
    }
}

impl Row<'_> {
    /// Whether every trail has led to the bug, and to nothing else.
    fn is_found(&self) -> bool {
        let is_caught = |trail: &Trail| trail.catch.as_ref().is_some_and(|it| it.holds_without);
        self.trails.iter().all(is_caught)
    }

    /// Of the seeds that were needed so many in a hundred are not more than this; `None` if the bug was not found then.
    fn seeds(&self, percent: usize) -> Option<u64> {
        let needed = |trail: &Trail| trail.catch.as_ref().map_or(u64::MAX, |it| it.seeds);
        let mut needed: Vec<_> = self.trails.iter().map(needed).collect();
        needed.sort_unstable();
        let place = (needed.len() * percent).div_ceil(100).max(1) - 1;
        Some(needed[place]).filter(|seeds| *seeds != u64::MAX)
    }

    /// The properties that have found it, the most frequent first.
    fn properties(&self) -> Vec<&str> {
        let caught = self.trails.iter().filter_map(|trail| trail.catch.as_ref());
        let all: Vec<_> = caught.map(|it| &*it.property).collect();
        let count = |property: &str| all.iter().filter(|it| **it == property).count();
        let mut properties = all.clone();
        properties.sort_unstable_by_key(|property| (usize::MAX - count(property), *property));
        properties.dedup();
        properties
    }

    fn events(&self) -> u64 {
        let caught = self.trails.iter().filter_map(|trail| trail.catch.as_ref());
        let mut events: Vec<_> = caught.map(|it| it.events).collect();
        events.sort_unstable();
        events.get(events.len() / 2).copied().unwrap_or(0)
    }

    fn seconds(&self) -> f64 {
        let took = self.trails.iter().map(|trail| trail.took.as_secs_f64());
        took.sum::<f64>() / self.trails.len() as f64
    }

    fn found(&self) -> usize {
        let caught = self.trails.iter().filter(|trail| trail.catch.is_some());
        caught.count()
    }

    fn to_line(&self) -> String {
        let seeds = |percent| {
            self.seeds(percent)
                .map_or("-".to_owned(), |it| it.to_string())
        };
        let (exhibit, properties) = (self.hunt.exhibit, self.properties().join(", "));
        let found = format!("{}/{}", self.found(), self.trails.len());
        let caught = self.trails.iter().filter_map(|trail| trail.catch.as_ref());
        let stays: Vec<_> = caught
            .filter(|it| !it.holds_without)
            .map(|it| it.seed.to_string())
            .collect();
        let note = match stays.is_empty() {
            true => String::new(),
            false => format!(
                "; these seeds also fail without the bug: {}",
                stays.join(", ")
            ),
        };
        format!(
            "{}  {found:<5}  {:>6}  {:>4}  {:>7}  {:>7.1}  {properties:<23}  {}{note}",
            exhibit.id,
            seeds(50),
            seeds(95),
            self.events(),
            self.seconds(),
            self.hunt.ground(),
        )
    }

    fn to_json(&self) -> String {
        let exhibit = self.hunt.exhibit;
        let caught = self.trails.iter().filter_map(|trail| trail.catch.as_ref());
        let line = json!({
            "bug": exhibit.id,
            "name": format!("{:?}", exhibit.bug),
            "source": exhibit.source,
            "mechanism": exhibit.mechanism,
            "scenario": self.hunt.scenario.as_ref().map(|scenario| &scenario.name),
            "verdict": if self.is_found() { "found" } else { "missed" },
            "found": self.found(),
            "trails": self.trails.len(),
            "properties": self.properties(),
            "seeds_median": self.seeds(50),
            "seeds_95": self.seeds(95),
            "events": self.events(),
            "seconds": self.seconds(),
            "failing_seeds": caught.map(|it| it.seed).collect::<Vec<_>>(),
        });
        line.to_string()
    }
}
