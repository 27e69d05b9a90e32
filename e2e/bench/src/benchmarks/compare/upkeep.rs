//! The `upkeep` benchmark: compares the time and peak memory of four operations on a large store.
//! The operations are backup, restore, restart, and adding a member.
//!
//! Rounds alternate between the servers, and each result is the median of its rounds.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_net::client::ClientError;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;
use tokio::io::AsyncWriteExt as _;
use tokio::runtime::Builder;
use tonic::Code;

use super::report::Row;
use super::workload::Workload;
use super::{Comparison, Figures};
use crate::benchmarks::output::write_report;
use crate::benchmarks::threads::concurrently;
use crate::error::Context as _;
use crate::server::Server;
use crate::stats::median;
use crate::usage;

/// Options of the `upkeep` subcommand.
#[derive(Args)]
// Skip clap's implicit argument group for this struct. The group would be named `Options`, and
// would clash with the group of the flattened `super::Options`.
#[group(skip)]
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
const IN_FLIGHT: u64 = 64;
/// The timeout for a membership change.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The duration and peak memory of an operation.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    megabytes: f64,
}

impl Cost {
    fn new(started: Instant, peak_bytes: u64) -> Self {
        Self {
            seconds: started.elapsed().as_secs_f64(),
            megabytes: peak_bytes as f64 / 1e6,
        }
    }
}

/// Runs all measurements and writes the report.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let common = &options.common;
    let mut run = Comparison::start(common, 1)?;
    for server in &run.servers {
        common.fill(server)?;
    }
    measure_puts(&mut run)?;
    for server in &run.servers {
        compact_and_defragment(server).await.context(&server.name)?;
    }
    let [mut saves, mut restores, mut joins]: [[Vec<Cost>; 2]; 3] = Default::default();
    for _ in 0..common.rounds {
        for (samples, server) in saves.iter_mut().zip(&run.servers) {
            samples.push(save(server).await.context(&server.name)?);
        }
        for (side, utl) in [&options.ours_utl, &options.etcd_utl].iter().enumerate() {
            restores[side].push(restore(&run.servers[side], utl)?);
        }
    }
    run.rows
        .extend(cost_rows("snapshot save", "server", &saves));
    run.rows
        .extend(cost_rows("snapshot restore", "tool", &restores));
    run.restart(1)?;
    for _ in 0..common.rounds {
        for (samples, server) in joins.iter_mut().zip(&run.servers) {
            samples.push(join(server).await.context("cannot add a member")?);
        }
    }
    let label = "new member, start to first read";
    run.rows.extend(cost_rows(label, "new member", &joins));
    write_report(&common.paths.output, "upkeep", &run.rows)?;
    Ok(true)
}

/// Discards all history, so that both servers back up a comparable amount of data. The preceding
/// put benchmark ran for a fixed time, so the faster server accepted more puts and has a longer
/// history.
async fn compact_and_defragment(server: &Server) -> Result<(), String> {
    let compact = requests::physical_compaction(server.revision()?);
    let client = server.client()?;
    client.compact(compact).await.context("compact")?;
    client.defragment().await.map(drop).context("defragment")
}

/// Returns two table rows for an operation: its median duration and its median peak memory.
/// `subject` names the process whose memory was measured, such as "server".
fn cost_rows(label: &str, subject: &str, costs: &[Vec<Cost>; 2]) -> [Row; 2] {
    let row = |label: &str, unit, figure: fn(&Cost) -> f64| {
        let [ours, etcd] = costs.each_ref().map(|it| median(it.iter().map(figure)));
        eprintln!("{label}: quorate {ours:.2} {unit}, etcd {etcd:.2} {unit}");
        Row::cost(label, unit, [ours, etcd])
    };
    let memory = format!("{label}: peak memory of the {subject}");
    [
        row(label, "s", |cost| cost.seconds),
        row(&memory, "MB", |cost| cost.megabytes),
    ]
}

/// Background work that the benchmark repeats continuously while it measures put performance.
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

/// Measures puts with each kind of background work. Disk performance varies from minute to minute,
/// so each round runs every kind on both servers. The variation then affects all results equally.
fn measure_puts(run: &mut Comparison<'_>) -> Result<(), String> {
    let mut figures = BACKGROUND_WORK.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..run.options.rounds {
        for (per_server, (background, _)) in figures.iter_mut().zip(BACKGROUND_WORK) {
            for (samples, server) in per_server.iter_mut().zip(&run.servers) {
                samples.push(puts_during(run.options, server, background)?);
            }
        }
    }
    for (per_server, (_, name)) in figures.iter().zip(BACKGROUND_WORK) {
        run.push_rows(&format!("put, {IN_FLIGHT} in flight{name}"), per_server);
    }
    Ok(())
}

