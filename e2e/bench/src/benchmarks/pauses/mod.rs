//! The `pauses` benchmark: measures worst-case put latency while the server scans or rewrites all
//! of its data.
//!
//! A client sends puts at a fixed rate, and measures each latency from the put's scheduled send
//! time. Meanwhile, the server does one kind of background work at a time, such as listing all
//! keys, computing `HashKV` or compacting.
//!
//! Every put waits for a WAL fsync, so a slow fsync also shows up in the results. `--no-sync`
//! disables fsync, which leaves only the latency that the server itself adds.
//!
//! Servers and clients share the machine, and only the thread that sends puts has raised priority.
//! The last two columns of the output show how long the whole machine was stalled, and the maximum
//! latency excluding those stalls.

mod background;
mod fsyncs;
mod puts;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::benchmarks::stalls::Stalls;
use crate::benchmarks::threads::concurrently;
use crate::error::Context as _;
use crate::flags::Binaries;
use crate::server::Server;
use background::BackgroundWork;
use fsyncs::FsyncHistogram;
use puts::LatencyStats;

/// The time for which puts run alone before each kind of background work starts. The delay lets the
/// effects of the previous background work subside.
const WARM_UP: Duration = Duration::from_millis(500);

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
    let mut flags = vec!["--quota-backend-bytes=137438953472", "--log-level=error"];
    flags.extend(options.no_sync.then_some("--unsafe-no-fsync"));
    println!(
        "  server     background work            max put ms  puts > 20 ms  rejected      max fsync ms    \
         client lag ms    took s  machine stalls s  max excl. stalls ms"
    );
    for binary in options.binaries.iter() {
        let mut server = Server::single(binary, options.directory.as_deref(), &flags)?;
        server.start()?;
        measure(options, &server).context(&server.name)?;
    }
    Ok(true)
}

fn measure(options: &Options, server: &Server) -> Result<(), String> {
    let (name, address) = (&server.name, &server.address);
    let started = Instant::now();
    background::fill(server, options.gigabytes, options.value_bytes as usize)?;
    let took = started.elapsed().as_secs_f64();
    eprintln!("{name}: loaded {} GB in {took:.1} s", options.gigabytes);

    for work in BackgroundWork::selected(&options.only) {
        let is_done = AtomicBool::new(false);
        let put = || puts::put_at_fixed_rate(address, options.puts_per_second, &is_done);
        let observe = || concurrently(put, || Stalls::record(&is_done));
        let ((puts, stalls), result) = concurrently(observe, || {
            thread::sleep(WARM_UP);
            let result = run_background_work(server, work);
            is_done.store(true, Ordering::Relaxed);
            result
        });
        let ((time, fsyncs, _joiner), puts) = (result?, puts?);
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

/// Runs one kind of background work. Returns the interval in which it ran, a histogram of the WAL
/// fsyncs during that interval, and the new member if the work added one.
fn run_background_work(
    server: &Server,
    work: BackgroundWork,
) -> Result<(Range<Instant>, FsyncHistogram, Option<Server>), String> {
    let fsyncs = FsyncHistogram::scrape(&server.address)?;
    let started = Instant::now();
    let joiner = work.run(server).context(work.name())?;
    let time = started..Instant::now();
    let fsyncs = FsyncHistogram::scrape(&server.address)?.since(&fsyncs);
    Ok((time, fsyncs, joiner))
}
