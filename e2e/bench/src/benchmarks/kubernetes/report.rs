//! Formats the results of the `kubernetes` benchmark as medians and ranges, and compares them with
//! targets and bounds.

use quorate_etcd_cli::table::Table;

use crate::benchmarks::claims::Claim;
use crate::benchmarks::output::ReportRow;

/// A quantity that a workload measures, and Quorate's target for it.
#[derive(Clone, Copy)]
pub(super) struct Metric {
    label: &'static str,
    unit: &'static str,
    target: Target,
    bound: Option<Bound>,
}

impl Metric {
    pub(super) const fn new(label: &'static str, unit: &'static str, target: Target) -> Self {
        Self {
            label,
            unit,
            target,
            bound: None,
        }
    }

    pub(super) const fn with_bound(mut self, bound: Bound) -> Self {
        self.bound = Some(bound);
        self
    }
}

/// A result that `--check` requires on any machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bound {
    /// Zero in every round.
    Zero,
    /// A lower median than etcd's.
    BelowEtcd,
}

/// A performance goal. Missing it never fails the run, because disk performance varies from minute
/// to minute.
#[derive(Clone, Copy)]
pub(super) enum Target {
    /// The metric is informational and has no target.
    None,
    AtMost(f64),
    /// At most this multiple of etcd's result.
    AtMostOfEtcd(f64),
    /// At least this multiple of etcd's result.
    AtLeastOfEtcd(f64),
}

impl Target {
    fn describe(self) -> String {
        match self {
            Self::None => String::new(),
            Self::AtMost(most) => format!("≤ {most}"),
            Self::AtMostOfEtcd(part) => format!("≤ {part} of etcd's"),
            Self::AtLeastOfEtcd(times) => format!("≥ {times} times etcd's"),
        }
    }

    fn is_met(self, ours: f64, etcd: f64) -> Option<bool> {
        match self {
            Self::None => None,
            Self::AtMost(most) => Some(ours <= most),
            Self::AtMostOfEtcd(part) => Some(ours <= etcd * part),
            Self::AtLeastOfEtcd(times) => Some(ours >= etcd * times),
        }
    }
}

/// The median, minimum and maximum of one measurement on one server, across all benchmark rounds.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub(crate) struct Spread {
    median: f64,
    least: f64,
    most: f64,
}

impl Spread {
    pub(crate) fn of(mut rounds: Vec<f64>) -> Self {
        rounds.sort_by(f64::total_cmp);
        Self {
            median: rounds[rounds.len() / 2],
            least: rounds[0],
            most: rounds[rounds.len() - 1],
        }
    }

    pub(crate) fn text(self) -> String {
        let [median, least, most] = [self.median, self.least, self.most].map(format_number);
        match least == most {
            true => median,
            false => format!("{median} ({least} to {most})"),
        }
    }
}

/// Formats a value with about three significant digits.
pub(super) fn format_number(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// The results of both servers for one metric. `bench` is the workload's name, and `what` is the
/// metric's label.
#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Row {
    bench: &'static str,
    what: &'static str,
    unit: &'static str,
    quorate: Spread,
    etcd: Spread,
    target: String,
    is_reached: Option<bool>,
    #[serde(skip)]
    bound: Option<Bound>,
}

impl Row {
    pub(super) fn new(bench: &'static str, metric: Metric, rounds: [Vec<f64>; 2]) -> Self {
        let [quorate, etcd] = rounds.map(Spread::of);
        Self {
            bench,
            what: metric.label,
            unit: metric.unit,
            quorate,
            etcd,
            target: metric.target.describe(),
            is_reached: metric.target.is_met(quorate.median, etcd.median),
            bound: metric.bound,
        }
    }

    /// Checks the metric's bound, if it has one.
    pub(super) fn claim(&self) -> Option<Claim> {
        let (required, holds) = match self.bound? {
            Bound::Zero => ("0", self.quorate.most == 0.0),
            Bound::BelowEtcd => ("below etcd's", self.quorate.median < self.etcd.median),
        };
        let text = format!(
            "{}: {} must be {required}: Quorate {}, etcd {} {}",
            self.bench,
            self.what,
            self.quorate.text(),
            self.etcd.text(),
            self.unit
        );
        Some(Claim { text, holds })
    }
}

impl ReportRow for Row {
    fn markdown(rows: &[Self]) -> String {
        Table::new(rows)
            .left("workload", |row| row.bench)
            .left("measurement", |row| format!("{}, {}", row.what, row.unit))
            .right("Quorate", |row| row.quorate.text())
            .right("etcd", |row| row.etcd.text())
            .left("target", |row| &row.target)
            .left("met", |row| match row.is_reached {
                None => "",
                Some(true) => "yes",
                Some(false) => "**no**",
            })
            .markdown()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(bound: Bound, quorate: [f64; 3], etcd: [f64; 3]) -> bool {
        let metric = Metric::new("cost", "units", Target::None).with_bound(bound);
        let row = Row::new("heartbeats", metric, [quorate.into(), etcd.into()]);
        row.claim().unwrap().holds
    }

    #[test]
    fn zero_bound_fails_on_a_single_round() {
        assert!(holds(Bound::Zero, [0.0; 3], [5.0; 3]));
        assert!(!holds(Bound::Zero, [0.0, 1.0, 0.0], [5.0; 3]));
    }

    #[test]
    fn etcd_bound_fails_unless_the_median_is_lower() {
        assert!(holds(Bound::BelowEtcd, [0.5, 0.6, 3.0], [1.0; 3]));
        assert!(!holds(Bound::BelowEtcd, [0.5, 1.0, 3.0], [1.0; 3]));
    }

    #[test]
    fn missed_target_is_not_a_claim() {
        let metric = Metric::new("latency", "ms", Target::AtMost(1.0));
        let row = Row::new("heartbeats", metric, [vec![2.0], vec![1.0]]);
        assert!(row.claim().is_none());
    }

    #[test]
    fn row_checks_median_against_target_and_shows_range() {
        let row = |target| {
            let metric = Metric::new("p99 of writes", "ms", target);
            Row::new("heartbeats", metric, [vec![9.0, 1.0, 2.0], vec![10.0; 3]])
        };
        assert_eq!(row(Target::AtMost(2.0)).is_reached, Some(true));
        assert_eq!(row(Target::AtMost(1.9)).is_reached, Some(false));
        assert_eq!(row(Target::AtMostOfEtcd(0.2)).is_reached, Some(true));
        assert_eq!(row(Target::AtMostOfEtcd(0.1)).is_reached, Some(false));
        assert_eq!(row(Target::AtLeastOfEtcd(0.2)).is_reached, Some(true));
        assert_eq!(row(Target::AtLeastOfEtcd(2.0)).is_reached, Some(false));
        assert_eq!(row(Target::None).is_reached, None);
        let text = Row::markdown(&[row(Target::AtMostOfEtcd(0.1))]);
        let line = "| heartbeats | p99 of writes, ms | 2.00 (1.00 to 9.00) | 10.0 | ≤ 0.1 of etcd's | **no** |";
        assert_eq!(text.lines().last(), Some(line));
    }
}
