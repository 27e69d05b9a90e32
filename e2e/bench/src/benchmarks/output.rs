//! The report writer: prints a benchmark's results, and writes them to its `--output` directory.

use std::error::Error;
use std::path::Path;

use serde::Serialize;

use crate::error::Context as _;

pub(super) type ChartResult = Result<(), Box<dyn Error>>;

/// Draws rows into an SVG file.
pub(super) type Chart<Row> = fn(&[Row], &Path) -> ChartResult;

/// One result of a benchmark. The JSON report is an array of these.
pub(super) trait ReportRow: Serialize + Sized {
    const CHART: Option<Chart<Self>> = None;

    /// Returns a [`Table`](quorate_etcd_cli::table::Table) of the rows as Markdown, with any legend.
    fn markdown(rows: &[Self]) -> String;
}

/// Prints the rows as Markdown, and writes `<name>.md`, `<name>.json` and any `<name>.svg`.
pub(super) fn write_report<Row: ReportRow>(
    output: &Path,
    name: &str,
    rows: &[Row],
) -> Result<(), String> {
    let markdown = Row::markdown(rows);
    println!("\n{markdown}");
    write_files(output, name, &markdown, rows)
}

/// Writes the files of [`write_report`] for a run that is still going. `notice` precedes the table.
pub(super) fn write_interim_report<Row: ReportRow>(
    output: &Path,
    name: &str,
    notice: &str,
    rows: &[Row],
) -> Result<(), String> {
    let markdown = format!("{notice}\n\n{}", Row::markdown(rows));
    write_files(output, name, &markdown, rows)
}

fn write_files<Row: ReportRow>(
    output: &Path,
    name: &str,
    markdown: &str,
    rows: &[Row],
) -> Result<(), String> {
    let file = |extension| output.join(name).with_extension(extension);
    let json = serde_json::to_string_pretty(rows).context(name)?;
    std::fs::create_dir_all(output).context(output.display())?;
    std::fs::write(file("md"), markdown).context(output.display())?;
    std::fs::write(file("json"), json).context(output.display())?;
    let written = match Row::CHART {
        Some(chart) => {
            chart(rows, &file("svg")).context(file("svg").display())?;
            "table, JSON and chart"
        }
        None => "table and JSON",
    };
    println!("Wrote the {written} to {}", output.display());
    Ok(())
}
