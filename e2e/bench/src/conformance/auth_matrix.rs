//! Authorization conformance test: calls every RPC as every kind of user on two servers, such as
//! Quorate and etcd, and compares the results.
//!
//! The calls are defined in `quorate_testkit::auth_matrix`. This subcommand also records etcd's
//! results for a test in the server crate. That test makes the same calls, and expects the recorded
//! results.

use std::path::PathBuf;

use clap::Args;
use quorate_testkit::auth_matrix;

/// Options of the `auth-matrix` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Server binary to test. A new single-member cluster is started with it.
    #[arg(long)]
    server: PathBuf,
    /// Baseline server binary, such as etcd, to compare with. Without it, the results of --server
    /// are printed as a table.
    #[arg(long)]
    beside: Option<PathBuf>,
}

/// Calls every RPC as every kind of user. Returns `true` if both servers give the same responses,
/// or if no second server was given with `--beside`.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let table = auth_matrix::run(&options.server).await?;
    let Some(baseline) = &options.beside else {
        print!("{}", auth_matrix::render(&table));
        return Ok(true);
    };
    let baseline_table = auth_matrix::run(baseline).await?;
    let mut different = 0;
    let mut cells = 0;
    for ((name, ours), (_, theirs)) in table.iter().zip(&baseline_table) {
        for ((column, ours), (_, theirs)) in ours.iter().zip(theirs) {
            cells += 1;
            if ours != theirs {
                different += 1;
                println!("{name}, {column}\n    server:   {ours}\n    baseline: {theirs}");
            }
        }
    }
    println!(
        "{} calls, {cells} responses, {different} differences",
        table.len()
    );
    Ok(different == 0)
}
