//! The `kubernetes` benchmark. It runs nine workloads of kube-apiserver requests against Quorate
//! and etcd, and compares Quorate's results with fixed performance targets.
//!
//! All clients run in this process and use the minimal HTTP/2 client in `crate::http2`. The report
//! includes the clients' CPU usage.

mod compaction;
mod fan_out;
mod heartbeats;
mod leases;
mod lists;
mod mixture;
mod progress;
mod report;
mod requests;
mod slow_disk;
mod watch_latency;
mod watcher;
mod writer;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::benchmarks::claims::print_verdicts;
use crate::benchmarks::memory;
use crate::benchmarks::memory::objects::Objects;
use crate::benchmarks::output::write_report;
use crate::error::Context as _;
use crate::flags::ComparisonPaths;
use crate::server::{BENCHMARK_FLAGS, Server};
use crate::usage::cpu_seconds;
pub(crate) use report::Spread;
use report::{Bound, Metric, Row, Target, format_number};

/// Options of the `kubernetes` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    paths: ComparisonPaths,
    /// Run only these workloads (comma-separated).
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Workload>,
    /// Number of rounds per workload and server. The median is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Duration of a round, for workloads that do not have a fixed size.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run a one-minute subset: heartbeats, progress and compaction, in two rounds of two seconds.
    #[arg(long, conflicts_with_all = ["only", "rounds", "seconds"])]
    short: bool,
    /// Exit with 1 unless Quorate uses less CPU (heartbeats) and memory (memory) than etcd, and
    /// sends no event after a progress notification that covers it (progress).
    #[arg(long)]
    check: bool,
    /// Number of members in each cluster. The load goes to the first member.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=7))]
    members: u64,
    /// Number of 15 KB pods in the `memory` workload. Each pod is updated five times.
    #[arg(long, default_value_t = 6_000, value_parser = clap::value_parser!(u64).range(1..))]
    pods: u64,
}

/// The available workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// 5,000 and then 15,000 nodes send heartbeats.
    Heartbeats,
    /// Three API servers start, and each lists 30,000 objects.
    Lists,
    /// Watch caches request progress notifications during 5,000 events per second.
    Progress,
    /// The Kubernetes request mix from etcd's robustness tests, at maximum throughput.
    Mixture,
    /// A compaction runs while objects are being written.
    Compaction,
    /// Every pod update goes to three API servers with 60 watches each.
    FanOut,
    /// Memory and disk space per stored byte.
    Memory,
    /// Reads run concurrently with 40 writers, and every fsync is delayed by 20 ms. Requires
    /// `strace`.
    SlowDisk,
    /// 10,000 leases expire at once while nodes send heartbeats.
    Leases,
}

const SHORT: [Workload; 3] = [
    Workload::Heartbeats,
    Workload::Progress,
    Workload::Compaction,
];

const OBJECTS: Objects = Objects { seed: 1 };
const NODE_LEASES: &str = "/registry/leases/kube-node-lease/";
const PODS: &str = "/registry/pods/";
const EVENTS: &str = "/registry/events/";

/// The number and duration of a workload's rounds.
#[derive(Clone, Copy)]
struct Scale {
    rounds: u64,
    round_duration: Duration,
}

/// A workload that runs against one server. One instance runs all rounds of the benchmark, so it
/// can keep state between rounds.
trait Benchmark: Sized {
    const NAME: &'static str;
    /// The metrics that this workload measures. [`Benchmark::round`] returns one value per metric,
    /// in this order.
    const METRICS: &'static [Metric];

    /// Returns the wrapper command, such as `strace`, that runs the server. Empty by default.
    fn wrapper() -> Vec<String> {
        Vec::new()
    }

    /// Loads the initial data.
    fn prepare(server: &Server, scale: Scale) -> Result<Self, String>;

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String>;
}

/// Runs the workloads, prints the table and writes the report. With `--check`, returns `false` if
/// Quorate misses a [`Bound`].
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let workloads = match (options.short, &options.only[..]) {
        (true, _) => &SHORT[..],
        (false, []) => Workload::value_variants(),
        (false, only) => only,
    };
    let scale = match options.short {
        true => Scale {
            rounds: 2,
            round_duration: Duration::from_secs(2),
        },
        false => Scale {
            rounds: options.rounds,
            round_duration: Duration::from_secs(options.seconds),
        },
    };
    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for workload in workloads {
        match measure(options, *workload, scale).await {
            Ok(workload_rows) => rows.extend(workload_rows),
            Err(error) => failures.push(format!("{workload:?}: {error}")),
        }
    }
    write_report(&options.paths.output, "kubernetes", &rows)?;
    if !failures.is_empty() {
        return Err(failures.join("\n"));
    }
    if options.check {
        let claims: Vec<_> = rows.iter().filter_map(Row::claim).collect();
        return print_verdicts(&claims);
    }
    Ok(true)
}

