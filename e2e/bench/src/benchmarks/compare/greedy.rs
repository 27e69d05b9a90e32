//! Noisy-neighbor benchmark: measures how much one high-volume ("greedy") client raises the latency
//! of other ("normal") clients.
//!
//! Each normal client sends one request every 10 ms, and the latency of these requests is measured.
//! By default, the greedy client sends a burst of 50 requests every 10 ms.
//!
//! The server is pinned to one core and all clients to another, so the clients take no CPU time
//! from the server. If two servers are compared, they take turns, and each is paused while the
//! other is measured.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use quorate_etcd_cli::table::Table;

use super::load::Load;
use super::workload::Workload;
use crate::benchmarks::threads::{concurrently, in_parallel};
use crate::error::Context as _;
use crate::flags::{Binaries, positive};
use crate::http2::{Connection, EventKind};
use crate::scheduling::{pin_to_core, raise_priority, set_realtime_priority};
use crate::server::Server;
use crate::stats::{Latencies, median};

/// The number of normal clients: low-volume clients whose latency is measured.
const CLIENTS: u64 = 8;

/// The request interval of all clients. Each normal client sends one request per interval, at a
/// random time within it. The greedy (high-volume) client sends one burst of requests per interval.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// The number of keys in the store.
const KEYS: u64 = 10_000;

/// The workloads that the high-volume ("greedy") client runs. Each workload is measured separately.
const GREEDY_WORKLOADS: [Workload; 3] = [
    Workload::Put,
    Workload::LinearizableGet,
    Workload::Range(100),
];

/// Limits the requests that the greedy (high-volume) client has in flight, as a multiple of its
/// burst size. While the client is at the limit, it skips its bursts.
const BURSTS_IN_FLIGHT_MAX: usize = 20;

/// Options of the `greedy` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Number of concurrent requests that the greedy client sends for each request of a normal
    /// client.
    #[arg(long, default_value_t = 50)]
    times: usize,
    /// Make the greedy client keep this many requests in flight at all times. Overrides --times.
    #[arg(long, value_parser = positive::<u64>())]
    in_flight: Option<u64>,
    /// Duration of each measurement, first without the greedy client and then with it.
    #[arg(long, default_value_t = 3_000)]
    milliseconds: u64,
    /// Number of rounds per request type and server. The median is reported.
    #[arg(long, default_value_t = 5, value_parser = positive::<usize>())]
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

/// The results of one round:
///
/// - The p99 latency of the normal (low-volume) clients when they run alone.
/// - Their p99 latency when they compete with the greedy (high-volume) client.
/// - The greedy client's throughput.
#[derive(Clone, Copy)]
struct Round {
    p99_alone_ms: f64,
    p99_contended_ms: f64,
    greedy_per_second: f64,
}

/// All rounds of one greedy workload on one server.
struct Row {
    workload: Workload,
    server: String,
    rounds: Vec<Round>,
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    // Pin this thread to the server core before starting the servers, so that they inherit its CPU
    // affinity.
    pin_to_core(options.server_core)?;
    let mut servers = Vec::new();
    for binary in options.binaries.iter() {
        let mut server = Server::single(binary, None, &options.extra)?;
        server.start()?;
        Load::fill(&server.address, KEYS, 1).context(&server.name)?;
        servers.push(server);
    }
    pin_to_core(options.client_core)?;
    raise_priority();
    let mut rows = Vec::new();
    for work in GREEDY_WORKLOADS {
        eprintln!("greedy workload: {}", work.name());
        let mut rounds: Vec<_> = servers.iter().map(|_| Vec::new()).collect();
        for _ in 0..options.rounds {
            for (number, rounds) in rounds.iter_mut().enumerate() {
                for (other, server) in servers.iter_mut().enumerate() {
                    server.cluster.pause(other != number);
                }
                let server = &servers[number];
                rounds.push(round(options, &server.address, work).context(&server.name)?);
            }
        }
        for (server, rounds) in servers.iter().zip(rounds) {
            rows.push(Row {
                workload: work,
                server: server.name.clone(),
                rounds,
            });
        }
    }
    print!("{}", table(&rows).text());
    Ok(true)
}