fn puts_during(
    options: &super::Options,
    server: &Server,
    background: BackgroundWork,
) -> Result<Figures, String> {
    let is_done = AtomicBool::new(background == BackgroundWork::Nothing);
    let repeat_work = || {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("cannot start a runtime")?;
        while !is_done.load(Ordering::Relaxed) {
            match background {
                BackgroundWork::Backups => runtime.block_on(save(server)).map(drop)?,
                _ => runtime.block_on(hash(server))?,
            }
        }
        Ok::<_, String>(())
    };
    let (work, figures) = concurrently(repeat_work, || {
        let figures = options.round(server, Workload::Put, IN_FLIGHT);
        is_done.store(true, Ordering::Relaxed);
        figures
    });
    work.context(&server.name).and(figures)
}

/// Downloads a snapshot into the backup file, and returns the duration and the server's peak
/// memory.
async fn save(server: &Server) -> Result<Cost, String> {
    // Write a key first. If the store were unchanged, Quorate could send its existing checkpoint
    // (its `db` file) instead of writing a new one.
    put_one_key(server)?;
    usage::reset_peak(server.pid());
    let started = Instant::now();
    let client = server.client()?;
    let mut stream = client.snapshot().await.context("snapshot")?;
    let path = backup_file(server);
    let file = tokio::fs::File::create(&path).await;
    let mut file = tokio::io::BufWriter::with_capacity(1 << 20, file.context(path.display())?);
    while let Some(message) = stream.message().await.context("snapshot")? {
        file.write_all(&message.blob)
            .await
            .context(path.display())?;
    }
    file.flush().await.context(path.display())?;
    file.into_inner().sync_all().await.context(path.display())?;
    Ok(Cost::new(started, usage::peak_bytes(server.pid())))
}

/// Calls the `Hash` RPC, which hashes the whole database.
async fn hash(server: &Server) -> Result<(), String> {
    let client = MaintenanceClient::connect(format!("http://{}", server.address)).await;
    let hash = client.context("hash")?.hash(pb::HashRequest {}).await;
    hash.map(drop).context("hash")
}

/// Restores a data directory from the last backup with `utl`, which is `quorateutl` or `etcdutl`.
/// Returns the duration and the tool's peak memory.
fn restore(server: &Server, utl: &Path) -> Result<Cost, String> {
    let directory = server.directory().join("restored");
    let started = Instant::now();
    let mut child = Command::new(utl)
        .args(["snapshot", "restore"])
        .arg(backup_file(server))
        .arg("--data-dir")
        .arg(&directory)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context(utl.display())?;
    let mut peak = 0;
    loop {
        peak = peak.max(usage::peak_bytes(child.id()));
        match child.try_wait().context(utl.display())? {
            None => std::thread::sleep(Duration::from_millis(5)),
            Some(status) if status.success() => break,
            Some(status) => return Err(status).context(utl.display()),
        }
    }
    let cost = Cost::new(started, peak);
    std::fs::remove_dir_all(&directory).context(directory.display())?;
    Ok(cost)
}

/// Adds a member with an empty data directory, waits for it to catch up, and removes the member
/// again. Returns the member's catch-up time and peak memory use.
async fn join(server: &Server) -> Result<Cost, String> {
    let revision = put_one_key(server)?;
    let (client, mut joiner) = (server.client()?, server.new_joiner()?);
    let peer_url = joiner.cluster[0].peer_url.clone();
    let add = async || client.member_add(vec![peer_url.clone()], false).await;
    let added = retry_while_unavailable(add).await?;
    let id = added.member.unwrap_or_default().id;
    let started = Instant::now();
    joiner.cluster.try_launch()?;
    joiner.wait_for_revision(revision)?;
    let cost = Cost::new(started, usage::peak_bytes(joiner.pid()));
    retry_while_unavailable(async || client.member_remove(id).await).await?;
    Ok(cost)
}

/// Runs a membership change, and retries it while it fails with `Unavailable`. A server rejects
/// membership changes with that code while its connection to a peer is less than five seconds old.
async fn retry_while_unavailable<T>(
    change: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match change().await {
            Err(error) if error.code() == Code::Unavailable && started.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome.context("membership change"),
        }
    }
}

fn backup_file(server: &Server) -> PathBuf {
    server.directory().join("backup.db")
}

/// Writes a key and returns the new revision.
fn put_one_key(server: &Server) -> Result<i64, String> {
    let put = requests::put("probe", "");
    let response: pb::PutResponse = server.connect()?.unary("KV/Put", &put)?;
    Ok(response.header.unwrap_or_default().revision)
}
