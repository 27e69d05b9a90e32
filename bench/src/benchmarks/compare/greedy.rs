//! Noisy-neighbor benchmark: measures how much one high-volume client raises the latency of other
//! clients.
//!
//! ```text
//!   core A: the server
//!   core B: normal clients, each sending one request per 10 ms  ──►  measured latency
//!           the greedy client, sending a burst of 50 requests per 10 ms
//! ```
//!
//! The clients have their own core, so they take no CPU time from the server. With two servers,
//! rounds alternate and the idle server is paused.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use quorate_sim_real::retry::until;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::load::drive;
use super::raw;
use super::report::median;
use super::workload::Workload;
use crate::cluster::Cluster;
use crate::http2::{Connection, EventKind};
use crate::scheduling::{pin_to_core, raise_priority, set_realtime_priority};

/// The number of normal clients.
const CLIENTS: u64 = 8;

/// A normal client sends one request per interval, at a random offset.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// The number of keys in the store.
const KEYS: u64 = 10_000;

/// The greedy client's workloads, each measured separately.
const GREEDY_WORKLOADS: [Workload; 3] = [
    Workload::Put,
    Workload::LinearizableGet,
    Workload::Range(100),
];

/// The greedy client skips a burst while this many bursts' worth of requests are in flight.
const BURSTS_IN_FLIGHT_MAX: usize = 20;

/// Options of the `greedy` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Server binary to measure.
    #[arg(long)]
    server: PathBuf,
    /// Baseline server binary, such as etcd, to measure under the same load.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Number of concurrent requests that the greedy client sends for each request of a normal
    /// client.
    #[arg(long, default_value_t = 50)]
    times: usize,
    /// Make the greedy client keep this many requests in flight at all times. Overrides --times.
    #[arg(long)]
    in_flight: Option<usize>,
    /// Duration of each measurement, first without the greedy client and then with it.
    #[arg(long, default_value_t = 3_000)]
    milliseconds: u64,
    /// Number of rounds per request type and server. The median is reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// CPU core to pin the servers to.
    #[arg(long, default_value_t = 0)]
    server_core: usize,
    /// CPU core to pin the clients to.
    #[arg(long, default_value_t = 1)]
    client_core: usize,
    /// Extra arguments for the servers.
    #[arg(last = true)]
    extra: Vec<String>,
}

struct Server {
    name: String,
    cluster: Cluster,
    address: String,
}

/// The p99 latency of the normal clients without and with the greedy client, and the greedy
/// client's throughput.
#[derive(Clone, Copy)]
struct Round {
    p99_alone_ms: f64,
    p99_contended_ms: f64,
    greedy_per_second: f64,
}

/// Runs the benchmark and prints the results.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    // The server processes inherit this CPU affinity.
    pin_to_core(options.server_core)?;
    let directory = TempDir::new().map_err(|error| error.to_string())?;
    let mut servers = Vec::new();
    for binary in std::iter::once(&options.server).chain(&options.beside) {
        servers.push(Server::start(binary, directory.path(), &options.extra).await?);
    }
    pin_to_core(options.client_core)?;
    raise_priority();
    println!("  greedy workload      server     p99 ms without/with       ratio  greedy req/s");
    for work in GREEDY_WORKLOADS {
        let mut rounds: Vec<_> = servers.iter().map(|_| Vec::new()).collect();
        for _ in 0..options.rounds {
            for (number, rounds) in rounds.iter_mut().enumerate() {
                for (other, server) in servers.iter_mut().enumerate() {
                    server.cluster.pause(0, other != number);
                }
                let server = &servers[number];
                let round = server.round(options, work);
                rounds.push(round.map_err(|error| format!("{}: {error}", server.name))?);
            }
        }
        for (server, rounds) in servers.iter().zip(&rounds) {
            let median_of = |part: fn(&Round) -> f64| median(rounds.iter().map(part).collect());
            let (alone, contended) = (
                median_of(|round| round.p99_alone_ms),
                median_of(|round| round.p99_contended_ms),
            );
            println!(
                "  {:<20} {:<10} {alone:>9.2} {contended:>9.2} {:>11.2} {:>13.0}",
                work.name(),
                server.name,
                contended / alone,
                median_of(|round| round.greedy_per_second)
            );
        }
    }
    Ok(true)
}

impl Server {
    async fn start(binary: &Path, directory: &Path, extra: &[String]) -> Result<Self, String> {
        let name = binary.file_name().unwrap_or_default().to_string_lossy();
        let server_directory = directory.join(name.as_ref());
        std::fs::create_dir_all(&server_directory).map_err(|error| error.to_string())?;
        let mut cluster = Cluster::new(binary, &server_directory, 1, extra)?;
        cluster.start(0)?;
        let url = cluster.client_urls().remove(0);
        let address = url.trim_start_matches("http://").to_owned();
        let deadline = || Instant::now() + Duration::from_secs(60);
        let fill = async || drive(&address, Workload::Fill, 1, KEYS, 64, deadline()).map(drop);
        until("waiting for the server to accept writes", fill).await?;
        Ok(Self {
            name: name.into_owned(),
            cluster,
            address,
        })
    }

