//! Shrinking passes that reach the same failure in fewer events by shortening waits, without
//! removing faults or workloads.

use std::time::Duration;

use super::Failing;
use super::knobs::Knob;
use super::passes::{SAFETY_NS_MIN, candidate};
use crate::case::load::Work;
use crate::case::options::{Case, Options};
use crate::case::plan::Trigger;

/// The maximum value size, in bytes, that the shrinker gives a workload to make it fill the WAL
/// faster. A few such values fill a small WAL segment.
const VALUE_BYTES_MAX: u64 = 4000;
/// The minimum size of a WAL segment, in bytes.
const SEGMENT_BYTES_MIN: u64 = 4096;

/// Option changes that make a run reach a WAL rollover or a checkpoint in fewer events. They select
/// small segments, large values and a low checkpoint threshold.
const FILL_FASTER: &[fn(&mut Options)] = &[
    |options| {
        options.storage.segment_bytes = SEGMENT_BYTES_MIN;
        options.storage.log_bytes_in_memory_max = 0;
    },
    |options| {
        for group in &mut options.load.groups {
            if matches!(group.work, Work::Put | Work::Mixed { .. } | Work::Txn) {
                group.value_bytes_max = VALUE_BYTES_MAX;
            }
        }
    },
    |options| options.storage.checkpoint_bytes_min = 1000,
];

/// Proposes variants of the failing run that need fewer operations to rotate a WAL segment or to
/// start a checkpoint.
pub(super) fn fill_storage_sooner(failing: &Failing) -> Vec<Case> {
    let subsets = (1_usize..1 << FILL_FASTER.len()).rev();
    let cases = subsets.filter_map(|subset| {
        candidate(failing, |options| {
            for (index, set) in FILL_FASTER.iter().enumerate() {
                if subset >> index & 1 == 1 {
                    set(options);
                }
            }
        })
    });
    cases.collect()
}

/// Proposes faster variants of the failing run. Each variant divides the run's duration, every
/// fault's start time and every fault's duration by the same factor. Some variants also shorten the
/// time that clients wait between requests.
///
/// The times are scaled together because a fault often depends on preceding events. It can only
/// happen sooner if those events do too.
pub(super) fn scale_times_down(failing: &Failing) -> Vec<Case> {
    let mut sooner = Vec::new();
    for (numerator, denominator) in [(1, 8), (1, 4), (1, 2), (3, 4)] {
        for with_clients in [false, true] {
            let is_time = |knob: &&Knob| match knob {
                Knob::Duration | Knob::FaultStart(_) | Knob::FaultDuration(_) => true,
                Knob::ThinkTime(_) => with_clients,
                _ => false,
            };
            sooner.extend(candidate(failing, |options| {
                for knob in Knob::all(options).iter().filter(is_time) {
                    if let Some(number) = knob.get(options) {
                        knob.set(options, (number * numerator / denominator).max(knob.min()));
                    }
                }
            }));
        }
    }
    sooner
}

/// Returns candidate test cases in which all faults start earlier by the same amount, so that less
/// time passes before the first fault.
pub(super) fn shift_faults_earlier(failing: &Failing) -> Vec<Case> {
    let plan = &failing.case.options.plan;
    let starts = plan.iter().filter_map(|fault| match fault.from {
        Trigger::At(at_ns) => Some(at_ns),
        Trigger::When { .. } | Trigger::Event { .. } => None,
    });
    let Some(first_ns) = starts.min() else {
        return Vec::new();
    };
    let earlier = [(9, 10), (3, 4), (1, 2), (1, 4)];
    let earlier = earlier.into_iter().filter_map(|(numerator, denominator)| {
        let by_ns = first_ns * numerator / denominator;
        candidate(failing, |options| {
            options.safety_ns = (options.safety_ns - by_ns).max(SAFETY_NS_MIN);
            for fault in &mut options.plan {
                if let Trigger::At(at_ns) = &mut fault.from {
                    *at_ns = (*at_ns - by_ns).max(1);
                }
            }
        })
    });
    earlier.collect()
}

/// Proposes test cases in which the workload continues past the time of the failure. Proposes
/// nothing unless the failure occurred after the workload ended.
///
/// A longer workload can reduce the number of events, because the failure may then occur before the
/// run's final checks. Those checks query every member, which adds many events.
pub(super) fn extend_workload(failing: &Failing) -> Vec<Case> {
    let end_ns = failing.simulated_ns;
    if end_ns < failing.case.options.safety_ns {
        return Vec::new();
    }
    let later = [5, 8, 16, 40].into_iter().filter_map(|quarters| {
        candidate(failing, |options| {
            options.safety_ns = Knob::Duration.round(end_ns * quarters / 4);
        })
    });
    later.collect()
}

/// Returns simpler variants of the failing run for the shrinker to try. There are two kinds:
///
/// - One client replaces all clients of a workload group, and sends requests at the same total
///   rate.
/// - The heartbeat interval is longer, so fewer heartbeats are sent. The election timeout stays
///   about the same.
pub(super) fn merge_clients_and_ticks(failing: &Failing) -> Vec<Case> {
    let mut fewer = Vec::new();
    for (index, group) in failing.case.options.load.groups.iter().enumerate() {
        if group.clients > 1 {
            fewer.extend(candidate(failing, |options| {
                let group = &mut options.load.groups[index];
                group.think_ns = Knob::ThinkTime(index).round(group.think_ns / group.clients);
                group.clients = 1;
            }));
        }
    }
    let ticks = failing.case.options.election_ticks;
    for fewer_ticks in [2, 3, 5].into_iter().filter(|fewer| *fewer < ticks) {
        fewer.extend(candidate(failing, |options| {
            let tick_ns = options.tick.as_nanos() as u64 * u64::from(ticks / fewer_ticks);
            options.tick = Duration::from_nanos(Knob::Heartbeat.round(tick_ns));
            Knob::ElectionTicks.set(options, u64::from(fewer_ticks));
        }));
    }
    fewer
}
