//! Failure reports for tests that run a simulated cluster: a terminal summary, a longer
//! `report.txt` and an HTML report.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io, thread};

use super::case::Case;
use super::environment::CASE;
use super::shrink::FailingRun;
use crate::cause::Headline;
use crate::page::{self, FaultRole, Findings, HtmlReport};
use crate::record::affected::Effect;
use crate::record::{EventIndex, EventKind, EventLocation, Record};
use crate::run::Failure;
use crate::version;

/// The environment variable with which a reproduce command names the simulator's build.
const FOUND_WITH: &str = "QUORATE_FOUND_WITH";
/// The maximum number of operations that are listed as affected by faults.
const AFFECTED_MAX: usize = 12;
/// The terminal summary lists this many of the run's last client operations and faults.
const TERMINAL_EVENTS: usize = 16;
/// `report.txt` lists this many of the run's last events. Unlike the terminal summary, it includes
/// events inside members, such as WAL writes.
const FILE_EVENTS: usize = 200;

/// The report of a failed test.
pub(super) struct Report<'r> {
    /// The name passed to `check`, or `None` if the test created its cluster directly.
    pub(super) name: Option<&'r str>,
    /// The original failing run.
    pub(super) first: &'r FailingRun,
    /// The smallest failing run found so far. `record` holds its events.
    pub(super) minimized: &'r FailingRun,
    pub(super) record: &'r Record,
}

impl Report<'_> {
    /// Writes `report.txt` and `page.html`, and returns the path of the HTML report.
    pub(super) fn write_files(&self) -> io::Result<PathBuf> {
        let (name, case) = (self.name.unwrap_or("cluster"), &self.first.case);
        let directory = report_directory().join(format!("{}-{}", file_name(name), case.seed));
        fs::create_dir_all(&directory)?;
        let command = command(self.name, &self.minimized.case);
        let recent = last_events(self.record, FILE_EVENTS, |_| true);
        let text = format!(
            "{}\nPanic message:\n{}\n\nLast events, including those inside members:\n{recent}\n\
             To reproduce, run:\n{command}\n",
            self.text(),
            self.minimized.failure.message
        );
        fs::write(directory.join("report.txt"), text)?;
        let faults = self.minimized.stats.faults.values();
        let faults = faults.map(|description| page::Fault {
            name: description.clone(),
            need: FaultRole::Needed,
        });
        let findings = Findings {
            origin: None,
            // List the faults only if the shrinker has determined which faults are needed to
            // reproduce the failure. Otherwise `case.faults` is `None`.
            faults: match self.minimized.case.faults {
                Some(_) => faults.collect(),
                None => Vec::new(),
            },
            shrunk: self
                .name
                .map(|name| regression_test(name, &self.minimized.case)),
            other: None,
        };
        let file = directory.join("page.html");
        page::write_with_headline(
            &file,
            &HtmlReport {
                title: &format!("{name}, seed {}", self.minimized.case.seed),
                command: &command,
                schedule: &(self.parameters_and_faults() + &affected_operations(self.record)),
                record: self.record,
                failure: Some(&self.minimized.failure),
                findings,
            },
            &self.headline(),
        )?;
        Ok(file)
    }

    /// Returns the five labeled lines that start the report: anomaly, evidence, faults needed,
    /// where to look, and the command that reproduces the failure.
    fn headline(&self) -> Headline {
        let FailingRun {
            case,
            stats,
            failure,
        } = self.minimized;
        // The failure report shows the panic location on its "Where to look" line. To avoid
        // repeating the location, remove the "panicked at FILE:LINE" prefix from the description of
        // the failure.
        let mut headline = Headline::new(failure, self.record, command(self.name, case));
        let prefix = format!("panicked at {} ", failure.signature());
        if let Some(rest) = headline.evidence.strip_prefix(&prefix) {
            headline.evidence = rest.to_owned();
        }
        // `case.faults` is `Some` only after the shrinker has removed the unnecessary random
        // faults. In that case, the failure needs every fault that this run injected.
        if case.faults.is_some() {
            let faults: Vec<_> = stats.faults.values().map(String::as_str).collect();
            headline.faults = match faults.is_empty() {
                true => "no random faults".to_owned(),
                false => faults.join(" and "),
            };
        }
        headline
    }

    /// Returns the report text for the terminal.
    pub(super) fn text(&self) -> String {
        let (first, minimized) = (self.first, self.minimized);
        let name = self.name.map_or(String::new(), |name| format!("{name} "));
        let mut text = format!(
            "{}\n\nTest {name}failed with seed {} after {} of simulated time.\n",
            self.headline(),
            first.case.seed,
            seconds(first.stats.now_ns)
        );
        if minimized.case != first.case {
            let after = seconds(minimized.stats.now_ns);
            let seed = minimized.case.seed;
            text += &format!("The minimized run uses seed {seed} and fails after {after}.\n");
        }
        text += &format!("Simulator: {}\n", version::current());
        text += &self.parameters_and_faults();
        text += &affected_operations(self.record);
        let recent = last_events(self.record, TERMINAL_EVENTS, |event_index| {
            let event = &self.record.events[event_index];
            match event.what {
                EventKind::FaultBegins(..) | EventKind::FaultEnds(_) => true,
                // Show the start of a request only if the request never completed. A completed
                // request is already described by the line for its completion.
                EventKind::Begins(operation) => self.record.operations[operation].ended.is_none(),
                _ => matches!(
                    event.place,
                    EventLocation::Client(_) | EventLocation::Watcher(_)
                ),
            }
        });
        text + "\nLast client operations and faults:\n" + &recent
    }

    /// Lists the random values that the test obtained from `Cluster::draw`, and the random faults
    /// that were injected.
    fn parameters_and_faults(&self) -> String {
        let mut text = String::new();
        let stats = &self.minimized.stats;
        let parameters = stats.parameters.iter();
        let parameters: Vec<_> = parameters
            .map(|(name, (it, _))| format!("{name} = {it}"))
            .collect();
        if !parameters.is_empty() {
            text += &format!("Values from `draw`: {}.\n", parameters.join(", "));
        }
        if !stats.faults.is_empty() {
            text += "Random faults in this run:\n";
        }
        for description in stats.faults.values() {
            text += &format!("  {description}\n");
        }
        text
    }
}

