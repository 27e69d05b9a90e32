//! The `memory` benchmark: measures memory, disk space and read latency as a store of Kubernetes
//! objects grows.
//!
//! Quorate and etcd receive the same batches of pods. Each pod is created and then updated several
//! times. After each batch, the benchmark measures the idle servers, and verifies every value that
//! it reads.
//!
//! Finally, each server is killed and restarted twice: first with a cold page cache, and then with
//! a warm one. The server is then measured again.

mod disk;
pub(crate) mod objects;
mod parts;
mod report;
mod wire;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tonic::transport::Channel;

use crate::benchmarks::output::write_report;
use crate::error::Context as _;
use crate::server::Server;
use crate::stats::Latencies;
use crate::usage::PeakSampler;
use crate::usage::{anonymous_bytes, resident_bytes};
use objects::{Objects, PODS_PER_NODE};

/// Options of the `memory` subcommand.
#[derive(Args)]
pub(crate) struct Options {
    /// Path to the quorate binary.
    #[arg(long, default_value = "target/release/quorate")]
    ours: PathBuf,
    /// Path to the etcd binary. Without it, only Quorate is measured.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Total number of pods to create, 15 KB each.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pods: u64,
    /// Number of updates per pod.
    #[arg(long, default_value_t = 5)]
    updates: u64,
    /// Number of store sizes to measure at.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    points: u64,
    /// Seed for generating the objects.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Store incompressible values, as an API server with encryption at rest does.
    #[arg(long)]
    encrypted: bool,
    /// Directory for the results: a Markdown table, JSON and an SVG chart.
    #[arg(long, default_value = "target/bench")]
    output: PathBuf,
    /// Parent directory for the servers' data.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Measure the used space of the whole file system instead of file sizes. Use this on a
    /// compressing file system such as btrfs. The file system must hold nothing else.
    #[arg(long, requires = "directory", conflicts_with = "etcd")]
    whole_file_system: bool,
}

/// The number of concurrent writers that fill the store.
const WRITERS: u64 = 32;
/// The number of reads per latency measurement.
const READS: u64 = 2_000;
/// A server counts as idle once its memory use has been stable for this long.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The timeout for a server to start, or to become idle.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// The measurements of one server at one store size.
#[derive(Clone, Copy, Debug, serde::Serialize)]
struct Figures {
    /// Anonymous memory: the resident set size without mapped files.
    own_bytes: u64,
    /// The peak anonymous memory since the server process started.
    peak_bytes: u64,
    /// Resident memory, including mapped files.
    resident_bytes: u64,
    disk_bytes: u64,
    newest_us: Delay,
    oldest_us: Delay,
    hash_ms: u64,
    /// The time from a restart to the first successful read. `restart_ms` is measured with a warm
    /// page cache, and `cold_restart_ms` with a cold one. Only the benchmark's final measurement,
    /// taken after the restarts, sets these two fields.
    restart_ms: Option<u64>,
    cold_restart_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, serde::Serialize)]
struct Delay {
    p50: u64,
    p99: u64,
}

/// The measurements of both servers at one store size.
#[derive(Clone, Copy, Debug, serde::Serialize)]
struct Point {
    /// The total size of all keys and values written.
    stored_bytes: u64,
    ours: Figures,
    etcd: Option<Figures>,
}

/// A function that returns a pod's key and value, given the object generator, the pod's number and
/// its version.
type PodFn = fn(Objects, u64, u64) -> (String, Vec<u8>);

/// A server and the pods that it stores.
struct PodStore {
    server: Server,
    /// Measures the disk space used under the server's directory.
    disk_bytes: fn(&Path) -> Result<u64, String>,
    client: KvClient<Channel>,
    peak: PeakSampler,
    pod: PodFn,
    /// `revisions[pod][version]` is the revision that wrote that version of that Kubernetes pod.
    revisions: Vec<Vec<i64>>,
}

/// Runs the benchmark and writes the report.
pub(crate) async fn run(options: &Options) -> Result<bool, String> {
    let points = measure(options).await?;
    write_report(&options.output, "memory", &points)?;
    Ok(true)
}

