//! `sizing`: how much memory, disk and quota a member needs. etcdutl has no such command.
//!
//! Nothing here knows how the store keeps its data: they are put into one, and it is looked at how much memory that takes.
//! For `--nodes` these are the objects of a Kubernetes cluster, a sample of which is made and scaled.

use std::fs::File;

use quorate_core::disk::Content;
use quorate_core::lease;
use quorate_core::mvcc::{Store, UNPACKED_BYTES_MAX, View};
use quorate_core::offline::Replay;
use quorate_core::types::LeaseId;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_etcd_cli::table::size;
use quorate_server::disk::Mapped;

use crate::failure::Failure;
use crate::output::{self, Cell, Format};
use crate::progress::{Progress, Unit};

/// What a member takes without data.
const MEMBER_BYTES: u64 = 8 << 20;

/// Entries that a leader keeps for its followers.
const LOG_BYTES: u64 = 16 << 20;

/// Room for requests, answers, backups and watchers beside the data.
const WORK_BYTES: u64 = 512 << 20;

/// A file of the log, and how many there are beside those since the last checkpoint.
const SEGMENT_BYTES: u64 = 64_000_000;
const SEGMENTS: u64 = 3;

/// A checkpoint is written when the log since the last one is as long as the data, but not before this.
const CHECKPOINT_BYTES_MIN: u64 = 64 << 20;

/// The default of `--quota-backend-bytes`, and the most that etcd advises.
const QUOTA_MIN: u64 = 2 << 30;

/// Nodes of which all objects are made.
const SAMPLE: u64 = 100;

const GIB: u64 = 1 << 30;

pub(crate) const FLAGS: &[Flag] = &[
    Flag::new(
        "from",
        Kind::Text,
        "",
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
        Kind::Uint,
        "10000",
        "Size of one Pod object in bytes (with --nodes)",
    ),
    Flag::new(
        "pods-per-node",
        Kind::Uint,
        "30",
        "Number of pods per node (with --nodes)",
    ),
];

/// What data take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Taken {
    /// In memory.
    memory: u64,
    /// Against the quota, which is the length of an image.
    image: u64,
}

/// What a member needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Needed {
    memory_used: u64,
    memory: u64,
    disk: u64,
    quota: u64,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let format = Format::named(arguments.text("write-out"))?;
    let taken = match (arguments.text("from"), arguments.uint("nodes")) {
        ("", 0) => {
            return Err(Failure::arguments("either --nodes or --from is required"));
        }
        ("", nodes) => {
            let (pods, pod_bytes) = (arguments.uint("pods-per-node"), arguments.uint("pod-bytes"));
            if nodes > 100_000 || pods > 1_000 || pod_bytes > 1 << 20 {
                return Err(Failure::arguments(
                    "value out of range: the maximum is 100000 for --nodes, 1000 for \
                     --pods-per-node and 1048576 for --pod-bytes",
                ));
            }
            of_nodes(nodes, pods, pod_bytes)
        }
        (file, 0) => of_snapshot(file)?,
        _ => {
            return Err(Failure::arguments(
                "--nodes and --from cannot be used together",
            ));
        }
    };
    let needed = Needed::of(taken);
    if format == Format::Simple {
        output::write(&needed.text(taken));
        return Ok(());
    }
    let cell = |column, field, json, bytes: u64| Cell {
        column,
        field,
        json,
        shown: size(bytes),
        value: bytes.to_string(),
    };
    format.print(&[
        cell("DATA", "Data", "data", taken.image),
        cell(
            "MEMORY USED",
            "MemoryUsed",
            "memoryUsed",
            needed.memory_used,
        ),
        cell("MEMORY", "Memory", "memory", needed.memory),
        cell("DISK", "Disk", "disk", needed.disk),
        cell("QUOTA", "Quota", "quota", needed.quota),
    ]);
    Ok(())
}

impl Needed {
    fn of(taken: Taken) -> Self {
        let memory_used = MEMBER_BYTES + taken.memory;
        // The data may grow by half before the next look.
        let grown = taken.image / 2 * 3;
        // After a burst of writes.
        let unpacked = grown.min(UNPACKED_BYTES_MAX as u64);
        Self {
            memory_used,
            memory: memory_used + LOG_BYTES + taken.memory / 2 + unpacked + WORK_BYTES,
            // The image, the next one beside it, and the log.
            disk: 2 * grown + grown.max(CHECKPOINT_BYTES_MIN) + SEGMENTS * SEGMENT_BYTES,
            quota: (2 * taken.image).div_ceil(GIB).max(QUOTA_MIN / GIB) * GIB,
        }
    }

    fn text(&self, taken: Taken) -> String {
        format!(
            "data:   {} (counts against the quota)\n\
             memory: {} in use; provision {} per member\n\
             disk:   {} per member\n\
             quota:  --quota-backend-bytes={}\n",
            size(taken.image),
            size(self.memory_used),
            size(self.memory),
            size(self.disk),
            self.quota
        )
    }
}

