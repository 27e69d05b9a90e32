//! Load generator that uses this crate's minimal HTTP/2 client, with one thread per connection.
//!
//! It is also available as the `load` subcommand, which is useful for profiling a running server.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use super::Figures;
use super::workload::Workload;
use crate::benchmarks::threads::in_parallel;
use crate::flags::positive;
use crate::http2::{Connection, Pace};
use crate::stats::Latencies;
use crate::usage;

/// The time limit for writing every key once.
const FILL_TIMEOUT: Duration = Duration::from_secs(3600);

/// Options of the `load` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Client address of the server, or a comma-separated list of members.
    #[arg(long, default_value = "127.0.0.1:2379", value_delimiter = ',')]
    address: Vec<String>,
    /// Workload to run.
    #[arg(long, value_enum)]
    work: Kind,
    /// Number of keys in the store. `fill` writes each key once.
    #[arg(long, default_value_t = 1_000_000, value_parser = positive::<u64>())]
    keys: u64,
    /// Duration of the load. `fill` ignores this and runs until every key is written.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of requests in flight, across all connections.
    #[arg(long, default_value_t = 256, value_parser = positive::<u64>())]
    in_flight: u64,
    /// Number of connections.
    #[arg(long, default_value_t = 4, value_parser = positive::<u64>())]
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
    let load = Load::new(work, options.keys, options.connections, options.in_flight);
    let cpu = options.process.map_or(0.0, usage::cpu_seconds);
    let latencies = load.run_on(&options.address, Duration::from_secs(options.seconds))?;
    let cpu = options.process.map_or(0.0, usage::cpu_seconds) - cpu;
    let duration = match work {
        Workload::Fill => started.elapsed(),
        _ => Duration::from_secs(options.seconds),
    };
    let figures = Figures::new(&latencies, duration, cpu);
    println!("{}: {figures:?}", work.name());
    for quantile in [0.9, 0.999, 1.0] {
        let latency = latencies.quantile_ms(quantile);
        println!("    p{:.1} latency: {latency:.2} ms", quantile * 100.0);
    }
    if let Some(pid) = options.process {
        println!(
            "    resident memory: {:.1} MB ({:.1} MB without mapped files)",
            usage::resident_bytes(pid) as f64 / 1e6,
            usage::anonymous_bytes(pid) as f64 / 1e6
        );
    }
    Ok(true)
}

/// Sends puts to `address` as fast as the server accepts them.
pub(crate) fn saturate_with_puts(address: &str, duration: Duration) -> Result<(), String> {
    Load::new(Workload::Put, 50_000, 1, 256)
        .run(address, duration)
        .map(drop)
}

/// A closed-loop load generator, which keeps a fixed number of requests in flight. Responses are
/// counted but not decoded.
pub(super) struct Load {
    work: Workload,
    keys: u64,
    connections: u64,
    in_flight: u64,
}

impl Load {
    /// Spreads `in_flight` requests over at most `connections` connections.
    pub(super) fn new(work: Workload, keys: u64, connections: u64, in_flight: u64) -> Self {
        let connections = connections.min(in_flight);
        Self {
            work,
            keys,
            connections,
            in_flight,
        }
    }

    /// Writes every key once, with 64 requests in flight per connection.
    pub(super) fn fill(address: &str, keys: u64, connections: u64) -> Result<(), String> {
        let load = Self::new(Workload::Fill, keys, connections, 64 * connections);
        load.run(address, FILL_TIMEOUT).map(drop)
    }

    /// Runs the load for `duration`, and returns the latencies. [`Workload::Fill`] ignores
    /// `duration` and runs until every key is written. Fails if any request is rejected.
    pub(super) fn run(&self, address: &str, duration: Duration) -> Result<Latencies, String> {
        self.run_on(&[address.to_owned()], duration)
    }

    /// Like [`Self::run`], and assigns the connections to `addresses` in turn.
    pub(super) fn run_on(
        &self,
        addresses: &[String],
        duration: Duration,
    ) -> Result<Latencies, String> {
        let is_fill = self.work == Workload::Fill;
        let until = Instant::now() + if is_fill { FILL_TIMEOUT } else { duration };
        let run = |number: u64| {
            self.run_connection(&addresses[number as usize % addresses.len()], number, until)
        };
        let (latencies, rejected): (Vec<_>, Vec<_>) =
            in_parallel(0..self.connections, run)?.into_iter().unzip();
        let latencies: Latencies = latencies.into_iter().sum();
        let rejected: u64 = rejected.into_iter().sum();
        if rejected > 0 {
            let all = latencies.count() + rejected;
            return Err(format!("the server rejected {rejected} of {all} requests"));
        }
        Ok(latencies)
    }

    /// Opens one connection and sends its share of the load. `number` is the connection's index.
    /// Returns the latencies and the number of rejected requests.
    pub(super) fn run_connection(
        &self,
        address: &str,
        number: u64,
        until: Instant,
    ) -> Result<(Latencies, u64), String> {
        let mut connection = Connection::open(address, false)?;
        let method = connection.method(self.work.method(), &[]);
        let mut next_request = self.work.requests(number, self.connections, self.keys);
        let count = match self.work {
            Workload::Fill => self.keys.saturating_sub(number).div_ceil(self.connections),
            _ => u64::MAX,
        };
        let (mut latencies, mut rejected) = (Latencies::new(), 0);
        connection.drive(
            Pace::InFlight(
                ((self.in_flight + number % self.connections) / self.connections) as usize,
            ),
            |connection, sent, now| {
                (sent < count && now < until).then(|| next_request().send(connection, &method))
            },
            |call| match call.response {
                Some(_) => latencies.record(call.latency()),
                None => rejected += 1,
            },
        )?;
        Ok((latencies, rejected))
    }
}