/// Lists the operations that faults affected, in order. If there are too many, keeps the most
/// suspicious ones.
fn affected_operations(record: &Record) -> String {
    let mut affected = record.affected_operations();
    if affected.is_empty() {
        return String::new();
    }
    let omitted = affected.len().saturating_sub(AFFECTED_MAX);
    affected.sort_by_key(|(_, effect)| *effect);
    affected.truncate(AFFECTED_MAX);
    affected.sort_unstable();
    let mut text = "\nOperations that the faults affected:\n".to_owned();
    for (index, effect) in affected {
        let operation = &record.operations[index];
        let answer = operation.answer.as_deref().unwrap_or("no response yet");
        let outcome = match effect {
            Effect::CommittedUnacknowledged(index) => {
                format!("outcome unknown to the client, but committed at index {index}")
            }
            Effect::Unacknowledged => "outcome unknown to the client; not committed".to_owned(),
            Effect::InFlight => format!("{answer}; in flight when a fault began"),
            Effect::NotDelivered => answer.to_owned(),
        };
        text += &format!(
            "  {:>10}  {:<10} {} on {} → {outcome}\n",
            seconds(record.events[operation.began].at_ns),
            record.location_name(operation.by),
            operation.text,
            record.name(operation.member),
        );
    }
    if omitted > 0 {
        text += &format!("  and {omitted} more\n");
    }
    text
}

