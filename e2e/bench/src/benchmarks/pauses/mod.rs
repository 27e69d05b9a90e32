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

use quorate_etcd_cli::table::Table;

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

/// The measurements during one kind of background work.
struct Row {
    work: BackgroundWork,
    latency: LatencyStats,
    fsyncs: FsyncHistogram,
    took: Duration,
    /// The time for which the whole machine was stalled.
    stalled: Duration,
}

/// Measures each server in turn, and prints a table for each.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let mut flags = vec!["--quota-backend-bytes=137438953472", "--log-level=error"];
    flags.extend(options.no_sync.then_some("--unsafe-no-fsync"));
    for binary in options.binaries.iter() {
        let mut server = Server::single(binary, options.directory.as_deref(), &flags)?;
        server.start()?;
        let rows = measure(options, &server).context(&server.name)?;
        print!("{}", table(&server.name, &rows).text());
    }
    Ok(true)
}

fn measure(options: &Options, server: &Server) -> Result<Vec<Row>, String> {
    let (name, address) = (&server.name, &server.address);
    let started = Instant::now();
    background::fill(server, options.gigabytes, options.value_bytes as usize)?;
    let took = started.elapsed().as_secs_f64();
    eprintln!("{name}: loaded {} GB in {took:.1} s", options.gigabytes);

    let mut rows = Vec::new();
    for work in BackgroundWork::selected(&options.only) {
        eprintln!("{name}: {}", work.name());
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
        rows.push(Row {
            work,
            latency: LatencyStats::during(&puts, &time, &stalls),
            fsyncs,
            took: time.end - time.start,
            stalled: stalls.during(&time),
        });
    }
    Ok(rows)
}

fn table<'a>(server: &str, rows: &'a [Row]) -> Table<'a, Row> {
    let ms = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
    Table::new(rows)
        .left("server", |_| server)
        .left("background work", |row| row.work.name())
        .right("max put ms", |row| ms(row.latency.max))
        .right("puts > 20 ms", |row| row.latency.slow)
        .right("rejected", |row| row.latency.rejected)
        .right("max fsync ms", |row| row.fsyncs.slowest_bucket())
        .right("client lag ms", |row| ms(row.latency.max_client_lag))
        .right("took s", |row| format!("{:.1}", row.took.as_secs_f64()))
        .right("machine stalls s", |row| {
            format!("{:.2}", row.stalled.as_secs_f64())
        })
        .right("max excl. stalls ms", |row| {
            ms(row.latency.max_excluding_stalls)
        })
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
