//! The numeric settings of a run that the shrinker can reduce or round.

use std::time::Duration;

use crate::case::load::Work;
use crate::case::options::{Options, SAFETY_NS_MIN};
use crate::case::plan::{Action, Trigger};

const MILLISECOND: u64 = 1_000_000;

/// Identifies one numeric setting in [`Options`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Knob {
    Heartbeat,
    ElectionTicks,
    /// The network latency.
    Latency,
    Duration,
    /// The number of clients in a workload group. In the variants from `Clients` to `HoldTime`, the
    /// `usize` is the group's index in `Load::groups`.
    Clients(usize),
    Keys(usize),
    ValueBytes(usize),
    ThinkTime(usize),
    /// The time for which a client holds a lock or remains the winner of an election.
    HoldTime(usize),
    /// The start time of a fault. In this variant and the next two, the field is the fault's index
    /// in `Options::plan`.
    FaultStart(usize),
    FaultDuration(usize),
    /// The fault's numeric parameter: the number of disk operations before a power loss, or the
    /// factor by which a disk or link is slowed down.
    FaultSize(usize),
}

impl Knob {
    /// Returns all settings in `options` that the shrinker can adjust.
    pub(super) fn all(options: &Options) -> Vec<Self> {
        use Knob::*;
        let mut knobs = vec![Duration, ElectionTicks, Heartbeat, Latency];
        for group in 0..options.load.groups.len() {
            knobs.extend([Clients, ThinkTime, Keys, ValueBytes, HoldTime].map(|knob| knob(group)));
        }
        for fault in 0..options.plan.len() {
            knobs.extend([FaultStart(fault), FaultDuration(fault), FaultSize(fault)]);
        }
        knobs
    }

    /// Returns the value of this setting in `options`, or `None` if the setting does not apply. For
    /// example, a fault that is triggered by a condition has no start time.
    pub(super) fn get(self, options: &Options) -> Option<u64> {
        let time = |trigger: &Trigger| match trigger {
            Trigger::At(at_ns) => Some(*at_ns).filter(|it| *it > 0),
            Trigger::When { .. } | Trigger::Event { .. } => None,
        };
        Some(match self {
            Self::Heartbeat => options.tick.as_nanos() as u64,
            Self::ElectionTicks => u64::from(options.election_ticks),
            Self::Latency => options.network.delay_ns,
            Self::Duration => options.safety_ns,
            Self::HoldTime(group) => match &options.load.groups[group].work {
                Work::Lock(session) | Work::Election(session) => session.hold_ns,
                _ => return None,
            },
            Self::Clients(group) => options.load.groups[group].clients,
            Self::Keys(group) => options.load.groups[group].keys,
            Self::ValueBytes(group) => options.load.groups[group].value_bytes_max,
            Self::ThinkTime(group) => options.load.groups[group].think_ns,
            Self::FaultStart(fault) => return time(&options.plan[fault].from),
            Self::FaultDuration(fault) => return time(&options.plan[fault].until),
            Self::FaultSize(fault) => match options.plan[fault].action {
                Action::Fuse(number) | Action::SlowDisk(number) | Action::SlowLinks(number) => {
                    number
                }
                _ => return None,
            },
        })
    }

