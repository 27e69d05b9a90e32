//! The tables that `run --verbose` prints.

use quorate_etcd_cli::table::Table;
use quorate_sim::case::points;
use quorate_sim::engine::check::Property;
use quorate_sim::engine::check::client::Condition;
use quorate_sim::scenario::Scenario;
use quorate_sim::search::cause::fault_label;

use super::output::emit;
use super::report::{Report, Summary};

/// The width at which lists wrap.
const WIDTH: usize = 118;
/// The prefix of the counters of suspended checks.
const EXEMPT: &str = "exempt: ";

/// Prints the numbers of injected faults and of property checks. Each scenario gets its own totals,
/// and the runs without a scenario share one set of totals. The output ends with a table that has
/// one row per scenario, unless no scenario ran.
pub(crate) fn print(report: &Report<'_>) {
    let mut scenarios = Vec::new();
    for (source, summary) in report.summaries() {
        match source.scenario() {
            Some(scenario) => {
                print_scenario(scenario, summary);
                scenarios.push((scenario, summary));
            }
            None => print_random(summary),
        }
    }
    if !scenarios.is_empty() {
        print_scenario_table(&scenarios);
    }
}

fn print_random(summary: &Summary) {
    emit("\nFaults injected:");
    for (kind, count) in summary.faults() {
        match fault_label(kind) {
            same if same == kind.replace('-', " ") => emit(format_args!("  {count:>12}  {kind}")),
            label => emit(format_args!("  {count:>12}  {kind} ({label})")),
        }
    }
    let is_fault = |name: &str| summary.faults().any(|(kind, _)| kind == name);
    let is_condition = |name: &str| Condition::ALL.iter().any(|it| it.counter() == name);
    let others = summary
        .counts
        .iter()
        .filter(|(name, _)| !is_fault(name) && !is_condition(name) && !name.starts_with(EXEMPT));
    let mut rows: Vec<_> = others
        .map(|(name, count)| (fault_label(name), *count))
        .collect();
    rows.sort_by_key(|(label, _)| label.to_lowercase());
    print_counts("Events counted", rows);
    print_counts("Client failures, by cause", summary.explained());
    print_counts("Checks suspended, by reason", exemptions(summary));
    emit("\nChecks per property, and the share of seeds that checked it:");
    for (id, count) in summary.facts.iter() {
        let description = Property::find(id).map_or("", |it| it.description());
        let seeds = summary.seeds_checked.get(id).copied().unwrap_or(0);
        let percent = 100.0 * seeds as f64 / summary.seeds.max(1) as f64;
        emit(format_args!(
            "  {count:>12}  {percent:>5.1} %  {id}: {description}"
        ));
    }
}

fn print_counts<'n>(title: &str, rows: impl IntoIterator<Item = (&'n str, u64)>) {
    emit(format_args!("\n{title}:"));
    for (name, count) in rows {
        emit(format_args!("  {count:>12}  {name}"));
    }
}

fn exemptions(summary: &Summary) -> impl Iterator<Item = (&str, u64)> {
    summary
        .counts
        .iter()
        .filter_map(|(name, count)| Some((name.strip_prefix(EXEMPT)?, *count)))
}

fn print_scenario(scenario: &Scenario, summary: &Summary) {
    emit(format_args!("\nScenario {}:", scenario.name));
    let is_expected = |kind: &str| scenario.expectations.faults.contains(&kind);
    let faults = summary.faults();
    let faults = faults.filter(|(kind, count)| *count > 0 || is_expected(kind));
    print_list("faults", faults);
    let checks = summary.facts.iter().filter(|(_, count)| *count > 0);
    print_list("checks", checks);
    print_list("explained", summary.explained());
    print_list("suspended", exemptions(summary));
    let expected = &scenario.expectations.sometimes;
    let reached = points::reached(&summary.counts).filter(|(name, _)| expected.contains(name));
    print_list("coverage", reached);
}

fn print_scenario_table(scenarios: &[(&Scenario, &Summary)]) {
    let table = Table::new(scenarios)
        .left("scenario", |(scenario, _)| &scenario.name)
        .right("seeds", |(_, summary)| summary.seeds)
        .right("events", |(_, summary)| summary.events)
        .right("sim seconds", |(_, summary)| {
            format!("{:.0}", summary.simulated_ns as f64 / 1e9)
        })
        .right("faults", |(_, summary)| summary.faults_total())
        .right("checks", |(_, summary)| summary.checks_total())
        .right("coverage", |(scenario, summary)| {
            coverage(scenario, summary)
        })
        .left("result", |(_, summary)| result(summary));
    emit(format_args!("\n{}", table.text().trim_end()));
}

/// Returns how many of the scenario's coverage points were reached, such as "2 of 3".
fn coverage(scenario: &Scenario, summary: &Summary) -> String {
    let expected = &scenario.expectations.sometimes;
    let reached = points::reached(&summary.counts);
    let reached = reached.filter(|(name, count)| *count > 0 && expected.contains(name));
    format!("{} of {}", reached.count(), expected.len())
}

fn result(summary: &Summary) -> String {
    match (summary.failures.len(), summary.unmet.len()) {
        (0, _) if summary.seeds == 0 => "not run".to_owned(),
        (0, 0) => "passed".to_owned(),
        (0, unmet) if summary.passed() => format!("passed, {unmet} not covered"),
        (0, unmet) => format!("{unmet} NOT COVERED"),
        (failed, _) => format!("{failed} FAILED"),
    }
}

/// Prints `title` and a comma-separated list of names with counts, wrapped at `WIDTH`. Prints
/// nothing for an empty list.
fn print_list<'n>(title: &str, items: impl Iterator<Item = (&'n str, u64)>) {
    let mut line = format!("  {title:<10}");
    let indent = line.len();
    for (position, (name, count)) in items.enumerate() {
        let item = format!("{name} {count}");
        if line.len() + 2 + item.len() > WIDTH {
            emit(format_args!("{line},"));
            line = " ".repeat(indent);
        } else if position > 0 {
            line.push(',');
        }
        line.push(' ');
        line.push_str(&item);
    }
    if line.len() > indent {
        emit(line);
    }
}
