//! Translates the row labels of the printed result tables into the labels of the JSON output.
//!
//! Scripts find a JSON row by the label in its `what` field. To keep those scripts working, that
//! field keeps the wording of version 0.1.0, even where the printed label differs.

use serde::Serializer;

/// The JSON output words some row labels differently from the printed table. Each pair is a
/// substring replacement: (text in the table, text in the JSON). This list applies to the `compare`
/// and `upkeep` benchmarks.
const COMPARE: &[(&str, &str)] = &[
    ("time to load", "load of"),
    ("after loading", "after the load"),
    ("tonic client", "ordinary client"),
    (": p50 latency", ": p50"),
    (": p99 latency", ": p99"),
    (", start to first read", " to its first read"),
    ("peak memory of the server", "server's memory at most"),
    ("peak memory of the tool", "tool's memory at most"),
    (
        "peak memory of the new member",
        "new member's memory at most",
    ),
    ("during checkpoints", "while checkpoints are written"),
    ("during backups", "while backups are taken"),
];

/// Row labels of the `kubernetes` benchmark, as (label in the table, label in the JSON output).
const KUBERNETES: &[(&str, &str)] = &[
    (
        "drop in write throughput during compaction",
        "loss of writes while a compaction runs",
    ),
    (
        "max write latency during compaction",
        "longest write meanwhile",
    ),
    ("write throughput before compaction", "writes before it"),
    (
        "p99 latency from commit to the last watcher",
        "p99 from a commit to the last watcher",
    ),
    ("p99 latency at 500 writes/s", "p99 of 500 writes/s"),
    ("p99 latency at 1,500 writes/s", "p99 of 1,500 writes/s"),
    (
        "server CPU at 1,500 writes/s",
        "server's CPU at 1,500 writes/s",
    ),
    (
        "max write latency while 10,000 leases expire",
        "longest write while 10,000 leases end",
    ),
    (
        "time from the first expiry to the last",
        "time from the first to the last end",
    ),
    (
        "time to fill three caches with RangeStream",
        "three caches filled by RangeStream",
    ),
    ("extra memory with RangeStream", "memory above rest"),
    ("time with pages of 500", "by pages of 500"),
    (
        "extra memory with pages of 500",
        "memory above rest, pages of 500",
    ),
    ("time with pages of 10,000", "by pages of 10,000"),
    (
        "extra memory with pages of 10,000",
        "memory above rest, pages of 10,000",
    ),
    ("throughput with 20 clients", "calls of 20 clients"),
    ("p99 get latency", "p99 of gets"),
    ("p99 list latency", "p99 of lists"),
    (
        "p99 watch creation latency",
        "p99 of watches until they have begun",
    ),
    ("p99 write latency", "p99 of writes"),
    ("client CPU", "what the client itself took"),
    ("memory per stored byte", "memory for each byte stored"),
    ("disk space per stored byte", "disk for each byte stored"),
    (
        "p99.9 time for a watch to reach the requested revision",
        "p99.9 until a watch has reached the revision that was asked for",
    ),
    (
        "events delivered after a progress notification that covered them",
        "events that came after progress beyond them",
    ),
    (
        "p99 linearizable get latency with 40 writers and a 20 ms fsync delay",
        "p99 of linearizable gets beside 40 writers, each sync 20 ms slower",
    ),
    ("write throughput", "writes"),
];

pub(crate) fn compare<S: Serializer>(label: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let key = COMPARE
        .iter()
        .fold(label.to_owned(), |key, (new, old)| key.replace(new, old));
    serializer.serialize_str(&key)
}

pub(crate) fn kubernetes<S: Serializer>(label: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let renamed = KUBERNETES.iter().find(|(new, _)| *new == label);
    serializer.serialize_str(renamed.map_or(label, |(_, old)| old))
}
