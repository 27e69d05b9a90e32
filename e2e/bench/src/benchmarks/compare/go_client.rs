//! `compare --go-client`: etcd's Go client with many connections, as in etcd's performance guide.
//!
//! The client needs more CPU time than Quorate, so on a small machine it limits the throughput.
//! `--ceiling` shows that limit.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::{Args, ValueEnum};
use quorate_sim_real::operator::transfer_leadership;
use quorate_testkit::{Cluster, Member, free_address};
use serde::Deserialize;

use super::stub_server::StubServer;
use super::{Figures, Options, report};
use crate::benchmarks::output::write_report;
use crate::error::Context as _;
use crate::mutual_tls::MutualTls;
use crate::server::{BENCHMARK_FLAGS, Server};
use crate::usage;

/// The options of a run with the Go client.
#[derive(Args)]
#[group(id = "go-client-options")]
pub(super) struct Selection {
    /// Measure only etcd's Go client, using this build of e2e/bench/go-client.
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["sustained", "everyday", "keys"])]
    pub(super) go_client: Option<PathBuf>,
    /// With --go-client, the workloads to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',', requires = "go_client")]
    workloads: Vec<Case>,
    /// With --go-client, use mutual TLS for clients and peers.
    #[arg(long, requires = "go_client")]
    mutual_tls: bool,
    /// With --go-client, also measure a server that responds without doing any work.
    #[arg(long, requires = "go_client", conflicts_with = "mutual_tls")]
    ceiling: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Case {
    Get,
    Put,
    ReadModifyWrite,
    Renewal,
    SingleGet,
    SinglePut,
}

/// The Go client's flags for one case. Each of its clients connects to every member.
struct Shape {
    workload: &'static str,
    connections: u32,
    workers: u32,
}

impl Case {
    fn shape(self) -> Shape {
        let shape = |workload, connections, workers| Shape {
            workload,
            connections,
            workers,
        };
        match self {
            Self::Get => shape("get", 100, 1000),
            Self::Put => shape("put", 100, 1000),
            Self::ReadModifyWrite => shape("read-modify-write", 10, 100),
            Self::Renewal => shape("renewal", 10, 100),
            Self::SingleGet => shape("get", 1, 1),
            Self::SinglePut => shape("put", 1, 1),
        }
    }
}

/// The line that the Go client prints after a round.
#[derive(Deserialize)]
struct LoadResult {
    requests: f64,
    seconds: f64,
    p50_ms: f64,
    p99_ms: f64,
    cpu_seconds: f64,
}

struct GoClient<'a> {
    binary: &'a Path,
    seconds: u64,
    tls: Option<&'a MutualTls>,
}

/// A cluster that is paused while another is measured, so that it pays for its own background work.
struct Contender {
    server: Server,
    endpoints: Vec<String>,
}

pub(super) async fn run(options: &Options, binary: &Path) -> Result<(), String> {
    let selection = &options.go_client;
    let tls = selection.mutual_tls.then(MutualTls::new);
    let client = GoClient {
        binary,
        seconds: options.seconds,
        tls: tls.as_ref(),
    };
    let mut ours = Contender::start("quorate", &options.paths.ours, options, client.tls)?;
    let mut etcd = Contender::start("etcd", &options.paths.etcd, options, client.tls)?;
    let stub = selection
        .ceiling
        .then(|| StubServer::start(options.members));
    let stub = stub.transpose()?;

    let mut rows = Vec::new();
    for case in Case::value_variants() {
        if !selection.workloads.is_empty() && !selection.workloads.contains(case) {
            continue;
        }
        let shape = case.shape();
        let (mut our_rounds, mut etcd_rounds, mut stub_rounds) = (vec![], vec![], vec![]);
        for _ in 0..options.rounds {
            our_rounds.push(ours.round(&client, &shape).await?);
            etcd_rounds.push(etcd.round(&client, &shape).await?);
            if let Some(stub) = &stub {
                let own_cpu = || usage::cpu_seconds(std::process::id());
                stub_rounds.push(client.round("stub", &shape, &stub.endpoints, own_cpu)?);
            }
        }
        let label = match (shape.workload, shape.connections, shape.workers) {
            (workload, _, 1) => format!("{workload}, one at a time"),
            (workload, connections, workers) => {
                format!("{workload}, {connections} connections, {workers} workers")
            }
        };
        rows.extend(report::rows(&label, &[our_rounds, etcd_rounds.clone()]));
        if stub.is_some() {
            let label = format!("{label}, stub server");
            rows.extend(report::rows(&label, &[stub_rounds, etcd_rounds]));
        }
    }
    let security = if selection.mutual_tls { "-tls" } else { "" };
    let name = format!("go-client-{}{security}", options.members);
    write_report(&options.paths.output, &name, &rows)
}

