//! `sizing`: estimates the memory, disk space and quota that a member needs. etcdutl has no such
//! command.
//!
//! The command loads the data into a real store and measures it, so the estimate makes no
//! assumptions about the store's layout. For `--nodes`, it generates a sample of Kubernetes objects
//! and scales the result.

use quorate_core::machine::node::space::plan::volume_bytes_min;
use quorate_core::machine::replica::CacheBudget;
use quorate_core::primitives::types::LeaseId;
use quorate_core::store::mvcc::{Store, View};
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_etcd_cli::table::size;
use quorate_etcd_cli::units::parse_size;

use crate::failure::Failure;
use crate::output::{self, Cell, Format};
use crate::progress::{Progress, Unit};
use crate::snapshot_file::{self, ALLOW_STALE_DB, Options, WalChoice};

/// The memory that a member uses with an empty store.
const BASE_MEMORY_BYTES: u64 = 8 << 20;

/// The memory for the Raft entries that a leader caches for its followers.
const LOG_CACHE_BYTES: u64 = 16 << 20;

/// Memory headroom for requests, responses, backups and watchers.
const HEADROOM_BYTES: u64 = 512 << 20;

/// The memory for the reference to a value that is read from a file.
const REFERENCE_BYTES: u64 = 19;

/// The size of a WAL segment. The disk estimate includes [`EXTRA_SEGMENTS`] segments in addition to
/// the WAL that was written since the last checkpoint.
const SEGMENT_BYTES: u64 = 64_000_000;
const EXTRA_SEGMENTS: u64 = 3;

/// The minimum WAL growth between two checkpoints. A member writes a checkpoint once its WAL has
/// grown by this amount or by the size of the stored data, whichever is larger.
const CHECKPOINT_BYTES_MIN: u64 = 64 << 20;

/// The default of `--quota-backend-bytes`, and the smallest quota that this command recommends.
const QUOTA_MIN: u64 = 2 << 30;

/// On a volume of this many times the quota, the data reaches the quota before the volume is full.
const VOLUME_PER_QUOTA: u64 = 3;

/// The number of Kubernetes nodes for which sample objects are generated. The measured size is then
/// scaled to `--nodes`.
const SAMPLE_NODES: u64 = 100;

const GIB: u64 = 1 << 30;

pub(crate) const FLAGS: &[Flag] = &[
    ALLOW_STALE_DB,
    Flag::text(
        "from",
        "Estimate for the data in this snapshot, or in member/snap/db of a stopped member",
    ),
    Flag::new(
        "nodes",
        Kind::Uint,
        "0",
        "Estimate for a Kubernetes cluster with this many nodes",
    ),
    Flag::new(
        "pod-bytes",
        Kind::Text,
        "10000",
        "Size of one Pod object, such as 10000 or 10kB (with --nodes)",
    ),
    Flag::new(
        "pods-per-node",
        Kind::Uint,
        "30",
        "Number of pods per node (with --nodes)",
    ),
    Flag::new(
        "volume-bytes",
        Kind::Text,
        "0",
        "Fail if a data volume of this size, such as 20GiB, is too small",
    ),
];

/// The measured size of a data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DataSize {
    /// Bytes in memory that cannot be evicted: keys, revisions and indexes.
    index: u64,
    /// Bytes of values in the cache, with its default budget.
    cache: u64,
    /// Bytes in the checkpoint file (`member/snap/db`). This size counts against the quota.
    checkpoint: u64,
}

/// The estimated resource requirements of one member, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Requirements {
    memory_used: u64,
    memory: u64,
    disk: u64,
    /// The smallest volume on which the data can be updated, but not grow.
    disk_min: u64,
    quota: u64,
}

