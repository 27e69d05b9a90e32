//! Turns measurements into rows, flags the suspicious rows, and formats them as Markdown.

use serde::Serialize;

use quorate_etcd_cli::table::Table;

use super::SIZE_FACTOR;
use super::cases::{Case, Growth};
use super::meter::{Failure, Measurement};
use crate::benchmarks::output::ReportRow;
use crate::stats::median;

/// The error of any CPU time, which includes the server's timers and idle work.
const CPU_NOISE_MS: f64 = 2.0;
/// The relative error of the probe's estimated CPU time. A put costs a busy server less than the
/// idle server on which the estimate was made.
const PROBE_CPU_ERROR: f64 = 0.25;
/// The smallest significant difference between two put latencies: one interval of the probe.
const WAIT_NOISE_MS: f64 = super::probe::INTERVAL.as_millis() as f64;
/// The factor by which growth may exceed the required growth. It allows for logarithmic factors
/// and cache misses.
const GROWTH_TOLERANCE: f64 = 2.5;

/// The measurements of one case on both servers.
#[derive(Clone, Serialize)]
pub(super) struct Pair {
    pub(super) ours: Measurement,
    pub(super) etcd: Measurement,
}

/// The result of one case at one size.
#[derive(Clone, Serialize)]
pub(super) struct Row {
    dimension: &'static str,
    case: &'static str,
    size: usize,
    /// The medians of all rounds.
    #[serde(flatten)]
    median: Pair,
    /// Quorate's CPU time divided by etcd's, for each round that has a ratio, in ascending order.
    cpu_ratios: Vec<f64>,
    /// Quorate's CPU time at size 10 N divided by its CPU time at size N. Only set at size 10 N.
    growth: Option<f64>,
    required_growth: Growth,
    wait_noise_ms: f64,
    flags: Vec<Flag>,
}

/// A reason to look at a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Flag {
    Cpu,
    Growth,
    Wait,
    Timeout,
    Error,
    EtcdTimeout,
    EtcdError,
}

impl Flag {
    fn label(self) -> &'static str {
        match self {
            Self::Cpu => "CPU",
            Self::Growth => "growth",
            Self::Wait => "wait",
            Self::Timeout => "timeout",
            Self::Error => "error",
            Self::EtcdTimeout => "etcd timeout",
            Self::EtcdError => "etcd error",
        }
    }
}

/// Builds the rows of a case for sizes N and 10 N. `rounds` holds the samples of each size.
pub(super) fn rows(
    dimension: &'static str,
    case: &Case,
    sizes: [usize; 2],
    rounds: &[Vec<Pair>; 2],
) -> [Row; 2] {
    let [small, mut large] = [0, 1].map(|at| Row::new(dimension, case, sizes[at], &rounds[at]));
    let (before, after) = (&small.median.ours, &large.median.ours);
    if before.failure.is_none() && after.failure.is_none() {
        let growth = significant_cpu_ms(after) / significant_cpu_ms(before);
        let allowed = GROWTH_TOLERANCE * case.growth.factor() * significant_cpu_ms(before);
        if after.cpu_ms > allowed + cpu_noise_ms(after) {
            large.flags.push(Flag::Growth);
        }
        large.growth = Some(growth);
    }
    [small, large]
}

impl Row {
    fn new(dimension: &'static str, case: &Case, size: usize, rounds: &[Pair]) -> Self {
        let median = Pair {
            ours: medians(rounds.iter().map(|round| &round.ours).collect()),
            etcd: medians(rounds.iter().map(|round| &round.etcd).collect()),
        };
        let mut cpu_ratios: Vec<_> = rounds.iter().filter_map(Pair::cpu_ratio).collect();
        cpu_ratios.sort_by(f64::total_cmp);
        Self {
            dimension,
            case: case.name,
            size,
            cpu_ratios,
            growth: None,
            required_growth: case.growth,
            wait_noise_ms: median.wait_noise_ms(),
            flags: median.flags(),
            median,
        }
    }

    /// Whether a request failed or returned a wrong result on either server.
    pub(super) fn has_error(&self) -> bool {
        self.flags.contains(&Flag::Error) || self.flags.contains(&Flag::EtcdError)
    }

    fn ratio_text(&self) -> String {
        match self.cpu_ratios[..] {
            [] => "-".into(),
            [ratio] => format!("{ratio:.2}"),
            [lowest, .., highest] => {
                let middle = median(self.cpu_ratios.iter().copied());
                format!("{middle:.2} ({lowest:.2}-{highest:.2})")
            }
        }
    }

    fn flags_text(&self) -> String {
        let labels: Vec<_> = self.flags.iter().map(|flag| flag.label()).collect();
        labels.join(", ")
    }
}

impl Pair {
    fn is_complete(&self) -> bool {
        self.ours.failure.is_none() && self.etcd.failure.is_none()
    }