async fn measure(options: &Options) -> Result<Vec<Point>, String> {
    let mut servers = vec![PodStore::start(options, "quorate", &options.ours).await?];
    if let Some(etcd) = &options.etcd {
        servers.push(PodStore::start(options, "etcd", etcd).await?);
    }
    let objects = Objects { seed: options.seed };
    let mut stored_bytes = 0;
    let mut points = Vec::new();
    let mut first = 0;
    for number in 1..=options.points {
        let end = options.pods * number / options.points;
        let mut written = 0;
        for store in &mut servers {
            let result = store.write(objects, first..end, options.updates).await;
            written = result.context(&store.server.name)?;
        }
        first = end;
        stored_bytes += written;
        let when_idle = async |store: &mut PodStore| store.figures(objects).await;
        points.push(point(stored_bytes, &mut servers, when_idle).await?);
    }
    let restarted = async |store: &mut PodStore| store.figures_after_restart(objects).await;
    points.push(point(stored_bytes, &mut servers, restarted).await?);
    Ok(points)
}

/// Calls `measure` on each server in turn, and returns the results as one data point. The first
/// server must be Quorate.
async fn point(
    stored_bytes: u64,
    servers: &mut [PodStore],
    measure: impl AsyncFn(&mut PodStore) -> Result<Figures, String>,
) -> Result<Point, String> {
    let mut all = Vec::new();
    for store in servers {
        let figures = measure(store).await.context(&store.server.name)?;
        let gigabytes = stored_bytes as f64 / 1e9;
        eprintln!("{gigabytes:.2} GB, {}: {figures:?}", store.server.name);
        all.push(figures);
    }
    Ok(Point {
        stored_bytes,
        ours: all[0],
        etcd: all.get(1).copied(),
    })
}

/// Starts the server process and waits until it serves a read.
async fn start(server: &mut Server) -> Result<(KvClient<Channel>, PeakSampler), String> {
    server.cluster.try_launch()?;
    let peak = PeakSampler::start(server.pid());
    server.wait_until_ready()?;
    let client = KvClient::connect(format!("http://{}", server.address)).await;
    Ok((client.context(&server.name)?, peak))
}

/// Writes an object. Returns its revision and the size of its key and value in bytes.
async fn put(
    client: &mut KvClient<Channel>,
    (key, value): (String, Vec<u8>),
) -> Result<(i64, usize), tonic::Status> {
    let bytes = key.len() + value.len();
    let put = pb::PutRequest {
        key: key.into_bytes().into(),
        value: value.into(),
        ..Default::default()
    };
    let header = client.put(put).await?.into_inner().header;
    Ok((header.unwrap_or_default().revision, bytes))
}

impl PodStore {
    async fn start(options: &Options, name: &str, binary: &Path) -> Result<Self, String> {
        let flags = ["--quota-backend-bytes=68719476736", "--log-level=error"];
        let mut server = Server::new(name, binary, options.directory.as_deref(), 1, &flags)?;
        server.startup_timeout = TIMEOUT;
        let (client, peak) = start(&mut server).await?;
        Ok(Self {
            server,
            disk_bytes: match options.whole_file_system {
                true => disk::file_system_bytes,
                false => |directory| Ok(disk::directory_bytes(directory)),
            },
            client,
            peak,
            pod: match options.encrypted {
                true => Objects::encrypted_pod,
                false => Objects::pod,
            },
            revisions: Vec::new(),
        })
    }

    /// Creates the Kubernetes pod objects numbered `pods`, and then updates every pod `updates`
    /// times. Returns the number of bytes written.
    async fn write(
        &mut self,
        objects: Objects,
        pods: std::ops::Range<u64>,
        updates: u64,
    ) -> Result<u64, String> {
        let mut bytes = 0;
        self.revisions.resize(pods.end as usize, Vec::new());
        for version in 0..=updates {
            // Each pod is always written by the same task, one put at a time, so Quorate and etcd
            // receive the versions of a key in the same order.
            let writers = (0..WRITERS).map(|writer| {
                let (mut client, pods, make) = (self.client.clone(), pods.clone(), self.pod);
                tokio::spawn(async move {
                    let mut written = Vec::new();
                    for pod in pods.filter(|pod| pod % WRITERS == writer) {
                        let (revision, mut bytes) =
                            put(&mut client, make(objects, pod, version)).await?;
                        // Add the writes that Kubernetes makes in addition to pod updates: one
                        // Event object when a pod is created, and one heartbeat per node.
                        if version == 0 {
                            bytes += put(&mut client, objects.event(pod)).await?.1;
                        }
                        if pod.is_multiple_of(PODS_PER_NODE) {
                            let heartbeat = objects.heartbeat(pod / PODS_PER_NODE, version);
                            bytes += put(&mut client, heartbeat).await?.1;
                        }
                        written.push((pod, revision, bytes));
                    }
                    Ok::<_, tonic::Status>(written)
                })
            });
            for writer in writers.collect::<Vec<_>>() {
                let written = writer.await.context("a writer failed")?;
                for (pod, revision, len) in written.context("put")? {
                    self.revisions[pod as usize].push(revision);
                    bytes += len as u64;
                }
            }
        }
        Ok(bytes)
    }

