//! One run of the survival matrix: starts the Go clients, compacts, injects a fault and collects
//! the clients' outcomes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_net::client::{Client, Config};
use quorate_sim_real::cluster::Cluster;
use quorate_testkit::{Process, Signal, requests, retry};
use serde::Deserialize;
use tokio::time::sleep;

use super::super::cluster::{CLIENT_CERTIFICATE, Setup, wait_for_leader};
use super::super::preset::Preset;
use super::super::schedule::Schedule;
use super::matrix::{Item, Outcome, Role};
use crate::error::Context as _;

/// The time in which the busy watches move past the compaction, so that they can resume.
const AFTER_COMPACTION: Duration = Duration::from_secs(1);

/// One line of a client's output.
#[derive(Deserialize)]
struct Line {
    version: String,
    member: usize,
    all_endpoints: bool,
    item: Item,
    error: Option<String>,
    size: Option<usize>,
}

/// The result of a run in which no member crashed.
pub(super) enum Attempt {
    Finished(Vec<Outcome>),
    /// The clients failed without a fault, as they do when the machine stalls.
    Disturbed(String),
}

pub(super) async fn run(
    setup: &Setup<'_>,
    cluster: &mut Cluster,
    config: Config,
) -> Result<Attempt, String> {
    let (options, fault) = (setup.options, setup.fault);
    let admin = Client::new(config.clone()).context("client")?;
    let (leader, _) = wait_for_leader(cluster, &admin).await?;
    let flags = client_flags(setup, &config, (leader + 1) % cluster.len());
    let binaries = options.survival.iter().enumerate();
    let clients = binaries.map(|(number, binary)| spawn(binary, number, cluster, &flags));
    let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
    for client in &mut clients {
        if let Err(error) = wait_until_ready(client).await {
            return Ok(Attempt::Disturbed(error));
        }
    }
    retry::until("compacting", async || compact(&admin).await).await?;
    sleep(AFTER_COMPACTION).await;

    if wait_for_leader(cluster, &admin).await?.0 != leader {
        return Ok(Attempt::Disturbed(
            "the leader changed without a fault".to_owned(),
        ));
    }
    let mut schedule = Schedule::new(fault, cluster, &admin, leader);
    schedule.inject().await?;
    clients.iter_mut().for_each(|it| it.signal(Signal::USR1));
    schedule.sustain(options.duration(fault)).await?;
    schedule.heal()?;
    wait_for_leader(cluster, &admin).await?;
    clients.iter_mut().for_each(|it| it.signal(Signal::USR2));

    let mut outcomes = Vec::new();
    for client in &mut clients {
        for line in wait_for_output(client).await? {
            let role = match (line.member + cluster.len() - leader) % cluster.len() {
                0 => Role::Leader,
                1 if fault.singles_out_follower() => Role::FaultyFollower,
                _ => Role::Follower,
            };
            outcomes.push(Outcome {
                version: line.version,
                all_endpoints: line.all_endpoints,
                role,
                item: line.item,
                size: line.size.unwrap_or(line.error.is_some().into()),
                error: line.error,
            });
        }
    }
    // A client that loses its state on both servers would pass every comparison.
    let lost = outcomes.iter().find_map(|it| it.error.as_ref());
    Ok(match lost.filter(|_| fault == Preset::None) {
        Some(error) => Attempt::Disturbed(format!("an item was lost without a fault: {error}")),
        None => Attempt::Finished(outcomes),
    })
}

fn client_flags(setup: &Setup<'_>, config: &Config, faulty_follower: usize) -> Vec<String> {
    let mut flags = Vec::new();
    if let Some(user) = &config.user {
        flags.push(format!("-password={}", user.password));
    }
    if let Some(ca) = setup.client_ca {
        let identity = ca.identity(CLIENT_CERTIFICATE);
        flags.push(format!("-cacert={}", identity.trusted_ca_file));
        flags.push(format!("-cert={}", identity.cert_file));
        flags.push(format!("-key={}", identity.key_file));
        flags.push("-api-server".to_owned());
    }
    if let Some(workload) = setup.fault.bulk_workload() {
        flags.push(format!("-bulk={workload}"));
        flags.push(format!("-bulk-member={faulty_follower}"));
    }
    flags
}

fn spawn(
    binary: &Path,
    number: usize,
    cluster: &Cluster,
    flags: &[String],
) -> Result<Process, String> {
    let name = format!("client{number}");
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(binary);
    command.args(["-prefix", &name]);
    command.args(["-endpoints", &cluster.client_urls().join(",")]);
    command.args(flags);
    // The clients are mostly idle, and further threads would only spin.
    command.env("GOMAXPROCS", "1");
    Process::try_spawn(&mut command, &cluster[0].data_dir.with_file_name(name))
}

async fn wait_until_ready(client: &mut Process) -> Result<(), String> {
    let ready = retry::until("starting the Go client", async || {
        let (status, text) = (client.exit_status(), client.log().text());
        match status {
            Some(status) => Ok(Err(format!("the Go client exited with {status}: {text}"))),
            None if text.lines().any(|line| line == "ready") => Ok(Ok(())),
            None => Err("it is not ready".to_owned()),
        }
    });
    ready.await?
}

/// Compacts past the revision at which any existing quiet watch would resume.
async fn compact(admin: &Client) -> Result<(), String> {
    let mut revision = 0;
    for _ in 0..2 {
        let response = admin.put(requests::put("k", "")).await.context("put")?;
        revision = response.header.map_or(0, |it| it.revision);
    }
    let compacted = admin.compact(requests::physical_compaction(revision)).await;
    compacted.map(drop).context("compaction")
}

async fn wait_for_output(client: &mut Process) -> Result<Vec<Line>, String> {
    let exit = async || client.exit_status().ok_or("it still runs".to_owned());
    let status = retry::until("waiting for the Go client's outcomes", exit).await?;
    let text = client.log().text();
    let lines = text.lines().filter(|line| line.starts_with('{'));
    let lines = lines.map(|line| serde_json::from_str(line).context(line));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    match status.success() && !lines.is_empty() {
        true => Ok(lines),
        false => Err(format!("the Go client exited with {status}: {text}")),
    }
}
