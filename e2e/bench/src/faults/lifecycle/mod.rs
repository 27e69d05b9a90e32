//! Cluster lifecycle test: scale-up, member replacement, disk loss, rolling restart, snapshot
//! catch-up, network partitions, quota exhaustion and scale-down.
//!
//! These steps run on real processes under load, and the client history is checked for
//! linearizability. Optionally, the steps are repeated with a second server binary, to compare how
//! long writes are unavailable with each binary.

mod steps;

use std::path::Path;
use std::rc::Rc;

use clap::{Args, ValueEnum};

use crate::faults::step_runner::{LoadOptions, Placement, StepResult, StepRunner, table};
use crate::flags::Binaries;
use quorate_sim_real::network::{self, Network};
use quorate_sim_real::server::Server;

/// Options of the `lifecycle` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Number of members that the cluster grows to.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=9))]
    members: u8,
    /// Whether each member gets its own network namespace. Without namespaces, the partition steps
    /// are skipped.
    #[arg(long, value_enum, default_value_t = NetworkMode::Auto)]
    network: NetworkMode,
    #[command(flatten)]
    load: LoadOptions,
}

/// The network that connects the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum NetworkMode {
    /// Use network namespaces if permitted, and loopback otherwise.
    Auto,
    /// Use network namespaces, and fail if they are not permitted.
    Namespaces,
    /// Run all members on 127.0.0.1.
    Loopback,
}

/// The value of `--quota-backend-bytes`. Only the step that deliberately fills the quota comes
/// close to it.
const QUOTA_BYTES: u64 = 160 << 20;

/// Runs the test. Returns `true` if there was no violation.
pub(crate) async fn run(options: Options) -> Result<bool, String> {
    let network = set_up_network(options.network)?;
    let extra = &options.load.extra;
    let ours = server(&options.binaries.server, extra)?;
    let Some(ours) = run_steps(&options, &ours, network.clone()).await? else {
        return Ok(false);
    };
    let Some(baseline) = &options.binaries.beside else {
        return Ok(true);
    };
    let theirs = server(baseline, extra)?;
    let Some(theirs) = run_steps(&options, &theirs, network).await? else {
        return Ok(false);
    };
    let names = [&options.binaries.server, baseline].map(|path| file_name(path));
    print!("{}", table(&ours, &theirs, [&names[0], &names[1]]));
    Ok(true)
}

/// Sets up network namespaces according to `mode`, or returns `None` if the members must use
/// loopback instead. If namespaces are unavailable in `Auto` mode, prints a notice and falls back
/// to loopback.
fn set_up_network(mode: NetworkMode) -> Result<Option<Rc<Network>>, String> {
    if mode == NetworkMode::Loopback {
        return Ok(None);
    }
    match network::enter() {
        Ok(()) => Ok(Some(Rc::new(Network::new()?))),
        Err(error) if mode == NetworkMode::Namespaces => Err(format!(
            "cannot create network namespaces (use --network loopback to run without them): {error}"
        )),
        Err(error) => {
            println!(
                "network namespaces are unavailable ({error}); running on loopback, without partitions"
            );
            Ok(None)
        }
    }
}

/// Configures a server binary with a small quota and frequent Raft log compaction.
pub(crate) fn server(binary: &Path, extra: &[String]) -> Result<Server, String> {
    let mut flags = vec![
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
        format!("--snapshot-count={}", steps::SNAPSHOT_COUNT),
        format!("--snapshot-catchup-entries={}", steps::CATCHUP_ENTRIES),
        "--max-wals=1".to_owned(),
    ];
    flags.extend_from_slice(extra);
    Server::new(binary, &flags)
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Runs all steps on one server binary. Returns their results, or `None` after a violation.
async fn run_steps(
    options: &Options,
    server: &Server,
    network: Option<Rc<Network>>,
) -> Result<Option<Vec<StepResult>>, String> {
    let has_network = network.is_some();
    let placement = network.map_or(Placement::Loopback, Placement::Namespaces);
    let mut runner = StepRunner::start(&options.load, server, 1, placement).await?;
    steps::grow(&mut runner, server, options.members).await?;
    steps::replace_all(&mut runner, server).await?;
    steps::lose_leader_disk(&mut runner, server).await?;
    steps::restart_all(&mut runner).await?;
    steps::force_snapshot_catch_up(&mut runner, steps::Outage::Stopped).await?;
    if has_network {
        steps::partition(&mut runner).await?;
        // Run the second snapshot test only after the partition steps, which change the leader. The
        // previous leader has already sent a snapshot, so it keeps its Raft log for a while. With
        // that leader, a lagging follower would catch up from the log and would not need a
        // snapshot.
        steps::force_snapshot_catch_up(&mut runner, steps::Outage::Isolated).await?;
    } else {
        println!("  skipped the partition steps: they need one network namespace per member");
    }
    steps::exhaust_quota(&mut runner).await?;
    steps::shrink(&mut runner).await?;
    let rows = runner.rows.clone();
    Ok(runner.finish().await?.then_some(rows))
}