    /// Sets this setting in `options` to `number`. If the setting affects the election timeout,
    /// also recomputes the request timeout, which is derived from the election timeout.
    pub(super) fn set(self, options: &mut Options, number: u64) {
        match self {
            Self::Heartbeat => options.tick = Duration::from_nanos(number),
            Self::ElectionTicks => options.election_ticks = number as u32,
            Self::Latency => options.network.delay_ns = number,
            Self::Duration => options.safety_ns = number,
            Self::HoldTime(group) => match &mut options.load.groups[group].work {
                Work::Lock(session) | Work::Election(session) => session.hold_ns = number,
                _ => {}
            },
            Self::Clients(group) => options.load.groups[group].clients = number,
            Self::Keys(group) => options.load.groups[group].keys = number,
            Self::ValueBytes(group) => options.load.groups[group].value_bytes_max = number,
            Self::ThinkTime(group) => options.load.groups[group].think_ns = number,
            Self::FaultStart(fault) => options.plan[fault].from = Trigger::At(number),
            Self::FaultDuration(fault) => options.plan[fault].until = Trigger::At(number),
            Self::FaultSize(fault) => match &mut options.plan[fault].action {
                Action::Fuse(size) | Action::SlowDisk(size) | Action::SlowLinks(size) => {
                    *size = number
                }
                _ => {}
            },
        }
        if matches!(self, Self::Heartbeat | Self::ElectionTicks) {
            options.request_timeout = Duration::from_secs(2) + 2 * options.election();
        }
    }

    /// Returns the smallest valid value of this setting.
    pub(super) fn min(self) -> u64 {
        match self {
            Self::Heartbeat => 10 * MILLISECOND,
            Self::ElectionTicks | Self::FaultSize(_) => 2,
            Self::Duration => SAFETY_NS_MIN,
            Self::Clients(_) | Self::Keys(_) => 1,
            Self::ValueBytes(_) => 8,
            Self::ThinkTime(_)
            | Self::HoldTime(_)
            | Self::FaultStart(_)
            | Self::FaultDuration(_)
            | Self::Latency => MILLISECOND,
        }
    }

    /// Returns the values to try in place of `number`, this setting's current value, when
    /// minimizing a failing run. The smallest value comes first.
    pub(super) fn candidates(self, number: u64) -> Vec<u64> {
        let min = self.min();
        let mut candidates = vec![min, number / 8, number / 4, number / 2, number / 4 * 3];
        if matches!(self, Self::ThinkTime(_) | Self::Heartbeat) {
            // For these intervals, a larger value can also make the run smaller, because fewer
            // heartbeats or requests happen in the same time.
            candidates.extend([number * 10, number * 4, number * 2]);
        }
        if number <= 20 {
            candidates.push(number.saturating_sub(1)); // For a small count, one less is a significant step.
        }
        let candidates = candidates.into_iter().map(|it| match it {
            // Round each candidate to two significant digits, so that the generated scenario file
            // is readable. Do not round a candidate that equals the current value, because it is
            // discarded below.
            it if it == number => it,
            it => round(it, 2),
        });
        // Also try the current value rounded to 1, 2, 3 and 4 significant digits, in case the
        // failure occurs only near that value.
        let rounded = (1..=4).map(|digits| round(number, digits));
        let mut seen = Vec::new();
        for it in candidates.chain(rounded) {
            if it >= min && it != number && !seen.contains(&it) {
                seen.push(it);
            }
        }
        seen
    }

    /// Rounds `number` to two significant digits, but not below this setting's minimum.
    pub(super) fn round(self, number: u64) -> u64 {
        round(number, 2).max(self.min())
    }
}

/// Rounds `number` to `digits` significant digits.
fn round(number: u64, digits: u32) -> u64 {
    let length = number.checked_ilog10().map_or(1, |log| log + 1);
    let unit = 10_u64.pow(length.saturating_sub(digits));
    (number + unit / 2) / unit * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_keeps_significant_digits() {
        assert_eq!(round(1_234_567, 1), 1_000_000);
        assert_eq!(round(1_260_000, 2), 1_300_000);
        assert_eq!(round(7, 1), 7);
        assert_eq!(round(0, 1), 0);
    }

    #[test]
    fn candidates_differ_from_the_value_and_respect_the_minimum() {
        for number in [1, 2, 3, 17, 1_234_567, 2_000_000_000] {
            for knob in [Knob::Clients(0), Knob::ThinkTime(0), Knob::Duration] {
                let candidates = knob.candidates(number);
                assert!(!candidates.contains(&number));
                assert!(candidates.iter().all(|it| *it >= knob.min()));
            }
        }
    }
}