fn size_flag(arguments: &Arguments, name: &str) -> Result<u64, Failure> {
    let text = arguments.text(name);
    parse_size(text).map_err(|expected| {
        Failure::general(format!(
            "invalid argument {text:?} for \"--{name}\" flag: {expected}"
        ))
    })
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let format = Format::parse(arguments.text("write-out"))?;
    let pod_bytes = size_flag(arguments, "pod-bytes")?;
    let volume_bytes = size_flag(arguments, "volume-bytes")?;
    let data_size = match (arguments.text("from"), arguments.uint("nodes")) {
        ("", 0) => {
            return Err(Failure::arguments("either --nodes or --from is required"));
        }
        ("", nodes) => {
            let pods = arguments.uint("pods-per-node");
            if nodes > 100_000 || pods > 1_000 || pod_bytes > 1 << 20 {
                return Err(Failure::arguments(
                    "value out of range: the maximum is 100000 for --nodes, 1000 for \
                     --pods-per-node and 1048576 for --pod-bytes",
                ));
            }
            measure_kubernetes(nodes, pods, pod_bytes)
        }
        (file, 0) => measure_snapshot(file, arguments)?,
        _ => {
            return Err(Failure::arguments(
                "--nodes and --from cannot be used together",
            ));
        }
    };
    let requirements = Requirements::estimate(data_size);
    let verdict = requirements.check_volume(volume_bytes);
    if format == Format::Simple {
        output::write(&requirements.text(data_size));
        output::write(&verdict?);
        return Ok(());
    }
    let cell = |labels, bytes: u64| Cell::new(labels, bytes).shown_as(size(bytes));
    let used = requirements.memory_used;
    format.print(&[
        cell(["DATA", "Data", "data"], data_size.checkpoint),
        cell(["MEMORY USED", "MemoryUsed", "memoryUsed"], used),
        cell(["MEMORY", "Memory", "memory"], requirements.memory),
        cell(["DISK", "Disk", "disk"], requirements.disk),
        cell(["QUOTA", "Quota", "quota"], requirements.quota),
        cell(["DISK MIN", "DiskMin", "diskMin"], requirements.disk_min),
    ]);
    verdict.map(drop)
}

impl Requirements {
    fn estimate(data_size: DataSize) -> Self {
        let memory_used = BASE_MEMORY_BYTES + data_size.index + data_size.cache;
        // Allow the data to grow by 50% before the operator resizes the member.
        let grown = data_size.checkpoint / 2 * 3;
        Self {
            memory_used,
            // While a snapshot is installed, the grown index exists twice and one is being sorted.
            memory: memory_used
                + 3 * data_size.index
                + data_size.cache / 2
                + LOG_CACHE_BYTES
                + HEADROOM_BYTES,
            // The disk must hold the WAL and two checkpoints. There are two because the current
            // checkpoint is kept while the next one is written.
            disk: 2 * grown + grown.max(CHECKPOINT_BYTES_MIN) + EXTRA_SEGMENTS * SEGMENT_BYTES,
            disk_min: volume_bytes_min(data_size.checkpoint),
            quota: (2 * data_size.checkpoint)
                .div_ceil(GIB)
                .max(QUOTA_MIN / GIB)
                * GIB,
        }
    }

    /// Returns the line about a volume of `bytes`, which is empty if no size was given.
    fn check_volume(&self, bytes: u64) -> Result<String, Failure> {
        let (volume, needed) = (size(bytes), size(self.disk_min));
        match bytes {
            0 => Ok(String::new()),
            _ if bytes >= self.disk => Ok(format!("volume: {volume} is large enough\n")),
            _ if bytes >= self.disk_min => Ok(format!(
                "volume: {volume} is large enough, but less than recommended for growth and speed\n"
            )),
            _ => Err(Failure::general(format!(
                "a volume of {volume} is too small: this data needs at least {needed}"
            ))),
        }
    }

    fn text(&self, data_size: DataSize) -> String {
        format!(
            "data:   {} (counts against the quota)\n\
             memory: {} in use; provision {} per member\n\
             disk:   {} per member for 50% growth, or {} for the whole quota; \
             writes stop below {}\n\
             quota:  --quota-backend-bytes={}\n",
            size(data_size.checkpoint),
            size(self.memory_used),
            size(self.memory),
            size(self.disk),
            size(VOLUME_PER_QUOTA * self.quota),
            size(self.disk_min),
            self.quota
        )
    }
}

/// Loads a snapshot or checkpoint file and measures its data.
fn measure_snapshot(path: &str, arguments: &Arguments) -> Result<DataSize, Failure> {
    let replay = snapshot_file::load(&Options::new(path, arguments, WalChoice::AdjacentIfStale))?;
    Ok(DataSize {
        index: index_bytes(&replay.view()),
        cache: CacheBudget::default().bytes_used_for(&replay.view().value_usage(), 1.0) as u64,
        checkpoint: replay.size_bytes(),
    })
}

