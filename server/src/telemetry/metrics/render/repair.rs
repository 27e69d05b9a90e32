//! Renders the metrics of scrubbing, local repair and rejoins.

use std::sync::atomic::Ordering::Relaxed;

use crate::telemetry::metrics::exposition::Exposition;
use crate::vitals::Repair;

pub(super) fn write_repair(repair: &Repair, out: &mut Exposition) {
    out.metric("quorate_scrub_bytes_total")
        .help("Bytes of the checkpoint and WAL that the scrubber has verified.")
        .counter(repair.scrubbed_bytes.load(Relaxed));
    out.metric("quorate_scrub_passes_total")
        .help("Completed passes of the scrubber over all files.")
        .counter(repair.scrub_passes.load(Relaxed));
    out.metric("quorate_repair_damaged_files")
        .help("Damaged files that this member has yet to replace from memory.")
        .gauge(repair.damaged_files.load(Relaxed));
    out.metric("quorate_repair_damaged_value")
        .help("1 if a value is damaged and this member has no other copy of it; otherwise 0.")
        .gauge(u64::from(repair.has_damaged_value.load(Relaxed)));
    out.metric("quorate_data_directory_changed")
        .help("1 while this member stores no writes because its files were deleted or replaced.")
        .gauge(repair.is_data_replaced.load(Relaxed));
    out.metric("quorate_repair_files_total")
        .help("Damaged files that this member has replaced from memory.")
        .counter(repair.repaired_files.load(Relaxed));
    out.metric("quorate_rejoin_replacements_total")
        .help("Members that this member has replaced as leader, because they had lost their data.")
        .counter(repair.replacements.load(Relaxed));
    let waiting = repair.waiting_peers();
    out.metric("quorate_rejoin_waiting_peers")
        .help("Peers without usable data that are waiting for this leader to admit them.")
        .gauge(waiting.len() as u64);
    for (name, peer) in &waiting {
        let state = if peer.is_refused() {
            "refused"
        } else {
            "waiting"
        };
        out.metric("quorate_rejoin_peer_info")
            .help("A peer that is waiting for this leader to admit it, and the reason.")
            .labels(&[("cause", peer.cause), ("name", name), ("state", state)])
            .gauge(1_u64);
    }
}