async fn measure(options: &Options, workload: Workload, scale: Scale) -> Result<Vec<Row>, String> {
    let run_workload = match workload {
        Workload::Heartbeats => alternate::<heartbeats::Heartbeats>,
        Workload::Lists => alternate::<lists::Lists>,
        Workload::Progress => alternate::<progress::Progress>,
        Workload::Mixture => alternate::<mixture::Mixture>,
        Workload::Compaction => alternate::<compaction::Compaction>,
        Workload::FanOut => alternate::<fan_out::FanOut>,
        Workload::SlowDisk => alternate::<slow_disk::SlowDisk>,
        Workload::Leases => alternate::<leases::Leases>,
        Workload::Memory => return measure_memory(options).await,
    };
    run_workload(options, scale)
}

/// Runs workload `B` on Quorate and etcd in alternating rounds, and returns one row per metric.
/// Each server is paused while the other is measured.
fn alternate<B: Benchmark>(options: &Options, scale: Scale) -> Result<Vec<Row>, String> {
    let mut sides = Vec::new();
    let members = options.members as usize;
    for (name, binary) in [
        ("quorate", &options.paths.ours),
        ("etcd", &options.paths.etcd),
    ] {
        eprintln!("{}: loading data into {name}", B::NAME);
        let parent = options.paths.directory.as_deref();
        let mut server = Server::new(name, binary, parent, members, &BENCHMARK_FLAGS)?;
        for member in server.cluster.iter_mut() {
            member.wrapper = B::wrapper();
        }
        server.start()?;
        let bench = B::prepare(&server, scale).context(name)?;
        server.cluster.pause(true);
        sides.push((server, bench));
    }
    // `rounds[server][metric]` holds one sample per round. An extra metric at the end holds the
    // client's CPU usage.
    let mut rounds = [(); 2].map(|()| vec![Vec::new(); B::METRICS.len() + 1]);
    for round in 1..=scale.rounds {
        for ((server, bench), samples) in sides.iter_mut().zip(&mut rounds) {
            server.cluster.pause(false);
            server.wait_until_ready()?;
            let (started, cpu) = (Instant::now(), cpu_seconds(std::process::id()));
            let mut figures = bench.round(server).context(&server.name)?;
            let cpu = cpu_seconds(std::process::id()) - cpu;
            server.cluster.pause(true);
            figures.push(cpu / started.elapsed().as_secs_f64());
            let texts: Vec<_> = figures.iter().copied().map(format_number).collect();
            let (name, all, texts) = (&server.name, scale.rounds, texts.join(", "));
            eprintln!("{}: round {round} of {all}, {name}: {texts}", B::NAME);
            for (samples, figure) in samples.iter_mut().zip(figures) {
                samples.push(figure);
            }
        }
    }
    let client = Metric::new("client CPU", "cores", Target::None);
    let figures = B::METRICS.iter().copied().chain([client]);
    let [ours, etcd] = rounds;
    let rows = figures.zip(ours.into_iter().zip(etcd));
    Ok(rows
        .map(|(figure, (ours, etcd))| Row::new(B::NAME, figure, [ours, etcd]))
        .collect())
}

/// Measures memory and disk use in a single round, because sizes do not vary between rounds.
async fn measure_memory(options: &Options) -> Result<Vec<Row>, String> {
    let [ours, etcd] = memory::cost_per_byte(
        &options.paths.ours,
        &options.paths.etcd,
        options.pods,
        options.paths.directory.clone(),
    )
    .await?;
    let figure = |label, limit| Metric::new(label, "bytes", Target::AtMost(limit));
    let memory = figure("memory per stored byte", 0.5).with_bound(Bound::BelowEtcd);
    let disk = figure("disk space per stored byte", 0.3);
    Ok(vec![
        Row::new("memory", memory, [vec![ours.memory], vec![etcd.memory]]),
        Row::new("memory", disk, [vec![ours.disk], vec![etcd.disk]]),
    ])
}

/// Returns the first 10 KB of an encoded pod object. The truncated value has the same compression
/// ratio as a whole pod, and is different for each `version`.
fn pod_10kb(pod: usize, version: u64) -> Vec<u8> {
    let mut value = OBJECTS.pod(pod as u64, version).1;
    value.truncate(10_000);
    value
}
