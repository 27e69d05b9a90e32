//! Crash test: randomly kills and pauses the members of a real cluster under load, then checks the
//! client history for linearizability.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::Cluster;
use crate::faults::recorded::{self, ClientConfig, HistoryRecorder};
use quorate_sim_real::retry::until_with_attempt_timeout;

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
    #[arg(long, default_value_t = 3)]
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
    let temporary = std::env::temp_dir().join(format!(
        "quorate-kill-{}-{}",
        std::process::id(),
        options.seed
    ));
    let directory = options.directory.clone().unwrap_or(temporary);
    std::fs::create_dir(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let mut cluster = Cluster::new(&options.binary, &directory, options.members, &options.extra)?;
    for number in 0..cluster.size() {
        cluster.start(number)?;
    }
    wait_until_ready(&cluster.client_urls()).await?;
    let recorder = HistoryRecorder::new();
    let is_done = Arc::new(AtomicBool::new(false));
    let mut clients = Vec::new();
    for number in 0..options.clients {
        let members = cluster
            .client_urls()
            .iter()
            .map(|url| recorded::connect(url))
            .collect::<Result<Vec<_>, _>>()?;
        let config = ClientConfig {
            number,
            seed: options.seed,
            think_time: Duration::ZERO,
            is_done: Arc::clone(&is_done),
        };
        clients.push(tokio::spawn(recorded::client(
            Arc::clone(&recorder),
            config,
            members,
        )));
    }
    let injected = inject_faults(&mut cluster, &options).await;
    is_done.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.map_err(|error| error.to_string())?;
    }
    injected?;
    let urls = cluster.client_urls();
    let verdict = recorded::check(&urls, &recorder, None, options.history.as_deref()).await;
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
            println!(
                "VIOLATION {violation}\ndata and logs are in {}",
                directory.display()
            );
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
        let number = random.random_range(0..cluster.size());
        let downtime = Duration::from_millis(random.random_range(0..2500));
        let name = match random.random_range(0..10) {
            0..5 => {
                cluster.kill(number);
                tokio::time::sleep(downtime).await;
                cluster.start(number)?;
                format!("kill -9 of member {number}")
            }
            5..7 => {
                (0..cluster.size()).for_each(|number| cluster.kill(number));
                tokio::time::sleep(downtime / 4).await;
                (0..cluster.size()).try_for_each(|number| cluster.start(number))?;
                "kill -9 of all members".to_string()
            }
            _ => {
                let leader = leader(&cluster.client_urls()).await.unwrap_or(number);
                cluster.pause(leader, true);
                tokio::time::sleep(downtime + Duration::from_millis(500)).await;
                cluster.pause(leader, false);
                format!("pause of the leader, member {leader}")
            }
        };
        let started = Instant::now();
        wait_until_ready(&cluster.client_urls()).await?;
        longest = longest.max(started.elapsed());
        eprintln!(
            "fault {fault}: {name}; recovered in {:.1?}",
            started.elapsed()
        );
        if let Some((number, log)) = cluster.exited_member() {
            return Err(format!(
                "member {number} exited unexpectedly after fault {fault}:\n{log}"
            ));
        }
    }
    eprintln!("longest recovery of all members: {longest:.1?}");
    Ok(())
}

/// Waits until every member serves a linearizable read.
async fn wait_until_ready(urls: &[String]) -> Result<(), String> {
    for url in urls {
        let mut client = recorded::connect(url)?;
        until_with_attempt_timeout(
            &format!("waiting for {url} to serve requests"),
            Duration::from_secs(2),
            async || {
                let get = pb::RangeRequest {
                    key: Bytes::from_static(b"probe"),
                    ..Default::default()
                };
                let response = client.range(get).await;
                response.map_err(|status| status.to_string())
            },
        )
        .await?;
    }
    Ok(())
}

/// Returns the index of the current leader, if it can be determined.
async fn leader(urls: &[String]) -> Option<usize> {
    for (number, url) in urls.iter().enumerate() {
        let mut client = MaintenanceClient::connect(url.clone()).await.ok()?;
        let status = client.status(pb::StatusRequest {}).await.ok()?.into_inner();
        if status.leader != 0
            && status
                .header
                .is_some_and(|header| header.member_id == status.leader)
        {
            return Some(number);
        }
    }
    None
}
