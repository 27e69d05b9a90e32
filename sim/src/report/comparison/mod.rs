//! The comparison table of a run, with a line for each scenario, variant and group of clients. It is
//! written as text, JSON, Markdown and an HTML page with charts.

mod figures;
mod html;

use std::borrow::Cow;
use std::path::Path;
use std::time::Duration;

use quorate_etcd_cli::table::Table;
use quorate_sim_search::output::{printable, write_file};
use serde_json::Value;

use crate::scenario::Scenario;
pub use figures::{Figures, GroupFigures};

/// The name of the files, without their extensions.
const FILE_STEM: &str = "comparison";

const HEADINGS: [&str; 11] = [
    "Scenario",
    "Traffic",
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

/// The cells of one line, in the order of `HEADINGS`.
type Cells = [String; HEADINGS.len()];

const LEGEND: &str = "Outage: the longest time in a run in which no request of that traffic succeeded. \
    Failed requests: mean per run, and share during the faults and the 10 s after each. \
    p50, p99: latency of successful requests in that time. Elections: mean per run.";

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

    /// Returns the figures of each group, or empty ones if no run has finished.
    fn groups(&self) -> Cow<'_, [GroupFigures]> {
        match self.figures.groups.is_empty() {
            true => Cow::Owned(vec![GroupFigures::default()]),
            false => Cow::Borrowed(&self.figures.groups),
        }
    }

    fn lines(&self) -> Vec<Cells> {
        self.groups().iter().map(|it| self.cells(it)).collect()
    }

    fn cells(&self, figures: &GroupFigures) -> Cells {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let time =
            |pair: Option<[Duration; 2]>, index: usize| or_dash(pair.map(|it| duration(it[index])));
        // An outage that outlasts its run is only a lower bound.
        let at_least = |is_open: bool| if is_open { ">" } else { "" };
        [
            self.title(),
            figures.label().to_owned(),
            figures.runs.to_string(),
            at_least(2 * figures.unfinished > figures.runs).to_owned() + &time(figures.outage(), 0),
            at_least(figures.unfinished > 0).to_owned() + &time(figures.outage(), 1),
            or_dash(
                figures
                    .failed_per_run()
                    .zip(figures.failed_share())
                    .map(failures),
            ),
            time(figures.latency(), 0),
            time(figures.latency(), 1),
            or_dash(figures.elections_per_run().map(|it| format!("{it:.1}"))),
            or_dash(figures.lost_lease_share().map(percent)),
            self.result.clone(),
        ]
    }

    fn objects(&self) -> Vec<Value> {
        self.groups().iter().map(|it| self.object(it)).collect()
    }

    fn object(&self, figures: &GroupFigures) -> Value {
        let mut object = figures.to_json();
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
    let cells = Vec::from_iter(rows.iter().flat_map(Row::lines));
    table(&cells).text() + LEGEND
}

/// Writes the table into `directory` in each file format. Returns a line that names the files.
pub fn write(directory: &Path, rows: &[Row]) -> Result<String, String> {
    let path = |extension: &str| directory.join(FILE_STEM).with_extension(extension);
    let json = Value::from_iter(rows.iter().flat_map(Row::objects));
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
    let lines = rows.iter().flat_map(Row::lines);
    let cells = Vec::from_iter(lines.map(|cells| cells.each_ref().map(escape)));
    format!("{}\n{LEGEND}\n", table(&cells).markdown())
}

/// Aligns the columns of text on the left, and the numbers between them on the right.
fn table(rows: &[Cells]) -> Table<'_, Cells> {
    let mut table = Table::new(rows);
    for (index, heading) in HEADINGS.into_iter().enumerate() {
        table = match index < 2 || index == HEADINGS.len() - 1 {
            true => table.left(heading, |cells| &cells[index]),
            false => table.right(heading, |cells| &cells[index]),
        };
    }
    table
}

/// Formats a duration with three significant digits.
pub fn duration(duration: Duration) -> String {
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

fn failures((per_run, share): (f64, f64)) -> String {
    match per_run {
        0.0 => "0".to_owned(),
        ..10.0 => format!("{per_run:.1} ({})", percent(share)),
        _ => format!("{per_run:.0} ({})", percent(share)),
    }
}

/// Formats a share so that only zero reads as "0%".
pub fn percent(share: f64) -> String {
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
        let scenario = Scenario::parse("x.toml", &text).unwrap();
        let mut seen = Availability::new(&scenario.sample(0).options);
        seen.on_fault_start(0, 0, name.to_owned());
        seen.on_request(0, 0, 1, Some(1));
        seen.on_result(2_000_000, 0, 1, false);
        seen.on_request(3_000_000, 0, 2, Some(1));
        seen.on_result(4_000_000, 0, 2, true);
        seen.close(1_503_000_000, 2);
        Row {
            figures: Figures::of(&seen),
            ..Row::new(&scenario)
        }
    }

    #[test]
    fn an_unfinished_outage_is_shown_as_a_lower_bound() {
        let expected = [
            "a",
            "load",
            "1",
            ">1.50 s",
            ">1.50 s",
            "1.0 (50.0%)",
            "2.00 ms",
            "2.00 ms",
            "2.0",
            "-",
            "",
        ];
        assert_eq!(row("a").lines(), [expected]);
    }

    #[test]
    fn names_stay_text_in_markdown_and_html() {
        let rows = [row("<b>|*")];
        assert!(markdown(&rows).contains(r"| \<b\>\|\* | load | 1 |"));
        assert!(!html::page(&rows).contains("<b>"));
    }

    #[test]
    fn figures_survive_encoding() {
        let figures = row("a").figures;
        let text = serde_json::to_string(&figures).unwrap();
        assert_eq!(serde_json::from_str::<Figures>(&text).unwrap(), figures);
    }
}
