//! Writes the output files for a failing seed. An initial report is written immediately. The
//! scenario file, regression test and cause analysis follow once the run has been minimized.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use quorate_sim::engine::run::Failure;
use quorate_sim::report::page::{self, Findings, HtmlReport};
use quorate_sim::runtime::budget::Budget;
use quorate_sim::runtime::record::record;
use quorate_sim::runtime::version;
use quorate_sim::scenario::Scenario;
use quorate_sim::scenario::write::write as write_scenario;
use quorate_sim::search::cause::{Attribution, Cause, Headline, Need, text};
use quorate_sim::search::shrink::{Failing, Shrinker, run_case};
use quorate_sim_search::Report;

use super::case_source::CaseSource;
use super::explain::explain;
use super::limit::Limit;
use super::output::{ProgressTimer, count, emit_field};

/// The file name of a failure's HTML report.
const HTML_REPORT: &str = "page.html";
/// The file name of a failure's text report.
pub(super) const REPORT: &str = "report.txt";

/// Returns the output directory, given the value of `--out`.
pub(super) fn root(out: &Option<PathBuf>) -> PathBuf {
    match out {
        Some(out) => out.clone(),
        None if Path::new("target").is_dir() => PathBuf::from("target/quorate-sim"),
        // The simulator's own binary can have the usual name.
        None if Path::new("quorate-sim").is_file() => PathBuf::from("quorate-sim-results"),
        None => PathBuf::from("quorate-sim"),
    }
}

/// Returns the subdirectory of `out` for one failing seed.
pub(super) fn directory(out: &Path, source: &CaseSource, seed: u64) -> PathBuf {
    let branches = source
        .branches()
        .map(|it| format!("-{}", it.replace([':', ','], "-")));
    out.join(format!(
        "{}-{seed}{}",
        source.name(),
        branches.unwrap_or_default()
    ))
}

/// The report of a run that has not been minimized.
#[derive(Clone)]
pub(super) struct InitialReport {
    pub(super) headline: Headline,
    pub(super) attribution: Option<Attribution>,
    /// The directory of the report's files, or the reason why they were not written.
    pub(super) directory: Result<PathBuf, String>,
}

/// Reruns a failing seed and writes its text and HTML reports, without minimizing the run.
pub(super) fn write_initial_report(
    out: &Path,
    (source, seed): (&CaseSource, u64),
    failure: &Failure,
    attribution: Option<Attribution>,
) -> InitialReport {
    let (report, record) = record(|| source.run(seed, false));
    let command = source.repro_of(seed, failure);
    let headline = Headline::new(failure, &record, &command);
    let headline = attribution
        .iter()
        .fold(headline, Headline::with_attribution);
    let directory = directory(out, source, seed);
    let write = || {
        if report.failure.is_none() {
            return Err(io::Error::other("the seed passed when it was rerun"));
        }
        fs::create_dir_all(&directory)?;
        let details = preamble(attribution.as_ref()) + &text::first_look(failure, &record);
        let schedule = explain(source, seed);
        let next = match failure.is_missed_bound() {
            true => String::new(),
            false => format!(
                "To minimize this run and find the faults that it needs:\n{}\n\n",
                source.command(&format!("shrink {seed}"))
            ),
        };
        let report =
            format!("{headline}\n\n{details}\n{schedule}\n{next}To reproduce:\n{command}\n");
        fs::write(directory.join(REPORT), report)?;
        let html = HtmlReport {
            title: &source.describe(seed),
            command: &command,
            schedule: &schedule,
            record: &record,
            failure: Some(failure),
            findings: Findings::default(),
        };
        page::write_with_headline(&directory.join(HTML_REPORT), &html, &headline)
    };
    let written = write().map_err(|error| write_error(&directory, &error));
    InitialReport {
        directory: written.map(|()| directory),
        headline,
        attribution,
    }
}

/// Returns the lines of a text report that directly follow its summary.
fn preamble(attribution: Option<&Attribution>) -> String {
    let diagnosis = attribution.map(|it| format!("Diagnosis: {}\n", it.reason));
    let diagnosis = diagnosis.unwrap_or_default();
    format!("Simulator: {}\n{diagnosis}", version::current())
}

