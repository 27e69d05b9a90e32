//! The `upkeep` benchmark: compares the time and peak memory of backup, restore, restart and adding
//! a member on a large store.
//!
//! Rounds alternate between the servers, and each result is the median of its rounds.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use tokio::io::AsyncWriteExt as _;

use super::report::Row;
use super::workload::Workload;
use super::{Figures, ServerUnderTest, fill, process, report, restart, round, row, start};
use crate::cluster::free_ports;

/// Options of the `upkeep` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: super::Options,
    /// Path to the quorateutl binary.
    #[arg(long, default_value = "target/release/quorateutl")]
    ours_utl: PathBuf,
    /// Path to the etcdutl binary.
    #[arg(long)]
    etcd_utl: PathBuf,
}

/// The number of concurrent puts during the put measurements.
const IN_FLIGHT: usize = 64;
/// The timeout for a membership change, and for a new member to catch up.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The key whose presence shows that a new member has caught up.
const PROBE_KEY: Bytes = Bytes::from_static(b"probe");

/// A running Quorate or etcd cluster, with its binaries and working directory.
struct Deployment<'a> {
    running: ServerUnderTest,
    server: &'a Path,
    utl: &'a Path,
    directory: PathBuf,
}

/// The duration and peak memory of an operation.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    megabytes: f64,
}

/// Runs all measurements and writes the report.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let common = &options.common;
    let temporary = std::env::temp_dir().join(format!("quorate-upkeep-{}", std::process::id()));
    let directory = common.directory.clone().unwrap_or(temporary);
    let outcome = measure_all(options, &directory).await;
    let _ = std::fs::remove_dir_all(&directory);
    let rows = outcome?;
    report::write_report(&common.output, "upkeep", &rows)?;
    Ok(true)
}

async fn measure_all(options: &Options, directory: &Path) -> Result<Vec<Row>, String> {
    let common = &options.common;
    let mut deployments = Vec::new();
    for (name, server, utl) in [
        ("quorate", &common.ours, &options.ours_utl),
        ("etcd", &common.etcd, &options.etcd_utl),
    ] {
        let running = start(name, server, directory, 1).await?;
        fill(common, &running)?;
        let directory = directory.join(name);
        deployments.push(Deployment {
            running,
            server,
            utl,
            directory,
        });
    }
    let mut rows = Vec::new();
    puts(common, &deployments, &mut rows)?;
    for deployment in &deployments {
        compact_and_defragment(deployment).await?;
    }
    let mut saves = [Vec::new(), Vec::new()];
    let mut restores = [Vec::new(), Vec::new()];
    let mut joins = [Vec::new(), Vec::new()];
    for _ in 0..common.rounds {
        for (samples, deployment) in saves.iter_mut().zip(&deployments) {
            samples.push(save(deployment).await?);
        }
        for (samples, deployment) in restores.iter_mut().zip(&deployments) {
            samples.push(restore(deployment)?);
        }
    }
    push_cost_rows("snapshot save", "server", &saves, &mut rows);
    push_cost_rows("snapshot restore", "tool", &restores, &mut rows);
    let times = [
        restart(&mut deployments[0].running).await?,
        restart(&mut deployments[1].running).await?,
    ];
    rows.push(row(
        "restart to first linearizable read".into(),
        "s",
        times[0],
        times[1],
        false,
    ));
    for number in 0..common.rounds {
        for (samples, deployment) in joins.iter_mut().zip(&mut deployments) {
            samples.push(join(deployment, number).await?);
        }
    }
    push_cost_rows(
        "new member, start to first read",
        "new member",
        &joins,
        &mut rows,
    );
    Ok(rows)
}

/// Discards all history. The faster server has accepted more puts by this point, and would
/// otherwise have more data to back up.
async fn compact_and_defragment(deployment: &Deployment<'_>) -> Result<(), String> {
    let fail =
        |error: &dyn std::fmt::Display| format!("{}: compact: {error}", deployment.running.name);
    let url = deployment.running.cluster.client_urls()[0].clone();
    let client = KvClient::connect(url.clone()).await;
    let mut kv = client.map_err(|error| fail(&error))?;
    let client = MaintenanceClient::connect(url).await;
    let mut maintenance = client.map_err(|error| fail(&error))?;
    let status = maintenance.status(pb::StatusRequest {}).await;
    let header = status.map_err(|error| fail(&error))?.into_inner().header;
    let compact = pb::CompactionRequest {
        revision: header.unwrap_or_default().revision,
        physical: true,
    };
    kv.compact(compact).await.map_err(|error| fail(&error))?;
    let freed = maintenance.defragment(pb::DefragmentRequest {}).await;
    freed.map(drop).map_err(|error| fail(&error))
}

