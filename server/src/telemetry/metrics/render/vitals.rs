//! Renders the health indicators: startup phases, fsync stalls, memory, CPU wait time and
//! certificate validity.

use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use quorate_core::machine::node::space::{Shortage, SpaceStatus};

use crate::host::clock::stopwatch;
use crate::telemetry::metrics::exposition::Exposition;
use crate::vitals::Vitals;

/// Renders the metrics that are available during startup, while the member is still loading its
/// data.
pub(crate) fn render_start(vitals: &Vitals) -> String {
    let mut out = Exposition::default();
    write_vitals(vitals, &mut out);
    super::write_process(&mut out);
    out.into_text()
}

pub(super) fn write_vitals(vitals: &Vitals, out: &mut Exposition) {
    let now = stopwatch();
    let current = vitals.start.current_phase(now).map(|it| it.0);
    for (phase, duration) in vitals.start.phase_durations() {
        out.metric("quorate_starting")
            .help("1 for the startup phase in progress; 0 for all phases once clients are served.")
            .labels(&[("phase", phase.name())])
            .gauge(current == Some(phase));
        out.metric("quorate_start_phase_seconds")
            .help("Duration of each startup phase in seconds, including the phase in progress.")
            .labels(&[("phase", phase.name())])
            .gauge(duration.as_secs_f64());
    }
    out.metric("quorate_recent_crashes")
        .help("Starts in the last 5 minutes that followed a crash. A clean shutdown resets it.")
        .gauge(vitals.crashes.count(SystemTime::now()));
    out.metric("quorate_wal_sync_in_flight_seconds")
        .help("Elapsed time of the WAL fsync in progress, in seconds; 0 if there is none.")
        .gauge(vitals.syncs.in_flight(now).as_secs_f64());
    out.metric("quorate_wal_sync_longest_seconds")
        .help("Longest WAL fsync in the last minute, in seconds.")
        .gauge(vitals.syncs.longest(now).as_secs_f64());
    out.metric("quorate_memory_used_bytes")
        .help("Memory that counts against the tightest cgroup limit or rlimit; 0 without a limit.")
        .gauge(vitals.memory.used_bytes());
    out.metric("quorate_memory_threshold_bytes")
        .help("Memory usage at which writes are rejected; 0 without a limit.")
        .gauge(vitals.memory.threshold_bytes());
    write_space(vitals.space.status(), out);
    out.metric("quorate_value_cache_budget_bytes")
        .help("Current limit on the size of the values in memory.")
        .gauge(vitals.memory.cache_budget_bytes.load(Relaxed));
    out.metric("quorate_value_cache_bytes")
        .help("Size of the values in memory that count against the budget.")
        .gauge(vitals.memory.cached_bytes.load(Relaxed));
    out.metric("quorate_file_backed_value_bytes")
        .help("Size of the values that are read from the checkpoint or the WAL.")
        .gauge(vitals.memory.file_backed_bytes.load(Relaxed));
    out.metric("quorate_connections_at_stream_limit")
        .help("Client connections whose further calls wait for --max-concurrent-streams.")
        .gauge(vitals.connections_at_stream_limit.load(Relaxed));
    out.metric("quorate_log_dropped_lines_total")
        .help("Log lines dropped because an output was stalled or failing.")
        .counter(quorate_daemon::log::dropped_lines());
    super::availability::write_availability(&vitals.availability, out);
    super::repair::write_repair(&vitals.repair, out);
    for (thread, usage) in vitals.waits.totals() {
        out.metric("quorate_processor_wait_seconds_total")
            .help("Time that a thread was runnable but waiting for a CPU, in seconds.")
            .labels(&[("thread", thread)])
            .counter(usage.waited.as_secs_f64());
    }
    for (thread, usage) in vitals.waits.last_minute() {
        out.metric("quorate_processor_waiting_ratio")
            .help(
                "Fraction of a thread's runnable time spent waiting for a CPU in the last minute.",
            )
            .labels(&[("thread", thread)])
            .gauge(usage.wait_ratio());
    }
    for certificate in vitals.certificates() {
        out.metric("quorate_certificate_begin_timestamp_seconds")
            .help("Start of the TLS certificate's validity, as a Unix timestamp in seconds.")
            .labels(&[("side", certificate.side)])
            .gauge(certificate.begins);
        out.metric("quorate_certificate_end_timestamp_seconds")
            .help(
                "Expiration of the TLS certificate, as a Unix timestamp in seconds. The sides \
                 client-ca and peer-ca are the trusted CAs that expire first.",
            )
            .labels(&[("side", certificate.side)])
            .gauge(certificate.ends);
    }
    for (side, is_unusable) in vitals.tls.unusable() {
        out.metric("quorate_tls_files_unusable")
            .help("1 if a changed certificate, key, CA bundle or revocation list cannot be loaded.")
            .labels(&[("side", side)])
            .gauge(is_unusable);
    }
    out.metric("quorate_tls_expired_client")
        .help("1 if a client was rejected for an expired certificate in the last minute.")
        .gauge(vitals.tls.has_expired_client(now));
}

fn write_space(status: SpaceStatus, out: &mut Exposition) {
    out.metric("quorate_disk_room_bytes")
        .help("How much the data can grow before this member's volume is full; -1 if unknown.")
        .gauge(status.room_bytes.map_or(-1.0, |bytes| bytes as f64));
    for (cause, shortage) in [
        ("checkpoints", Shortage::Checkpoints),
        ("disk", Shortage::Disk),
        ("memory", Shortage::Memory),
    ] {
        out.metric("quorate_shortage")
            .help("1 if this member cannot take more data for this cause; otherwise 0.")
            .labels(&[("cause", cause)])
            .gauge(u64::from(status.shortage == Some(shortage)));
    }
}
