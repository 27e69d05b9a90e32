//! Migration test: moves a live cluster from etcd to Quorate and back, one member at a time, under
//! load.
//!
//! For each member, a replacement joins as a learner, is promoted and becomes the leader, and then
//! the old member is removed. All members must agree on `HashKV` after every step, and the client
//! history is checked at the end.
//!
//! With `--plan`, members are instead migrated in place, by running the commands that
//! `quoratectl check migration` prints (see [`plan`]). With `--faults`, a seed mixes an in-place
//! migration with faults (see [`seeded`]).

mod plan;
mod seeded;

use std::path::PathBuf;

use clap::Args;

use crate::faults::lifecycle::server;
use crate::faults::step_runner::{LoadOptions, Placement, StepRunner};
use crate::flags::positive;
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;

/// Options of the `migrate` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Path to the quorate binary.
    #[arg(long)]
    server: PathBuf,
    /// Number of members.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    members: usize,
    /// Number of times to migrate to Quorate and back.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Path to quoratectl. Migrate the members in place and roll back, following the plan that
    /// `quoratectl check migration` prints.
    #[arg(long, value_name = "QUORATECTL")]
    plan: Option<PathBuf>,
    /// Migrate three members in place and roll back, with faults that --seed chooses. Needs network
    /// namespaces, quorateutl next to --server, and for etcd 3.5, `--program etcd-3.6=PATH`.
    #[arg(long, conflicts_with_all = ["plan", "members", "rounds"])]
    faults: bool,
    /// Path to a binary that the plan refers to, such as `etcd-3.6=/usr/lib/etcd-3.6/etcd`. Used
    /// with --plan or --faults. Can be repeated.
    #[arg(long, value_name = "NAME=PATH", value_parser = plan::parse_binary_arg)]
    program: Vec<(String, PathBuf)>,
    #[command(flatten)]
    load: LoadOptions,
}

/// Migrates to Quorate and back. Returns `true` if there was no violation.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    if let Some(quoratectl) = &options.plan {
        return plan::follow(options, quoratectl).await;
    }
    if options.faults {
        return seeded::run(options).await;
    }
    let etcd = server(&options.etcd, &options.load.extra)?;
    let ours = server(&options.server, &options.load.extra)?;
    let mut runner =
        StepRunner::start(&options.load, &etcd, options.members, Placement::Loopback).await?;
    for round in 1..=options.rounds {
        replace_all(&mut runner, &ours, round).await?;
        replace_all(&mut runner, &etcd, round).await?;
    }
    runner.finish().await
}

/// Replaces every member, including the leader, with a new member that runs `replacement`.
async fn replace_all(
    runner: &mut StepRunner,
    replacement: &Server,
    round: usize,
) -> Result<(), String> {
    for old in runner.cluster.names() {
        let new = format!("m{}", runner.cluster.next_number());
        let name = &replacement.name;
        let step = async |runner: &mut StepRunner| runner.join(replacement).await;
        let title = format!("{round}: {name} joins as {new}");
        runner.step(&title, step).await?;
        let step =
            async |runner: &mut StepRunner| api::transfer_leadership(&runner.cluster, &new).await;
        let title = format!("{round}: {new} becomes leader");
        runner.step(&title, step).await?;
        let step = async |runner: &mut StepRunner| runner.remove(&old).await;
        let title = format!("{round}: {old} is removed");
        runner.step(&title, step).await?;
    }
    Ok(())
}
