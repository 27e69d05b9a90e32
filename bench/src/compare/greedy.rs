//! One greedy client beside ordinary ones, and what its calls cost theirs.
//!
//! ```text
//!   core A: the server
//!   core B: ordinary clients: each makes a call every ten milliseconds  ──►  how long these take
//!           the greedy client: as often as one of them makes one call, it makes fifty at once
//! ```
//!
//! So what clients take of the machine is not taken from the server. Two servers take turns, and the one that waits is
//! stopped.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use quorate_sim_real::patience::until;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::load::drive;
use super::raw;
use super::report::median;
use super::work::Work;
use crate::cluster::Cluster;
use crate::cores::{go_at_once, go_first, stay_on};
use crate::http2::{Connection, What};

/// Ordinary clients.
const CLIENTS: u64 = 8;

/// An ordinary client makes one call in each such time, at any moment of it.
const PACE: Duration = Duration::from_millis(10);

/// In the store.
const KEYS: u64 = 10_000;

/// What the greedy client asks for, one kind at a time.
const WORKS: [Work; 3] = [Work::Put, Work::LinearizableGet, Work::Range(100)];

/// The greedy client makes no more calls while so many times as many as it makes at once are not answered.
const BEHIND_MAX: usize = 20;

/// Which servers, and how greedy.
#[derive(Args)]
pub(crate) struct Options {
    /// Server binary to measure.
    #[arg(long)]
    server: PathBuf,
    /// Baseline server binary, such as etcd, to measure under the same load.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Number of concurrent requests that the greedy client sends for each request of a normal
    /// client.
    #[arg(long, default_value_t = 50)]
    times: usize,
    /// Make the greedy client keep this many requests in flight at all times. Overrides --times.
    #[arg(long)]
    in_flight: Option<usize>,
    /// Duration of each measurement, first without the greedy client and then with it.
    #[arg(long, default_value_t = 3_000)]
    milliseconds: u64,
    /// Number of rounds per request type and server. The median is reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// CPU core to pin the servers to.
    #[arg(long, default_value_t = 0)]
    server_core: usize,
    /// CPU core to pin the clients to.
    #[arg(long, default_value_t = 1)]
    client_core: usize,
    /// Extra arguments for the servers.
    #[arg(last = true)]
    extra: Vec<String>,
}

struct Server {
    name: String,
    cluster: Cluster,
    address: String,
}

/// The 99th percentiles of ordinary calls without and with the greedy client, in milliseconds, and what that one got.
#[derive(Clone, Copy)]
struct Round {
    alone: f64,
    beside: f64,
    greedy_calls: f64,
}

/// Measures and prints.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    // The servers are started from here, and stay on this core, too.
    stay_on(options.server_core)?;
    let directory = TempDir::new().map_err(|error| error.to_string())?;
    let mut servers = Vec::new();
    for binary in std::iter::once(&options.server).chain(&options.beside) {
        servers.push(Server::start(binary, directory.path(), &options.extra).await?);
    }
    stay_on(options.client_core)?;
    go_first();
    println!("  greedy workload      server     p99 ms without/with       ratio  greedy req/s");
    for work in WORKS {
        let mut rounds: Vec<_> = servers.iter().map(|_| Vec::new()).collect();
        for _ in 0..options.rounds {
            for (number, rounds) in rounds.iter_mut().enumerate() {
                for (other, server) in servers.iter_mut().enumerate() {
                    server.cluster.pause(0, other != number);
                }
                let server = &servers[number];
                let round = server.round(options, work);
                rounds.push(round.map_err(|error| format!("{}: {error}", server.name))?);
            }
        }
        for (server, rounds) in servers.iter().zip(&rounds) {
            let of = |part: fn(&Round) -> f64| median(rounds.iter().map(part).collect());
            let (alone, beside) = (of(|round| round.alone), of(|round| round.beside));
            println!(
                "  {:<20} {:<10} {alone:>9.2} {beside:>9.2} {:>11.2} {:>13.0}",
                work.name(),
                server.name,
                beside / alone,
                of(|round| round.greedy_calls)
            );
        }
    }
    Ok(true)
}

impl Server {
    async fn start(binary: &Path, directory: &Path, extra: &[String]) -> Result<Self, String> {
        let name = binary.file_name().unwrap_or_default().to_string_lossy();
        let own = directory.join(name.as_ref());
        std::fs::create_dir_all(&own).map_err(|error| error.to_string())?;
        let mut cluster = Cluster::new(binary, &own, 1, extra)?;
        cluster.start(0)?;
        let url = cluster.client_urls().remove(0);
        let address = url.trim_start_matches("http://").to_owned();
        let soon = || Instant::now() + Duration::from_secs(60);
        let fill = async || drive(&address, Work::Fill, 1, KEYS, 64, soon()).map(drop);
        until("waiting for the server to accept writes", fill).await?;
        Ok(Self {
            name: name.into_owned(),
            cluster,
            address,
        })
    }