    /// Returns `None` if a server failed, or if etcd's CPU time is too small to divide by.
    fn cpu_ratio(&self) -> Option<f64> {
        let is_valid = self.is_complete() && self.etcd.cpu_ms >= cpu_noise_ms(&self.etcd);
        is_valid.then(|| self.ours.cpu_ms / self.etcd.cpu_ms)
    }

    fn wait_noise_ms(&self) -> f64 {
        WAIT_NOISE_MS.max(self.ours.idle_wait_ms.max(self.etcd.idle_wait_ms))
    }

    fn flags(&self) -> Vec<Flag> {
        let Self { ours, etcd } = self;
        let mut flags = Vec::new();
        // The figures of a failed case are lower bounds. They can show that Quorate is worse than
        // etcd, but only if etcd completed the case.
        if etcd.failure.is_none() {
            if ours.cpu_ms > etcd.cpu_ms + cpu_noise_ms(ours).max(cpu_noise_ms(etcd)) {
                flags.push(Flag::Cpu);
            }
            let waits = ours.wait_ms.zip(etcd.wait_ms);
            if waits.is_some_and(|(ours, etcd)| ours > etcd + self.wait_noise_ms()) {
                flags.push(Flag::Wait);
            }
        }
        flags.extend(ours.failure.as_ref().map(|failure| match failure {
            Failure::Timeout => Flag::Timeout,
            Failure::Error(_) => Flag::Error,
        }));
        flags.extend(etcd.failure.as_ref().map(|failure| match failure {
            Failure::Timeout => Flag::EtcdTimeout,
            Failure::Error(_) => Flag::EtcdError,
        }));
        flags
    }
}

fn cpu_noise_ms(measurement: &Measurement) -> f64 {
    CPU_NOISE_MS + PROBE_CPU_ERROR * measurement.probe_cpu_ms
}

/// Returns the CPU time, or its noise if that is larger. The result is safe to divide by.
fn significant_cpu_ms(measurement: &Measurement) -> f64 {
    measurement.cpu_ms.max(cpu_noise_ms(measurement))
}

/// Returns the median of each figure. A failure in any round is kept, and errors take precedence
/// over timeouts.
fn medians(rounds: Vec<&Measurement>) -> Measurement {
    let of = |figure: fn(&Measurement) -> f64| median(rounds.iter().copied().map(figure));
    let waits: Vec<_> = rounds.iter().filter_map(|it| it.wait_ms).collect();
    let failures = rounds.iter().filter_map(|it| it.failure.clone());
    Measurement {
        cpu_ms: of(|it| it.cpu_ms),
        probe_cpu_ms: of(|it| it.probe_cpu_ms),
        peak_bytes: of(|it| it.peak_bytes as f64) as u64,
        wait_ms: (!waits.is_empty()).then(|| median(waits)),
        idle_wait_ms: of(|it| it.idle_wait_ms),
        failed_puts: of(|it| it.failed_puts.into()) as u32,
        elapsed_ms: of(|it| it.elapsed_ms),
        failure: failures.min_by_key(|failure| *failure == Failure::Timeout),
    }
}

impl ReportRow for Row {
    /// Formats all rows, a legend, and the flagged rows again.
    fn markdown(rows: &[Self]) -> String {
        let mut flagged = rows.to_vec();
        flagged.retain(|row| !row.flags.is_empty());
        let mut text = format!(
            "{}\n{}\n{} of {} rows are flagged.\n",
            table(rows).markdown(),
            legend(),
            flagged.len(),
            rows.len(),
        );
        if !flagged.is_empty() {
            text += &format!("\n{}", table(&flagged).markdown());
        }
        text
    }
}

fn table(rows: &[Row]) -> Table<'_, Row> {
    let optional = |value: Option<f64>| value.map_or("-".into(), |it| format!("{it:.1}"));
    let cpu = |it: &Measurement| match it.failure {
        None => format!("{:.1}", it.cpu_ms),
        Some(Failure::Timeout) => format!("> {:.0}", it.cpu_ms),
        Some(Failure::Error(_)) => "-".into(),
    };
    let megabytes = |it: &Measurement| format!("{:.0}", it.peak_bytes as f64 / 1e6);
    Table::new(rows)
        .left("Dimension", |row| row.dimension)
        .left("Case", |row| row.case)
        .right("Size", |row| row.size)
        .right("CPU ms", |row| cpu(&row.median.ours))
        .right("etcd", |row| cpu(&row.median.etcd))
        .right("Ratio", Row::ratio_text)
        .right("Growth", |row| optional(row.growth))
        .right("Required", |row| row.required_growth.factor())
        .right("Peak MB", |row| megabytes(&row.median.ours))
        .right("etcd", |row| megabytes(&row.median.etcd))
        .right("Put wait ms", |row| optional(row.median.ours.wait_ms))
        .right("etcd", |row| optional(row.median.etcd.wait_ms))
        .right("Wait noise", |row| format!("{:.1}", row.wait_noise_ms))
        .left("Flags", Row::flags_text)
}

