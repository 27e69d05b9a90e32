//! A running etcd cluster becomes one of Quorate, and etcd again, one member at a time, while clients use it.
//!
//! A member of the other kind joins as a learner, is promoted, gets the leadership if the leaving member has it, and the
//! old one is removed. At every step all members agree on HashKV; in the end the history is judged.
//!
//! With `--plan` the members stay, and what [`plan`] follows is printed by `quoratectl check migration`.

mod plan;

use std::path::PathBuf;

use clap::Args;

use crate::fleet::step_runner::{LoadOptions, StepRunner};
use crate::lifecycle::server;
use quorate_sim_real::server::Server;

/// What is replaced by what.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Path to the quorate binary.
    #[arg(long)]
    server: PathBuf,
    /// Number of members.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Number of times to migrate to Quorate and back.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Path to quoratectl. Migrate the members in place and roll back, following the plan that
    /// `quoratectl check migration` prints.
    #[arg(long, value_name = "QUORATECTL")]
    plan: Option<PathBuf>,
    /// Path to a binary that the plan refers to, such as `etcd-3.6=/usr/lib/etcd-3.6/etcd`. Used
    /// with --plan. Can be repeated.
    #[arg(long, value_name = "NAME=PATH", value_parser = plan::parse_binary_arg)]
    program: Vec<(String, PathBuf)>,
    #[command(flatten)]
    load: LoadOptions,
    /// Extra arguments for every member.
    #[arg(last = true)]
    extra: Vec<String>,
}

/// Migrates there and back; `true` if everything holds.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    if let Some(quoratectl) = &options.plan {
        return plan::follow(options, quoratectl).await;
    }
    let etcd = server(&options.etcd, &options.extra)?;
    let ours = server(&options.server, &options.extra)?;
    let mut runner = StepRunner::start(&options.load, &etcd, options.members, None).await?;
    for round in 1..=options.rounds {
        replace_all(&mut runner, &ours, round).await?;
        replace_all(&mut runner, &etcd, round).await?;
    }
    runner.finish().await
}

/// Replaces every member by one of a server, the leader among them.
async fn replace_all(
    runner: &mut StepRunner,
    replacement: &Server,
    round: usize,
) -> Result<(), String> {
    for old in runner.fleet.names() {
        let new = runner.fleet.next_name();
        let name = &replacement.name;
        runner
            .step(&format!("{round}: {name} joins as {new}"), async |runner| {
                runner.fleet.join(replacement).await
            })
            .await?;
        runner
            .step(&format!("{round}: {new} becomes leader"), async |runner| {
                runner.fleet.transfer_leadership(&new).await
            })
            .await?;
        runner
            .step(&format!("{round}: {old} is removed"), async |runner| {
                runner.fleet.remove(&old).await
            })
            .await?;
    }
    Ok(())
}
