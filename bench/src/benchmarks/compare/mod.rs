//! The `compare` benchmark: runs the same workloads against Quorate and etcd on this machine and
//! reports ratios.
//!
//! Rounds alternate between the servers, so noise on the machine affects both, and each result is
//! the median of its rounds. The low-overhead client (`raw`) shows the server's limits. The tonic
//! client (`tonic_client`) shows what a typical application gets on the same cores, with and
//! without TLS.

pub(crate) mod greedy;
mod handshakes;
pub(crate) mod load;

mod raw;
mod report;
mod tonic_client;
pub(crate) mod upkeep;
mod workload;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use hdrhistogram::Histogram;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::Cluster;
use crate::usage as process;
use report::Row;
use workload::Workload;

/// Options of the `compare` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the quorate binary.
    #[arg(long, default_value = "target/release/quorate")]
    ours: PathBuf,
    /// Path to the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Number of members in each cluster.
    #[arg(long, default_value_t = 1)]
    members: usize,
    /// Number of keys to load before measuring reads, memory and restart time.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Duration of one round.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of rounds per measurement and server. The median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of connections that the low-overhead load generator opens.
    #[arg(long, default_value_t = 4)]
    connections: u64,
    /// Directory for the results: a Markdown table, JSON and an SVG chart.
    #[arg(long, default_value = "target/bench")]
    output: PathBuf,
    /// Parent directory for the servers' data. Put it on the disk that you want to measure.
    #[arg(long)]
    directory: Option<PathBuf>,
}

/// A running Quorate or etcd cluster.
struct ServerUnderTest {
    name: &'static str,
    cluster: Cluster,
    /// The address of the first member's TLS listener.
    tls_address: SocketAddr,
}

/// The throughput, latency and server CPU time per request of one round.
#[derive(Clone, Copy, Debug)]
struct Figures {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    cpu_us: f64,
}

/// Runs all workloads and writes the report.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let temporary = std::env::temp_dir().join(format!("quorate-compare-{}", std::process::id()));
    let directory = options.directory.clone().unwrap_or(temporary);
    let outcome = measure_all(options, &directory).await;
    let _ = std::fs::remove_dir_all(&directory);
    let rows = outcome?;
    report::write_report(
        &options.output,
        &format!("compare-{}", options.members),
        &rows,
    )?;
    Ok(true)
}

async fn measure_all(options: &Options, directory: &Path) -> Result<Vec<Row>, String> {
    let mut ours = start("quorate", &options.ours, directory, options.members).await?;
    let mut etcd = start("etcd", &options.etcd, directory, options.members).await?;
    let mut rows = Vec::new();
    let fill = [fill(options, &ours)?, fill(options, &etcd)?];
    rows.push(row(
        format!("time to load {} keys", options.keys),
        "s",
        fill[0],
        fill[1],
        false,
    ));
    rows.push(memory("resident memory after loading", &ours, &etcd));
    for work in [Workload::LinearizableGet, Workload::SerializableGet] {
        compare(options, &ours, &etcd, work, 256, &mut rows).await?;
    }
    compare_tonic(options, &ours, &etcd, Workload::LinearizableGet, &mut rows).await?;
    compare(options, &ours, &etcd, Workload::Range(100), 64, &mut rows).await?;
    compare(options, &ours, &etcd, Workload::Range(10_000), 4, &mut rows).await?;
    rows.push(memory("resident memory after reads", &ours, &etcd));
    let mut restarts = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds {
        for (samples, server) in restarts.iter_mut().zip([&mut ours, &mut etcd]) {
            samples.push(restart(server).await?);
        }
    }
    let label = "restart to first linearizable read".into();
    rows.push(Row::from_rounds(label, "s", restarts, false));
    for in_flight in [1, 64, 256, 1000] {
        compare(options, &ours, &etcd, Workload::Put, in_flight, &mut rows).await?;
    }
    compare_tonic(options, &ours, &etcd, Workload::Put, &mut rows).await?;
    let run_handshakes = async |server: &ServerUnderTest, duration| {
        handshakes::run(server.tls_address, duration).await
    };
    compare_tasks(
        options,
        &ours,
        &etcd,
        "TLS handshakes",
        run_handshakes,
        &mut rows,
    )
    .await?;
    Ok(rows)
}

fn row(label: String, unit: &'static str, ours: f64, etcd: f64, more_is_better: bool) -> Row {
    Row::from_rounds(label, unit, [vec![ours], vec![etcd]], more_is_better)
}

