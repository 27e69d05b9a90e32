//! Decides whether a server holds a size. Every limit applies to each phase on its own.

use super::figures::{Outcome, Phase, PhaseFigures, Point, Traffic};
use crate::benchmarks::claims::Claim;

pub(super) const WRITE_P99_LIMIT_MS: f64 = 100.0;
pub(super) const WATCH_LAG_LIMIT_MS: f64 = 1000.0;
/// A server has recovered once it has met the limits in this many consecutive seconds.
const RECOVERED_SECONDS: usize = 5;

/// Returns whether the limits on failed writes, latency and lag apply. A lost watch always counts.
pub(super) fn is_limited(phase: Phase) -> bool {
    use Phase::{Fill, Overload, Recovery, SlowDisk};
    !matches!(phase, Fill | SlowDisk | Overload | Recovery)
}

/// Returns the first reason why a trial does not hold its size.
pub(super) fn failure(phases: &[PhaseFigures], interruption: Option<&str>) -> Option<String> {
    let violation = phases.iter().find_map(|it| {
        let violation = violation(it.phase, &it.traffic)?;
        Some(format!("{}: {violation}", it.phase.name()))
    });
    violation.or_else(|| interruption.map(str::to_owned))
}

/// Returns a limit that the traffic of a whole phase violates.
pub(super) fn violation(phase: Phase, traffic: &Traffic) -> Option<String> {
    let is_slow = is_limited(phase) && traffic.write_p99_ms >= WRITE_P99_LIMIT_MS;
    let slow = || is_slow.then(|| format!("write p99 is {:.0} ms", traffic.write_p99_ms));
    final_violation(phase, traffic).or_else(slow)
}

/// Returns a violation in part of a phase that the rest of the phase cannot make up for.
pub(super) fn final_violation(phase: Phase, traffic: &Traffic) -> Option<String> {
    if traffic.lost_watches > 0 {
        Some(format!("lost watch: {}", traffic.watch_error))
    } else if !is_limited(phase) {
        None
    } else if traffic.failed_writes > 0 {
        Some(format!("failed write: {}", traffic.write_error))
    } else if traffic.lag_max_ms >= WATCH_LAG_LIMIT_MS {
        Some(format!("watch lag is {:.0} ms", traffic.lag_max_ms))
    } else {
        None
    }
}

/// Returns the seconds from `overload_end` until the server recovered, if it has.
pub(super) fn recovery_seconds(timeline: &[Point], overload_end: f64) -> Option<f64> {
    // A second without any response violates no limit, but is not healthy.
    let is_healthy =
        |it: &Point| it.traffic.writes > 0 && violation(Phase::Steady, &it.traffic).is_none();
    let (mut healthy_since, mut healthy_points) = (overload_end, 0);
    for point in timeline.iter().filter(|it| it.end_seconds > overload_end) {
        if is_healthy(point) {
            healthy_points += 1;
        } else {
            (healthy_since, healthy_points) = (point.end_seconds, 0);
        }
        if healthy_points == RECOVERED_SECONDS {
            return Some(healthy_since - overload_end);
        }
    }
    None
}

/// Returns the claims of `--check`. Unlike the verdict, they do not depend on the machine's speed.
pub(super) fn claims(name: &str, ours: &[&Outcome], etcd: &[&Outcome]) -> [Claim; 2] {
    let phases = ours.iter().flat_map(|it| &it.phases);
    let failed_writes =
        |it: &PhaseFigures| u64::from(is_limited(it.phase)) * it.traffic.failed_writes;
    let losses: u64 = phases
        .map(|it| failed_writes(it) + it.traffic.lost_watches)
        .sum();
    let unfinished = ours.iter().filter(|it| it.interruption.is_some()).count();
    let (our_cpu, etcd_cpu) = (cpu_us_per_write(ours), cpu_us_per_write(etcd));
    [
        Claim {
            text: format!(
                "{name} must finish every chore without a loss: {losses} failed writes and lost \
                 watches, {unfinished} unfinished trials"
            ),
            holds: losses == 0 && unfinished == 0,
        },
        Claim {
            text: format!(
                "{name} must use less CPU time per write than etcd: {our_cpu:.0} and {etcd_cpu:.0} µs"
            ),
            holds: our_cpu < etcd_cpu,
        },
    ]
}

