//! Load generator that runs the low-overhead client with one thread per connection.
//!
//! It is also available as the `load` subcommand, which is useful for profiling a running server.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;

use super::workload::{self, Workload};
use super::{figures_of, process, raw};

/// Options of the `load` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Client address of the server.
    #[arg(long, default_value = "127.0.0.1:2379")]
    address: String,
    /// Workload to run.
    #[arg(long, value_enum)]
    work: Kind,
    /// Number of keys in the store. `fill` writes each key once.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Duration of the load. `fill` ignores this and runs until every key is written.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of requests in flight, across all connections.
    #[arg(long, default_value_t = 256)]
    in_flight: u64,
    /// Number of connections.
    #[arg(long, default_value_t = 4)]
    connections: u64,
    /// Process ID of the server, to also report its CPU time and memory.
    #[arg(long)]
    process: Option<u32>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Fill,
    Put,
    Get,
    SerializableGet,
    /// Range reads of 100 keys.
    Range,
}

impl Kind {
    fn work(self) -> Workload {
        match self {
            Self::Fill => Workload::Fill,
            Self::Put => Workload::Put,
            Self::Get => Workload::LinearizableGet,
            Self::SerializableGet => Workload::SerializableGet,
            Self::Range => Workload::Range(100),
        }
    }
}

/// Sends load to a running server and prints throughput, latency and resource use.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let started = Instant::now();
    let work = options.work.work();
    let until = match work {
        Workload::Fill => started + Duration::from_secs(3600),
        _ => started + Duration::from_secs(options.seconds),
    };
    let connections = options.connections.min(options.in_flight);
    let per_connection =
        usize::try_from(options.in_flight / connections).map_err(|error| error.to_string())?;
    let cpu = options.process.map_or(0.0, process::cpu_seconds);
    let histogram = drive(
        &options.address,
        work,
        connections,
        options.keys,
        per_connection,
        until,
    )?;
    let cpu = options.process.map_or(0.0, process::cpu_seconds) - cpu;
    let duration = match work {
        Workload::Fill => started.elapsed(),
        _ => Duration::from_secs(options.seconds),
    };
    println!(
        "{}: {:?}",
        work.name(),
        figures_of(&histogram, duration, cpu)
    );
    for quantile in [0.9, 0.999, 1.0] {
        let latency = histogram.value_at_quantile(quantile) as f64 / 1000.0;
        println!("    p{:.1} latency: {latency:.2} ms", quantile * 100.0);
    }
    if let Some(process) = options.process {
        let (all, anonymous) = process::resident_bytes(process);
        println!(
            "    resident memory: {:.1} MB ({:.1} MB without mapped files)",
            all as f64 / 1e6,
            anonymous as f64 / 1e6
        );
    }
    Ok(true)
}

/// Runs `work` against `address` with `in_flight` requests per connection. Returns the latencies in
/// microseconds, or an error if any request was rejected.
pub(super) fn drive(
    address: &str,
    work: Workload,
    connections: u64,
    keys: u64,
    in_flight: usize,
    until: Instant,
) -> Result<Histogram<u64>, String> {
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..connections)
            .map(|number| {
                let mut requests = work.requests(number, connections, keys);
                let count = match work {
                    Workload::Fill => workload::fill_request_count(keys, connections, number),
                    _ => u64::MAX,
                };
                scope.spawn(move || {
                    raw::run(address, work.path(), in_flight, until, count, &mut requests)
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("client threads do not panic"))
            .collect()
    });
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
    for stats in results {
        let stats = stats.map_err(|error| error.to_string())?;
        if stats.rejected > 0 {
            return Err(format!(
                "the server rejected {} of {} requests",
                stats.rejected,
                stats.succeeded + stats.rejected
            ));
        }
        latency
            .add(stats.latency)
            .expect("the histograms have equal bounds");
    }
    Ok(latency)
}
