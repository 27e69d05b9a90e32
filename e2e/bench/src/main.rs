//! `quorate-bench`: benchmarks, conformance tests and fault tests that run real Quorate and etcd
//! processes.
//!
//! Each subcommand belongs to [`benchmarks`], [`conformance`] or [`faults`]. The other modules hold
//! code that these share.

mod benchmarks;
mod closed_output;
mod conformance;
mod error;
mod faults;
mod flags;
mod http2;
mod mutual_tls;
mod scheduling;
mod server;
mod stats;
mod sys;
mod tls;
mod usage;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use benchmarks::{availability, compare, floor, kubernetes, memory, pauses, scaling};
use conformance::{auth_matrix, differential, encodings};
use faults::{hostile, kill, lifecycle, migrate, repair};

/// Benchmarks and compatibility tests that compare Quorate with etcd.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send the same random operations to Quorate and etcd, and compare responses, watch events and
    /// hashes.
    Differential(differential::Options),
    /// Fuzz the protobuf encoding of requests, and check that Quorate and etcd handle them the same
    /// way.
    Encodings(encodings::Options),
    /// Compare throughput, latency, CPU time and memory with etcd under the same load.
    Compare(compare::Options),
    /// Count the requests that fail or are slow while one member is faulty or one client is noisy,
    /// or check which watches, locks and leases survive. Needs network namespaces and strace.
    Availability(availability::Options),
    /// Compare the time and memory that a backup, a restore, a restart and a new member need.
    Upkeep(compare::upkeep::Options),
    /// Compare memory, disk space and read latency as a store of Kubernetes objects grows.
    Memory(memory::Options),
    /// Find the largest Kubernetes cluster that each server holds through a list, a snapshot, a
    /// restart and the replacement of a member.
    Kubernetes(kubernetes::Options),
    /// Measure how much one high-volume client raises the latency of other clients.
    Greedy(compare::greedy::Options),
    /// Measure worst-case put latency during lists, hashing, backups and compaction.
    Pauses(pauses::Options),
    /// Compare the cost of every RPC and background job with etcd at two sizes, along each
    /// dimension that can grow.
    Scaling(scaling::Options),
    /// Measure this machine's baseline: fsync latency, the fastest possible put, and system-wide
    /// stalls.
    Floor(floor::Options),
    /// Send load to a running server, and report throughput and latency.
    Load(compare::load::Options),
    /// Kill and pause members under load, and check that the client history is linearizable.
    Kill(kill::Options),
    /// Test a cluster under load through membership changes, restarts, partitions and a full quota.
    Lifecycle(lifecycle::Options),
    /// Damage the files of a cluster under load, and test that it repairs itself.
    Repair(repair::Options),
    /// Start a member, send it abusive traffic, and measure the effect on well-behaved clients.
    Hostile(hostile::Options),
    /// Run one attack. Used internally by `hostile`.
    #[command(hide = true)]
    HostileAttack(hostile::attacker::Options),
    /// Migrate a cluster from etcd to Quorate and back, one member at a time, under load.
    Migrate(migrate::Options),
    /// Call every RPC as every kind of user, with auth on and off, and compare two servers.
    AuthMatrix(auth_matrix::Options),
}

fn main() -> ExitCode {
    closed_output::exit_quietly_on_broken_pipe(run)
}

#[tokio::main(flavor = "current_thread")]
async fn run() -> ExitCode {
    match execute(Arguments::parse().command).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs a subcommand. Returns `false` if it found a violation or a difference.
async fn execute(command: Command) -> Result<bool, String> {
    match command {
        Command::Differential(options) => differential::run(options).await,
        Command::Encodings(options) => encodings::run(&options).await,
        Command::Compare(options) => compare::run(&options).await,
        Command::Availability(options) => availability::run(&options),
        Command::Upkeep(options) => compare::upkeep::run(&options).await,
        Command::Memory(options) => memory::run(&options).await,
        Command::Kubernetes(options) => kubernetes::run(&options).await,
        Command::Greedy(options) => compare::greedy::run(&options),
        Command::Pauses(options) => pauses::run(&options),
        Command::Scaling(options) => scaling::run(&options),
        Command::Floor(options) => floor::run(&options),
        Command::Load(options) => compare::load::run(&options),
        Command::Kill(options) => kill::run(options).await,
        Command::Lifecycle(options) => lifecycle::run(options).await,
        Command::Repair(options) => repair::run(options).await,
        Command::Hostile(options) => hostile::run(&options).await,
        Command::HostileAttack(options) => hostile::attacker::run(&options).await,
        Command::Migrate(options) => migrate::run(&options).await,
        Command::AuthMatrix(options) => auth_matrix::run(&options).await,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Command, ErrorKind> {
        let arguments = Arguments::try_parse_from(format!("quorate-bench {line}").split(' '));
        arguments.map(|it| it.command).map_err(|error| error.kind())
    }

    #[test]
    fn flag_definitions_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn zero_counts_are_usage_errors() {
        for line in [
            "load --work put --in-flight",
            "load --work put --connections",
            "load --work put --keys",
            "compare --etcd e --connections",
            "compare --etcd e --members",
            "upkeep --etcd e --etcd-utl u --rounds",
            "scaling --etcd e --rounds",
            "scaling --etcd e --timeout",
            "greedy --server s --in-flight",
            "differential --round",
            "availability --jobs",
            "availability --rounds",
            "kubernetes --nodes",
            "kubernetes --seconds",
        ] {
            let error = |count| parse(&format!("{line} {count}")).err();
            assert_eq!(error(0), Some(ErrorKind::ValueValidation), "{line}");
            assert_eq!(error(1), None, "{line}");
        }
    }

    #[tokio::test]
    async fn existing_files_in_the_parent_directory_survive() {
        for subcommand in ["compare", "upkeep --etcd-utl false", "memory"] {
            let parent = tempfile::tempdir().unwrap();
            let file = parent.path().join("unrelated");
            std::fs::write(&file, "data").unwrap();
            // Use the `false` command as both server binaries. It exits at once, so the benchmark
            // fails and cleans up. The cleanup must leave the unrelated file alone.
            let directory = parent.path().display();
            let line = format!("{subcommand} --ours false --etcd false --directory {directory}");
            let error = execute(parse(&line).unwrap()).await.unwrap_err();
            assert!(error.contains("exited"), "{error}");
            let left = parent.path().read_dir().unwrap();
            assert!(left.map(|it| it.unwrap().path()).eq([file]), "{subcommand}");
        }
    }
}
