//! Derives the length of a measured run from its faults, so that the run cuts none of them short.

use super::Options;
use crate::case::deployment::TrafficWork;
use crate::case::plan::{Action, FOREVER_NS, Fault, Trigger};
use crate::go_client::lease::renewal_period;

const SECOND: u64 = 1_000_000_000;

/// A run measures its clients for this long after a fault has ended.
pub(crate) const RECOVERY_NS: u64 = 10 * SECOND;
/// A run measures its clients for at least this long under a fault that has no end.
const LASTING_NS: u64 = 20 * SECOND;
/// A fault of this length has no end, unless the run is long enough anyway. Simulating all of it
/// would take minutes for each seed.
pub(crate) const ENDLESS_NS: u64 = 3600 * SECOND;

impl Options {
    /// Returns whether the run exists for its figures: it has traffic, bounds or the production base.
    pub fn is_measured(&self) -> bool {
        self.overtime_ns > 0
    }

    /// Lengthens a measured run until it covers each fault whose start is known. A second call
    /// changes nothing.
    pub(crate) fn fit_to_faults(&mut self) {
        if !self.is_measured() {
            return;
        }
        for fault in &mut self.plan {
            let is_long = |length_ns: u64| length_ns >= ENDLESS_NS.max(self.safety_ns);
            if matches!(fault.until, Trigger::At(length_ns) if is_long(length_ns))
                && fault.action != Action::RollingRestart
            {
                fault.until = Trigger::At(FOREVER_NS);
            }
        }
        self.wait_for_leases();
        for fault in self.plan.iter().filter(|it| !it.action.is_setting()) {
            let from_ns = fault.from.latest_ns();
            if from_ns < FOREVER_NS {
                self.safety_ns = self.safety_ns.max(from_ns + fault.observed_ns());
            }
        }
    }

    /// Delays all timed faults equally, until every lease has been requested. Otherwise, a fault
    /// would find only leases that have just been renewed.
    fn wait_for_leases(&mut self) {
        let periods = self.deployment.traffic.iter().map(|it| match it.work {
            TrafficWork::Leases(leases) => Some(renewal_period(leases.ttl)),
            TrafficWork::Requests(_) => None,
        });
        let Some(period) = periods.max().flatten() else {
            return;
        };
        let ready_ns = (2 * self.election() + period).as_nanos() as u64;
        let faults = self.plan.iter_mut().filter(|it| !it.action.is_setting());
        let starts = faults.map(|it| match &mut it.from {
            Trigger::At(at_ns) => at_ns,
            Trigger::When { at_most_ns, .. } | Trigger::Event { at_most_ns, .. } => at_most_ns,
        });
        let starts = Vec::from_iter(starts.filter(|it| **it < FOREVER_NS));
        let first_ns = starts.iter().map(|it| **it).min().unwrap_or(ready_ns);
        let delay_ns = ready_ns.saturating_sub(first_ns).next_multiple_of(SECOND);
        starts.into_iter().for_each(|it| *it += delay_ns);
    }
}

impl Fault {
    /// Returns how long a measured run must continue after this fault has started.
    pub fn observed_ns(&self) -> u64 {
        match self.until.latest_ns() {
            _ if self.action.is_momentary() => RECOVERY_NS,
            FOREVER_NS => LASTING_NS,
            length_ns => length_ns + RECOVERY_NS,
        }
    }
}
