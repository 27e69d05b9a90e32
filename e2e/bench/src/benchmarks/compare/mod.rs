//! The `compare` benchmark: runs the same workloads against Quorate and etcd on this machine and
//! reports ratios.
//!
//! Each measurement is repeated in rounds that alternate between the servers, so noise on the
//! machine affects both. The median round is reported.
//!
//! `load` uses a minimal HTTP/2 client that needs very little CPU, so it shows the server's limits.
//! `go_client` and `tonic_client` show what a Go or Rust application gets on the same cores.

mod everyday;
mod go_client;
pub(crate) mod greedy;
mod handshakes;
pub(crate) mod load;

mod report;
mod stub_server;
mod sustained;
mod tonic_client;
pub(crate) mod upkeep;
mod workload;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;

use crate::benchmarks::output::write_report;
use crate::error::Context as _;
use crate::flags::{ComparisonPaths, positive};
use crate::server::{BENCHMARK_FLAGS, Server};
use crate::stats::Latencies;
use crate::usage;
use load::Load;
use report::Row;
use workload::Workload;

/// Options of the `compare` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    paths: ComparisonPaths,
    /// Number of members in each cluster.
    #[arg(long, default_value_t = 1, value_parser = positive::<usize>())]
    members: usize,
    /// Number of keys to load before measuring reads, memory and restart time.
    #[arg(long, default_value_t = 1_000_000, value_parser = positive::<u64>())]
    keys: u64,
    /// Measure only gets and puts, in rounds of 30 seconds, and compact three times per round of
    /// puts.
    #[arg(long)]
    sustained: bool,
    /// Measure only the CPU time and thread wakeups when idle and at 100 requests per second.
    #[arg(long, conflicts_with_all = ["sustained", "keys"])]
    everyday: bool,
    #[command(flatten)]
    selection: sustained::Selection,
    #[command(flatten)]
    go_client: go_client::Selection,
    /// Duration of one round.
    #[arg(long, default_value_t = 4, default_value_if("sustained", "true", "30"))]
    seconds: u64,
    /// Number of rounds per measurement and server. The median is reported.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    rounds: usize,
    /// Number of connections that the low-overhead load generator opens.
    #[arg(long, default_value_t = 4, value_parser = positive::<u64>())]
    connections: u64,
}

/// The results of one benchmark round: throughput, latency, and the server's CPU time per request.
#[derive(Clone, Copy, Debug)]
struct Figures {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    cpu_us: f64,
}

impl Figures {
    fn new(latencies: &Latencies, duration: Duration, cpu_seconds: f64) -> Self {
        let count = latencies.count() as f64;
        Self {
            per_second: count / duration.as_secs_f64(),
            p50_ms: latencies.quantile_ms(0.5),
            p99_ms: latencies.quantile_ms(0.99),
            cpu_us: cpu_seconds * 1e6 / count.max(1.0),
        }
    }
}

/// Runs all workloads and writes the report.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    if let Some(binary) = &options.go_client.go_client {
        return go_client::run(options, binary).await.map(|()| true);
    }
    let mut run = Comparison::start(options, options.members)?;
    if options.everyday {
        everyday::measure(&mut run).await?;
        let name = format!("everyday-{}", options.members);
        return write_report(&options.paths.output, &name, &run.rows).map(|()| true);
    }
    let [ours, etcd] = &run.servers;
    let seconds = [options.fill(ours)?, options.fill(etcd)?];
    let label = format!("time to load {} keys", options.keys);
    run.rows.push(Row::cost(&label, "s", seconds));
    run.measure_memory("resident memory after loading");
    if options.sustained {
        sustained::measure(&mut run).await?;
        let name = format!("sustained-{}", options.members);
        return write_report(&options.paths.output, &name, &run.rows).map(|()| true);
    }
    run.measure_load(Workload::LinearizableGet, 256)?;
    run.measure_load(Workload::SerializableGet, 256)?;
    run.measure_tonic(Workload::LinearizableGet).await?;
    run.measure_load(Workload::Range(100), 64)?;
    run.measure_load(Workload::Range(10_000), 4)?;
    run.measure_memory("resident memory after reads");
    run.restart(options.rounds)?;
    for in_flight in [1, 64, 256, 1000] {
        run.measure_load(Workload::Put, in_flight)?;
    }
    run.measure_tonic(Workload::Put).await?;
    let handshakes = async |_: &str, tls| handshakes::run(tls, options.duration()).await;
    run.measure_async("TLS handshakes", handshakes).await?;
    let name = format!("compare-{}", options.members);
    write_report(&options.paths.output, &name, &run.rows)?;
    Ok(true)
}

impl Options {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Writes every key once. Returns the elapsed time in seconds.
    fn fill(&self, server: &Server) -> Result<f64, String> {
        let started = Instant::now();
        Load::fill(&server.address, self.keys, self.connections).context(&server.name)?;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Runs `work` against `server` for one round, using the minimal HTTP/2 client.
    fn round(&self, server: &Server, work: Workload, in_flight: u64) -> Result<Figures, String> {
        let load = Load::new(work, self.keys, self.connections, in_flight);
        let before = server.cpu_seconds();
        let latencies = load.run(&server.address, self.duration());
        let cpu = server.cpu_seconds() - before;
        Ok(Figures::new(
            &latencies.context(&server.name)?,
            self.duration(),
            cpu,
        ))
    }
}

/// Two running servers, one Quorate and one etcd, and their benchmark results so far. In every
/// two-element array, Quorate is first and etcd is second.
struct Comparison<'a> {
    options: &'a Options,
    servers: [Server; 2],
    /// The TLS listener of each server's first member.
    tls_addresses: [SocketAddr; 2],
    rows: Vec<Row>,
}