/// Returns the start of a failure's report for the terminal.
pub(super) fn summary(
    headline: &Headline,
    source: &CaseSource,
    rule: &str,
    attribution: Option<&Attribution>,
) -> Report {
    let mut report = headline.report(&source.suite()).field("Property", rule);
    if let Some(attribution) = attribution {
        report = report.field("Diagnosis", &attribution.reason);
    }
    report.field("Simulator", version::current())
}

/// Returns the error message for when the reports cannot be written into `directory`.
pub(super) fn write_error(directory: &Path, error: &io::Error) -> String {
    format!("cannot write into {}: {error}", directory.display())
}

/// Prints the paths of the text report and the HTML report in a directory.
pub(super) fn print_paths(directory: &Path) {
    emit_field("Full report:", directory.join(REPORT).display());
    emit_field("HTML report:", directory.join(HTML_REPORT).display());
}

/// Returns the text of a report's "Minimized:" line, which compares the event counts before and
/// after minimizing. `seed` describes the original run, as in "seed 3".
pub(super) fn describe_minimized(seed: &str, events_before: u64, minimized: &Failing) -> String {
    let (before, after) = (
        count(events_before, "event"),
        count(minimized.events, "event"),
    );
    let minimized_seed = minimized.case.seed;
    if minimized.events >= events_before {
        return format!(
            "no run shorter than {seed} ({before}) was found; the saved scenario has {after}"
        );
    }
    format!(
        "from {seed} ({before}) to {after}; the minimized scenario fails with seed {minimized_seed}"
    )
}

/// Returns the summary for the top of a failure report. Use this function if the run has been
/// minimized, but the cause of its failure has not been analyzed. `file` is the scenario file that
/// reproduces the run.
pub(super) fn headline_of(minimized: &Failing, file: &Path) -> Headline {
    let (_, record) = record(|| run_case(&minimized.case, u64::MAX));
    let command = CaseSource::repro_file(minimized.case.seed, &file.display().to_string());
    Headline::new(&minimized.failure, &record, command)
}

/// Attributes the failure of a minimized run, and analyzes its cause as far as `limit` allows.
/// Returns `None` if the time is too short even for the attribution.
pub(super) fn analyze(
    minimized: &Failing,
    jobs: usize,
    limit: Limit,
) -> Option<(Cause, Attribution)> {
    let attribution = limit.apply(|budget| Attribution::find_within(&minimized.case, budget))?;
    let origin = attribution.origin.clone();
    // Leave some of the limit for recording the run and writing its reports.
    let find = |budget: Budget<'_>| Cause::find_within(minimized, origin, jobs, budget);
    Some((limit.share(80).apply(find), attribution))
}

/// Shrinks `failing` until `limit` is reached or the user presses Ctrl-C. Prints progress on stderr.
pub(super) fn shrink(failing: Failing, jobs: usize, limit: Limit) -> Failing {
    let current = AtomicU64::new(failing.events);
    let progress = Mutex::new(ProgressTimer::start());
    let show_progress = || {
        let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
        if progress.is_due() {
            let current = current.load(Ordering::Relaxed);
            eprintln!("minimizing: the simplest run so far has {current} events (Ctrl-C keeps it)");
        }
    };
    let mut shrinker = Shrinker {
        run: &run_case,
        jobs,
        events_max: limit.events(),
        is_stopped: &|| {
            show_progress();
            limit.is_stopped()
        },
        tell: &mut |failing| current.store(failing.events, Ordering::Relaxed),
    };
    shrinker.shrink(failing)
}

/// Returns a name for a minimized scenario. The name consists of the violated property's ID and the
/// seed.
pub(super) fn name(failing: &Failing) -> String {
    let property = failing.failure.checker.replace('.', "-");
    format!("{property}-{}", failing.case.seed)
}

/// Returns the text of a scenario file that reproduces `failing`.
pub(super) fn to_scenario(name: &str, failing: &Failing) -> String {
    let description = format!(
        "{}: a minimized run that violates {}. {} Found with simulator {}.",
        failing.failure.anomaly(),
        failing.failure.checker,
        text::rule(&failing.failure),
        version::current(),
    );
    write_scenario(name, &description, &failing.case)
}

