//! Workload that compacts the store while objects are written at maximum throughput.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::physical_compaction;

use super::report::{Metric, Target};
use super::requests;
use super::writer::{Write, Writer, max_latency_ms};
use super::{Benchmark, Scale, pod_10kb};
use crate::benchmarks::threads::under_load;
use crate::http2::Pace;
use crate::server::Server;

const POD_COUNT: usize = 1_000;
const WRITERS: usize = 16;
/// The number of writes before each compaction. This corresponds to ten seconds of a cluster that
/// makes 1,000 updates per second.
const WRITES_PER_COMPACTION: usize = 10_000;
/// The minimum duration over which write throughput is measured. The measurement normally lasts
/// from the start of a compaction to its end. If the compaction is shorter than this minimum, the
/// measurement continues after it.
const MIN_WINDOW: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Compaction {
    pods: Writer,
}

impl Benchmark for Compaction {
    const NAME: &'static str = "compaction";
    const METRICS: &'static [Metric] = &[
        Metric::new(
            "drop in write throughput during compaction",
            "%",
            Target::AtMost(10.0),
        ),
        Metric::new("max write latency during compaction", "ms", Target::None),
        Metric::new("write throughput before compaction", "1/s", Target::None),
    ];

    fn prepare(server: &Server, _: Scale) -> Result<Self, String> {
        let mut pods = Writer::pods(server, POD_COUNT, pod_10kb)?;
        let values: Vec<_> = (0..POD_COUNT).map(|pod| pod_10kb(pod, 0)).collect();
        pods.value = Box::new(move |pod, version| {
            // Patch a prebuilt value, because generating a pod costs more than sending it. Real
            // updates also change only a few bytes.
            let mut value = values[pod].clone();
            value[5_000..5_008].copy_from_slice(&version.to_be_bytes());
            value
        });
        Ok(Self { pods })
    }

    fn round(&mut self, server: &Server) -> Result<Vec<f64>, String> {
        let sent = AtomicUsize::new(0);
        let compact = || compact_after_writes(server, &sent);
        let (window, writes) = under_load(compact, |is_running| {
            self.pods
                .write(POD_COUNT, Pace::InFlight(WRITERS), |count| {
                    sent.store(count, Ordering::Relaxed);
                    is_running()
                })
        })?;
        let first = writes.first().map_or(window.start, |write| write.due);
        let before = throughput(&writes, &(first..window.start));
        let drop_percent = (1.0 - throughput(&writes, &window) / before) * 100.0;
        Ok(vec![drop_percent, max_latency_ms(&writes, &window), before])
    }
}

/// Waits until `sent` reaches [`WRITES_PER_COMPACTION`], then compacts all history. Returns the
/// interval in which to measure the compaction's effect on writes.
fn compact_after_writes(server: &Server, sent: &AtomicUsize) -> Result<Range<Instant>, String> {
    let since = Instant::now();
    while sent.load(Ordering::Relaxed) < WRITES_PER_COMPACTION {
        if since.elapsed() > TIMEOUT {
            return Err(format!(
                "{WRITES_PER_COMPACTION} writes did not finish within a minute"
            ));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut connection = server.connect()?;
    // Unlike kube-apiserver, request a physical compaction, so that the call returns only when the
    // compaction has finished.
    let compact = physical_compaction(server.revision()?);
    let started = Instant::now();
    let _: pb::CompactionResponse = connection.unary(requests::COMPACT, &compact)?;
    std::thread::sleep(MIN_WINDOW.saturating_sub(started.elapsed()));
    Ok(started..Instant::now())
}

/// Returns the writes per second that completed in the interval `time`.
fn throughput(writes: &[Write], time: &Range<Instant>) -> f64 {
    let completed = writes.iter().filter(|write| time.contains(&write.acked));
    completed.count() as f64 / (time.end - time.start).as_secs_f64()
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
        assert!((throughput(&writes, &(at(100)..at(200))) - 20.0).abs() < 1e-9);
    }
}
