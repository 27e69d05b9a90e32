//! Renders the metrics of `--adaptive-availability`.

use quorate_core::decisions::availability::Condition;

use crate::telemetry::metrics::exposition::Exposition;
use crate::vitals::SharedAvailability;

pub(super) fn write_availability(shared: &SharedAvailability, out: &mut Exposition) {
    let latest = shared.get();
    for condition in Condition::ALL {
        out.metric("quorate_member_condition")
            .help("1 for this member's current diagnosis of its disk and network; otherwise 0.")
            .labels(&[("condition", condition.name())])
            .gauge(u64::from(*condition == latest.condition));
    }
    for (action, count) in [
        ("call_diverted", shared.diverted()),
        ("early_election", latest.early_elections),
        ("entry_applied_early", latest.entries_applied_early),
        ("leader_move", latest.leader_moves),
        ("proposal_retried", latest.proposals_retried),
    ] {
        out.metric("quorate_adaptive_actions_total")
            .help("Actions that this member has taken to keep clients served during a fault.")
            .labels(&[("action", action)])
            .counter(count);
    }
}