async fn start(
    name: &'static str,
    binary: &Path,
    directory: &Path,
    members: usize,
) -> Result<ServerUnderTest, String> {
    let server_directory = directory.join(name);
    std::fs::create_dir_all(&server_directory)
        .map_err(|error| format!("{}: {error}", server_directory.display()))?;
    let quota = ["--quota-backend-bytes=8589934592", "--log-level=error"].map(String::from);
    let mut cluster = Cluster::new(binary, &server_directory, members, &quota)?;
    let tls_address = cluster.add_tls(0, directory)?;
    for number in 0..members {
        cluster.start(number)?;
    }
    let server = ServerUnderTest {
        name,
        cluster,
        tls_address,
    };
    wait_for_read(&server).await?;
    Ok(server)
}

/// Waits until the first member serves a linearizable read. Returns the wait in seconds.
async fn wait_for_read(server: &ServerUnderTest) -> Result<f64, String> {
    let started = Instant::now();
    let url = server.cluster.client_urls()[0].clone();
    while started.elapsed() < Duration::from_secs(120) {
        if let Ok(mut client) = KvClient::connect(url.clone()).await {
            let get = pb::RangeRequest {
                key: Bytes::from_static(b"0"),
                ..Default::default()
            };
            if client.range(get).await.is_ok() {
                return Ok(started.elapsed().as_secs_f64());
            }
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Err(format!(
        "{} did not respond within two minutes",
        server.name
    ))
}

impl ServerUnderTest {
    fn processes(&self) -> Vec<u32> {
        (0..self.cluster.size())
            .filter_map(|number| self.cluster.process_id(number))
            .collect()
    }

    fn cpu_seconds(&self) -> f64 {
        self.processes().into_iter().map(process::cpu_seconds).sum()
    }

    /// Returns the client address of the first member, which receives all load, as with a single
    /// real client.
    fn address(&self) -> String {
        self.cluster.client_urls()[0]
            .trim_start_matches("http://")
            .to_string()
    }
}

/// Measures one workload with the low-overhead client, alternating between the servers.
async fn compare(
    options: &Options,
    ours: &ServerUnderTest,
    etcd: &ServerUnderTest,
    work: Workload,
    in_flight: usize,
    rows: &mut Vec<Row>,
) -> Result<(), String> {
    let mut figures = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds {
        for (samples, server) in figures.iter_mut().zip([ours, etcd]) {
            samples.push(round(options, server, work, in_flight)?);
        }
    }
    let label = format!("{}, {in_flight} in flight", work.name());
    push_rows(&label, &figures, rows);
    Ok(())
}

/// Measures one workload with the tonic client, with and without TLS.
async fn compare_tonic(
    options: &Options,
    ours: &ServerUnderTest,
    etcd: &ServerUnderTest,
    work: Workload,
    rows: &mut Vec<Row>,
) -> Result<(), String> {
    let label = format!("{}, 256 in flight, tonic client", work.name());
    let plaintext = async |server: &ServerUnderTest, duration| {
        let url = &server.cluster.client_urls()[0];
        tonic_client::run(url, work, options.keys, 256, duration).await
    };
    compare_tasks(options, ours, etcd, &label, plaintext, rows).await?;
    let over_tls = async |server: &ServerUnderTest, duration| {
        let url = format!("https://{}", server.tls_address);
        tonic_client::run(&url, work, options.keys, 256, duration).await
    };
    compare_tasks(
        options,
        ours,
        etcd,
        &format!("{label}, TLS"),
        over_tls,
        rows,
    )
    .await
}

/// Measures a workload that runs as async tasks on this thread, alternating between the servers.
async fn compare_tasks(
    options: &Options,
    ours: &ServerUnderTest,
    etcd: &ServerUnderTest,
    label: &str,
    load: impl AsyncFn(&ServerUnderTest, Duration) -> Result<Histogram<u64>, String>,
    rows: &mut Vec<Row>,
) -> Result<(), String> {
    let mut figures = [Vec::new(), Vec::new()];
    let mut cores = [Vec::new(), Vec::new()];
    let duration = Duration::from_secs(options.seconds);
    for _ in 0..options.rounds {
        for (side, server) in [ours, etcd].into_iter().enumerate() {
            let (cpu, client_cpu) = (server.cpu_seconds(), process::thread_cpu_seconds());
            let latency = load(server, duration).await?;
            cores[side].push((process::thread_cpu_seconds() - client_cpu) / duration.as_secs_f64());
            figures[side].push(figures_of(&latency, duration, server.cpu_seconds() - cpu));
        }
    }
    push_rows(label, &figures, rows);
    // If the client uses nearly a whole core, the client limits the throughput, not the server.
    let label = format!("{label}: client CPU");
    eprintln!("{}", Row::from_rounds(label, "cores", cores, false));
    Ok(())
}

/// Appends the throughput, latency and CPU rows of one workload. `rounds` holds Quorate's results,
/// then etcd's.
fn push_rows(label: &str, rounds: &[Vec<Figures>; 2], rows: &mut Vec<Row>) {
    let mut push = |name: &str, unit, figure: fn(&Figures) -> f64, more_is_better| {
        let rounds = rounds.each_ref().map(|it| it.iter().map(figure).collect());
        let row = Row::from_rounds(format!("{label}{name}"), unit, rounds, more_is_better);
        eprintln!("{row}");
        rows.push(row);
    };
    push("", "1/s", |it| it.per_second, true);
    push(": p50 latency", "ms", |it| it.p50_ms, false);
    push(": p99 latency", "ms", |it| it.p99_ms, false);
    push(": server CPU", "us/op", |it| it.cpu_us, false);
}

/// Runs one round with the low-overhead client.
fn round(
    options: &Options,
    server: &ServerUnderTest,
    work: Workload,
    in_flight: usize,
) -> Result<Figures, String> {
    let connections = options.connections.min(in_flight as u64);
    let duration = Duration::from_secs(options.seconds);
    let until = Instant::now() + duration;
    let cpu = server.cpu_seconds();
    let per_connection =
        in_flight / usize::try_from(connections).expect("the connection count fits in a usize");
    let latency = load(
        server,
        work,
        connections,
        options.keys,
        per_connection,
        until,
    )?;
    Ok(figures_of(&latency, duration, server.cpu_seconds() - cpu))
}

/// Writes every key once. Returns the elapsed time in seconds.
fn fill(options: &Options, server: &ServerUnderTest) -> Result<f64, String> {
    let started = Instant::now();
    let deadline = started + Duration::from_secs(3600);
    load(
        server,
        Workload::Fill,
        options.connections,
        options.keys,
        64,
        deadline,
    )?;
    Ok(started.elapsed().as_secs_f64())
}

/// Runs `work` against a server with the low-overhead client. Returns the latencies in
/// microseconds.
fn load(
    server: &ServerUnderTest,
    work: Workload,
    connections: u64,
    keys: u64,
    in_flight: usize,
    until: Instant,
) -> Result<Histogram<u64>, String> {
    let address = server.address();
    load::drive(&address, work, connections, keys, in_flight, until)
        .map_err(|error| format!("{} at {address}: {error}", server.name))
}

fn figures_of(latency: &Histogram<u64>, duration: Duration, cpu_seconds: f64) -> Figures {
    let count = latency.len() as f64;
    Figures {
        per_second: count / duration.as_secs_f64(),
        p50_ms: latency.value_at_quantile(0.5) as f64 / 1000.0,
        p99_ms: latency.value_at_quantile(0.99) as f64 / 1000.0,
        cpu_us: cpu_seconds * 1e6 / count.max(1.0),
    }
}

fn memory(label: &str, ours: &ServerUnderTest, etcd: &ServerUnderTest) -> Row {
    let megabytes = |server: &ServerUnderTest| {
        let bytes = server
            .processes()
            .first()
            .map_or((0, 0), |process| process::resident_bytes(*process));
        eprintln!(
            "{label}: {} uses {} MB ({} MB without mapped files)",
            server.name,
            bytes.0 >> 20,
            bytes.1 >> 20
        );
        bytes.0 as f64 / 1e6
    };
    row(
        label.to_string(),
        "MB",
        megabytes(ours),
        megabytes(etcd),
        false,
    )
}

/// Kills and restarts all members. Returns the seconds until the first member serves a linearizable
/// read.
async fn restart(server: &mut ServerUnderTest) -> Result<f64, String> {
    for number in 0..server.cluster.size() {
        server.cluster.kill(number);
    }
    for number in 0..server.cluster.size() {
        server.cluster.start(number)?;
    }
    wait_for_read(server).await
}
