//! Baseline benchmark: the lowest put latency that any server could reach on this machine.
//!
//! The server under test is a single thread that reads a request, writes it to a preallocated file,
//! calls fdatasync, and echoes the request to the client and the watchers. It has no HTTP/2,
//! consensus or store.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use quorate_etcd_cli::table::Table;

use crate::benchmarks::stalls::Stalls;
use crate::error::Context as _;
use crate::stats::{Spread, quantile_ms};
use crate::usage::thread_cpu_seconds;

/// The size of a Kubernetes node heartbeat.
const REQUEST_BYTES: usize = 300;
/// The number of connections that receive a copy of each put. It matches the number of API servers
/// in the `kubernetes` benchmark.
const WATCHERS: usize = 3;
/// The size of the file that emulates a WAL. Writes wrap around to the start when they reach this
/// offset.
const WAL_BYTES: u64 = 4 << 20;

const LABELS: [&str; 7] = [
    "write and fsync: median latency, ms",
    "minimal put: median latency, ms",
    "minimal put: multiple of the fsync latency",
    "500 minimal puts/s with 3 watchers: p99 latency, ms",
    "1,500 minimal puts/s with 3 watchers: server CPU, cores",
    "all cores busy: time lost to system-wide stalls, %",
    "all cores busy: longest stall, ms",
];

/// Options of the `floor` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Directory on the disk that you want to measure.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Duration of each of the five workloads in a round.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    milliseconds: u64,
    /// Number of rounds. The median is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    let directory = options.directory.clone().unwrap_or_else(std::env::temp_dir);
    let mut wal = Wal::create(&directory).context(directory.display())?;
    let mut rounds = Vec::new();
    for number in 1..=options.rounds {
        eprintln!("round {number} of {}", options.rounds);
        let time = Duration::from_millis(options.milliseconds);
        rounds.push(round(&mut wal, time).context(directory.display())?);
    }
    let mut rows = Vec::new();
    for (number, label) in LABELS.into_iter().enumerate() {
        let spread = Spread::of(rounds.iter().map(|round| round[number]).collect());
        rows.push((label, spread));
    }
    let table = Table::new(&rows)
        .left("measurement", |(label, _)| label)
        .right("median (min to max)", |(_, spread)| spread.text());
    print!("{}", table.markdown());
    Ok(true)
}

fn round(wal: &mut Wal, time: Duration) -> io::Result<[f64; LABELS.len()]> {
    let fsyncs = repeat(time, None, || wal.append(&[1; REQUEST_BYTES]))?;
    let fsync_ms = quantile_ms(fsyncs, 0.5);
    let (puts, _) = put(wal, time, None, 0)?;
    let put_ms = quantile_ms(puts, 0.5);
    let (paced, _) = put(wal, time, Some(500), WATCHERS)?;
    let (_, cores) = put(wal, time, Some(1_500), WATCHERS)?;
    let started = Instant::now();
    let stalls = stalls_under_cpu_load(time);
    Ok([
        fsync_ms,
        put_ms,
        put_ms / fsync_ms,
        quantile_ms(paced, 0.99),
        cores,
        100.0
            * stalls
                .during(&(started..started + time))
                .div_duration_f64(time),
        stalls.longest().as_secs_f64() * 1e3,
    ])
}

/// A zero-filled file that emulates a preallocated WAL segment.
struct Wal {
    file: File,
    written: u64,
}

impl Wal {
    fn create(directory: &Path) -> io::Result<Self> {
        let mut file = tempfile::tempfile_in(directory)?;
        // Write 4 KiB at a time. Larger writes create large folios (groups of pages) in the page
        // cache, and each later fsync would write back a whole folio instead of one page.
        for _ in 0..=WAL_BYTES / 4096 {
            file.write_all(&[0; 4096])?;
        }
        file.sync_all()?;
        Ok(Self { file, written: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.written % WAL_BYTES)?;
        self.written += bytes.len() as u64;
        self.file.sync_data()
    }
}

/// Calls `work` repeatedly for `time` and returns each call's latency. Calls run back to back
/// unless `per_second` sets a rate.
fn repeat(
    time: Duration,
    per_second: Option<u32>,
    mut work: impl FnMut() -> io::Result<()>,
) -> io::Result<Vec<Duration>> {
    let (first, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || first.elapsed() < time {
        if let Some(per_second) = per_second {
            let due = Duration::from_secs(times.len() as u64) / per_second;
            thread::sleep(due.saturating_sub(first.elapsed()));
        }
        let started = Instant::now();
        work()?;
        times.push(started.elapsed());
    }
    Ok(times)
}

/// Runs a minimal server on a new thread, and sends puts to that server for the duration `time`.
/// Returns the latencies of the puts, and the server thread's average CPU usage in cores.
fn put(
    wal: &mut Wal,
    time: Duration,
    per_second: Option<u32>,
    watchers: usize,
) -> io::Result<(Vec<Duration>, f64)> {
    let (mut client, accepted) = socket_pair()?;
    let watches = (0..watchers).map(|_| socket_pair());
    let (watchers, watched): (Vec<_>, _) = watches.collect::<io::Result<(_, Vec<_>)>>()?;
    thread::scope(|scope| {
        for mut watcher in watchers {
            scope.spawn(move || io::copy(&mut watcher, &mut io::sink()));
        }
        let server = scope.spawn(|| serve(wal, accepted, watched));
        let mut bytes = [1; REQUEST_BYTES];
        let times = repeat(time, per_second, move || {
            client.write_all(&bytes)?;
            client.read_exact(&mut bytes)
        });
        let cores = server.join().expect("the server thread does not panic")?;
        Ok((times?, cores))
    })
}

/// Returns the client and server ends of a new loopback connection.
fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (accepted, _) = listener.accept()?;
    client.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    Ok((client, accepted))
}

/// Serves puts until the client disconnects. Returns this thread's average CPU usage in cores.
fn serve(wal: &mut Wal, mut client: TcpStream, watchers: Vec<TcpStream>) -> io::Result<f64> {
    let (started, cpu) = (Instant::now(), thread_cpu_seconds());
    let mut bytes = [0; REQUEST_BYTES];
    loop {
        match client.read_exact(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                return Ok((thread_cpu_seconds() - cpu) / started.elapsed().as_secs_f64());
            }
            read => read?,
        }
        wal.append(&bytes)?;
        for mut stream in std::iter::once(&client).chain(&watchers) {
            stream.write_all(&bytes)?;
        }
    }
}

fn stalls_under_cpu_load(time: Duration) -> Stalls {
    let (is_done, started) = (AtomicBool::new(false), Instant::now());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while started.elapsed() < time {}
                is_done.store(true, Ordering::Relaxed);
            });
        }
        Stalls::record(&is_done)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_counted_put_is_written_to_the_file() {
        let mut wal = Wal::create(&std::env::temp_dir()).unwrap();
        let time = Duration::from_millis(20);
        let (puts, _) = put(&mut wal, time, Some(500), WATCHERS).unwrap();
        assert!((1..=11).contains(&puts.len()), "{}", puts.len());
        let mut bytes = vec![0; puts.len() * REQUEST_BYTES + 1];
        wal.file.read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes.pop(), Some(0));
        assert!(bytes.iter().all(|byte| *byte == 1));
    }
}
