//! The command line, and the loop over seeds.

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValue;
use quorate_core::primitives::splitmix::mix;
use quorate_core::testing::Random;
use quorate_sim_search::output::emit;
use quorate_sim_search::{Search, parse_duration, parse_seeds};
use quorate_sim_threads::scheduler::{Plan, run};
use quorate_sim_threads::shrink::shrink;

use crate::{handoffs, member, report};

/// The search stops after this many failures, because each failed run leaks its threads.
const FAILURES_MAX: u64 = 20;

/// The name and the effect of each `race!` in the core and the server.
#[rustfmt::skip]
const RACES: [(&str, &str); 4] = [
    ("EarlyPublish", "A transaction becomes visible before all of its keys are written"),
    ("EarlyUnlock", "A transaction releases the store's lock before it publishes its revision"),
    ("StaleRewrite", "A rewritten chunk overwrites another chunk that has taken its slot"),
    ("LostWakeup", "A consumer releases the queue's lock before it marks itself as asleep"),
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
    let (first, runs) = arguments
        .seed
        .map_or((start, end - start), |seed| (seed, 1));
    let race = arguments.inject.map(|name| &*name.leak());
    let run_seed = |number| {
        let plan = Plan {
            seed: first + number,
            race,
            ..Plan::default()
        };
        (WORKLOADS.map(|(name, main)| run(&plan, name, main)), plan)
    };
    let (mut steps, mut hash, mut shrinks) = (0, 0, !arguments.no_shrink);
    let search = Search::new(1)
        .time_limit(arguments.time_limit)
        .failures_max(FAILURES_MAX)
        .fail_fast(arguments.fail_fast);
    let totals = search.run(runs, run_seed, |(outcomes, plan)| {
        for (outcome, (name, main)) in outcomes.iter().zip(WORKLOADS) {
            steps += outcome.steps;
            hash = mix(hash ^ outcome.trace_hash);
            let Some(failure) = &outcome.failure else {
                continue;
            };
            let mut report = report::failure(&plan, failure);
            if std::mem::take(&mut shrinks) {
                let began = Instant::now();
                let kept = shrink(&plan, outcome, |plan| {
                    (began.elapsed() < arguments.shrink_limit).then(|| run(plan, name, main))
                });
                report = report::with_cause(report, &kept);
            }
            emit(format_args!("{report}\n"));
            return true;
        }
        false
    });
    emit(format_args!(
        "{totals} ({steps} steps, trace hash {hash:016x})"
    ));
    ExitCode::from(u8::from(!totals.passed()))
}
