//! Limits the production base to the faults whose figures have been compared with real processes
//! and etcd's Go client. `quorate-sim-real calibrate` makes that comparison.

use super::source::Parsed;
use super::table::{Table, Value};
use crate::case::deployment::{Latency, TrafficWork};
use crate::case::options::Options;
use crate::case::plan::Action;
use crate::runtime::tcp;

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

/// The size of a request in a Raft message, without its value.
const REQUEST_BYTES: u64 = 100;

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

/// Fails if the `traffic` needs over half of what TCP can carry under the packet loss of a run. Real
/// requests would then queue up, which the simulator does not model.
pub(super) fn check_throughput(traffic: Value<'_>, options: &Options) -> Parsed<()> {
    let losses = options.plan.iter().map(|it| match it.action {
        Action::LossyLinks(ppm) => ppm,
        _ => 0,
    });
    let (loss_ppm, deployment) = (
        losses.fold(options.network.loss_ppm, u32::max),
        &options.deployment,
    );
    if loss_ppm == 0 || !deployment.is_production {
        return Ok(());
    }
    let links = deployment
        .topology
        .iter()
        .flat_map(|it| it.links.iter().flatten());
    let round_trip_ns = links
        .map(|it| it.rtt_ns)
        .fold(Latency::LOCAL.rtt_ns, u64::max);
    let needs = deployment.traffic.iter().map(|it| match it.work {
        TrafficWork::Requests(it) => it.rate * (REQUEST_BYTES + it.value_bytes.unwrap_or(0)),
        TrafficWork::Leases(_) => 0,
    });
    let (needed, limit) = (
        needs.sum::<u64>(),
        tcp::throughput_max(round_trip_ns, loss_ppm),
    );
    if 2 * needed > limit {
        return Err(traffic.error(format!(
            "the traffic sends {needed} bytes per second, and with this packet loss TCP carries at \
             most about {limit}. Expect real requests to queue up and fail. The simulator predicts \
             figures only up to half of that limit: lower `rate`, `value_bytes` or the loss"
        )));
    }
    Ok(())
}
