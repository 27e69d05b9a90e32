//! Prints the results table: one row per scenario, with columns for the simulator and each server.

use quorate_sim::check::Property;
use serde_json::Value;

/// The results of one scenario.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) seed: u64,
    /// The reason why the scenario was skipped, if it was.
    pub(crate) skipped: Option<String>,
    /// The scenario's results. The first is from the simulator. Each of the others is from one real
    /// server binary.
    pub(crate) cells: Vec<Cell>,
}

/// The result of one run.
pub(crate) struct Cell {
    pub(crate) verdict: String,
    /// The violated property and its evidence, if the run failed.
    pub(crate) failure: Option<String>,
}

impl Cell {
    pub(crate) fn from_report(report: &Value) -> Self {
        let text = |name: &str| report[name].as_str().unwrap_or_default();
        if report["verdict"] == "pass" {
            return Self {
                verdict: "passed".to_owned(),
                failure: None,
            };
        }
        let (server, checker) = (text("server"), text("checker"));
        let (message, page) = (text("message"), text("page"));
        let report = match page {
            "" => String::new(),
            page => format!("\n  HTML report: {page}"),
        };
        Self {
            verdict: format!("FAILED {checker}"),
            failure: Some(format!(
                "on {server}: {}{report}",
                describe(checker, message)
            )),
        }
    }

    pub(crate) fn skipped(reason: &str) -> Self {
        Self {
            verdict: format!("skipped: {reason}"),
            failure: None,
        }
    }
}

/// Formats a failure. If `checker` names a checked property, the text starts with the usual name of
/// the anomaly, such as "Stale read".
pub(crate) fn describe(checker: &str, message: &str) -> String {
    match Property::find(checker) {
        Some(property) => format!("{} ({checker}): {message}", property.anomaly()),
        None => format!("{checker}: {message}"),
    }
}

/// Prints the table, the details of each failure, and the totals.
pub(crate) fn print(rows: &[Row], servers: &[&str]) {
    let titles: Vec<_> = ["simulation"].iter().chain(servers).copied().collect();
    let columns: Vec<_> = titles.iter().map(|title| format!("{title:<20}")).collect();
    println!("{:<36} {:>5}  {}", "scenario", "seed", columns.join(" "));
    let (skipped, run): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.skipped.is_some());
    for row in &run {
        let cells = row.cells.iter().map(|cell| format!("{:<20}", cell.verdict));
        let cells = cells.collect::<Vec<_>>().join(" ");
        println!("{:<36} {:>5}  {}", row.name, row.seed, cells.trim_end());
    }
    for row in &skipped {
        let reason = row.skipped.as_deref().unwrap_or_default();
        println!("{:<36}        skipped: {reason}", row.name);
    }
    for row in &run {
        for failure in row.cells.iter().filter_map(|cell| cell.failure.as_ref()) {
            println!("\n{}, seed {}, {failure}", row.name, row.seed);
        }
    }
    let passed = |column: usize| {
        let cells = run.iter().filter_map(|row| row.cells.get(column));
        cells.filter(|cell| cell.verdict == "passed").count()
    };
    let sums = titles.iter().enumerate();
    let sums = sums.map(|(column, title)| format!("{} passed on {title}", passed(column)));
    let sums = sums.collect::<Vec<_>>().join(", ");
    println!(
        "\n{} scenarios: {}, {} skipped",
        rows.len(),
        sums.replace("on simulation", "in simulation"),
        skipped.len()
    );
}
