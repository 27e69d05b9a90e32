//! The `pauses` benchmark, a preset of `scaling`: measures the worst put latency while the server
//! scans or rewrites all of its data, at one size and without a baseline.
//!
//! Every put waits for a WAL fsync, so a slow fsync also shows up in the results. `--no-sync`
//! leaves only the latency that the server itself adds.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::PossibleValuesParser;

use quorate_etcd_cli::table::Table;

use super::SERVER_FLAGS;
use super::cases::{Dataset, MAINTENANCE};
use super::fixture::Fixture;
use super::meter::Measurement;
use crate::error::Context as _;
use crate::flags::Binaries;
use crate::server::Server;

/// The timeout for one kind of background work, and for loading each gigabyte.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Options of the `pauses` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    binaries: Binaries,
    /// Amount of data to load, half of it history. It must fit in memory.
    #[arg(long, default_value_t = 1.0, value_parser = gigabytes)]
    gigabytes: f64,
    /// Size of each loaded value.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(8..=16_384))]
    value_bytes: u32,
    /// Run only these kinds of background work (comma-separated).
    #[arg(
        long,
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(MAINTENANCE.cases.iter().map(|it| it.name)),
    )]
    only: Vec<String>,
    /// Disable fsync, to measure only the latency that the server itself adds.
    #[arg(long)]
    no_sync: bool,
    /// Parent directory for the servers' data. Put it on the disk that you want to measure.
    #[arg(long)]
    directory: Option<PathBuf>,
}

fn gigabytes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(gigabytes) if (0.001..=64.0).contains(&gigabytes) => Ok(gigabytes),
        _ => Err("expected a number from 0.001 to 64".into()),
    }
}

/// Measures each server in turn, and prints a table for each.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let mut flags = vec!["--quota-backend-bytes=137438953472", "--log-level=error"];
    flags.extend(SERVER_FLAGS);
    flags.extend(options.no_sync.then_some("--unsafe-no-fsync"));
    for binary in options.binaries.iter() {
        let mut server = Server::single(binary, options.directory.as_deref(), &flags)?;
        server.start()?;
        let name = server.name.clone();
        let rows = measure(options, server).context(&name)?;
        let ms = |time: f64| format!("{time:.1}");
        let table = Table::new(&rows)
            .left("server", |_| &name)
            .left("background work", |(work, _)| work)
            .right("max put ms", |(_, it)| ms(it.wait_ms.unwrap_or_default()))
            .right("rejected", |(_, it)| it.failed_puts)
            .right("took ms", |(_, it)| ms(it.elapsed_ms));
        print!("{}", table.text());
    }
    Ok(true)
}

fn measure(options: &Options, server: Server) -> Result<Vec<(&'static str, Measurement)>, String> {
    let value_bytes = options.value_bytes as usize;
    let keys = (options.gigabytes * 1e9 / 2.0) as usize / value_bytes;
    let mut fixture = Fixture::new(server, keys, keys);
    fixture.dataset = Dataset::new(keys, value_bytes);
    let filled = fixture.filled(&MAINTENANCE, TIMEOUT.mul_f64(options.gigabytes.ceil()));
    let mut fixture = filled.context("loading the data")?;
    let mut rows = Vec::new();
    for case in MAINTENANCE.cases {
        if options.only.is_empty() || options.only.iter().any(|name| name == case.name) {
            eprintln!("{}: {}", fixture.server.name, case.name);
            let measurement = fixture.run(case, TIMEOUT);
            if let Some(failure) = &measurement.failure {
                return Err(format!("{} {failure}", case.name));
            }
            rows.push((case.name, measurement));
        }
    }
    Ok(rows)
}