fn table(rows: &[Row]) -> Table<'_, Row> {
    let alone = |row: &Row| median(row.rounds.iter().map(|it| it.p99_alone_ms));
    let contended = |row: &Row| median(row.rounds.iter().map(|it| it.p99_contended_ms));
    let throughput = |row: &Row| median(row.rounds.iter().map(|it| it.greedy_per_second));
    Table::new(rows)
        .left("greedy workload", |row| row.workload.name())
        .left("server", |row| &row.server)
        .right("p99 ms without", |row| format!("{:.2}", alone(row)))
        .right("p99 ms with", |row| format!("{:.2}", contended(row)))
        .right("ratio", |row| format!("{:.2}", contended(row) / alone(row)))
        .right("greedy req/s", |row| format!("{:.0}", throughput(row)))
}

fn round(options: &Options, address: &str, work: Workload) -> Result<Round, String> {
    let time = Duration::from_millis(options.milliseconds);
    let p99_alone_ms = normal_clients_p99_ms(address, Instant::now() + time)?;
    let end = Instant::now() + time;
    let greedy = || match options.in_flight {
        Some(in_flight) => {
            let load = Load::new(work, KEYS, 1, in_flight);
            Ok(load.run_connection(address, CLIENTS, end)?.0.count())
        }
        None => run_greedy_client(address, work, options.times, end),
    };
    let (calls, contended) = concurrently(greedy, || normal_clients_p99_ms(address, end));
    Ok(Round {
        p99_alone_ms,
        greedy_per_second: calls? as f64 / time.as_secs_f64(),
        p99_contended_ms: contended?,
    })
}

/// Runs the normal (low-volume) clients until `end`, and returns the p99 latency of all their
/// requests.
fn normal_clients_p99_ms(address: &str, end: Instant) -> Result<f64, String> {
    let latencies = in_parallel(0..CLIENTS, |number| run_normal_client(address, number, end))?;
    Ok(latencies.into_iter().sum::<Latencies>().quantile_ms(0.99))
}

/// Alternates puts and gets until `end`. Returns their latencies.
fn run_normal_client(address: &str, number: u64, end: Instant) -> Result<Latencies, String> {
    set_realtime_priority();
    let mut connection = Connection::open(address, false)?;
    let works = [Workload::Put, Workload::LinearizableGet];
    let mut works = works.map(|work| {
        let method = connection.method(work.method(), &[]);
        (method, work.requests(number, CLIENTS, KEYS))
    });
    let mut latencies = Latencies::new();
    let mut random = SmallRng::seed_from_u64(number);
    let mut due = Instant::now();
    while due < end {
        // Send at a random time within the interval. With a fixed schedule, this client's requests
        // would coincide with either all of the greedy client's bursts or none of them.
        let moment = due + REQUEST_INTERVAL.mul_f64(random.random());
        thread::sleep(moment.saturating_duration_since(Instant::now()));
        works.reverse();
        let (method, request) = &mut works[0];
        let started = Instant::now();
        let stream = request().send(&mut connection, method);
        connection.wait_for(stream, None).context("normal client")?;
        latencies.record(started.elapsed());
        due = Instant::now().max(due + REQUEST_INTERVAL);
    }
    Ok(latencies)
}

/// Sends a burst of `times` requests once every `REQUEST_INTERVAL`, until `end`. Skips a burst if
/// too many requests are in flight. Returns the number of completed requests.
fn run_greedy_client(
    address: &str,
    work: Workload,
    times: usize,
    end: Instant,
) -> Result<u64, String> {
    let mut connection = Connection::open(address, false)?;
    let method = connection.method(work.method(), &[]);
    let mut request = work.requests(CLIENTS, 1, KEYS);
    let mut events = Vec::new();
    let (mut in_flight, mut completed) = (0, 0);
    let mut due = Instant::now();
    while due < end || in_flight > 0 {
        if due < end && Instant::now() >= due {
            due += REQUEST_INTERVAL;
            if in_flight < BURSTS_IN_FLIGHT_MAX * times {
                (0..times).for_each(|_| _ = request().send(&mut connection, &method));
                in_flight += times;
            }
        }
        let next = (due < end).then_some(due);
        connection.exchange(next, &mut events)?;
        let events = events.drain(..);
        let done = events.filter(|event| matches!(event.kind, EventKind::End));
        let done = done.count();
        in_flight -= done;
        completed += done as u64;
    }
    Ok(completed)
}
