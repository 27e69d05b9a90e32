//! Display text for miscellaneous member events, such as restarts and checkpoints.
//!
//! Each such event is identified by a `kind` string. These strings must not change, because they
//! are inputs to the hash that shows whether two runs are identical. This module therefore maps
//! each string to a separate text for users.

use quorate_core::types::MemberId;

use crate::runtime::action::{fault_label, is_fault};
use crate::runtime::initial_members::name;

/// Returns two strings to display for an event: its description and its details. The details can be
/// empty. If `kind` is not recognized, the description is `kind` itself.
pub(crate) fn note(kind: &'static str, detail: u64) -> (&'static str, String) {
    let plain = |text| (text, String::new());
    // This closure pairs `text` with the formatted number `detail`, such as a log index. A `detail`
    // of 0 means that the number is unknown, so it is omitted.
    let with = |text, unit: &str| match detail {
        0 => plain(text),
        _ => (text, format!("{unit} {detail}").trim_start().to_owned()),
    };
    let member = |text| (text, name(MemberId(detail)));
    match kind {
        "is founded" => plain("starts with an empty disk"),
        "restarts" => with("restarts", "last log index"),
        "wants a write" => ("queues a WAL write", format!("write {}", detail >> 32)),
        "has written" => with("completes WAL writes", "up to write"),
        "makes a segment" if detail == 0 => plain("fails to preallocate a WAL segment"),
        "makes a segment" => plain("preallocates a WAL segment"),
        "purges segments" => with("purges WAL segments", "count"),
        "writes a checkpoint" | "installs a snapshot" => with(kind, "index"),
        "is sent a snapshot" => with("receives a snapshot", "index"),
        "backup" => with("serves a backup", "index"),
        "is watched" => with("opens a watch", "from revision"),
        "stops: its disk has failed" => plain("exits after a disk error"),
        "refuses its disk" => plain("refuses to start from a damaged disk"),
        "does not start: it holds other data" => plain("fails the initial corruption check"),
        "gives its place to" => ("is replaced", format!("by {}", name(MemberId(detail)))),
        "learner promoted by its leader" => member("promotes a learner"),
        "lost member removed by its leader" => member("removes a lost member"),
        "slow disk left by its leader" => member("transfers leadership because its disk is slow"),
        "loses a peer" => member("is notified that a peer has exited"),
        "yields leadership" => plain("transfers leadership to a healthier member"),
        "stays outside of the core" => {
            let state = match detail {
                0 => "down",
                1 => "isolated",
                2 => "cannot receive",
                3 => "cannot send",
                _ => "slow network",
            };
            ("stays faulty while a quorum heals", state.to_owned())
        }
        "load and faults end" => plain("workload and faults stop"),
        "everything heals" => plain("all faults heal"),
        "is rid of" => ("fault ends", format!("fault {detail}")),
        _ if is_fault(kind) => {
            let label = fault_label(kind);
            ("fault starts", format!("fault {detail}: {label}"))
        }
        _ => with(kind, ""),
    }
}
