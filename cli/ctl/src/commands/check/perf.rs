//! The `check perf` command: writes keys at a fixed rate for one minute, then checks throughput and
//! latency.

use std::time::{Duration, Instant};

use super::progress::Progress;
use super::writers::{PutStats, Writers};
use super::{LoadCheck, Workload};
use crate::commands::lease_session::ShutdownSignal;
use crate::failure::{Failure, describe_error};
use crate::output::write;

const SECONDS: u64 = 60;
const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 1024;

/// The check passes only if the measured throughput exceeds this fraction of the target write rate.
const THROUGHPUT_MIN: f64 = 0.9;
/// The check fails if any put takes longer than this many seconds.
const SLOWEST_MAX: f64 = 0.5;
/// The check fails if the standard deviation of put latency exceeds this many seconds.
const DEVIATION_MAX: f64 = 0.1;

/// Runs the check. The first SIGINT or SIGTERM stops the writes and starts cleanup; a second one
/// aborts cleanup.
pub(super) async fn run(check: &LoadCheck, workload: Workload) -> Result<(), Failure> {
    let mut writers = Writers::new(check, workload.clients, KEY_BYTES, VALUE_BYTES).await?;
    let mut shutdown = ShutdownSignal::new()?;
    let start = Instant::now();
    let mut progress = Progress::new(SECONDS);
    tokio::select! {
        () = load(&mut writers, workload.puts_per_second, &mut progress) => {}
        () = tokio::time::sleep(Duration::from_secs(SECONDS)) => progress.show(SECONDS),
        () = shutdown.recv() => {}
    }
    drop(progress);
    tokio::select! {
        result = clean_up_and_report(check, workload, writers, start) => result,
        () = shutdown.recv() => Err(Failure::general("context canceled")),
    }
}

/// Sends puts at a fixed rate until the future is dropped. Puts that fall behind schedule are sent
/// in a burst to catch up.
async fn load(writers: &mut Writers, puts_per_second: u32, progress: &mut Progress) {
    let start = Instant::now();
    let mut ticker = tokio::time::interval(Duration::from_secs(1) / puts_per_second);
    loop {
        ticker.tick().await;
        writers.put().await;
        progress.show(start.elapsed().as_secs());
    }
}

async fn clean_up_and_report(
    check: &LoadCheck,
    workload: Workload,
    writers: Writers,
    start: Instant,
) -> Result<(), Failure> {
    let stats = writers.finish().await;
    let per_second = stats.count as f64 / start.elapsed().as_secs_f64();
    match check.delete_keys().await {
        Ok(revision) => check.compact(revision).await?,
        Err(error) => {
            let error = describe_error(&error);
            write(format!(
                "FAIL: Cleanup failed during key deletion: ERROR({error})\n"
            ))?;
        }
    }
    check.defragment().await?;
    let (report, passed) = verdict(&stats, per_second, workload.puts_per_second);
    write(&report)?;
    Failure::silent_if(!passed)
}

/// Compares the results with the thresholds. Returns the report text and whether every check
/// passed.
fn verdict(stats: &PutStats, per_second: f64, target_per_second: u32) -> (String, bool) {
    let mut report = stats.error_report();
    let mut passed = report.is_empty();
    let mut record = |is_met: bool, pass: String, fail: String| {
        passed &= is_met;
        report += if is_met { &pass } else { &fail };
    };
    let throughput = per_second as u64 + 1;
    record(
        per_second / f64::from(target_per_second) > THROUGHPUT_MIN,
        format!("PASS: Throughput is {throughput} writes/s\n"),
        format!("FAIL: Throughput too low: {throughput} writes/s\n"),
    );
    let slowest = stats.slowest;
    record(
        slowest <= SLOWEST_MAX,
        format!("PASS: Slowest request took {slowest:.6}s\n"),
        format!("Slowest request took too long: {slowest:.6}s\n"),
    );
    let deviation = stats.standard_deviation();
    record(
        deviation <= DEVIATION_MAX,
        format!("PASS: Stddev is {deviation:.6}s\n"),
        format!("Stddev too high: {deviation:.6}s\n"),
    );
    report += if passed { "PASS\n" } else { "FAIL\n" };
    (report, passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats_from(milliseconds: &[u64]) -> PutStats {
        let mut stats = PutStats::default();
        for took in milliseconds {
            stats.add(Duration::from_millis(*took));
        }
        stats
    }

    #[test]
    fn run_within_all_thresholds_passes() {
        let (report, passed) = verdict(&stats_from(&[10, 20, 30, 20]), 149.6, 150);
        let expected = "PASS: Throughput is 150 writes/s\nPASS: Slowest request took 0.030000s\n\
                        PASS: Stddev is 0.007071s\nPASS\n";
        assert_eq!((report.as_str(), passed), (expected, true));
    }

    #[test]
    fn each_threshold_can_fail_the_check() {
        let (report, passed) = verdict(&stats_from(&[500, 400]), 135.0, 150);
        assert!(report.starts_with("FAIL: Throughput too low: 136 writes/s\nPASS: Slowest"));
        assert!(report.ends_with("\nFAIL\n") && !passed, "{report}");
        let (report, passed) = verdict(&stats_from(&[501, 400]), 136.0, 150);
        assert!(report.contains("\nSlowest request took too long: 0.501000s\nPASS: Stddev"));
        assert!(!passed, "{report}");
        let (report, passed) = verdict(&stats_from(&[0, 202]), 136.0, 150);
        assert!(report.contains("\nStddev too high: 0.101000s\nFAIL\n"));
        assert!(!passed, "{report}");
    }
}
