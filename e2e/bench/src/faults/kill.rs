//! Crash test: randomly kills and pauses the members of a real cluster under load, then checks the
//! client history for linearizability.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::fault::{Fault, MemberFault};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::check::check;
use super::client_pool::ClientPool;
use super::step_runner::with_log_location;
use crate::error::Context as _;
use crate::flags::positive;

/// Options of the `kill` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Server binary to test. It must accept etcd's flags.
    #[arg(long)]
    binary: PathBuf,
    /// Directory for the members' data. It must not exist yet. Defaults to a temporary directory.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Number of members.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    members: usize,
    /// Number of faults to inject.
    #[arg(long, default_value_t = 50)]
    faults: usize,
    /// Number of clients.
    #[arg(long, default_value_t = 12)]
    clients: usize,
    /// Seed for the faults and the workload.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the client history to this file, one operation per line, for `quorate-sim judge`.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Extra arguments for every member.
    #[arg(last = true)]
    extra: Vec<String>,
}

/// Runs the test. Returns `true` if there was no violation.
pub(crate) async fn run(options: Options) -> Result<bool, String> {
    let server = Server::new(&options.binary, &options.extra)?;
    let name = format!("quorate-kill-{}-{}", std::process::id(), options.seed);
    let temporary = std::env::temp_dir().join(name);
    let directory = options.directory.clone().unwrap_or(temporary);
    std::fs::create_dir(&directory).context(directory.display())?;
    let mut cluster = Cluster::new(&server, &directory, options.members, &[]);
    cluster.bootstrap().await?;
    let urls = cluster.client_urls();
    let mut clients = ClientPool::new(options.clients, Duration::ZERO, options.seed);
    clients.attach(urls.clone());
    let injected = inject_faults(&mut cluster, &options).await;
    clients.stop().await;
    injected?;
    let verdict = check(&urls, &clients.recorder, None, options.history.as_deref()).await;
    drop(cluster);
    match verdict {
        Ok(report) => {
            println!("{report}");
            if options.directory.is_none() {
                let _ = std::fs::remove_dir_all(&directory);
            }
            Ok(true)
        }
        Err(violation) => {
            println!("VIOLATION {}", with_log_location(&violation, &directory));
            Ok(false)
        }
    }
}

/// Injects the faults one at a time, and lets the cluster recover after each.
async fn inject_faults(cluster: &mut Cluster, options: &Options) -> Result<(), String> {
    let mut random = SmallRng::seed_from_u64(options.seed);
    let mut longest = Duration::ZERO;
    for fault in 1..=options.faults {
        tokio::time::sleep(Duration::from_millis(random.random_range(100..1500))).await;
        let number = random.random_range(0..cluster.len());
        let downtime = Duration::from_millis(random.random_range(0..2500));
        let kill = |index| Fault::Member(index, MemberFault::Kill);
        let (name, faults, length) = match random.random_range(0..10) {
            0..5 => {
                let name = format!("kill -9 of {}", cluster[number].name);
                (name, vec![kill(number)], downtime)
            }
            5..7 => {
                let kills = (0..cluster.len()).map(kill).collect();
                ("kill -9 of all members".to_owned(), kills, downtime / 4)
            }
            _ => {
                let leader = api::leader_name(cluster).await?;
                let pause = Fault::Member(cluster.index_of(&leader), MemberFault::Pause);
                let name = format!("pause of the leader, {leader}");
                (name, vec![pause], downtime + Duration::from_millis(500))
            }
        };
        faults.iter().try_for_each(|it| cluster.inject(it))?;
        tokio::time::sleep(length).await;
        faults.iter().try_for_each(|it| cluster.undo(it))?;
        let started = Instant::now();
        cluster
            .wait_until_serving()
            .await
            .context(format_args!("after fault {fault}"))?;
        longest = longest.max(started.elapsed());
        eprintln!(
            "fault {fault}: {name}; recovered in {:.1?}",
            started.elapsed()
        );
        cluster
            .check_alive()
            .context(format_args!("after fault {fault}"))?;
    }
    eprintln!("longest recovery of all members: {longest:.1?}");
    Ok(())
}