/// Estimates the data size of a Kubernetes cluster with `nodes` nodes, including the ten minutes of
/// history that Kubernetes retains.
fn measure_kubernetes(nodes: u64, pods: u64, pod_bytes: u64) -> DataSize {
    let mut store = Store::new();
    let empty = store.size_bytes();
    let mut progress = Progress::begin("generating sample data", Unit::Entries, SAMPLE_NODES);
    for node in 0..SAMPLE_NODES {
        add_node(&mut store, node, pods, pod_bytes as usize);
        progress.add(1);
    }
    let scale = nodes as f64 / SAMPLE_NODES as f64;
    let scaled =
        |bytes: u64| (u128::from(bytes) * u128::from(nodes) / u128::from(SAMPLE_NODES)) as u64;
    DataSize {
        index: scaled(index_bytes(&store.view())),
        cache: CacheBudget::default().bytes_used_for(&store.view().value_usage(), scale) as u64,
        checkpoint: empty + scaled(store.size_bytes() - empty),
    }
}

fn add_node(store: &mut Store, node: u64, pods: u64, pod_bytes: usize) {
    let mut put = |key: String, bytes: usize, revisions: u64| {
        let value = vec![0; bytes];
        for _ in 0..revisions {
            let mut txn = store.begin();
            txn.put(key.as_bytes(), &value, LeaseId(0));
            txn.end();
        }
    };
    // Generate ten minutes of history. A Kubernetes node renews its Lease object every ten seconds,
    // and updates its status every five minutes.
    let key = format!("/registry/leases/kube-node-lease/node-{node}");
    put(key, 500, 60);
    put(format!("/registry/minions/node-{node}"), 10_000, 3);
    for pod in 0..pods {
        let revisions = if pod % 10 == 0 { 5 } else { 1 };
        let name = format!("space-{pod}/app-{node}-{pod}");
        put(format!("/registry/pods/{name}"), pod_bytes, revisions);
        put(format!("/registry/events/{name}"), 900, 1);
    }
    for other in 0..10 {
        let key = format!("/registry/configmaps/space-{other}/settings-{node}");
        put(key, 4_000, 1);
    }
}

/// Returns the memory that the store would use with all values evicted.
fn index_bytes(view: &View) -> u64 {
    let usage = view.value_usage();
    let (cached, evicted) = (
        usage.cached_bytes() as f64,
        usage.file_backed_bytes() as f64,
    );
    let cached_rows = (view.row_count() as f64 * cached / (cached + evicted + 1.0)) as u64;
    (view.memory_bytes() - usage.cached_bytes()) as u64 + cached_rows * REFERENCE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(index: u64, checkpoint: u64) -> Requirements {
        Requirements::estimate(DataSize {
            index,
            cache: 0,
            checkpoint,
        })
    }

    #[test]
    fn requirements_scale_with_data_size() {
        let small = estimate(1 << 20, 1 << 20);
        assert_eq!(small.quota, QUOTA_MIN);
        assert!(small.disk > EXTRA_SEGMENTS * SEGMENT_BYTES);
        let large = estimate(4 * GIB, 3 * GIB);
        assert_eq!(large.quota, 6 * GIB);
        assert!(large.memory > large.memory_used && large.disk > 9 * GIB);
    }

    #[test]
    fn a_volume_must_hold_two_checkpoints() {
        let check = |gibibytes| estimate(GIB, 10 * GIB).check_volume(gibibytes * GIB).ok();
        assert_eq!(check(22), None);
        assert!(check(23).unwrap().contains("less than recommended"));
        assert!(check(46).unwrap().ends_with("is large enough\n"));
    }

    #[test]
    fn the_text_names_a_volume_that_holds_the_whole_quota() {
        let data_size = DataSize {
            index: 0,
            cache: 0,
            checkpoint: 3 * GIB,
        };
        let text = Requirements::estimate(data_size).text(data_size);
        assert!(text.contains("19 GB for the whole quota"), "{text}");
        for quota in [100_000_000, QUOTA_MIN, 48 * GIB] {
            assert!(volume_bytes_min(quota) <= VOLUME_PER_QUOTA * quota);
        }
    }

    #[test]
    fn memory_does_not_follow_the_size_of_values() {
        let [one, two] = [5_000, 20_000].map(|bytes| measure_kubernetes(5_000, 10, bytes));
        assert!(two.checkpoint > 2 * one.checkpoint);
        assert!(
            two.index + two.cache < (one.index + one.cache) / 10 * 12,
            "{one:?} {two:?}"
        );
    }

    #[test]
    fn data_size_is_linear_in_node_count() {
        let [one, two] = [10, 20].map(|nodes| measure_kubernetes(nodes, 3, 1_000));
        let ratio = two.checkpoint as f64 / one.checkpoint as f64;
        assert!((1.8..2.2).contains(&ratio), "{one:?} {two:?}");
    }
}
