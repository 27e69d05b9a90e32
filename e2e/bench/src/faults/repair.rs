//! Self-repair test: damages one member of a real cluster at a time, under load, and waits until
//! the cluster has healed without an operator. The client history is checked for linearizability.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::retry::until;
use quorate_testkit::wal;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::filler::{KEY, fill_until};
use super::step_runner::{LoadOptions, Placement, StepRunner};
use crate::error::Context as _;

const REPAIRED: &str = "repaired a damaged file";
const REJOINED: &str = "finished rejoining";

const FAILURES_LISTED: usize = 10;
/// After an election, the former leader might never read its damaged data, so the step starts over.
const ATTEMPTS: usize = 3;

/// This many MiB of entries push older ones out of the leader's log cache.
const LOG_CACHE_MIB: usize = 20;
/// This many MiB of incompressible values make a member read the oldest ones from its files.
const RESIDENT_MIB: usize = 48;

/// Options of the `repair` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Quorate binary to test.
    #[arg(long)]
    server: PathBuf,
    /// MiB of incompressible data to add before a member loses its data directory.
    #[arg(long, default_value_t = 0)]
    data_mib: usize,
    #[command(flatten)]
    load: LoadOptions,
}

/// Runs the test. Returns `true` if there was no violation.
pub(crate) async fn run(options: Options) -> Result<bool, String> {
    let flags = [
        "--auto-rejoin",
        "--max-wals=2",
        "--quota-backend-bytes=8589934592",
    ]
    .map(String::from);
    let server = Server::new(&options.server, &[&flags[..], &options.load.extra].concat())?;
    let mut runner = StepRunner::start(&options.load, &server, 3, Placement::Loopback).await?;
    let mut random = SmallRng::seed_from_u64(1);
    runner
        .step("running leader, damaged checkpoint", async |it| {
            damage_leader(it, leader_checkpoint).await
        })
        .await?;
    runner
        .step("running leader, damaged WAL entry", async |it| {
            damage_leader(it, async |it, leader| {
                leader_wal(it, leader, &mut random).await
            })
            .await
        })
        .await?;
    runner
        .step("stopped, damaged entry in the checkpoint", async |it| {
            covered_entry(it, &mut random).await
        })
        .await?;
    runner
        .step("running, damaged file-backed value", async |it| {
            value(it, &mut random).await
        })
        .await?;
    runner
        .step("stopped, damaged checkpoint", stopped_checkpoint)
        .await?;

    put_random(&runner.cluster, options.data_mib, &mut random).await?;
    let follower = api::follower_name(&runner.cluster).await?;
    runner.detach_clients(&follower).await?;
    let failed_before = runner.failed_requests().len();
    runner
        .step("data directory lost", async |runner| {
            runner.cluster.lose_disk(&follower)?;
            start_and_heal(&mut runner.cluster, &follower, REJOINED).await
        })
        .await?;
    let failed = runner.failed_requests().split_off(failed_before);
    let count = failed.len();
    println!("  failed requests on the other members during that rejoin: {count}");
    for outcome in failed.iter().take(FAILURES_LISTED) {
        println!("    {outcome:?}");
    }
    runner.finish().await
}

/// Stops a follower, and calls `damage` to corrupt data that this follower needs from the leader.
/// When the follower starts again, the leader must find the damage and repair itself.
async fn damage_leader(
    runner: &mut StepRunner,
    mut damage: impl AsyncFnMut(&mut StepRunner, &str) -> Result<(), String>,
) -> Result<(), String> {
    for _ in 0..ATTEMPTS {
        let follower = api::follower_name(&runner.cluster).await?;
        runner.cluster.stop_member(&follower).await?;
        let leader = api::leader_name(&runner.cluster).await?;
        damage(runner, &leader).await?;
        let cluster = &mut runner.cluster;
        let repairs = cluster.member(&leader).times_logged(REPAIRED);
        cluster.start_member(&follower).await?;
        if api::leader_name(cluster).await? == leader {
            return wait_for_log(cluster, &leader, REPAIRED, repairs).await;
        }
        if cluster.member(&leader).times_logged(REPAIRED) > repairs {
            return Ok(());
        }
        println!("  {leader} lost its leadership before it repaired the damage; trying again");
        // A new checkpoint makes the damaged data obsolete.
        api::defragment(&cluster.member(&leader).client_url).await?;
    }
    Err(format!(
        "no leader repaired its damaged data in {ATTEMPTS} attempts"
    ))
}

async fn leader_checkpoint(runner: &mut StepRunner, leader: &str) -> Result<(), String> {
    let url = runner.cluster.member(leader).client_url.clone();
    let index = api::status(&url).await?.raft_index;
    let is_purged =
        async |cluster: &Cluster| Ok(wal::first_index(&cluster.member(leader).data_dir)? > index);
    fill_until(
        &runner.cluster,
        &mut runner.write_log,
        "purging the WAL",
        is_purged,
    )
    .await?;
    api::defragment(&url).await?;
    flip_checkpoint(&runner.cluster, leader)
}