    fn round(&self, options: &Options, work: Workload) -> Result<Round, String> {
        let time = Duration::from_millis(options.milliseconds);
        let alone = self.normal_clients_p99_ms(Instant::now() + time)?;
        let end = Instant::now() + time;
        let (contended, calls) = thread::scope(|scope| {
            let greedy = scope.spawn(|| match options.in_flight {
                Some(in_flight) => {
                    let mut requests = work.requests(CLIENTS, 1, KEYS);
                    let address = &self.address;
                    raw::run(
                        address,
                        work.path(),
                        in_flight,
                        end,
                        u64::MAX,
                        &mut requests,
                    )
                    .map(|stats| stats.succeeded)
                }
                None => run_greedy_client(&self.address, work, options.times, end),
            });
            let contended = self.normal_clients_p99_ms(end);
            (
                contended,
                greedy
                    .join()
                    .expect("the greedy client's thread does not panic"),
            )
        });
        let calls = calls.map_err(|error| error.to_string())?;
        Ok(Round {
            p99_alone_ms: alone,
            p99_contended_ms: contended?,
            greedy_per_second: calls as f64 / time.as_secs_f64(),
        })
    }

    /// Runs the normal clients until `end`, and returns the p99 latency of all their requests.
    fn normal_clients_p99_ms(&self, end: Instant) -> Result<f64, String> {
        let latency: Vec<_> = thread::scope(|scope| {
            let clients = (0..CLIENTS).map(|number| {
                scope.spawn(move || {
                    set_realtime_priority();
                    run_normal_client(&self.address, number, end)
                })
            });
            let clients: Vec<_> = clients.collect();
            let ended = clients.into_iter().map(|client| client.join());
            ended
                .map(|latency| latency.expect("client threads do not panic"))
                .collect()
        });
        let mut sum =
            Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
        for latency in latency {
            let latency = latency.map_err(|error| error.to_string())?;
            sum.add(latency).expect("the histograms have equal bounds");
        }
        Ok(sum.value_at_quantile(0.99) as f64 / 1_000.0)
    }
}

/// Alternates puts and gets until `end`. Returns their latencies in microseconds.
fn run_normal_client(address: &str, number: u64, end: Instant) -> io::Result<Histogram<u64>> {
    let mut connection = Connection::open(address, false)?;
    let works = [Workload::Put, Workload::LinearizableGet];
    let mut works = works.map(|work| {
        let method = connection.method(work.path(), &[]);
        (method, work.requests(number, CLIENTS, KEYS))
    });
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
    let mut events = Vec::new();
    let mut random = SmallRng::seed_from_u64(number);
    let mut due = Instant::now();
    while due < end {
        // Add jitter. In lockstep with the greedy client, this client would hit either every burst
        // or none.
        let moment = due + REQUEST_INTERVAL.mul_f64(random.random());
        thread::sleep(moment.saturating_duration_since(Instant::now()));
        works.reverse();
        let (method, request) = &mut works[0];
        let started = Instant::now();
        let stream = connection.call(method, request);
        let (mut has_response, mut has_ended) = (false, false);
        while !has_ended {
            connection.exchange(None, &mut events)?;
            for event in events.drain(..).filter(|event| event.stream == stream) {
                match event.kind {
                    EventKind::Message(_) => has_response = true,
                    EventKind::End => has_ended = true,
                }
            }
        }
        if !has_response {
            return Err(io::Error::other(
                "the server rejected a request from a normal client",
            ));
        }
        let took = started.elapsed().as_micros();
        latency.saturating_record(
            u64::try_from(took)
                .expect("the latency fits in a u64")
                .max(1),
        );
        due = Instant::now().max(due + REQUEST_INTERVAL);
    }
    Ok(latency)
}

/// Sends a burst of `times` requests per interval until `end`. Returns the number of completed
/// requests.
fn run_greedy_client(address: &str, work: Workload, times: usize, end: Instant) -> io::Result<u64> {
    let mut connection = Connection::open(address, false)?;
    let method = connection.method(work.path(), &[]);
    let mut request = work.requests(CLIENTS, 1, KEYS);
    let mut events = Vec::new();
    let (mut in_flight, mut ended) = (0, 0);
    let mut due = Instant::now();
    while due < end || in_flight > 0 {
        if due < end && Instant::now() >= due {
            due += REQUEST_INTERVAL;
            if in_flight < BURSTS_IN_FLIGHT_MAX * times {
                (0..times).for_each(|_| _ = connection.call(&method, &mut request));
                in_flight += times;
            }
        }
        let next = (due < end).then_some(due);
        connection.exchange(next, &mut events)?;
        let events = events.drain(..);
        let done = events.filter(|event| matches!(event.kind, EventKind::End));
        let done = done.count();
        in_flight -= done;
        ended += done as u64;
    }
    Ok(ended)
}
