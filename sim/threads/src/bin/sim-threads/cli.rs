//! The command line, and the loop over seeds.

use std::io::Write as _;
use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValue;
use quorate_core::testing::Random;
use quorate_sim_threads::random::mix;
use quorate_sim_threads::scheduler::{Plan, run};
use quorate_sim_threads::shrink::shrink;

use crate::{handoffs, member, report};

/// The search stops after this many failures, because each failed run leaks its threads.
const FAILURES_MAX: usize = 20;

/// The name and the effect of each `race!` in the core and the server.
#[rustfmt::skip]
const RACES: [(&str, &str); 4] = [
    ("EarlyPublish", "A transaction becomes visible before all of its keys are written"),
    ("EarlyUnlock", "A transaction releases the store's lock before it publishes its revision"),
    ("StaleRewrite", "A compressed chunk overwrites another chunk that has taken its slot"),
    ("LostWakeup", "A producer runs a queue's worker, and does not wake the consumer afterward"),
];

/// The name of a main thread, and its body.
type Workload = (&'static str, fn(Random));

const WORKLOADS: [Workload; 2] = [("consensus", member::run), ("main", handoffs::run)];

/// Explore thread interleavings of the store, its readers and the server's queues
#[derive(Parser)]
#[command(bin_name = "cargo sim-threads")]
struct Arguments {
    /// Run only this seed.
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to but not including B.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, default_value = "0..1000")]
    seeds: Range<u64>,
    /// Do not start new seeds after this much time, such as 90s or 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    /// Stop after the first failure.
    #[arg(long)]
    fail_fast: bool,
    /// Do not search for the components and preemptions that the first failure needs.
    #[arg(long)]
    no_shrink: bool,
    /// Give up that search after this much time.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "20s")]
    shrink_limit: Duration,
    /// Inject a known race, to test this tool.
    #[arg(long, value_name = "RACE")]
    #[arg(value_parser = RACES.map(|(name, help)| PossibleValue::new(name).help(help)))]
    inject: Option<String>,
}

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Range { start, end } = arguments.seeds;
    let seeds = arguments.seed.map_or(start..=end - 1, |seed| seed..=seed);
    let failures_max = if arguments.fail_fast { 1 } else { FAILURES_MAX };
    let race = arguments.inject.map(|name| &*name.leak());
    let started = Instant::now();
    let (mut count, mut failures, mut steps, mut hash) = (0, 0, 0, 0);
    for seed in seeds {
        let plan = Plan {
            seed,
            race,
            ..Plan::default()
        };
        count += 1;
        for (name, main) in WORKLOADS {
            let outcome = run(&plan, name, main);
            (steps, hash) = (steps + outcome.steps, mix(hash ^ outcome.trace_hash));
            let Some(failure) = &outcome.failure else {
                continue;
            };
            print(&report::failure(&plan, failure));
            if failures == 0 && !arguments.no_shrink {
                let began = Instant::now();
                let needed = shrink(&plan, &outcome, |plan| {
                    (began.elapsed() < arguments.shrink_limit).then(|| run(plan, name, main))
                });
                print(&report::cause(&needed));
            }
            failures += 1;
            break;
        }
        let is_late = arguments
            .time_limit
            .is_some_and(|it| started.elapsed() >= it);
        if failures == failures_max || is_late {
            break;
        }
    }
    print(&format!(
        "{failures} of {count} seeds failed ({steps} steps, trace hash {hash:016x})\n"
    ));
    ExitCode::from(u8::from(failures > 0))
}

/// Unlike `print!`, tolerates a closed pipe. The exit code still reports the result.
fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn parse_seeds(text: &str) -> Result<Range<u64>, &'static str> {
    let bounds = text.split_once("..");
    let seeds = bounds.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    let seeds = seeds.filter(|seeds| !seeds.is_empty());
    seeds.ok_or("expected A..B with B greater than A, such as 0..1000")
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let mut units = [('s', 1), ('m', 60), ('h', 3600)].into_iter();
    let parsed = units.find_map(|(unit, seconds)| {
        let number: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(Duration::from_secs(seconds) * number)
    });
    parsed.ok_or("expected a whole number followed by s, m or h, such as 90s or 10m")
}
