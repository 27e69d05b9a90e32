//! The `scaling` benchmark: finds RPCs and background jobs that scale badly.
//!
//! A *dimension* is a quantity that can grow, such as the number of keys. A *fixture* is a fresh
//! single-member server, filled along one dimension to size N or 10 N. A *case* is one workload on
//! a fixture. [`cases`] lists them all, [`meter`] measures them, and [`report`] flags those that
//! cost more than on etcd or grow faster than their job requires.
//!
//! Only one server runs at a time.

mod calls;
mod cases;
mod fixture;
mod meter;
mod probe;
mod report;
mod watch_stream;

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::PossibleValuesParser;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::benchmarks::output::write_report;
use crate::error::Context as _;
use crate::flags::{ComparisonPaths, positive};
use crate::server::{BENCHMARK_FLAGS, Server};
use cases::{DIMENSIONS, Dimension};
use fixture::Fixture;
use meter::Measurement;
use report::{Pair, Row};

/// The ratio of the two sizes of a fixture.
const SIZE_FACTOR: usize = 10;
/// The lower limit of N, at any `--scale`. Cases divide N into as many parts.
const BASE_SIZE_MIN: usize = 10;
/// Filling a fixture may take this many times as long as a case.
const FILL_TIMEOUT_FACTOR: u32 = 5;
/// Flags that allow large transactions, keep password hashing from dominating the auth cases, and
/// shorten the Raft log so that a new learner needs a snapshot.
const SERVER_FLAGS: [&str; 6] = [
    "--max-txn-ops=1000000",
    "--max-request-bytes=67108864",
    "--bcrypt-cost=4",
    "--auth-token-ttl=3600",
    "--snapshot-catchup-entries=100",
    "--max-wals=1",
];

/// Options of the `scaling` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    paths: ComparisonPaths,
    /// Run only these dimensions (comma-separated).
    #[arg(
        long,
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(DIMENSIONS.map(|it| it.name)),
    )]
    only: Vec<String>,
    /// Multiply all sizes by this factor.
    #[arg(long, default_value_t = 1.0, value_parser = scale)]
    scale: f64,
    /// Number of rounds, each on fresh servers. The median is reported.
    #[arg(long, default_value_t = 1, value_parser = positive::<usize>())]
    rounds: usize,
    /// Timeout for one case, in seconds. The run continues with the next case on a fresh server.
    #[arg(long, default_value_t = 45, value_parser = positive::<u32>())]
    timeout: u32,
    /// Disable fsync, to measure only the put latency that the server itself adds.
    #[arg(long)]
    no_sync: bool,
}

fn scale(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(scale) if (0.001..=20.0).contains(&scale) => Ok(scale),
        _ => Err("expected a number from 0.001 to 20".into()),
    }
}

/// Measures the selected dimensions and writes the report. Returns `false` if a case failed with an
/// error or a wrong result. Slow cases are only flagged, because timings vary between runs.
pub(crate) fn run(options: &Options) -> Result<bool, String> {
    raise_open_file_limit()?;
    let mut rows = Vec::new();
    for dimension in DIMENSIONS {
        if options.only.is_empty() || options.only.iter().any(|name| name == dimension.name) {
            let started = Instant::now();
            rows.extend(options.measure_dimension(dimension)?);
            let seconds = started.elapsed().as_secs_f64();
            eprintln!("{}: measured in {seconds:.1} s", dimension.name);
        }
    }
    write_report(&options.paths.output, "scaling", &rows)?;
    Ok(!rows.iter().any(Row::has_error))
}

impl Options {
    /// Returns two rows per case, for size N and size 10 N.
    fn measure_dimension(&self, dimension: &Dimension) -> Result<Vec<Row>, String> {
        let base = BASE_SIZE_MIN.max((dimension.base_size as f64 * self.scale) as usize);
        let sizes = [base, SIZE_FACTOR * base];
        // The samples by case, size and round.
        let mut samples = vec![[Vec::new(), Vec::new()]; dimension.cases.len()];
        for _ in 0..self.rounds {
            for (index, size) in sizes.into_iter().enumerate() {
                let ours = self.run_cases("quorate", &self.paths.ours, dimension, base, size)?;
                let etcd = self.run_cases("etcd", &self.paths.etcd, dimension, base, size)?;
                for (samples, (ours, etcd)) in samples.iter_mut().zip(ours.into_iter().zip(etcd)) {
                    samples[index].push(Pair { ours, etcd });
                }
            }
        }
        let cases = dimension.cases.iter().zip(&samples);
        let rows = cases.flat_map(|(case, it)| report::rows(dimension.name, case, sizes, it));
        Ok(rows.collect())
    }

    /// Runs all cases of a dimension on one server at one size, and returns a measurement for each.
    fn run_cases(
        &self,
        name: &str,
        binary: &Path,
        dimension: &Dimension,
        base: usize,
        size: usize,
    ) -> Result<Vec<Measurement>, String> {
        let timeout = Duration::from_secs(self.timeout.into());
        let label = format!("{name}, {} = {size}", dimension.name);
        let (mut measurements, mut reusable) = (Vec::new(), None);
        for case in dimension.cases {
            let fixture = match reusable.take() {
                Some(fixture) => Ok(fixture),
                None => Fixture::new(self.start_server(name, binary)?, base, size)
                    .filled(dimension, FILL_TIMEOUT_FACTOR * timeout),
            };
            let mut fixture = match fixture {
                Ok(fixture) => fixture,
                Err(failure) => {
                    eprintln!("{label}: setup {failure}");
                    measurements.resize(dimension.cases.len(), Measurement::failed(failure));
                    break;
                }
            };
            let measurement = fixture.run(case, timeout);
            match &measurement.failure {
                // The server may still be busy with the failed case, so it is not reused.
                Some(failure) => eprintln!("{label}: {}: {failure}", case.name),
                None => reusable = Some(fixture),
            }
            measurements.push(measurement);
        }
        Ok(measurements)
    }

    fn start_server(&self, name: &str, binary: &Path) -> Result<Server, String> {
        let mut flags = [&BENCHMARK_FLAGS[..], &SERVER_FLAGS].concat();
        flags.extend(self.no_sync.then_some("--unsafe-no-fsync"));
        let mut server = Server::new(name, binary, self.paths.directory.as_deref(), 1, &flags)?;
        server.start()?;
        Ok(server)
    }
}

/// Raises the soft limit to the hard limit, because the usual 1,024 descriptors are too few for the
/// `connections` dimension.
fn raise_open_file_limit() -> Result<(), String> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("cannot raise the open file limit")
}
