//! Workload that compacts the store while objects are written at maximum throughput.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;

use super::report::{Metric, Target};
use super::requests;
use super::server::{Server, unary};
use super::writer::{Pace, Write, Writer};
use super::{Benchmark, OBJECTS, Scale, pod_10kb};

const OBJECTS_COUNT: usize = 1_000;
const WRITERS: usize = 16;
/// The number of writes before each compaction, equal to ten seconds at 1,000 updates per second.
const WRITES_PER_COMPACTION: usize = 10_000;
/// The minimum length of the measurement window that starts with a compaction. A longer compaction
/// extends the window.
const MIN_WINDOW: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Compaction {
    objects: Writer,
    values: Vec<Vec<u8>>,
}

impl Benchmark for Compaction {
    const NAME: &'static str = "compaction";
    const METRICS: &'static [Metric] = &[
        Metric {
            label: "drop in write throughput during compaction",
            unit: "%",
            target: Target::AtMost(10.0),
        },
        Metric {
            label: "max write latency during compaction",
            unit: "ms",
            target: Target::None,
        },
        Metric {
            label: "write throughput before compaction",
            unit: "1/s",
            target: Target::None,
        },
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        let keys = (0..OBJECTS_COUNT as u64).map(|pod| OBJECTS.pod(pod, 0).0);
        let mut objects = Writer::new(server, keys)?;
        objects.create(&mut pod_10kb)?;
        let values = (0..OBJECTS_COUNT).map(|number| pod_10kb(number, 0));
        Ok(Self {
            objects,
            values: values.collect(),
        })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let (sent, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
        let mut value = |number: usize, version: u64| {
            // Patch a prebuilt value, because generating a pod costs more than sending it. Real
            // updates also change only a few bytes.
            let mut value = self.values[number].clone();
            value[5_000..5_008].copy_from_slice(&version.to_be_bytes());
            value
        };
        let (writes, compacted) = std::thread::scope(|scope| {
            let compacting = scope.spawn(|| {
                let compacted = compact_after_writes(server, &sent);
                is_done.store(true, Ordering::Relaxed);
                compacted
            });
            let pace = Pace::InFlight(WRITERS);
            let writes = self
                .objects
                .write(0..OBJECTS_COUNT, pace, &mut value, &mut |count| {
                    sent.store(count, Ordering::Relaxed);
                    !is_done.load(Ordering::Relaxed)
                });
            Ok::<_, String>((
                writes?,
                compacting
                    .join()
                    .expect("the compaction thread does not panic")?,
            ))
        })?;
        let [started, ended] = compacted;
        let first = writes.first().map_or(started, |write| write.due);
        let before = throughput(&writes, first, started);
        let during = throughput(&writes, started, ended);
        let overlapping = writes
            .iter()
            .filter(|write| write.acked >= started && write.due <= ended);
        let longest = overlapping.map(Write::latency).max().unwrap_or_default();
        Ok(vec![
            (1.0 - during / before) * 100.0,
            longest.as_secs_f64() * 1000.0,
            before,
        ])
    }
}

/// Waits for enough writes, then compacts all history. Returns the start and end of the measurement
/// window.
fn compact_after_writes(server: &Server, sent: &AtomicUsize) -> Result<[Instant; 2], String> {
    let since = Instant::now();
    while sent.load(Ordering::Relaxed) < WRITES_PER_COMPACTION {
        if since.elapsed() > TIMEOUT {
            return Err(server.fail(&format!(
                "{WRITES_PER_COMPACTION} writes did not finish within a minute"
            )));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut connection = server.connect()?;
    // Unlike kube-apiserver, request a physical compaction, so that the call returns only when the
    // compaction has finished.
    let compact = pb::CompactionRequest {
        revision: server.revision()?,
        physical: true,
    };
    let started = Instant::now();
    let _: pb::CompactionResponse = unary(&mut connection, requests::COMPACT, &compact)?;
    std::thread::sleep(MIN_WINDOW.saturating_sub(started.elapsed()));
    Ok([started, Instant::now()])
}

/// Returns the writes per second that completed between `from` and `to`.
fn throughput(writes: &[Write], from: Instant, to: Instant) -> f64 {
    let completed = writes
        .iter()
        .filter(|write| write.acked >= from && write.acked < to);
    completed.count() as f64 / (to - from).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_counts_writes_by_completion_time() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let write = |completed| Write {
            due: zero,
            acked: at(completed),
            revision: 1,
        };
        let writes = [write(99), write(100), write(199), write(200)];
        assert!((throughput(&writes, at(100), at(200)) - 20.0).abs() < 1e-9);
    }
}
