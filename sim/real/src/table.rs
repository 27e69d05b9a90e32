//! Prints the results table: one row per scenario, with columns for the simulator and each server.

use std::collections::BTreeMap;

use quorate_sim::engine::check::Property;
use quorate_sim::report::comparison::Figures;
use serde_json::Value;

/// The results of one scenario.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) seed: u64,
    /// The reason why the scenario was skipped, if it was.
    pub(crate) skipped: Option<String>,
    /// The parts of the simulated run that the real processes did not reproduce.
    pub(crate) omitted: Vec<String>,
    /// The scenario's results. The first is from the simulator. Each of the others is from one real
    /// server binary.
    pub(crate) cells: Vec<Cell>,
}

/// The result of one run.
pub(crate) struct Cell {
    pub(crate) verdict: String,
    /// The violated property and its evidence, if the run failed.
    pub(crate) failure: Option<String>,
    /// The faults that a real run injected, and the work of its upgrade.
    pub(crate) notes: Vec<String>,
    /// The availability that the clients of the scenario's `[[traffic]]` saw, if it has any.
    pub(crate) figures: Option<Figures>,
}

impl Cell {
    pub(crate) fn from_report(report: &Value, figures: Option<Figures>) -> Self {
        let text = |name: &str| report[name].as_str().unwrap_or_default();
        let notes = notes(report);
        if report["verdict"] == "pass" {
            return Self {
                verdict: "passed".to_owned(),
                failure: None,
                notes,
                figures,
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
                describe(checker, text("anomaly"), message)
            )),
            notes,
            figures,
        }
    }

    pub(crate) fn skipped(reason: &str) -> Self {
        Self {
            verdict: format!("skipped: {reason}"),
            failure: None,
            notes: Vec::new(),
            figures: None,
        }
    }
}

fn notes(report: &Value) -> Vec<String> {
    let (mut notes, server) = (Vec::new(), report["server"].as_str().unwrap_or_default());
    if let Some(faults) = report["faults"].as_object() {
        let counts = faults.iter().map(|(kind, count)| format!("{count} {kind}"));
        let counts = match faults.is_empty() {
            true => "no faults".to_owned(),
            false => counts.collect::<Vec<_>>().join(", "),
        };
        notes.push(format!("injected on {server}: {counts}"));
    }
    if let Some(upgrade) = report["upgrade"].as_object() {
        let (switches, probes) = (&upgrade["switches"], &upgrade["mixed_probes"]);
        let snapshot = upgrade["snapshot"].as_str().unwrap_or("none");
        notes.push(format!(
            "upgrade and rollback: {switches} binary switches, {probes} checks of an old and a new member serving \
             together, snapshot: {snapshot}"
        ));
    }
    notes
}

/// Formats a failure. If `checker` names a checked property, the text starts with the usual name of
/// the anomaly, such as "Stale read".
pub(crate) fn describe(checker: &str, anomaly: &str, message: &str) -> String {
    match Property::find(checker) {
        Some(_) => format!("{anomaly} ({checker}): {message}"),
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
        print_notes(row);
    }
    for row in &skipped {
        let reason = row.skipped.as_deref().unwrap_or_default();
        println!("{:<36} {:>5}  skipped: {reason}", row.name, row.seed);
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

/// Prints the parts of the plan that ran, and those that were omitted.
fn print_notes(row: &Row) {
    for note in row.cells.iter().flat_map(|cell| &cell.notes) {
        println!("  {note}");
    }
    let mut omitted = BTreeMap::new();
    for reason in &row.omitted {
        *omitted.entry(reason).or_insert(0) += 1;
    }
    for (reason, count) in omitted {
        println!("  omitted ({count}): {reason}");
    }
}
