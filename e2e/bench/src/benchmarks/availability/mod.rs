//! The `availability` subcommand: measures what a client with all endpoints sees during a fault.
//!
//! Every run starts a new cluster on a virtual network, injects one fault, and sends puts and
//! linearizable gets at a fixed rate (open loop). With `--survival`, it runs the [`survival`]
//! matrix instead. With `--overload`, it adds a noisy client.

mod client;
mod cluster;
mod overload;
mod preset;
mod report;
mod schedule;
mod survival;
mod trial;

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use clap::{Args, ValueEnum as _};
use quorate_sim_real::network::{self, Host, Network};
use rustix::process::{getpriority_process, setpriority_process};

use self::client::Balancer;
use self::cluster::Setup;
use self::overload::Overload;
use self::preset::{Preset, Timing};
use self::report::{ETCD, OURS, Row};
use super::claims::print_verdicts;
use super::output::write_report;
use super::threads::in_parallel;
use crate::error::Context as _;
use crate::flags::positive;

/// A run outlasts a brief fault by this time, because a server may react after the fault's end.
const AFTER_BRIEF_FAULT: Duration = Duration::from_secs(3);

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
    /// Faults to inject. The default is the first eleven. With --survival, it is all but those of
    /// --stability.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Preset>,
    /// Inject the faults that affect all members equally, and exit with 1 if Quorate's leader
    /// changes.
    #[arg(long)]
    stability: bool,
    /// Run the survival matrix with these builds of e2e/bench/go-client. Exit with 1 if a fault
    /// costs a client more watches, locks, leases or requests on Quorate than on etcd.
    #[arg(
        long,
        value_name = "BINARY",
        value_delimiter = ',',
        requires = "etcd",
        conflicts_with_all = ["stability", "secure", "client", "flap"]
    )]
    survival: Vec<PathBuf>,
    /// Run the survival matrix only with a password, or only without.
    #[arg(long, value_name = "BOOL", requires = "survival")]
    with_password: Option<bool>,
    /// Run the survival matrix only with mutual TLS, or only without.
    #[arg(long, value_name = "BOOL", requires = "survival")]
    with_mutual_tls: Option<bool>,
    /// Let a noisy client overload the leader in these ways, or in all of them. One cluster runs at
    /// a time, without a fault unless --only selects a process or disk fault.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        num_args = 0..,
        conflicts_with_all = ["survival", "stability", "secure", "flap", "jobs"]
    )]
    overload: Option<Vec<Overload>>,
    /// Exit with 1 unless a hung disk or a cut link fails less than half as many requests as on
    /// etcd. With --overload, exit with 1 if the bystander loses a request or its lease, or if
    /// its p99 latency reaches half of etcd's (not checked for lists and quota).
    #[arg(long, requires = "etcd", conflicts_with_all = ["survival", "stability"])]
    check: bool,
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
    /// Duration of the fault. The default is 8, with --survival 10, and for quorum-lost 15. A slow
    /// link to the clients lasts 20. A brief or recurring fault has its own schedule, and this is
    /// the duration of its run: by default, 3 more than a brief fault, or three recurrences.
    #[arg(long, value_parser = positive::<u32>())]
    seconds: Option<u32>,
    /// Number of runs per fault and server, of which the median is reported. The default is 5. The
    /// survival matrix repeats only the faults under which Quorate did worse, by default up to 8
    /// times.
    #[arg(long, value_parser = positive::<usize>())]
    rounds: Option<usize>,
    /// Number of clusters that run at the same time.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=24))]
    jobs: u8,
    /// Directory for the results: a Markdown table, JSON and an SVG chart.
    #[arg(long, default_value = "target/bench")]
    output: PathBuf,
    /// Parent directory for the servers' data. The survival matrix defaults to a private tmpfs.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Print the members' logs after each run.
    #[arg(long)]
    logs: bool,
}

impl Options {
    fn is_survival(&self) -> bool {
        !self.survival.is_empty()
    }

    fn faults(&self) -> Vec<Preset> {
        let is_selected = |fault: &Preset| match self.only.is_empty() {
            false => self.only.contains(fault),
            true if self.overload.is_some() => *fault == Preset::None,
            true if self.stability => fault.is_uniform(),
            true if self.is_survival() => !fault.is_uniform(),
            true => fault.is_basic(),
        };
        let all = Preset::value_variants().iter().copied();
        all.filter(is_selected).collect()
    }

    fn servers(&self) -> Vec<(&'static str, &Path)> {
        let mut servers = vec![(OURS, self.ours.as_path())];
        servers.extend(self.etcd.as_deref().map(|binary| (ETCD, binary)));
        servers
    }

    fn members(&self, fault: Preset) -> u8 {
        self.members.max(fault.members_min())
    }

    fn duration(&self, fault: Preset) -> Duration {
        if let Some(seconds) = self.seconds {
            return Duration::from_secs(seconds.into());
        }
        match fault.timing() {
            Timing::Sustained => Duration::from_secs(self.sustained_seconds(fault)),
            Timing::Brief { length } => length + AFTER_BRIEF_FAULT,
            Timing::Recurring { length, pause } => 3 * length + 2 * pause,
        }
    }

