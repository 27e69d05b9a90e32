//! The command line of the `kubernetes` benchmark.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::workload::Workload;
use crate::flags::positive;

/// Options of the `kubernetes` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Paths to the server binaries to measure (comma-separated). Any of them may be etcd.
    #[arg(long, value_delimiter = ',', default_value = "target/release/quorate")]
    pub(super) ours: Vec<PathBuf>,
    /// Path to the etcd binary. Without it, only the servers of --ours are measured.
    #[arg(long)]
    pub(super) etcd: Option<PathBuf>,
    /// Path to a build of e2e/bench/go-client.
    #[arg(long, value_name = "BINARY", default_value = "target/go-client/3.7")]
    pub(super) go_client: PathBuf,
    /// Directory for the results: Markdown tables, JSON, an SVG chart and the members' logs.
    #[arg(long, default_value = "target/bench")]
    pub(super) output: PathBuf,
    /// Parent directory for the servers' data. Put it on the disk that you want to measure.
    #[arg(long)]
    pub(super) directory: Option<PathBuf>,
    /// Run this number of nodes, instead of searching for the largest that each server holds.
    #[arg(long, value_parser = positive::<u64>(), conflicts_with_all = ["start_nodes", "max_nodes"])]
    pub(super) nodes: Option<u64>,
    /// The first size that the search tries.
    #[arg(long, default_value_t = 10_000, value_parser = positive::<u64>())]
    pub(super) start_nodes: u64,
    /// The largest size that the search tries.
    #[arg(long, default_value_t = 200_000, value_parser = positive::<u64>())]
    pub(super) max_nodes: u64,
    /// Number of searches per server, or of trials with --nodes.
    #[arg(long, default_value_t = 1, value_parser = positive::<u32>())]
    pub(super) rounds: u32,
    /// Length of a trial after the fill. Slow chores extend it.
    #[arg(long, default_value_t = 900, value_parser = positive::<u32>())]
    pub(super) seconds: u32,
    /// Interval between compactions.
    #[arg(long, default_value_t = 300, value_parser = positive::<u32>())]
    pub(super) compaction_seconds: u32,
    /// The chores to run, in this order (comma-separated). Use `steady` for none.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "list,snapshot,restart,replace"
    )]
    pub(super) only: Vec<Chore>,
    /// Number of members. Fewer than three skip `replace`, and pause the writes for `restart`.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>().range(1..=7))]
    pub(super) members: usize,
    /// The objects that are written in addition to the nodes' Lease objects.
    #[arg(long, value_enum, default_value_t = Workload::Pods)]
    pub(super) workload: Workload,
    /// Number of pods or custom resources, if not the workload's. The write rate stays the same.
    #[arg(long, value_parser = positive::<u64>())]
    pub(super) pods: Option<u64>,
    /// Size of a pod [default: 10000] or a custom resource [default: 100000].
    #[arg(long, value_parser = positive::<u64>().range(8..=1_000_000))]
    pub(super) pod_bytes: Option<u64>,
    /// After the chores, offer this multiple of the load, and then measure the time to recover.
    #[arg(long, value_name = "FACTOR", value_parser = overload_factor)]
    pub(super) overload: Option<f64>,
    /// Duration of the overload.
    #[arg(long, default_value_t = 30, value_parser = positive::<u32>(), requires = "overload")]
    pub(super) overload_seconds: u32,
    /// With --nodes, continue a trial however many writes fail.
    #[arg(long, requires = "nodes")]
    pub(super) keep_going: bool,
    /// Exit with 1 unless Quorate finishes every chore without a failed write or a lost watch, and
    /// uses less CPU time per write than etcd.
    #[arg(long, requires_all = ["nodes", "etcd"])]
    pub(super) check: bool,
}

/// A task that runs under load. The user docs show the aliases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Chore {
    /// No chore, only the load.
    #[value(aliases = ["heartbeats", "mixture"])]
    Steady,
    /// An API server lists all pods.
    #[value(alias = "lists")]
    List,
    /// A backup job downloads a snapshot.
    Snapshot,
    /// A follower is stopped with SIGTERM, and started again.
    Restart,
    /// A follower is removed, wiped, added as a learner and promoted.
    Replace,
    /// Every fsync of every member is delayed by 20 ms. Requires `strace`.
    SlowDisk,
}

impl Options {
    /// Whether the cluster keeps its quorum while one member is down.
    pub(super) fn tolerates_a_failure(&self) -> bool {
        self.members >= 3
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        match self.only == [Chore::Replace] && !self.tolerates_a_failure() {
            true => Err("`replace` needs at least three members".to_owned()),
            false => Ok(()),
        }
    }

    /// Returns what a trial leaves out although a reader would expect it.
    pub(super) fn omissions(&self) -> Vec<&'static str> {
        let mut omissions = Vec::new();
        if self.only.contains(&Chore::Replace) && !self.tolerates_a_failure() {
            omissions.push("`replace` is skipped, because it needs three members");
        }
        if self.seconds / 2 <= self.compaction_seconds {
            omissions.push("the first compaction that removes history is due after two intervals");
        }
        omissions
    }
}

fn overload_factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|it| (1.0..=1000.0).contains(it));
    factor.ok_or_else(|| "expected a number from 1 to 1000".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        options: Options,
    }

    fn parse(flags: &str) -> Options {
        Command::parse_from(format!("kubernetes {flags}").split_whitespace()).options
    }

    #[test]
    fn work_that_a_trial_cannot_do_is_rejected_or_reported() {
        assert!(parse("--members 1 --only replace").validate().is_err());
        for (flags, omissions) in [("", 0), ("--members 1", 1), ("--seconds 600", 1)] {
            assert_eq!(parse(flags).validate(), Ok(()));
            assert_eq!(parse(flags).omissions().len(), omissions, "{flags}");
        }
    }
}