fn legend() -> String {
    format!(
        "Each `etcd` column belongs to the Quorate column on its left. Growth is Quorate's CPU \
         time at size {SIZE_FACTOR} N divided by its CPU time at size N. The ratio is omitted \
         if etcd's CPU time is within the noise.\n\n\
         - `CPU`: Quorate used more CPU time than etcd, by more than the noise: {CPU_NOISE_MS} ms \
         plus {PROBE_CPU_ERROR} of the CPU time that was subtracted for the concurrent puts.\n\
         - `growth`: growth exceeds {GROWTH_TOLERANCE} times the required growth, by more than the \
         same noise.\n\
         - `wait`: the slowest concurrent put took longer than on etcd, by more than the wait \
         noise: {WAIT_NOISE_MS} ms, or the slowest put on either idle server if that is longer.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONSTANT: Case = Case::constant("get", |_| Ok(()));
    const LINEAR: Case = Case::linear("list", |_| Ok(()));

    fn pair(ours_cpu_ms: f64, etcd_cpu_ms: f64) -> Pair {
        let [ours, etcd] = [ours_cpu_ms, etcd_cpu_ms].map(|cpu_ms| Measurement {
            cpu_ms,
            peak_bytes: 30_000_000,
            wait_ms: Some(1.0),
            ..Measurement::default()
        });
        Pair { ours, etcd }
    }

    fn large_row(case: &Case, small: Pair, large: Vec<Pair>) -> Row {
        let [_, large] = rows("keys", case, [10, 100], &[vec![small], large]);
        large
    }

    #[test]
    fn cpu_is_flagged_only_beyond_the_noise() {
        assert!(pair(11.0, 10.0).flags().is_empty());
        let mut slower = pair(15.0, 10.0);
        assert_eq!(slower.flags(), [Flag::Cpu]);
        slower.etcd.probe_cpu_ms = 40.0;
        assert!(slower.flags().is_empty());
    }

    #[test]
    fn wait_is_flagged_only_beyond_the_idle_wait() {
        let mut blocked = pair(1.0, 10.0);
        blocked.ours.wait_ms = Some(5.0);
        assert!(blocked.flags().is_empty());
        blocked.ours.wait_ms = Some(20.0);
        assert_eq!(blocked.flags(), [Flag::Wait]);
        blocked.etcd.idle_wait_ms = 30.0;
        assert!(blocked.flags().is_empty());
    }

    #[test]
    fn growth_is_compared_with_the_required_growth() {
        let is_flagged = |case, small, large| {
            large_row(case, pair(small, 1e6), vec![pair(large, 1e6)]).flags == [Flag::Growth]
        };
        assert!(!is_flagged(&CONSTANT, 10.0, 20.0));
        assert!(is_flagged(&CONSTANT, 10.0, 100.0));
        assert!(!is_flagged(&LINEAR, 10.0, 150.0));
        assert!(is_flagged(&LINEAR, 10.0, 1000.0));
        assert!(!is_flagged(&CONSTANT, 0.0, 4.0), "both times are noise");
    }

    #[test]
    fn timeout_in_one_round_is_flagged_but_is_not_an_error() {
        let mut rounds = vec![pair(1.0, 10.0); 3];
        rounds[1].ours.failure = Some(Failure::Timeout);
        let row = large_row(&LINEAR, pair(1.0, 10.0), rounds.clone());
        assert_eq!(row.flags, [Flag::Timeout]);
        assert!(row.growth.is_none() && !row.has_error());

        rounds[2].ours.failure = Some(Failure::Error("wrong count".into()));
        assert!(large_row(&LINEAR, pair(1.0, 10.0), rounds).has_error());
    }

    #[test]
    fn quorate_is_not_compared_with_a_failed_etcd() {
        let mut pair = pair(100.0, 0.0);
        pair.etcd.failure = Some(Failure::Timeout);
        assert_eq!(pair.flags(), [Flag::EtcdTimeout]);
        assert_eq!(pair.cpu_ratio(), None);
    }

    #[test]
    fn table_shows_medians_and_repeats_flagged_rows() {
        let rounds = vec![pair(300.0, 100.0), pair(50.0, 100.0), pair(200.0, 100.0)];
        let text = Row::markdown(&[large_row(&LINEAR, pair(20.0, 50.0), rounds)]);
        let line = "| keys | list | 100 | 200.0 | 100.0 | 2.00 (0.50-3.00) | 10.0 | 10 | 30 | 30 \
                    | 1.0 | 1.0 | 5.0 | CPU |\n";
        assert_eq!(text.matches(line).count(), 2, "{text}");
        assert!(text.contains("1 of 1 rows are flagged"));
    }
}
