//! The comparison table of a run, with a row for each scenario and variant. It is written as text,
//! JSON, Markdown and an HTML page with charts.

mod figures;
mod html;

use std::path::Path;
use std::time::Duration;

use quorate_etcd_cli::table::Table;
use quorate_sim_search::output::{printable, write_file};
use serde_json::Value;

use crate::scenario::Scenario;
pub use figures::Figures;

/// The name of the files, without their extensions.
const FILE_STEM: &str = "comparison";

const HEADINGS: [&str; 10] = [
    "Scenario",
    "Runs",
    "Median outage",
    "Worst outage",
    "Failed requests",
    "p50",
    "p99",
    "Elections",
    "Lost leases",
    "Result",
];

/// The cells of one row, in the order of `HEADINGS`.
type Cells = [String; HEADINGS.len()];

const LEGEND: &str = "Outage: the longest time in a run without a successful write. \
    p50, p99: latency of successful requests. Elections: mean per run.";

/// The figures of one scenario or variant.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name that selects this variant on the command line.
    name: String,
    scenario: String,
    variant: Option<String>,
    /// Where the runs took place, in a comparison with real processes.
    pub server: Option<String>,
    /// The figures of the runs that finished.
    pub figures: Figures,
    /// The verdict, as in "passed" or "2 of 20 failed".
    pub result: String,
}

impl Row {
    /// Creates a row without runs.
    pub fn new(scenario: &Scenario) -> Self {
        let variant = scenario.variant();
        Self {
            name: scenario.name.clone(),
            scenario: variant.map_or(&scenario.name, |it| &it.scenario).clone(),
            variant: variant.map(|it| it.label.clone()),
            server: None,
            figures: Figures::default(),
            result: String::new(),
        }
    }

    fn title(&self) -> String {
        let mut title = self.name.clone();
        if let Some(variant) = &self.variant {
            title += &format!(": {variant}");
        }
        if let Some(server) = &self.server {
            title += &format!(" ({server})");
        }
        printable(&title)
    }

    fn cells(&self) -> Cells {
        let figures = &self.figures;
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let time =
            |pair: Option<[Duration; 2]>, index: usize| or_dash(pair.map(|it| duration(it[index])));
        // An outage that outlasts its run is only a lower bound.
        let at_least = |is_open: bool| if is_open { ">" } else { "" };
        [
            self.title(),
            figures.runs.to_string(),
            at_least(2 * figures.unfinished > figures.runs).to_owned() + &time(figures.outage(), 0),
            at_least(figures.unfinished > 0).to_owned() + &time(figures.outage(), 1),
            or_dash(figures.failed_share().map(percent)),
            time(figures.latency(), 0),
            time(figures.latency(), 1),
            or_dash(figures.elections_per_run().map(|it| format!("{it:.1}"))),
            or_dash(figures.lost_lease_share().map(percent)),
            self.result.clone(),
        ]
    }

    fn to_json(&self) -> Value {
        let mut object = self.figures.to_json();
        object["name"] = self.name.clone().into();
        object["scenario"] = self.scenario.clone().into();
        object["variant"] = self.variant.clone().into();
        object["server"] = self.server.clone().into();
        object["result"] = self.result.clone().into();
        object
    }
}

/// Formats the table for a terminal.
pub fn text(rows: &[Row]) -> String {
    let cells = Vec::from_iter(rows.iter().map(Row::cells));
    table(&cells).text() + LEGEND
}

/// Writes the table into `directory` in each file format. Returns a line that names the files.
pub fn write(directory: &Path, rows: &[Row]) -> Result<String, String> {
    let path = |extension: &str| directory.join(FILE_STEM).with_extension(extension);
    let json = Value::from_iter(rows.iter().map(Row::to_json));
    write_file(&path("json"), &format!("{json:#}\n"))?;
    write_file(&path("md"), &markdown(rows))?;
    write_file(&path("html"), &html::page(rows))?;
    Ok(format!(
        "Charts: {} (also as .md and .json)",
        path("html").display()
    ))
}

fn markdown(rows: &[Row]) -> String {
    let escape = |cell: &String| {
        let special = |it: char| "\\`*_[]<>|&~$!".contains(it).then_some('\\');
        String::from_iter(
            cell.chars()
                .flat_map(|it| special(it).into_iter().chain([it])),
        )
    };
    let cells = Vec::from_iter(rows.iter().map(|row| row.cells().each_ref().map(escape)));
    format!("{}\n{LEGEND}\n", table(&cells).markdown())
}

/// Aligns the first and the last column on the left, and the numbers between them on the right.
fn table(rows: &[Cells]) -> Table<'_, Cells> {
    let mut table = Table::new(rows);
    for (index, heading) in HEADINGS.into_iter().enumerate() {
        table = match index == 0 || index == HEADINGS.len() - 1 {
            true => table.left(heading, |cells| &cells[index]),
            false => table.right(heading, |cells| &cells[index]),
        };
    }
    table
}

/// Formats a duration with three significant digits.
fn duration(duration: Duration) -> String {
    let (number, unit) = match duration.as_secs_f64() {
        seconds @ 1.0.. => (seconds, "s"),
        seconds => (seconds * 1000.0, "ms"),
    };
    let decimals = match number {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{number:.decimals$} {unit}")
}

fn percent(share: f64) -> String {
    match 100.0 * share {
        0.0 => "0%".to_owned(),
        ..0.05 => "<0.1%".to_owned(),
        percent => format!("{percent:.1}%"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::availability::Availability;

    fn row(name: &str) -> Row {
        let text = format!("format = 1\nname = '{name}'\nload = [{{ kind = 'put' }}]");
        let mut seen = Availability::default();
        seen.on_request(0, 1, Some(1));
        seen.on_result(2_000_000, 1, false);
        seen.on_request(3_000_000, 2, Some(1));
        seen.on_result(4_000_000, 2, true);
        seen.close(1_503_000_000, 2);
        Row {
            figures: Figures::of(&seen),
            ..Row::new(&Scenario::parse("x.toml", &text).unwrap())
        }
    }

    #[test]
    fn an_unfinished_outage_is_shown_as_a_lower_bound() {
        let expected = [
            "a", "1", ">1.50 s", ">1.50 s", "50.0%", "2.00 ms", "2.00 ms", "2.0", "-", "",
        ];
        assert_eq!(row("a").cells(), expected);
    }

    #[test]
    fn names_stay_text_in_markdown_and_html() {
        let rows = [row("<b>|*")];
        assert!(markdown(&rows).contains(r"| \<b\>\|\* | 1 |"));
        assert!(!html::page(&rows).contains("<b>"));
    }

    #[test]
    fn figures_survive_encoding() {
        let figures = row("a").figures;
        let text = figures.encode().to_string();
        assert_eq!(Figures::decode(text.parse().unwrap()), Some(figures));
    }
}