    fn sustained_seconds(&self, fault: Preset) -> u64 {
        match fault {
            Preset::QuorumLost => 15,
            // The link needs 17 s for the watchers' events.
            Preset::ReaderLinkSlow | Preset::WatcherLinkSlow => 20,
            // Well past the short leases' TTL and the servers' request timeout of 7 s.
            _ if self.is_survival() => 10,
            _ => 8,
        }
    }

    fn directory(&self) -> PathBuf {
        match &self.directory {
            Some(directory) => directory.clone(),
            // `Network::new` mounts a tmpfs here, which only this process and its children see.
            None if self.is_survival() => "/run".into(),
            None => std::env::temp_dir(),
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let faults = options.faults();
    if let Some(overloads) = &options.overload {
        return overload::run(options, overloads, &faults);
    }
    if (options.secure || options.is_survival()) && faults.contains(&Preset::FullLoad) {
        return Err(
            "full-load supports neither --secure nor --survival; select other faults with --only"
                .into(),
        );
    }
    if faults.contains(&Preset::MigratedDiskStalls) && options.etcd.is_none() {
        return Err("migrated-disk-stalls runs a mixed cluster; set --etcd".into());
    }
    network::enter().context("cannot create network namespaces")?;
    let network = match options.is_survival() {
        true => start_prioritized_network()?,
        false => Network::new()?,
    };
    let members = faults.iter().map(|&it| options.members(it)).max();
    let members = members.expect("a fault is selected");
    let add_hosts = |_| network.add_hosts(members.into());
    let jobs: Result<Vec<Vec<Host>>, String> = (0..options.jobs).map(add_hosts).collect();
    match options.is_survival() {
        true => survival::run(options, &faults, &jobs?),
        false => measure_requests(options, &faults, &jobs?),
    }
}

/// Gives the switch's thread a higher priority, if this process may. That one thread serves all
/// clusters, and with only a fair share of a busy CPU, it would delay all of their links.
fn start_prioritized_network() -> Result<Network, String> {
    // On Linux, each thread has its own nice value, which the threads that it starts inherit.
    let nice = getpriority_process(None).context("cannot read the thread's priority")?;
    let _ = setpriority_process(None, nice - 10);
    let network = Network::new();
    setpriority_process(None, nice).context("cannot restore the thread's priority")?;
    network
}

/// Calls `work` for each case on the hosts of a free job. Returns the results in any order.
fn run_cases<Case, T: Send>(
    jobs: &[Vec<Host>],
    cases: impl Iterator<Item = Case> + Send,
    work: impl Fn(Case, &[Host]) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    let queue = Mutex::new(cases);
    let next = || queue.lock().expect("no job panics").next();
    let results = in_parallel(jobs, |hosts| {
        let results = std::iter::from_fn(next).map(|case| work(case, hosts));
        results.collect::<Result<Vec<_>, String>>()
    })?;
    Ok(results.into_iter().flatten().collect())
}

fn measure_requests(
    options: &Options,
    faults: &[Preset],
    jobs: &[Vec<Host>],
) -> Result<bool, String> {
    let servers = options.servers();
    let cases = faults
        .iter()
        .flat_map(|&fault| servers.iter().map(move |&it| (fault, it)));
    let cases: Vec<_> = cases.collect();
    let queue = std::iter::repeat_n(cases.clone(), options.rounds.unwrap_or(5)).flatten();
    let results = run_cases(jobs, queue, |(fault, (server, binary)), hosts| {
        let name = format!("{}, {server}", fault.title());
        let setup = Setup {
            options,
            binary,
            hosts,
            fault,
            has_auth: options.secure,
            client_ca: None,
            flags: &[],
        };
        let figures = setup.run(async |cluster, config| trial::run(&setup, cluster, config).await);
        let figures = figures.context(&name)?;
        println!("{name}: {figures}");
        Ok(((fault, server), figures))
    })?;

    let rows = cases.iter().map(|&(fault, (server, _))| {
        let runs = results.iter().filter(|it| it.0 == (fault, server));
        let runs = runs.map(|it| it.1).collect();
        let fault = fault.title();
        Row {
            fault,
            server,
            runs,
        }
    });
    let rows: Vec<_> = rows.collect();
    write_report(&options.output, "availability", &rows)?;
    if options.check {
        return print_verdicts(&report::claims(&rows));
    }
    let mut ours = rows
        .iter()
        .filter(|it| it.server == OURS)
        .flat_map(|it| &it.runs);
    Ok(!options.stability || ours.all(|run| run.new_terms == 0))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn each_mode_has_its_default_faults() {
        let count = |line: &str| {
            Arguments::parse_from(line.split(' '))
                .options
                .faults()
                .len()
        };
        assert_eq!(count("availability"), 11);
        assert_eq!(count("availability --stability"), 3);
        assert_eq!(count("availability --overload"), 1);
        assert_eq!(count("availability --etcd e --survival a,b"), 45);
    }

    #[test]
    fn a_run_covers_the_schedule_of_its_fault() {
        let options = Arguments::parse_from(["availability"]).options;
        let duration_ms = |fault| options.duration(fault).as_millis();
        assert_eq!(duration_ms(Preset::LeaderKilled), 8000);
        assert_eq!(duration_ms(Preset::FollowerOutage500ms), 3500);
        assert_eq!(duration_ms(Preset::FollowerOutageRecurs), 14_500);
    }
}