/// Appends two rows for an operation: its median duration, and the median peak memory of `process`.
fn push_cost_rows(label: &str, process: &str, costs: &[Vec<Cost>; 2], rows: &mut Vec<Row>) {
    let median = |index: usize, figure: fn(&Cost) -> f64| {
        let mut values: Vec<_> = costs[index].iter().map(figure).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    let mut add = |label: String, unit, figure: fn(&Cost) -> f64| {
        let (ours, etcd) = (median(0, figure), median(1, figure));
        eprintln!("{label}: quorate {ours:.2} {unit}, etcd {etcd:.2} {unit}");
        rows.push(row(label, unit, ours, etcd, false));
    };
    add(label.to_owned(), "s", |cost| cost.seconds);
    add(
        format!("{label}: peak memory of the {process}"),
        "MB",
        |cost| cost.megabytes,
    );
}

/// Work that runs in a loop while puts are measured.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackgroundWork {
    Nothing,
    /// The `Hash` RPC, for which Quorate writes a checkpoint and etcd reads its whole database
    /// file.
    Checkpoints,
    Backups,
}

const BACKGROUND_WORK: [(BackgroundWork, &str); 3] = [
    (BackgroundWork::Nothing, ""),
    (BackgroundWork::Checkpoints, " during checkpoints"),
    (BackgroundWork::Backups, " during backups"),
];

/// Measures puts with each kind of background work. The rounds are interleaved, because disk
/// performance varies from minute to minute.
fn puts(
    options: &super::Options,
    deployments: &[Deployment<'_>],
    rows: &mut Vec<Row>,
) -> Result<(), String> {
    let mut figures = BACKGROUND_WORK.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..options.rounds {
        for (per_server, (background, _)) in figures.iter_mut().zip(BACKGROUND_WORK) {
            for (samples, deployment) in per_server.iter_mut().zip(deployments) {
                samples.push(puts_during(options, deployment, background)?);
            }
        }
    }
    for (per_server, (_, name)) in figures.iter().zip(BACKGROUND_WORK) {
        let label = format!("put, {IN_FLIGHT} in flight{name}");
        super::push_rows(&label, per_server, rows);
    }
    Ok(())
}

fn puts_during(
    options: &super::Options,
    deployment: &Deployment<'_>,
    background: BackgroundWork,
) -> Result<Figures, String> {
    let is_done = AtomicBool::new(background == BackgroundWork::Nothing);
    std::thread::scope(|scope| {
        let saver = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.enable_all().build();
            let runtime = runtime.map_err(|error| error.to_string())?;
            while !is_done.load(Ordering::Relaxed) {
                if background == BackgroundWork::Backups {
                    runtime.block_on(save(deployment))?;
                } else {
                    runtime.block_on(hash(deployment))?;
                }
            }
            Ok::<_, String>(())
        });
        let figures = round(options, &deployment.running, Workload::Put, IN_FLIGHT);
        is_done.store(true, Ordering::Relaxed);
        saver
            .join()
            .expect("the background thread does not panic")?;
        figures
    })
}

/// Downloads a snapshot into the backup file, and returns the duration and the server's peak
/// memory.
async fn save(deployment: &Deployment<'_>) -> Result<Cost, String> {
    let fail =
        |error: &dyn std::fmt::Display| format!("{}: snapshot: {error}", deployment.running.name);
    let url = deployment.running.cluster.client_urls()[0].clone();
    let process = deployment.running.processes()[0];
    // Write a key first, so the server cannot reuse an existing checkpoint.
    put_probe(&url).await?;
    process::reset_peak(process);
    let started = Instant::now();
    let client = MaintenanceClient::connect(url).await;
    let mut client = client.map_err(|error| fail(&error))?;
    let stream = client.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.map_err(|error| fail(&error))?.into_inner();
    let file = tokio::fs::File::create(deployment.backup()).await;
    let mut file = tokio::io::BufWriter::with_capacity(1 << 20, file.map_err(|it| fail(&it))?);
    while let Some(message) = stream.message().await.map_err(|error| fail(&error))? {
        let written = file.write_all(&message.blob).await;
        written.map_err(|error| fail(&error))?;
    }
    file.flush().await.map_err(|error| fail(&error))?;
    let synced = file.into_inner().sync_all().await;
    synced.map_err(|error| fail(&error))?;
    Ok(Cost {
        seconds: started.elapsed().as_secs_f64(),
        megabytes: process::peak_bytes(process) as f64 / 1e6,
    })
}

/// Calls the `Hash` RPC, which hashes the whole database.
async fn hash(deployment: &Deployment<'_>) -> Result<(), String> {
    let fail =
        |error: &dyn std::fmt::Display| format!("{}: hash: {error}", deployment.running.name);
    let url = deployment.running.cluster.client_urls()[0].clone();
    let client = MaintenanceClient::connect(url).await;
    let hash = client
        .map_err(|error| fail(&error))?
        .hash(pb::HashRequest {})
        .await;
    hash.map(drop).map_err(|error| fail(&error))
}

