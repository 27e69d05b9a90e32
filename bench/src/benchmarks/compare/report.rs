//! Writes benchmark results as a Markdown table, JSON and an SVG chart.

use std::fmt::{self, Write as _};
use std::path::Path;

use plotters::prelude::*;

/// One measurement of both servers.
#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Row {
    #[serde(serialize_with = "crate::benchmarks::row_keys::compare")]
    pub(super) what: String,
    pub(super) unit: &'static str,
    pub(super) ours: f64,
    pub(super) etcd: f64,
    /// The minimum and maximum Quorate-to-etcd ratio over pairs of consecutive rounds. `None` for a
    /// single round.
    spread: Option<(f64, f64)>,
    /// Whether higher values are better, as for throughput.
    pub(super) more_is_better: bool,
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

/// Formats the row as a line of a Markdown table.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            what: label, unit, ..
        } = self;
        let (ours, etcd, ratio) = (
            format_number(self.ours),
            format_number(self.etcd),
            self.ours / self.etcd,
        );
        let spread = self
            .spread
            .map(|(min, max)| format!("{min:.2} to {max:.2}"));
        let spread = spread.unwrap_or_default();
        write!(
            f,
            "| {label} | {unit} | {ours} | {etcd} | {ratio:.2} | {spread} |"
        )
    }
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Prints the table, and writes `<name>.md`, `<name>.json` and `<name>.svg` to the `output`
/// directory.
pub(super) fn write_report(output: &Path, name: &str, rows: &[Row]) -> Result<(), String> {
    let text = table(rows);
    println!("\n{text}");
    let fail = |error: std::io::Error| format!("{}: {error}", output.display());
    std::fs::create_dir_all(output).map_err(fail)?;
    std::fs::write(output.join(format!("{name}.md")), text).map_err(fail)?;
    let json = serde_json::to_string_pretty(rows).map_err(|error| error.to_string())?;
    std::fs::write(output.join(format!("{name}.json")), json).map_err(fail)?;
    chart(rows, &output.join(format!("{name}.svg")))?;
    println!("Wrote the table, JSON and chart to {}", output.display());
    Ok(())
}

/// Formats the rows as a Markdown table.
fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "| measurement | unit | quorate | etcd | quorate / etcd | ratio range |\n|---|---|--:|--:|--:|--:|\n",
    );
    for row in rows {
        let _ = writeln!(text, "{row}");
    }
    text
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
fn chart(rows: &[Row], file: &Path) -> Result<(), String> {
    let height = 60 + 26 * u32::try_from(rows.len()).expect("the row count fits in a u32");
    let area = SVGBackend::new(file, (900, height)).into_drawing_area();
    let fail = |error: &dyn fmt::Display| format!("{}: {error}", file.display());
    area.fill(&WHITE).map_err(|error| fail(&error))?;
    let title = "Improvement over etcd (log scale; right of the line is better)";
    area.draw(&Text::new(title, (20, 16), ("sans-serif", 17)))
        .map_err(|error| fail(&error))?;
    // The 1x line is at x = 480, and each doubling adds 70 pixels.
    let position = |times: f64| 480 + (times.clamp(0.05, 40.0).log2() * 70.0) as i32;
    for (row, top) in rows.iter().zip((48..).step_by(26)) {
        let times = row.advantage();
        let color = if times >= 1.0 {
            RGBColor(46, 125, 50)
        } else {
            RGBColor(198, 40, 40)
        };
        let (from, to) = (
            position(1.0).min(position(times)),
            position(1.0).max(position(times)),
        );
        let bar = Rectangle::new([(from, top), (to.max(from + 1), top + 18)], color.filled());
        area.draw(&bar).map_err(|error| fail(&error))?;
        let label = Text::new(row.what.clone(), (20, top + 3), ("sans-serif", 14));
        area.draw(&label).map_err(|error| fail(&error))?;
        let value = Text::new(
            format!("{times:.1}x"),
            (to + 6, top + 3),
            ("sans-serif", 14),
        );
        area.draw(&value).map_err(|error| fail(&error))?;
    }
    let bottom = i32::try_from(height).expect("the chart height fits in an i32") - 8;
    let line = PathElement::new(vec![(480, 40), (480, bottom)], BLACK.stroke_width(1));
    area.draw(&line).map_err(|error| fail(&error))?;
    area.present().map_err(|error| fail(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_the_released_row_names() {
        let label = "put, 256 in flight, tonic client: p99 latency".into();
        let row = Row::from_rounds(label, "ms", [vec![1.0], vec![2.0]], false);
        let json = serde_json::to_value(row).unwrap();
        assert_eq!(json["what"], "put, 256 in flight, ordinary client: p99");
    }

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
