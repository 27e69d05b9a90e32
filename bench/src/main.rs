//! `quorate-bench`: Quorate beside a real etcd.
//!
//! Everything here drives two servers with the same requests and compares: what they answer (`differential`), how
//! fast they do it (`compare`), what is left after crashes (`kill`), after a whole life of a cluster (`lifecycle`) and
//! after a move from one to the other (`migrate`), what hostile clients do to them (`hostile`) and
//! what they permit to which user (`auth-matrix`), what a byte costs them (`memory`), what one greedy client costs the
//! others (`greedy`), and how long a put waits beside long work (`pauses`). The other server is the measure;
//! only `kubernetes` also expects numbers. `floor` shows what the machine leaves to any server.

mod closed_output;
mod cluster;
mod compare;
mod cores;
mod differential;
mod encodings;
mod fleet;
mod floor;
mod hostile;
mod http2;
mod kill;
mod kubernetes;
mod lifecycle;
mod memory;
mod migrate;
mod pauses;
mod quantile;
mod recorded;
mod security;
mod stops;
mod tls;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Quorate beside a real etcd.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Sends the same random operations to two empty servers and compares every answer, watch event and hash.
    Differential(differential::Options),
    /// Sends requests in every encoding that is legal to etcd and Quorate members, alone or of one cluster, and compares.
    Encodings(encodings::Options),
    /// Measures both side by side under the same load and prints ratios.
    Compare(compare::Options),
    /// Measures backups, restores, restarts and new members of a large store side by side.
    Upkeep(compare::upkeep::Options),
    /// Measures memory, disk and delay side by side while a store of Kubernetes objects grows.
    Memory(memory::Options),
    /// Measures both side by side under what Kubernetes asks of its store, in nine ways.
    Kubernetes(kubernetes::Options),
    /// Measures what one greedy client costs others, in both.
    Greedy(compare::greedy::Options),
    /// Measures the longest wait of a put while the server lists, hashes, saves or compacts all that it holds.
    Pauses(pauses::Options),
    /// Measures what this machine leaves to a server: a sync, a put that is nothing else, and standstills.
    Floor(floor::Options),
    /// Loads one running server with the cheap client and prints what it took.
    Load(compare::load::Options),
    /// Kills and pauses the members of a cluster under load and checks what its clients saw.
    Kill(kill::Options),
    /// Takes a cluster under load through growth, replacements, cuts, full quotas and shrinking, beside a real etcd.
    Lifecycle(lifecycle::Options),
    /// Lets hostile clients at one member that others use, and shows what it costs them.
    Hostile(hostile::Options),
    /// One attack of `hostile`, which starts it.
    #[command(hide = true)]
    HostileAttack(hostile::attacker::Options),
    /// Replaces a running etcd cluster by Quorate, one member at a time under load, and back.
    Migrate(migrate::Options),
    /// Makes every call as every kind of caller, with and without auth, on a new member of each of two servers.
    AuthMatrix(security::Options),
}

fn main() -> ExitCode {
    closed_output::end_quietly(run)
}

#[tokio::main(flavor = "current_thread")]
async fn run() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Differential(options) => differential::run(options).await,
        Command::Encodings(options) => encodings::run(&options).await,
        Command::Compare(options) => compare::run(&options).await,
        Command::Upkeep(options) => compare::upkeep::run(&options).await,
        Command::Memory(options) => memory::run(&options).await,
        Command::Kubernetes(options) => kubernetes::run(&options).await,
        Command::Greedy(options) => compare::greedy::run(&options).await,
        Command::Pauses(options) => pauses::run(&options),
        Command::Floor(options) => floor::run(&options),
        Command::Load(options) => compare::load::run(&options),
        Command::Kill(options) => kill::run(options).await,
        Command::Lifecycle(options) => lifecycle::run(options).await,
        Command::Hostile(options) => hostile::run(&options).await,
        Command::HostileAttack(options) => hostile::attacker::run(&options).await,
        Command::Migrate(options) => migrate::run(&options).await,
        Command::AuthMatrix(options) => security::run(&options).await,
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::from(2)
        }
    }
}
