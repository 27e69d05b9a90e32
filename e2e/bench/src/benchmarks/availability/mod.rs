//! The `availability` subcommand: measures what a client with all endpoints sees during a fault.
//!
//! Every run starts a new cluster on a virtual network, injects one fault, and sends puts and
//! linearizable gets at a fixed rate (open loop).

mod client;
mod fault;
mod report;
mod trial;

use std::path::PathBuf;
use std::sync::Mutex;

use clap::{Args, ValueEnum as _};
use quorate_sim_real::network::{self, Host, Network};

use self::client::Balancer;
use self::fault::Fault;
use self::report::{OURS, Row};
use super::output::write_report;
use super::threads::in_parallel;
use crate::error::Context as _;
use crate::flags::positive;

/// Options of the `availability` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the quorate binary.
    #[arg(long, default_value = "target/release/quorate")]
    ours: PathBuf,
    /// Path to an etcd binary to compare with.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Run one member of every cluster from this binary, such as etcd or an older Quorate.
    #[arg(long, value_name = "BINARY")]
    mixed_with: Option<PathBuf>,
    /// Faults to inject. The default is every fault of a single member or link.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Fault>,
    /// Inject the faults that affect all members equally, and exit with 1 if Quorate's leader
    /// changes.
    #[arg(long)]
    stability: bool,
    /// Number of members in each cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    members: u8,
    /// Use TLS for clients and peers, and enable authentication.
    #[arg(long)]
    secure: bool,
    /// How the client chooses a member.
    #[arg(long, value_enum, default_value_t = Balancer::RoundRobin)]
    client: Balancer,
    /// Alternately end and repeat the fault at this interval.
    #[arg(long, value_name = "MILLISECONDS", value_parser = positive::<u64>())]
    flap: Option<u64>,
    /// Duration of one run, from the start of the fault.
    #[arg(long, default_value_t = 8, value_parser = positive::<u32>())]
    seconds: u32,
    /// Number of runs per fault and server. The median is reported.
    #[arg(long, default_value_t = 5, value_parser = positive::<usize>())]
    rounds: usize,
    /// Number of clusters that run at the same time.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=24))]
    jobs: u8,
    /// Directory for the results: a Markdown table, JSON and an SVG chart.
    #[arg(long, default_value = "target/bench")]
    output: PathBuf,
    /// Parent directory for the servers' data.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Print the members' logs after each run.
    #[arg(long)]
    logs: bool,
}

impl Options {
    fn faults(&self) -> Vec<Fault> {
        let is_selected = |fault: &Fault| match self.only.is_empty() {
            true => fault.is_uniform() == self.stability,
            false => self.only.contains(fault),
        };
        let all = Fault::value_variants().iter().copied();
        all.filter(is_selected).collect()
    }
}

pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let faults = options.faults();
    if options.secure && faults.contains(&Fault::FullLoad) {
        return Err("full-load does not support --secure; select other faults with --only".into());
    }
    network::enter().context("cannot create network namespaces")?;
    let network = Network::new()?;
    let add_hosts = |_| (0..options.members).map(|_| network.add_host()).collect();
    let hosts_by_job: Result<Vec<Vec<Host>>, String> = (0..options.jobs).map(add_hosts).collect();

    let mut servers = vec![(OURS, &options.ours)];
    servers.extend(options.etcd.iter().map(|binary| ("etcd", binary)));
    let cases = faults
        .iter()
        .flat_map(|&fault| servers.iter().map(move |&it| (fault, it)));
    let cases: Vec<_> = cases.collect();
    let queue = Mutex::new((0..options.rounds).flat_map(|_| &cases));
    let next = || queue.lock().expect("no job panics").next();
    let results = in_parallel(hosts_by_job?, |hosts| {
        let measure = |&(fault, (server, binary)): &(Fault, (&'static str, &PathBuf))| {
            let name = format!("{}, {server}", fault.title());
            let figures = trial::run(options, binary, &hosts, fault).context(&name)?;
            println!("{name}: {figures}");
            Ok(((fault, server), figures))
        };
        std::iter::from_fn(next)
            .map(measure)
            .collect::<Result<Vec<_>, String>>()
    })?;

    let rows = cases.iter().map(|&(fault, (server, _))| {
        let runs = results
            .iter()
            .flatten()
            .filter(|it| it.0 == (fault, server));
        let runs = runs.map(|it| it.1).collect();
        let fault = fault.title();
        Row {
            fault,
            server,
            runs,
        }
    });
    let rows: Vec<_> = rows.collect();
    let table = report::table(&rows);
    write_report(
        &options.output,
        "availability",
        &table,
        &rows,
        Some(report::chart),
    )?;
    let mut ours = rows
        .iter()
        .filter(|it| it.server == OURS)
        .flat_map(|it| &it.runs);
    Ok(!options.stability || ours.all(|run| run.new_terms == 0))
}