    /// Restarts the server twice, first with a cold page cache and then with a warm one. Returns
    /// both restart times, along with new measurements of the restarted server.
    async fn figures_after_restart(&mut self, objects: Objects) -> Result<Figures, String> {
        let cold_restart_ms = Some(self.restart(disk::evict).await?);
        let restart_ms = Some(self.restart(disk::cache).await?);
        Ok(Figures {
            restart_ms,
            cold_restart_ms,
            ..self.figures(objects).await?
        })
    }

    /// Kills the server, calls `prepare` on each of its files, and restarts it. `prepare` evicts
    /// the file from the page cache or loads it. Returns the milliseconds from the start to the
    /// first successful read.
    async fn restart(&mut self, prepare: fn(&mut File) -> io::Result<()>) -> Result<u64, String> {
        self.server.cluster.kill();
        let directory = self.server.directory();
        disk::for_each_file(directory, prepare).context(directory.display())?;
        let started = Instant::now();
        (self.client, self.peak) = start(&mut self.server).await?;
        Ok(started.elapsed().as_millis() as u64)
    }

    /// Waits for the server's memory use to settle, then takes all measurements.
    async fn figures(&mut self, objects: Objects) -> Result<Figures, String> {
        let pid = self.server.pid();
        let started = Instant::now();
        let (mut last, mut since) = (0, Instant::now());
        while since.elapsed() < SETTLE_TIME && started.elapsed() < TIMEOUT {
            let anonymous = anonymous_bytes(pid);
            // Restart the wait whenever memory use changes by more than 0.5% in either direction.
            // Memory use falls for a while after writes. It rises after a server restart, while the
            // server loads values from its files.
            if anonymous.abs_diff(last) > last / 200 {
                (last, since) = (anonymous, Instant::now());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let (resident_bytes, anon_bytes) = (resident_bytes(pid), anonymous_bytes(pid));
        let newest_us = self.read(objects, false).await?;
        let oldest_us = self.read(objects, true).await?;
        Ok(Figures {
            own_bytes: anon_bytes,
            peak_bytes: self.peak.bytes().max(anon_bytes),
            restart_ms: None,
            cold_restart_ms: None,
            resident_bytes,
            disk_bytes: (self.disk_bytes)(self.server.directory())?,
            newest_us,
            oldest_us,
            hash_ms: self.hash().await?,
        })
    }

    /// Measures gets of random pods, one get at a time, and verifies the values. Reads each pod's
    /// first version if `read_oldest` is set, and its latest version otherwise.
    async fn read(&mut self, objects: Objects, read_oldest: bool) -> Result<Delay, String> {
        let mut random = SmallRng::seed_from_u64(objects.seed);
        let mut latencies = Latencies::new();
        for _ in 0..READS {
            let pod = random.random_range(0..self.revisions.len());
            let versions = &self.revisions[pod];
            let (version, revision) = match read_oldest {
                true => (0, versions[0]),
                false => (versions.len() - 1, 0),
            };
            let (key, value) = (self.pod)(objects, pod as u64, version as u64);
            let request = pb::RangeRequest {
                revision,
                ..requests::get(&key)
            };
            let started = Instant::now();
            let response = self.client.range(request).await;
            latencies.record(started.elapsed());
            let response = response.context("get")?.into_inner();
            if response.kvs.len() != 1 || response.kvs[0].value != value {
                return Err(format!(
                    "version {version} of {key} differs from the value that was written"
                ));
            }
        }
        Ok(Delay {
            p50: latencies.quantile_us(0.5),
            p99: latencies.quantile_us(0.99),
        })
    }

    /// Returns the duration of `HashKV` over the whole store, in milliseconds.
    async fn hash(&self) -> Result<u64, String> {
        let (client, started) = (self.server.client()?, Instant::now());
        client.hash_kv(0).await.context("HashKV")?;
        Ok(started.elapsed().as_millis() as u64)
    }
}