/// Formats the last `count` events that `is_shown` accepts, one per line.
fn last_events(record: &Record, count: usize, is_shown: impl Fn(EventIndex) -> bool) -> String {
    let shown = (0..record.events.len()).rev().filter(|it| is_shown(*it));
    let event_indexes: Vec<_> = shown.take(count).collect();
    let mut text = String::new();
    for event_index in event_indexes.into_iter().rev() {
        let event = &record.events[event_index];
        let description = match &event.what {
            EventKind::Breaks(..) => "the test fails here".to_owned(),
            _ => record.describe(event_index),
        };
        let (at, location) = (seconds(event.at_ns), record.location_name(event.place));
        text += &format!("  {at:>10}  {location:<10} {description}\n");
    }
    text
}

/// Returns the shell command that reproduces a case.
pub(super) fn command(name: Option<&str>, case: &Case) -> String {
    let case = match name {
        Some(name) => format!("{name}:{case}"),
        None => case.to_string(),
    };
    let binary = env::current_exe().unwrap_or_default();
    let package = env::var("CARGO_PKG_NAME").ok();
    let is_test = binary.parent().is_some_and(|it| it.ends_with("deps"));
    let mut words = vec![format!("{CASE}={}", shell_quote(&case))];
    words.push(format!("{FOUND_WITH}={}", version::current()));
    match package.filter(|_| is_test) {
        Some(package) => {
            words.push(format!("cargo test -p {}", shell_quote(&package)));
            // The test harness names each thread after its test, except when it runs all tests on
            // the main thread.
            let thread = thread::current();
            let test = thread.name().filter(|name| *name != "main");
            words.extend(test.map(shell_quote));
        }
        None => {
            words.push(shell_quote(&binary.to_string_lossy()));
            words.extend(env::args().skip(1).map(|argument| shell_quote(&argument)));
        }
    }
    words.join(" ")
}

/// Prints a warning if the reproduce command that started this test came from another build.
pub(super) fn warn_of_other_build() {
    let found_with = env::var(FOUND_WITH).ok();
    if let Some(warning) = found_with.as_deref().and_then(version::mismatch) {
        // The test harness would hide `eprintln!` if the test now passes.
        let _ = writeln!(io::stderr(), "{warning}");
    }
}

/// Quotes a word for a POSIX shell, if necessary.
fn shell_quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "_-.,:=+/@%".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Returns the source code of a regression test that runs only this case.
fn regression_test(name: &str, case: &Case) -> String {
    let function: String = file_name(name).replace(['-', '.'], "_");
    format!(
        "#[test]\nfn {function}_{}() {{\n    embedded::check_case({name:?}, \"{case}\", |cluster| {{\n        \
         // Paste the body of the failing test here.\n    }});\n}}\n",
        case.seed
    )
}

fn file_name(name: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "_-.".contains(character);
    let letters = name.chars().map(|it| if is_plain(it) { it } else { '-' });
    letters.take(100).collect()
}

/// Returns the directory for reports: `target/quorate-sim` if this binary is a Cargo test or
/// example, or else `quorate-sim` in the current directory.
fn report_directory() -> PathBuf {
    let binary = env::current_exe().unwrap_or_default();
    let built = binary
        .parent()
        .filter(|it| it.ends_with("deps") || it.ends_with("examples"));
    let target = built.and_then(|it| it.parent()?.parent());
    target.unwrap_or(Path::new("")).join("quorate-sim")
}

fn seconds(ns: u64) -> String {
    format!("{:.3} s", ns as f64 / 1e9)
}

/// Describes the failure of a test that calls `Cluster::new` directly instead of using
/// `embedded::check`. Such a test cannot be rerun automatically, so it cannot be shrunk.
pub(super) fn standalone_failure(
    seed: u64,
    events: u64,
    now_ns: u64,
    message: String,
) -> FailingRun {
    let stats = super::trial::TrialStats {
        events,
        now_ns,
        ..super::trial::TrialStats::default()
    };
    let checker = crate::run::ASSERTED.to_owned();
    FailingRun {
        case: Case::from(seed),
        stats,
        failure: Failure { checker, message },
    }
}