/// The data of an image.
fn of_snapshot(path: &str) -> Result<Taken, Failure> {
    let failed = |error: std::io::Error| Failure::general(format!("{path}: {error}"));
    let mapped = File::open(path)
        .and_then(|file| Mapped::new(&file))
        .map_err(failed)?;
    let image = Content::new(mapped.bytes(), move || mapped.release());
    let replay = Replay::begin(Some(image), lease::Config::default(), usize::MAX);
    let replay = replay.map_err(|error| crate::status::damaged(&error))?;
    Ok(Taken {
        memory: packed_bytes(&replay.view()),
        image: replay.size_bytes(),
    })
}

/// The objects of so many nodes, with the history that Kubernetes keeps for ten minutes.
fn of_nodes(nodes: u64, pods: u64, pod_bytes: u64) -> Taken {
    let mut store = Store::new();
    let empty = store.size_bytes();
    let mut progress = Progress::begin("generating sample data", Unit::Entries, SAMPLE);
    for node in 0..SAMPLE {
        add_node(&mut store, node, pods, pod_bytes as usize);
        progress.add(1);
    }
    let scaled = |bytes: u64| (u128::from(bytes) * u128::from(nodes) / u128::from(SAMPLE)) as u64;
    Taken {
        memory: scaled(packed_bytes(&store.view())),
        image: empty + scaled(store.size_bytes() - empty),
    }
}

fn add_node(store: &mut Store, node: u64, pods: u64, pod_bytes: usize) {
    let mut put = |key: String, bytes: usize, revisions: u64| {
        for revision in 0..revisions {
            let value = object(&key, bytes, revision);
            let mut txn = store.begin();
            txn.put(key.as_bytes(), &value, LeaseId(0));
            txn.end();
        }
    };
    // Its lease is renewed every ten seconds, its status written every five minutes.
    put(
        format!("/registry/leases/kube-node-lease/node-{node}"),
        500,
        60,
    );
    put(format!("/registry/minions/node-{node}"), 10_000, 3);
    for pod in 0..pods {
        let revisions = if pod % 10 == 0 { 5 } else { 1 };
        put(
            format!("/registry/pods/space-{pod}/app-{node}-{pod}"),
            pod_bytes,
            revisions,
        );
        put(
            format!("/registry/events/space-{pod}/app-{node}-{pod}"),
            900,
            1,
        );
    }
    for other in 0..10 {
        put(
            format!("/registry/configmaps/space-{other}/settings-{node}"),
            4_000,
            1,
        );
    }
}

/// Fields as objects have them: names that all share, and values that differ.
fn object(key: &str, bytes: usize, revision: u64) -> Vec<u8> {
    let mut text = format!("k8s\0{key}\n");
    let mut state = revision + 1;
    for byte in key.bytes() {
        state = (state ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    let mut field = 0;
    while text.len() < bytes {
        state = state
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        text += &match field % 4 {
            0 => format!("metadata.annotations.checksum/config: {:016x}\n", state),
            1 => "spec.containers.env.valueFrom.fieldRef.fieldPath: status.podIP\n".to_owned(),
            2 => "spec.containers.volumeMounts.mountPath: /var/run/secrets/kubernetes.io\n"
                .to_owned(),
            _ => format!(
                "status.conditions.lastTransitionTime: 2026-11-{:02}T{:02}:00:00Z\n",
                state >> 60,
                state >> 59 & 15
            ),
        };
        field += 1;
    }
    text.truncate(bytes);
    text.into_bytes()
}

/// What the data take once a member has packed them.
fn packed_bytes(view: &View) -> u64 {
    let mut packer = view.packer();
    while packer.step() {}
    view.memory_bytes() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_needed_follows_from_what_is_taken() {
        let small = Needed::of(Taken {
            memory: 1 << 20,
            image: 1 << 20,
        });
        assert_eq!(small.quota, QUOTA_MIN);
        assert!(small.disk > SEGMENTS * SEGMENT_BYTES);
        let large = Needed::of(Taken {
            memory: 4 * GIB,
            image: 3 * GIB,
        });
        assert_eq!(large.quota, 6 * GIB);
        assert!(large.memory > large.memory_used && large.disk > 9 * GIB);
    }

    #[test]
    fn data_that_pack_well_need_room_until_they_are_packed() {
        let memory = |image| Needed::of(Taken { memory: 0, image }).memory;
        assert_eq!(memory(30 * GIB) - memory(0), UNPACKED_BYTES_MAX as u64);
    }

    #[test]
    fn twice_the_nodes_take_twice_the_room() {
        let [one, two] = [10, 20].map(|nodes| of_nodes(nodes, 3, 1_000));
        let ratio = two.image as f64 / one.image as f64;
        assert!((1.8..2.2).contains(&ratio), "{one:?} {two:?}");
    }

    #[test]
    fn an_object_has_its_length_and_differs_from_others() {
        let one = object("/a", 5_000, 0);
        assert_eq!(one.len(), 5_000);
        assert_ne!(one, object("/a", 5_000, 1));
        assert_ne!(one, object("/b", 5_000, 0));
    }
}
