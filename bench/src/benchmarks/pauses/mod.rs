//! The `pauses` benchmark: measures worst-case put latency while the server scans or rewrites all
//! of its data.
//!
//! ```text
//!   puts at a fixed rate   ──────────────────────────────────────►  latency from scheduled time
//!   background work        none │ list │ HashKV │ .. │ compaction   one kind at a time
//! ```
//!
//! Servers and clients share the machine, and only the thread that sends puts has raised priority.
//! Every put waits for a WAL fsync, so the table also shows the slowest fsync, and `--no-sync`
//! isolates the server's own latency. The last columns show system-wide stalls and the maximum
//! latency excluding them.

mod background;
mod fsyncs;
mod puts;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use tempfile::TempDir;

use crate::benchmarks::stalls::Stalls;
use crate::cluster::Cluster;
use background::{BackgroundWork, ServerUnderTest};
use fsyncs::FsyncHistogram;
use puts::LatencyStats;

/// Puts run for this long before background work starts, so the effects of the previous work have
/// subsided.
const WARM_UP: Duration = Duration::from_millis(500);

/// Options of the `pauses` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Server binary to measure.
    #[arg(long)]
    server: PathBuf,
    /// Baseline server binary, such as etcd, to measure under the same load.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Amount of data to load, half of it history. It must fit in memory.
    #[arg(long, default_value_t = 1.0, value_parser = gigabytes)]
    gigabytes: f64,
    /// Size of each loaded value.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(8..=16_384))]
    value_bytes: u32,
    /// Rate of the measured puts, which write 256 bytes each.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    puts_per_second: u32,
    /// Run only these kinds of background work (comma-separated).
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<BackgroundWork>,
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

/// Measures each server in turn and prints the results.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let disk = options.directory.clone().unwrap_or_else(std::env::temp_dir);
    println!(
        "  server     background work            max put ms  puts > 20 ms  rejected      max fsync ms    \
         client lag ms    took s  machine stalls s  max excl. stalls ms"
    );
    for binary in std::iter::once(&options.server).chain(&options.beside) {
        let directory = TempDir::new_in(&disk);
        let directory = directory.map_err(|error| format!("{}: {error}", disk.display()))?;
        let name = binary.file_name().unwrap_or_default().to_string_lossy();
        let measured = measure(options, binary, &name, directory.path());
        measured.map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(true)
}

fn measure(options: &Options, binary: &Path, name: &str, directory: &Path) -> Result<(), String> {
    let mut flags = vec!["--quota-backend-bytes=137438953472", "--log-level=error"];
    if options.no_sync {
        flags.push("--unsafe-no-fsync");
    }
    let flags: Vec<_> = flags.into_iter().map(String::from).collect();
    let mut cluster = Cluster::new(binary, directory, 1, &flags)?;
    cluster.start(0)?;
    let url = cluster.client_urls().remove(0);
    let mut server = ServerUnderTest {
        binary,
        directory,
        flags: &flags,
        address: url.trim_start_matches("http://").to_owned(),
        cluster,
    };
    server.wait_until_ready()?;
    let value_bytes = options.value_bytes as usize;
    let started = Instant::now();
    server.fill(options.gigabytes, value_bytes)?;
    let took = started.elapsed().as_secs_f64();
    eprintln!("{name}: loaded {} GB in {took:.1} s", options.gigabytes);

    for work in BackgroundWork::selected(&options.only) {
        let address = server.address.clone();
        let is_done = AtomicBool::new(false);
        let (result, puts, stalls) = thread::scope(|scope| {
            let watching = scope.spawn(|| Stalls::record(&is_done));
            let putting = scope
                .spawn(|| puts::put_at_fixed_rate(&address, options.puts_per_second, &is_done));
            thread::sleep(WARM_UP);
            let result = run_background_work(&mut server, work);
            is_done.store(true, Ordering::Relaxed);
            let stalls = watching.join().expect("the stall detector does not panic");
            (
                result,
                putting.join().expect("the put thread does not panic"),
                stalls,
            )
        });
        let ((time, fsyncs), puts) = (result?, puts?);
        server.clean()?;
        let latency = LatencyStats::during(&puts, &time, &stalls);
        println!(
            "  {name:<10} {:<22} {:>14.1} {:>13} {:>9} {:>17} {:>16.1} {:>9.1} {:>17.2} {:>20.1}",
            work.name(),
            latency.max.as_secs_f64() * 1e3,
            latency.slow,
            latency.rejected,
            fsyncs.slowest_bucket(),
            latency.max_client_lag.as_secs_f64() * 1e3,
            (time.end - time.start).as_secs_f64(),
            stalls.during(&time).as_secs_f64(),
            latency.max_excluding_stalls.as_secs_f64() * 1e3,
        );
    }
    Ok(())
}

/// Runs one kind of background work. Returns the interval in which it ran and the WAL fsyncs during
/// that interval.
fn run_background_work(
    server: &mut ServerUnderTest<'_>,
    work: BackgroundWork,
) -> Result<(Range<Instant>, FsyncHistogram), String> {
    let fsyncs = FsyncHistogram::scrape(&server.address)?;
    let started = Instant::now();
    let result = server.run(work);
    result.map_err(|error| format!("{}: {error}", work.name()))?;
    let time = started..Instant::now();
    Ok((
        time,
        FsyncHistogram::scrape(&server.address)?.since(&fsyncs),
    ))
}