/// Returns the source of a Rust regression test that runs `scenario` and fails if any property is
/// violated.
pub(super) fn to_regression_test(name: &str, scenario: &str, failure: &Failure) -> String {
    let function = name.replace('-', "_");
    let seed = scenario
        .lines()
        .find_map(|line| line.strip_prefix("seed = "));
    let seed = seed.unwrap_or("0");
    format!(
        r##"//! Regression test for {checker}: {rule}

use quorate_sim::engine::run::run_scenario;
use quorate_sim::scenario::Scenario;

const SCENARIO: &str = r#"{scenario}"#;

#[test]
fn {function}() {{
    let scenario = Scenario::parse("{name}.toml", SCENARIO).expect("a valid scenario");
    let report = run_scenario(&scenario, {seed}, false);
    assert_eq!(report.failure.map(|failure| failure.to_string()), None);
}}
"##,
        checker = failure.checker,
        rule = text::rule(failure),
    )
}

/// Writes the minimized scenario file and its regression test to `directory`, and returns the path
/// of the scenario file. Neither file depends on the analysis of the failure's cause, so this
/// function can run before that analysis.
pub(super) fn write_minimized(directory: &Path, minimized: &Failing) -> io::Result<PathBuf> {
    fs::create_dir_all(directory)?;
    let name = name(minimized);
    let scenario = to_scenario(&name, minimized);
    let file = directory.join(format!("{name}.toml"));
    fs::write(&file, &scenario)?;
    let test = to_regression_test(&name, &scenario, &minimized.failure);
    let test_file = format!("{}.rs", name.replace('-', "_"));
    fs::write(directory.join(test_file), test)?;
    Ok(file)
}

/// Writes the minimized scenario and its regression test. Also rewrites the failure reports in
/// `directory` to include the cause analysis.
///
/// Returns the path of the scenario file, and the summary from the top of the report.
pub(super) fn write_analysis(
    directory: &Path,
    minimized: &Failing,
    (cause, attribution): (&Cause, &Attribution),
    faults_before: usize,
    original: &str,
) -> io::Result<(PathBuf, Headline)> {
    let file = write_minimized(directory, minimized)?;
    let name = name(minimized);
    let scenario = to_scenario(&name, minimized);
    let parsed = Scenario::parse(&file.display().to_string(), &scenario);
    let parsed = parsed.map_err(|error| io::Error::other(error.to_string()))?;
    let source = CaseSource::Scenario(Box::new(parsed));
    let seed = minimized.case.seed;
    let (report, record) = record(|| source.run(seed, false));
    let failure = report.failure.as_ref();
    let failure = failure
        .ok_or_else(|| io::Error::other("the minimized scenario passed when it was rerun"))?;
    let analysis = text::explain(cause, minimized, faults_before);
    let details = preamble(Some(attribution)) + &text::first_look(failure, &record);
    let command = source.repro(seed);
    let headline = Headline::new(failure, &record, &command).with_cause(cause, minimized);
    let headline = headline.with_attribution(attribution);
    let report = format!(
        "{headline}\n\n{details}\n{analysis}\nMinimized scenario ({}):\n\n{scenario}\n\
         The original run, before it was minimized:\n{original}\n\nTo reproduce:\n{command}\n",
        file.display()
    );
    fs::write(directory.join(REPORT), report)?;
    let html = HtmlReport {
        title: &source.describe(seed),
        command: &command,
        schedule: &explain(&source, seed),
        record: &record,
        failure: Some(failure),
        findings: page_findings(cause, scenario),
    };
    page::write_with_headline(&directory.join(HTML_REPORT), &html, &headline)?;
    Ok((file, headline))
}

/// Converts the cause analysis to the form that the HTML report displays.
fn page_findings(cause: &Cause, scenario: String) -> Findings<'_> {
    let decided = cause
        .faults
        .iter()
        .filter(|it| it.is_needed() || it.without.failed > 0);
    let faults = decided.map(|it| page::Fault {
        name: it.fault.clone(),
        need: match it.need {
            _ if !it.is_needed() => page::FaultRole::NotNeeded,
            Need::Needed => page::FaultRole::Needed,
            Need::InThisOrder => page::FaultRole::InThisOrder,
            Need::NotNeeded => page::FaultRole::NotNeeded,
        },
    });
    let passing = cause.nearest.as_ref().zip(cause.difference.as_ref());
    Findings {
        origin: Some(&cause.origin).filter(|it| it.is_latent),
        faults: faults.collect(),
        shrunk: Some(scenario),
        other: passing.map(|(nearest, difference)| page::PassingRun {
            change: nearest.change.clone(),
            record: &difference.passes,
            differs: Some(difference.moments()),
            first_difference: difference.sentence(),
        }),
    }
}
