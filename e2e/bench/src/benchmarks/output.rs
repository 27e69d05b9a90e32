//! Writes a benchmark's results to its `--output` directory.

use std::error::Error;
use std::path::Path;

use crate::error::Context as _;

pub(super) type ChartResult = Result<(), Box<dyn Error>>;

/// Prints `table` and writes the report files: `table` goes to `<name>.md`, and `rows` to
/// `<name>.json`. If a `chart` function is given, it is called to draw `<name>.svg`.
pub(super) fn write_report<Row: serde::Serialize>(
    output: &Path,
    name: &str,
    table: &str,
    rows: &[Row],
    chart: Option<fn(&[Row], &Path) -> ChartResult>,
) -> Result<(), String> {
    println!("\n{table}");
    write_files(output, name, table, rows, chart)
}

/// Writes the files of [`write_report`] without printing the table.
pub(super) fn write_files<Row: serde::Serialize>(
    output: &Path,
    name: &str,
    table: &str,
    rows: &[Row],
    chart: Option<fn(&[Row], &Path) -> ChartResult>,
) -> Result<(), String> {
    let file = |extension| output.join(name).with_extension(extension);
    let json = serde_json::to_string_pretty(rows).context(name)?;
    std::fs::create_dir_all(output).context(output.display())?;
    std::fs::write(file("md"), table).context(output.display())?;
    std::fs::write(file("json"), json).context(output.display())?;
    let written = match chart {
        Some(chart) => {
            chart(rows, &file("svg")).context(file("svg").display())?;
            "table, JSON and chart"
        }
        None => "table and JSON",
    };
    println!("Wrote the {written} to {}", output.display());
    Ok(())
}