/// Restores a data directory from the last backup, and returns the duration and the tool's peak
/// memory.
fn restore(deployment: &Deployment<'_>) -> Result<Cost, String> {
    let fail = |error: &dyn std::fmt::Display| format!("{}: {error}", deployment.utl.display());
    let directory = deployment.directory.join("restored");
    let _ = std::fs::remove_dir_all(&directory);
    let started = Instant::now();
    let mut child = Command::new(deployment.utl)
        .args(["snapshot", "restore"])
        .arg(deployment.backup())
        .arg("--data-dir")
        .arg(&directory)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| fail(&error))?;
    let mut peak = 0;
    loop {
        peak = peak.max(process::peak_bytes(child.id()));
        if let Some(status) = child.try_wait().map_err(|error| fail(&error))? {
            let seconds = started.elapsed().as_secs_f64();
            let _ = std::fs::remove_dir_all(&directory);
            let megabytes = peak as f64 / 1e6;
            return match status.success() {
                true => Ok(Cost { seconds, megabytes }),
                false => Err(fail(&status)),
            };
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Adds a member with an empty data directory, measures it until it serves the probe key, and then
/// removes it.
async fn join(deployment: &mut Deployment<'_>, number: usize) -> Result<Cost, String> {
    let fail = |error: &dyn std::fmt::Display| format!("cannot add a member: {error}");
    let url = deployment.running.cluster.client_urls()[0].clone();
    put_probe(&url).await?;
    let peer_url = format!("http://127.0.0.1:{}", free_ports(1)?[0]);
    let client = ClusterClient::connect(url).await;
    let client = client.map_err(|error| fail(&error))?;
    let added = retry_while_unavailable(async || {
        let peer_urls = vec![peer_url.clone()];
        let is_learner = false;
        let add = pb::MemberAddRequest {
            peer_urls,
            is_learner,
        };
        client.clone().member_add(add).await
    });
    let added = added.await.map_err(|error| fail(&error))?;
    let id = added.into_inner().member.unwrap_or_default().id;
    let directory = deployment.directory.join(format!("joined-{number}"));
    std::fs::create_dir_all(&directory).map_err(|error| fail(&error))?;
    let quota = ["--quota-backend-bytes=8589934592", "--log-level=warn"].map(String::from);
    let cluster = &mut deployment.running.cluster;
    let index = cluster.add_member(deployment.server, &directory, &peer_url, &quota)?;
    let started = Instant::now();
    cluster.start(index)?;
    let process = cluster.process_id(index).expect("the member was started");
    let joined = cluster.client_urls()[index].clone();
    loop {
        if has_probe(&joined).await {
            break;
        }
        if started.elapsed() > TIMEOUT || cluster.exited_member().is_some() {
            return Err(fail(
                &"the new member exited or timed out before it caught up",
            ));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let cost = Cost {
        seconds: started.elapsed().as_secs_f64(),
        megabytes: process::peak_bytes(process) as f64 / 1e6,
    };
    let remove = pb::MemberRemoveRequest { id };
    let removed = retry_while_unavailable(async || client.clone().member_remove(remove).await);
    removed.await.map_err(|error| fail(&error))?;
    cluster.remove_last_member();
    std::fs::remove_dir_all(&directory).map_err(|error| fail(&error))?;
    Ok(cost)
}

/// Retries a membership change on `Unavailable`. Servers reject such changes while a member has
/// been connected for less than five seconds.
async fn retry_while_unavailable<T>(
    change: impl AsyncFn() -> Result<T, tonic::Status>,
) -> Result<T, tonic::Status> {
    let started = Instant::now();
    loop {
        match change().await {
            Err(status)
                if status.code() == tonic::Code::Unavailable && started.elapsed() < TIMEOUT =>
            {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome,
        }
    }
}

impl Deployment<'_> {
    fn backup(&self) -> PathBuf {
        self.directory.join("backup.db")
    }
}

async fn put_probe(url: &str) -> Result<(), String> {
    let fail = |error: &dyn std::fmt::Display| format!("{url}: {error}");
    let client = KvClient::connect(url.to_owned()).await;
    let put = pb::PutRequest {
        key: PROBE_KEY,
        ..Default::default()
    };
    let put = client.map_err(|error| fail(&error))?.put(put).await;
    put.map(drop).map_err(|error| fail(&error))
}

async fn has_probe(url: &str) -> bool {
    let Ok(mut client) = KvClient::connect(url.to_owned()).await else {
        return false;
    };
    let get = pb::RangeRequest {
        key: PROBE_KEY,
        serializable: true,
        ..Default::default()
    };
    let response = tokio::time::timeout(Duration::from_secs(1), client.range(get)).await;
    response.is_ok_and(|response| response.is_ok_and(|response| response.into_inner().count == 1))
}
