//! Limits the production base to the faults whose figures have been compared with real processes
//! and etcd's Go client. `quorate-sim-real calibrate` makes that comparison.

use super::source::Parsed;
use super::table::{Table, Value};

/// The kinds of fault that the production base accepts.
pub const KINDS: &[&str] = &[
    "crash",
    "stop",
    "power-loss",
    "power-loss-all",
    "rolling-restart",
    "pause",
    "slow-disk",
    "stalled-disk",
    "partition",
    "flap",
    "cut-link",
    "slow-links",
    "lossy-links",
    "reset",
    "transfer",
];

/// The settings that add background faults, which no comparison covers. `loss` has one.
const REFUSED_SETTINGS: &[&str] = &[
    "quota",
    "stalls",
    "repeat",
    "overtake",
    "bytes_per_second",
    "queue",
    "hold",
    "deviation",
    "forget",
];

const REMEDY: &str = "has not been compared with real processes, so the production base refuses \
    it. To test it without calibrated figures, set `base = \"steady\"`";

/// Fails unless the fault kind `name`, which `value` holds, is calibrated.
pub(super) fn check_kind(value: Value<'_>, name: &str) -> Parsed<()> {
    match KINDS.contains(&name) {
        true => Ok(()),
        false => Err(value.error(format!("the fault \"{name}\" {REMEDY}"))),
    }
}

/// Fails if `table` has a setting that is not calibrated.
pub(super) fn check_settings(table: &Table<'_>) -> Parsed<()> {
    for key in REFUSED_SETTINGS {
        if let Some(value) = table.peek(key) {
            return Err(value.error(format!("`{key}` {REMEDY}")));
        }
    }
    Ok(())
}