impl<'a> Comparison<'a> {
    fn start(options: &'a Options, members: usize) -> Result<Self, String> {
        let start = |name, binary: &Path| {
            let parent = options.paths.directory.as_deref();
            let mut server = Server::new(name, binary, parent, members, &BENCHMARK_FLAGS)?;
            let tls_address = server.add_tls()?;
            server.start().map(|()| (server, tls_address))
        };
        let (ours, ours_tls) = start("quorate", &options.paths.ours)?;
        let (etcd, etcd_tls) = start("etcd", &options.paths.etcd)?;
        Ok(Self {
            options,
            servers: [ours, etcd],
            tls_addresses: [ours_tls, etcd_tls],
            rows: Vec::new(),
        })
    }

    /// Takes `rounds` measurements of each server, alternating between the two.
    fn alternate<T>(
        &mut self,
        rounds: usize,
        measure: impl Fn(&mut Server) -> Result<T, String>,
    ) -> Result<[Vec<T>; 2], String> {
        let mut samples = [Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for (samples, server) in samples.iter_mut().zip(&mut self.servers) {
                samples.push(measure(server)?);
            }
        }
        Ok(samples)
    }

    /// Measures one workload on both of the servers being compared. The load comes from this
    /// crate's own low-overhead HTTP/2 client instead of from tonic.
    fn measure_load(&mut self, work: Workload, in_flight: u64) -> Result<(), String> {
        let options = self.options;
        let round = |server: &mut Server| options.round(server, work, in_flight);
        let figures = self.alternate(options.rounds, round)?;
        self.push_rows(&format!("{}, {in_flight} in flight", work.name()), &figures);
        Ok(())
    }

    /// Measures one workload with the tonic client, with and without TLS.
    async fn measure_tonic(&mut self, work: Workload) -> Result<(), String> {
        let (keys, duration) = (self.options.keys, self.options.duration());
        let run = async |url: String| tonic_client::run(&[url], work, keys, 256, duration).await;
        let label = format!("{}, 256 in flight, tonic client", work.name());
        let plaintext = async |address: &str, _| run(format!("http://{address}")).await;
        self.measure_async(&label, plaintext).await?;
        let over_tls = async |_: &str, tls| run(format!("https://{tls}")).await;
        self.measure_async(&format!("{label}, TLS"), over_tls).await
    }

    /// Measures an async workload, whose tasks all run on this thread. `load` runs one round
    /// against one server, and receives that server's plaintext address and TLS address.
    async fn measure_async(
        &mut self,
        label: &str,
        load: impl AsyncFn(&str, SocketAddr) -> Result<Latencies, String>,
    ) -> Result<(), String> {
        let mut figures = [Vec::new(), Vec::new()];
        let mut cores = [Vec::new(), Vec::new()];
        let duration = self.options.duration();
        for _ in 0..self.options.rounds {
            for (side, server) in self.servers.iter().enumerate() {
                let (cpu, client_cpu) = (server.cpu_seconds(), usage::thread_cpu_seconds());
                let latencies = load(&server.address, self.tls_addresses[side]).await?;
                let client_cpu = usage::thread_cpu_seconds() - client_cpu;
                let cpu = server.cpu_seconds() - cpu;
                cores[side].push(client_cpu / duration.as_secs_f64());
                figures[side].push(Figures::new(&latencies, duration, cpu));
            }
        }
        self.push_rows(label, &figures);
        // Print the client's own CPU usage. A value near one core means that the client, not the
        // server, limited the throughput.
        let label = format!("{label}: client CPU");
        eprintln!("{}", Row::from_rounds(label, "cores", cores, false));
        Ok(())
    }

    /// Appends the throughput, latency and CPU rows of one workload.
    fn push_rows(&mut self, label: &str, rounds: &[Vec<Figures>; 2]) {
        self.rows.extend(report::rows(label, rounds));
    }

    /// Measures the resident memory of each server's first member.
    fn measure_memory(&mut self, label: &str) {
        let mut push = |label: &str, bytes: fn(u32) -> u64| {
            let megabytes = self
                .servers
                .each_ref()
                .map(|it| bytes(it.pid()) as f64 / 1e6);
            let row = Row::cost(label, "MB", megabytes);
            eprintln!("{row}");
            self.rows.push(row);
        };
        push(label, usage::resident_bytes);
        push(
            &format!("{label}, without mapped files"),
            usage::anonymous_bytes,
        );
    }

    /// Measures the restart time of each cluster. Kills and restarts all members, and then measures
    /// the time until member 0 serves a linearizable read.
    fn restart(&mut self, rounds: usize) -> Result<(), String> {
        let seconds = self.alternate(rounds, |server| {
            server.cluster.kill();
            server.cluster.try_launch()?;
            let started = Instant::now();
            server.wait_until_ready()?;
            Ok(started.elapsed().as_secs_f64())
        })?;
        let label = "restart to first linearizable read".into();
        self.rows.push(Row::from_rounds(label, "s", seconds, false));
        Ok(())
    }
}