/// Returns the members' CPU time per write in the steady phases, or NaN if there were none.
pub(super) fn cpu_us_per_write(trials: &[&Outcome]) -> f64 {
    let phases = trials.iter().flat_map(|it| &it.phases);
    let steady = phases.filter(|it| it.phase == Phase::Steady);
    let cpu_seconds: f64 = steady.clone().map(|it| it.member_cpu_seconds).sum();
    cpu_seconds * 1e6 / steady.map(|it| it.traffic.writes).sum::<u64>() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Traffic);

    const VIOLATIONS: [(Change, &str); 4] = [
        (|it| it.lost_watches = 1, "lost watch"),
        (|it| it.failed_writes = 1, "failed write"),
        (|it| it.write_p99_ms = 100.0, "write p99"),
        (|it| it.lag_max_ms = 1000.0, "watch lag"),
    ];

    /// Returns a phase that is just within the limits, apart from `change`.
    fn phase(phase: Phase, change: Change) -> PhaseFigures {
        let mut traffic = Traffic {
            writes: 1000,
            write_p99_ms: 99.0,
            write_max_ms: 900.0,
            lag_max_ms: 990.0,
            ..Traffic::default()
        };
        change(&mut traffic);
        PhaseFigures {
            phase,
            traffic,
            member_cpu_seconds: 1.0,
            ..PhaseFigures::default()
        }
    }

    #[test]
    fn any_violation_in_one_phase_fails_the_trial() {
        let steady = || phase(Phase::Steady, |_| ());
        assert_eq!(failure(&[steady()], None), None);
        for (change, text) in VIOLATIONS {
            let phases = [steady(), phase(Phase::List, change), steady()];
            let failure = failure(&phases, None).unwrap();
            assert!(failure.starts_with(&format!("list: {text}")), "{failure}");
        }
    }

    #[test]
    fn unfinished_trial_fails() {
        let phases = [phase(Phase::Replace, |_| ())];
        assert_eq!(failure(&phases, Some("timeout")).unwrap(), "timeout");
    }

    #[test]
    fn only_a_lost_watch_counts_under_overload() {
        let fails =
            VIOLATIONS.map(|(it, _)| failure(&[phase(Phase::Overload, it)], None).is_some());
        assert_eq!(fails, [true, false, false, false]);
    }

    #[test]
    fn high_p99_is_not_final_before_the_phase_ends() {
        let traffic = VIOLATIONS.map(|(it, _)| phase(Phase::Steady, it).traffic);
        let is_final = traffic.map(|it| final_violation(Phase::Steady, &it).is_some());
        assert_eq!(is_final, [true, true, false, true]);
    }

    #[test]
    fn recovery_needs_consecutive_healthy_seconds() {
        let recovery = |seconds: &str| {
            let point = |(end, state): (u32, char)| {
                let change: Change = match state {
                    'x' => |it| it.write_p99_ms = 500.0,
                    '0' => |it| it.writes = 0,
                    _ => |_| (),
                };
                Point {
                    end_seconds: end.into(),
                    traffic: phase(Phase::Recovery, change).traffic,
                }
            };
            let timeline: Vec<_> = (1..).zip(seconds.chars()).map(point).collect();
            recovery_seconds(&timeline, 2.0)
        };
        assert_eq!(recovery("xx....."), Some(0.0));
        assert_eq!(recovery("......"), None);
        assert_eq!(recovery("xxx....0....."), Some(6.0));
    }

    #[test]
    fn check_fails_on_a_loss_or_on_more_cpu_time_than_etcd() {
        let trial = |change| Outcome {
            phases: vec![phase(Phase::Steady, change)],
            ..Outcome::default()
        };
        let etcd = trial(|it| it.writes = 900);
        let holds = |change| claims("quorate", &[&trial(change)], &[&etcd]).map(|it| it.holds);
        assert_eq!(holds(|it| it.write_p99_ms = 500.0), [true, true]);
        assert_eq!(holds(|it| it.failed_writes = 1), [false, true]);
        assert_eq!(holds(|it| it.writes = 800), [true, false]);
    }
}
