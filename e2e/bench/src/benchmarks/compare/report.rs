//! The rows, columns and chart of the `compare` and `upkeep` benchmarks.

use std::fmt;
use std::path::Path;

use plotters::prelude::*;

use quorate_etcd_cli::table::Table;

use super::Figures;
use crate::benchmarks::output::{Chart, ChartResult, ReportRow};
use crate::stats::median;

/// One row of the results table: a quantity measured on Quorate (`ours`) and on etcd. `what` is the
/// row's label.
#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Row {
    what: String,
    unit: &'static str,
    ours: f64,
    etcd: f64,
    /// The minimum and maximum of Quorate's result divided by etcd's, over all benchmark rounds.
    /// Each Quorate round is paired with the etcd round that followed it. `None` if there was only
    /// one round.
    spread: Option<(f64, f64)>,
    /// Whether higher values are better, as for throughput.
    more_is_better: bool,
}

impl Row {
    /// Builds a row from the medians of Quorate's and etcd's rounds.
    pub(super) fn from_rounds(
        label: String,
        unit: &'static str,
        [ours, etcd]: [Vec<f64>; 2],
        more_is_better: bool,
    ) -> Self {
        let ratios = ours.iter().zip(&etcd).map(|(ours, etcd)| ours / etcd);
        let spread = ratios.clone().reduce(f64::min).zip(ratios.reduce(f64::max));
        Self {
            what: label,
            unit,
            spread: spread.filter(|_| ours.len() > 1),
            ours: median(ours),
            etcd: median(etcd),
            more_is_better,
        }
    }

    /// Builds a row for a quantity where lower is better, such as time or memory. `values` holds
    /// Quorate's result and then etcd's.
    pub(super) fn cost(label: &str, unit: &'static str, values: [f64; 2]) -> Self {
        Self::from_rounds(label.into(), unit, values.map(|value| vec![value]), false)
    }

    /// Returns the factor by which Quorate is better than etcd. A value below 1 means that it is
    /// worse.
    fn advantage(&self) -> f64 {
        if self.more_is_better {
            self.ours / self.etcd
        } else {
            self.etcd / self.ours
        }
    }
}

impl ReportRow for Row {
    const CHART: Option<Chart<Self>> = Some(chart);

    fn markdown(rows: &[Self]) -> String {
        table(rows).markdown()
    }
}

/// Formats the row as a line of the Markdown table, to show progress.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&table(std::slice::from_ref(self)).markdown_row(0))
    }
}

/// Returns the throughput, latency and CPU rows of one workload, and prints them as progress.
pub(super) fn rows(label: &str, rounds: &[Vec<Figures>; 2]) -> [Row; 4] {
    let row = |name: &str, unit, figure: fn(&Figures) -> f64, more_is_better| {
        let rounds = rounds.each_ref().map(|it| it.iter().map(figure).collect());
        let row = Row::from_rounds(format!("{label}{name}"), unit, rounds, more_is_better);
        eprintln!("{row}");
        row
    };
    [
        row("", "1/s", |it| it.per_second, true),
        row(": p50 latency", "ms", |it| it.p50_ms, false),
        row(": p99 latency", "ms", |it| it.p99_ms, false),
        row(": server CPU", "us/op", |it| it.cpu_us, false),
    ]
}

fn table(rows: &[Row]) -> Table<'_, Row> {
    Table::new(rows)
        .left("measurement", |row| &row.what)
        .left("unit", |row| row.unit)
        .right("quorate", |row| format_number(row.ours))
        .right("etcd", |row| format_number(row.etcd))
        .right("quorate / etcd", |row| {
            format!("{:.2}", row.ours / row.etcd)
        })
        .right("ratio range", |row| match row.spread {
            Some((min, max)) => format!("{min:.2} to {max:.2}"),
            None => String::new(),
        })
}

fn format_number(value: f64) -> String {
    if value >= 1000.0 {
        format!("{value:.0}")
    } else {
        format!("{value:.2}")
    }
}

/// Draws a bar chart of Quorate's improvement over etcd, on a log scale. A bar to the left of 1x
/// means that Quorate is worse.
fn chart(rows: &[Row], file: &Path) -> ChartResult {
    let height = 60 + 26 * rows.len() as u32;
    let area = SVGBackend::new(file, (900, height)).into_drawing_area();
    area.fill(&WHITE)?;
    let title = "Improvement over etcd (log scale; right of the line is better)";
    area.draw(&Text::new(title, (20, 16), ("sans-serif", 17)))?;
    // Maps an improvement factor to an x coordinate. A factor of 1 is at x = 480, and each doubling
    // adds 70 pixels.
    let position = |times: f64| 480 + (times.clamp(0.05, 40.0).log2() * 70.0) as i32;
    for (row, top) in rows.iter().zip((48..).step_by(26)) {
        let times = row.advantage();
        let color = if times >= 1.0 {
            RGBColor(46, 125, 50)
        } else {
            RGBColor(198, 40, 40)
        };
        let (from, to) = (position(times.min(1.0)), position(times.max(1.0)));
        let bar = Rectangle::new([(from, top), (to.max(from + 1), top + 18)], color.filled());
        area.draw(&bar)?;
        for (text, left) in [(row.what.clone(), 20), (format!("{times:.1}x"), to + 6)] {
            area.draw(&Text::new(text, (left, top + 3), ("sans-serif", 14)))?;
        }
    }
    let bottom = height as i32 - 8;
    let line = PathElement::new(vec![(480, 40), (480, bottom)], BLACK.stroke_width(1));
    area.draw(&line)?;
    Ok(area.present()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_ratio_of_medians_and_ratio_range() {
        let line = |rounds| Row::from_rounds("put".into(), "1/s", rounds, true).to_string();
        assert_eq!(
            line([vec![9.0, 4.0, 8.0], vec![3.0, 2.0, 1.0]]),
            "| put | 1/s | 8.00 | 2.00 | 4.00 | 2.00 to 8.00 |"
        );
        assert!(line([vec![4.0], vec![2.0]]).ends_with("| 2.00 |  |"));
    }
}