async fn leader_wal(
    runner: &StepRunner,
    leader: &str,
    random: &mut SmallRng,
) -> Result<(), String> {
    let cluster = &runner.cluster;
    // A fresh checkpoint keeps the next one from purging the entry.
    api::defragment(&cluster.member(leader).client_url).await?;
    let needle = put_random(cluster, LOG_CACHE_MIB, random).await?;
    flip_value(cluster, leader, "member/wal", &needle)
}

async fn covered_entry(runner: &mut StepRunner, random: &mut SmallRng) -> Result<(), String> {
    let cluster = &mut runner.cluster;
    let follower = api::follower_name(cluster).await?;
    let url = cluster.member(&follower).client_url.clone();
    let needle = put_random(cluster, 1, random).await?;
    api::read(&url).await?;
    api::defragment(&url).await?;
    cluster.stop_member(&follower).await?;
    flip_value(cluster, &follower, "member/wal", &needle)?;
    start_and_heal(cluster, &follower, REPAIRED).await
}

async fn value(runner: &mut StepRunner, random: &mut SmallRng) -> Result<(), String> {
    let cluster = &mut runner.cluster;
    let follower = api::follower_name(cluster).await?;
    let url = cluster.member(&follower).client_url.clone();
    let needle = put_random(cluster, RESIDENT_MIB, random).await?;
    api::read(&url).await?;
    api::defragment(&url).await?;
    // After a restart, the oldest large values are read from the checkpoint.
    cluster.stop_member(&follower).await?;
    cluster.start_member(&follower).await?;
    let repairs = cluster.member(&follower).times_logged(REPAIRED);
    flip_value(cluster, &follower, "member/snap", &needle)?;
    wait_for_log(cluster, &follower, REPAIRED, repairs).await
}

async fn stopped_checkpoint(runner: &mut StepRunner) -> Result<(), String> {
    let cluster = &mut runner.cluster;
    let leader = api::leader_name(cluster).await?;
    cluster.stop_member(&leader).await?;
    flip_checkpoint(cluster, &leader)?;
    start_and_heal(cluster, &leader, REJOINED).await
}

/// Starts a stopped member, and waits until it has logged `outcome` once more.
async fn start_and_heal(cluster: &mut Cluster, name: &str, outcome: &str) -> Result<(), String> {
    let before = cluster.member(name).times_logged(outcome);
    cluster.start_member(name).await?;
    wait_for_log(cluster, name, outcome, before).await
}

async fn wait_for_log(
    cluster: &Cluster,
    name: &str,
    text: &str,
    before: usize,
) -> Result<(), String> {
    until(&format!("waiting for {name} to log {text:?}"), async || {
        let is_logged = cluster.member(name).times_logged(text) > before;
        is_logged
            .then_some(())
            .ok_or_else(|| "it has not".to_owned())
    })
    .await
}

/// Writes `count` incompressible values of 1 MiB, and returns the start of the first one.
async fn put_random(
    cluster: &Cluster,
    count: usize,
    random: &mut SmallRng,
) -> Result<Vec<u8>, String> {
    let (mut value, mut needle) = (vec![0; 1 << 20], None);
    let url = &cluster.client_urls()[0];
    for _ in 0..count {
        random.fill(&mut value[..]);
        needle.get_or_insert_with(|| value[..32].to_vec());
        until("writing a large value", async || {
            api::put(url, KEY, &value).await
        })
        .await?;
    }
    Ok(needle.unwrap_or_default())
}

fn flip_checkpoint(cluster: &Cluster, name: &str) -> Result<(), String> {
    let path = cluster.member(name).data_dir.join("member/snap/db");
    flip(&path, path.metadata().context(path.display())?.len() / 2)
}

/// Flips a bit in the value that starts with `needle`, in a file of the member's `directory`.
fn flip_value(cluster: &Cluster, name: &str, directory: &str, needle: &[u8]) -> Result<(), String> {
    let directory = cluster.member(name).data_dir.join(directory);
    for entry in directory.read_dir().context(directory.display())?.flatten() {
        let bytes = std::fs::read(entry.path()).unwrap_or_default();
        if let Some(offset) = bytes
            .windows(needle.len())
            .position(|it| it[0] == needle[0] && it == needle)
        {
            return flip(&entry.path(), offset as u64 + 1000);
        }
    }
    Err(format!(
        "no file in {} holds the value",
        directory.display()
    ))
}

fn flip(path: &Path, offset: u64) -> Result<(), String> {
    let file = File::options()
        .read(true)
        .write(true)
        .open(path)
        .context(path.display())?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)
        .context(path.display())?;
    file.write_all_at(&[byte[0] ^ 1], offset)
        .context(path.display())
}