    fn round(&self, options: &Options, work: Work) -> Result<Round, String> {
        let time = Duration::from_millis(options.milliseconds);
        let alone = self.ordinary(Instant::now() + time)?;
        let end = Instant::now() + time;
        let (beside, calls) = thread::scope(|scope| {
            let greedy = scope.spawn(|| match options.in_flight {
                Some(open) => {
                    let mut requests = work.requests(CLIENTS, 1, KEYS);
                    let address = &self.address;
                    raw::run(address, work.path(), open, end, u64::MAX, &mut requests)
                        .map(|seen| seen.answered)
                }
                None => call_in_bursts(&self.address, work, options.times, end),
            });
            let beside = self.ordinary(end);
            (beside, greedy.join().expect("no panic"))
        });
        let calls = calls.map_err(|error| error.to_string())?;
        Ok(Round {
            alone,
            beside: beside?,
            greedy_calls: calls as f64 / time.as_secs_f64(),
        })
    }

    /// What the ordinary clients see until then: the 99th percentile of all their calls.
    fn ordinary(&self, end: Instant) -> Result<f64, String> {
        let seen: Vec<_> = thread::scope(|scope| {
            let clients = (0..CLIENTS).map(|number| {
                scope.spawn(move || {
                    go_at_once();
                    call_now_and_then(&self.address, number, end)
                })
            });
            let clients: Vec<_> = clients.collect();
            let ended = clients.into_iter().map(|client| client.join());
            ended.map(|seen| seen.expect("no panic")).collect()
        });
        let mut sum = Histogram::new_with_bounds(1, 60_000_000, 3).expect("legal bounds");
        for seen in seen {
            let seen = seen.map_err(|error| error.to_string())?;
            sum.add(seen).expect("equal bounds");
        }
        Ok(sum.value_at_quantile(0.99) as f64 / 1_000.0)
    }
}

/// An ordinary client: puts and gets by turns. Gives the microseconds that they took.
fn call_now_and_then(address: &str, number: u64, end: Instant) -> io::Result<Histogram<u64>> {
    let mut connection = Connection::open(address, false)?;
    let works = [Work::Put, Work::LinearizableGet];
    let mut works = works.map(|work| {
        let method = connection.method(work.path(), &[]);
        (method, work.requests(number, CLIENTS, KEYS))
    });
    let mut seen = Histogram::new_with_bounds(1, 60_000_000, 3).expect("legal bounds");
    let mut events = Vec::new();
    let mut random = SmallRng::seed_from_u64(number);
    let mut due = Instant::now();
    while due < end {
        // In step with the greedy client it would meet every burst, or none.
        let moment = due + PACE.mul_f64(random.random());
        thread::sleep(moment.saturating_duration_since(Instant::now()));
        works.reverse();
        let (method, request) = &mut works[0];
        let began = Instant::now();
        let stream = connection.call(method, request);
        let (mut is_answered, mut has_ended) = (false, false);
        while !has_ended {
            connection.turn(None, &mut events)?;
            for event in events.drain(..).filter(|event| event.stream == stream) {
                match event.what {
                    What::Message(_) => is_answered = true,
                    What::End => has_ended = true,
                }
            }
        }
        if !is_answered {
            return Err(io::Error::other(
                "the server rejected a request from a normal client",
            ));
        }
        let took = began.elapsed().as_micros();
        seen.saturating_record(u64::try_from(took).expect("a short wait").max(1));
        due = Instant::now().max(due + PACE);
    }
    Ok(seen)
}

/// The greedy client. Gives how many of its calls were answered.
fn call_in_bursts(address: &str, work: Work, times: usize, end: Instant) -> io::Result<u64> {
    let mut connection = Connection::open(address, false)?;
    let method = connection.method(work.path(), &[]);
    let mut request = work.requests(CLIENTS, 1, KEYS);
    let mut events = Vec::new();
    let (mut open, mut ended) = (0, 0);
    let mut due = Instant::now();
    while due < end || open > 0 {
        if due < end && Instant::now() >= due {
            due += PACE;
            if open < BEHIND_MAX * times {
                (0..times).for_each(|_| _ = connection.call(&method, &mut request));
                open += times;
            }
        }
        let next = (due < end).then_some(due);
        connection.turn(next, &mut events)?;
        let events = events.drain(..);
        let done = events.filter(|event| matches!(event.what, What::End));
        let done = done.count();
        open -= done;
        ended += done as u64;
    }
    Ok(ended)
}
