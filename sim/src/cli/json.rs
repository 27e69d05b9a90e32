//! Formats run results as JSON Lines, for `--json`.

use std::collections::BTreeMap;

use quorate_sim::case::options::Suite;
use quorate_sim::case::plan::fault_names;
use quorate_sim::case::points;
use quorate_sim::runtime::record::Record;
use quorate_sim::runtime::version;
use quorate_sim::search::cause::{Attribution, Headline};
use serde_json::{Value, json};

use super::artifacts::InitialReport;
use super::batch::FinishedRun;
use super::case_source::CaseSource;
use super::report::Summary;

/// Returns the JSON line for one seed. `initial` is the seed's failure report, if one was written.
pub(crate) fn seed_line(
    source: &CaseSource,
    finished: &FinishedRun,
    initial: Option<&InitialReport>,
) -> String {
    let report = &finished.report;
    let failure = report.failure.as_ref();
    let faults = fault_names().filter_map(|kind| {
        let count = report.counts.get(kind)?;
        Some((kind, *count))
    });
    let command = failure.map(|_| source.repro(report.seed));
    let mut line = json!({
        "scenario": source.scenario().map(|scenario| &scenario.name),
        "seed": report.seed,
        "verdict": if failure.is_none() { "pass" } else { "fail" },
        "checker": failure.map(|failure| &failure.checker),
        "property": failure.map(|failure| &failure.checker),
        "anomaly": failure.map(|failure| failure.anomaly()),
        "message": failure.map(|failure| &failure.message),
        "trace_hash": report.hash.map(|hash| hash.to_string()),
        "events": report.events,
        "sim_seconds": report.simulated_ns as f64 / 1e9,
        "wall_seconds": finished.wall.as_secs_f64(),
        "faults": faults.collect::<BTreeMap<_, _>>(),
        "facts": report.facts.iter().collect::<BTreeMap<_, _>>(),
        "points": reached_points(&report.counts),
        "write_outage_seconds": report.availability.write_outage().map(|it| it.as_secs_f64()),
        "failed_requests": report.availability.failed_share(),
        "repro": command,
    });
    if let Some(branches) = source.branches() {
        line["branch"] = branches.into();
    }
    if failure.is_some() {
        line["simulator"] = version::current().into();
    }
    if add_suite(&mut line, source, &report.counts) {
        let headline =
            failure.map(|it| Headline::new(it, &Record::default(), source.repro(report.seed)));
        let headline = initial.map(|it| &it.headline).or(headline.as_ref());
        line["headline"] = json!(headline.map(Headline::to_string));
        line["component"] = json!(headline.map(|it| &it.hint));
    }
    if let Some(initial) = initial {
        line["headline"] = initial.headline.to_string().into();
        line["diagnosis"] = initial.attribution.as_ref().map(diagnosis).into();
    }
    line.to_string()
}

/// Returns the phase and the modules that caused a failure. `module` is the most likely one, or
/// "unknown".
pub(super) fn diagnosis(attribution: &Attribution) -> Value {
    let modules = attribution.modules.iter();
    json!({
        "module": modules.clone().next().map_or("unknown", |it| it.name()),
        "modules": modules.clone().map(|it| it.name()).collect::<Vec<_>>(),
        "paths": modules.map(|it| it.path()).collect::<Vec<_>>(),
        "phase": attribution.phase.unwrap_or("unknown"),
        "basis": attribution.basis,
        "reason": attribution.reason,
    })
}

/// Returns one line of JSON that summarizes all runs from `source`. A source is a scenario file,
/// the generator of random runs, or the fixed benchmark configuration.
pub(crate) fn summary_line(source: &CaseSource, summary: &Summary) -> String {
    let faults = summary.faults().filter(|(_, count)| *count > 0);
    let mut line = json!({
        "scenario": source.scenario().map(|scenario| &scenario.name),
        "summary": true,
        "simulator": version::current(),
        "verdict": match summary.seeds {
            0 => "not-run",
            _ if summary.passed() => "pass",
            _ => "fail",
        },
        "seeds": summary.seeds,
        "failed": summary.failures,
        "unmet": summary.unmet,
        "events": summary.events,
        "sim_seconds": summary.simulated_ns as f64 / 1e9,
        "wall_seconds": summary.wall.as_secs_f64(),
        "core_seconds": summary.cpu_time.as_secs_f64(),
        "faults": faults.collect::<BTreeMap<_, _>>(),
        "facts": summary.facts.iter().collect::<BTreeMap<_, _>>(),
        "explained": summary.explained().collect::<BTreeMap<_, _>>(),
        "seeds_checked": summary.seeds_checked,
        "points": reached_points(&summary.counts),
    });
    if source.scenario().is_some() {
        line["figures"] = summary.figures.to_json();
        line["unreached_rates"] = summary.rates.shortfalls().into();
    }
    add_suite(&mut line, source, &summary.counts);
    line.to_string()
}

/// Returns the JSON line for a skipped scenario.
pub(crate) fn skipped_line(name: &str, reason: &str) -> String {
    json!({"scenario": name, "verdict": "skipped", "message": reason}).to_string()
}

/// Names the suite. Returns whether it has a command of its own, whose lines have more fields.
fn add_suite(line: &mut Value, source: &CaseSource, counts: &BTreeMap<&str, u64>) -> bool {
    let CaseSource::Suite(suite) = *source.plain() else {
        return false;
    };
    line["suite"] = suite.name().into();
    if suite != Suite::Random {
        line["simulation"] = suite.name().into();
        line["counts"] = json!(counts);
    }
    suite != Suite::Random
}

fn reached_points(counts: &BTreeMap<&'static str, u64>) -> BTreeMap<&'static str, u64> {
    points::reached(counts)
        .filter(|(_, count)| *count > 0)
        .collect()
}