impl Contender {
    fn start(
        name: &str,
        binary: &Path,
        options: &Options,
        tls: Option<&MutualTls>,
    ) -> Result<Self, String> {
        let parent = options.paths.directory.as_deref();
        let mut server = Server::new(name, binary, parent, options.members, &BENCHMARK_FLAGS)?;
        let mut endpoints = server.cluster.client_urls();
        if let Some(tls) = tls {
            let addresses: Vec<_> = endpoints.iter().map(|_| free_address()).collect();
            endpoints = addresses.iter().map(|it| format!("https://{it}")).collect();
            let members = addresses.iter().enumerate().map(|(number, address)| {
                let member = Member::new(binary, server.directory(), &format!("tls{number}"));
                tls.secure(member, address)
            });
            server.cluster = Cluster::from_members(members).with_args(&BENCHMARK_FLAGS);
            server.address = server.cluster[0].client_address();
        }
        server.start()?;
        server.cluster.pause(true);
        Ok(Self { server, endpoints })
    }

    async fn round(&mut self, client: &GoClient<'_>, shape: &Shape) -> Result<Figures, String> {
        let cluster = &mut self.server.cluster;
        cluster.pause(false);
        cluster.wait_until_serving().await?;
        transfer_leadership(cluster, &cluster[0].name).await?;
        cluster.wait_until_serving().await?;
        let server = &self.server;
        let cpu_seconds = || server.cpu_seconds();
        let figures = client.round(&server.name, shape, &self.endpoints, cpu_seconds)?;
        self.server.cluster.pause(true);
        Ok(figures)
    }
}

impl GoClient<'_> {
    /// Runs one round. The servers' CPU time excludes the setup, such as the TLS handshakes.
    fn round(
        &self,
        name: &str,
        shape: &Shape,
        endpoints: &[String],
        server_cpu_seconds: impl Fn() -> f64,
    ) -> Result<Figures, String> {
        let spawned = self.command(shape, endpoints).spawn();
        let mut child = spawned.context(self.binary.display())?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        let _ready = lines.next();
        let cpu_before = server_cpu_seconds();
        let line = lines.next();
        let cpu_seconds = server_cpu_seconds() - cpu_before;
        let status = child.wait().context("the Go client")?;
        let line = line.ok_or(format!("{name}: the Go client failed ({status})"))?;
        let result: LoadResult = serde_json::from_str(&line).context(&line)?;
        let figures = Figures {
            per_second: result.requests / result.seconds,
            p50_ms: result.p50_ms,
            p99_ms: result.p99_ms,
            cpu_us: cpu_seconds * 1e6 / result.requests,
        };
        let client_cpu_us = result.cpu_seconds * 1e6 / result.requests;
        eprintln!(
            "{name}: {:.0} requests/s; CPU per request: server {:.0} us, client {client_cpu_us:.0} us",
            figures.per_second, figures.cpu_us
        );
        Ok(figures)
    }

    fn command(&self, shape: &Shape, endpoints: &[String]) -> Command {
        let mut command = Command::new(self.binary);
        command.args([
            format!("-load={}", shape.workload),
            format!("-prefix={}", shape.workload),
            format!("-connections={}", shape.connections),
            format!("-workers={}", shape.workers),
            format!("-duration={}s", self.seconds),
            format!("-endpoints={}", endpoints.join(",")),
        ]);
        command.args(self.tls.into_iter().flat_map(MutualTls::go_client_flags));
        command.stdout(Stdio::piped());
        command
    }
}
