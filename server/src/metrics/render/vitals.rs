//! Renders the health indicators: startup phases, fsync stalls, memory, CPU wait time and
//! certificate validity.

use super::super::exposition::{Exposition, Type};
use crate::clock::stopwatch;
use crate::vitals::Vitals;

/// Renders the metrics that are available during startup, while the member is still loading its
/// data.
pub fn render_start(vitals: &Vitals) -> String {
    let mut out = Exposition::default();
    write_vitals(vitals, &mut out);
    super::write_process(&mut out);
    out.into_text()
}

pub(super) fn write_vitals(vitals: &Vitals, out: &mut Exposition) {
    for (phase, duration) in vitals.start.phase_durations() {
        out.number(
            "quorate_start_phase_seconds",
            Type::Gauge,
            "Duration of each startup phase in seconds, including the phase in progress.",
            &[("phase", phase.name())],
            duration.as_secs_f64(),
        );
    }
    let now = stopwatch();
    out.gauge(
        "quorate_wal_sync_in_flight_seconds",
        "Elapsed time of the WAL fsync in progress, in seconds; 0 if there is none.",
        vitals.syncs.in_flight(now).as_secs_f64(),
    );
    out.gauge(
        "quorate_wal_sync_longest_seconds",
        "Longest WAL fsync in the last minute, in seconds.",
        vitals.syncs.longest(now).as_secs_f64(),
    );
    out.gauge(
        "quorate_memory_used_bytes",
        "Memory that counts against the tightest cgroup limit or rlimit; 0 without a limit.",
        vitals.memory.used_bytes() as f64,
    );
    out.gauge(
        "quorate_memory_threshold_bytes",
        "Memory usage at which writes are rejected; 0 without a limit.",
        vitals.memory.threshold_bytes() as f64,
    );
    out.number(
        "quorate_log_dropped_lines_total",
        Type::Counter,
        "Log lines dropped because an output was stalled or failing.",
        &[],
        quorate_daemon::log::dropped_lines() as f64,
    );
    for (thread, usage) in vitals.waits.totals() {
        out.number(
            "quorate_processor_wait_seconds_total",
            Type::Counter,
            "Time that a thread was runnable but waiting for a CPU, in seconds.",
            &[("thread", thread)],
            usage.waited.as_secs_f64(),
        );
    }
    for (thread, usage) in vitals.waits.last_minute() {
        out.number(
            "quorate_processor_waiting_ratio",
            Type::Gauge,
            "Fraction of a thread's runnable time spent waiting for a CPU in the last minute.",
            &[("thread", thread)],
            usage.wait_ratio(),
        );
    }
    for certificate in vitals.certificates() {
        for (name, help, timestamp) in [
            (
                "quorate_certificate_begin_timestamp_seconds",
                "Start of the TLS certificate's validity, as a Unix timestamp in seconds.",
                certificate.begins,
            ),
            (
                "quorate_certificate_end_timestamp_seconds",
                "Expiration of the TLS certificate, as a Unix timestamp in seconds.",
                certificate.ends,
            ),
        ] {
            let labels = [("side", certificate.side)];
            out.number(name, Type::Gauge, help, &labels, timestamp as f64);
        }
    }
}
