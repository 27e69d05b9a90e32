//! Failure reports for tests that run a simulated cluster: a terminal summary, a longer
//! `report.txt` and an HTML report.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io, thread};

use quorate_sim_search::output::shell_quote;

use super::Cluster;
use super::case::Case;
use super::environment::{CASE, wants_report};
use super::trial::{self, FailingRun, TrialStats};
use crate::engine::run::{ASSERTED, catch_panics, start_panic_capture, take_panic_message};
use crate::report::page::{self, FaultRole, Findings, HtmlReport};
use crate::runtime::record::{self, EventKind, EventLocation, Record};
use crate::runtime::version;
use crate::search::cause::operations::{affected_operations, last_events};
use crate::search::cause::{Headline, seconds};

/// The environment variable with which a reproduce command names the simulator's build.
const FOUND_WITH: &str = "QUORATE_FOUND_WITH";
/// The terminal summary lists this many of the run's last client operations and faults.
const TERMINAL_EVENTS: usize = 16;
/// `report.txt` lists this many of the run's last events. Unlike the terminal summary, it includes
/// events inside members, such as WAL writes.
const FILE_EVENTS: usize = 200;

/// A failed test.
pub(super) struct TestFailure<'r> {
    /// The name passed to `check`, or `None` if the test created its cluster directly.
    pub(super) name: Option<&'r str>,
    /// The original failing run.
    pub(super) first: &'r FailingRun,
    /// The smallest failing run found so far. `record` holds its events.
    pub(super) minimized: FailingRun,
    pub(super) record: Record,
}

impl TestFailure<'_> {
    pub(super) fn print(&self) {
        let (text, saved) = (self.text(), self.save());
        let command = command(self.name, &self.minimized.case);
        eprintln!("\n{text}\n{saved}\nTo reproduce, run:\n{command}");
    }

    /// Writes `report.txt` and `page.html`. Returns a line with the latter's path, or with the error.
    pub(super) fn save(&self) -> String {
        match self.write_files() {
            Ok(path) => format!("HTML report: {}", path.display()),
            Err(error) => format!("cannot write the HTML report: {error}"),
        }
    }

    fn write_files(&self) -> io::Result<PathBuf> {
        let (name, case) = (self.name.unwrap_or("cluster"), &self.first.case);
        let directory = report_directory().join(format!("{}-{}", file_name(name), case.seed));
        fs::create_dir_all(&directory)?;
        let command = command(self.name, &self.minimized.case);
        let recent = last_events(&self.record, FILE_EVENTS, |_| true);
        let text = format!(
            "{}\nPanic message:\n{}\n\nLast events, including those inside members:\n{recent}\n\
             To reproduce, run:\n{command}\n",
            self.text(),
            self.minimized.failure.message
        );
        fs::write(directory.join("report.txt"), text)?;
        let needed = self.minimized.faults.iter().flat_map(|it| &it.needed);
        let faults = needed.map(|id| page::Fault {
            name: self.minimized.stats.faults[id].clone(),
            need: FaultRole::Needed,
        });
        let findings = Findings {
            origin: None,
            faults: faults.collect(),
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
                schedule: &(self.parameters_and_faults() + &affected_operations(&self.record)),
                record: &self.record,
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
            faults,
        } = &self.minimized;
        // The failure report shows the panic location on its "Where to look" line. To avoid
        // repeating the location, remove the "panicked at FILE:LINE" prefix from the description of
        // the failure.
        let mut headline = Headline::new(failure, &self.record, command(self.name, case));
        let prefix = format!("panicked at {} ", failure.signature());
        if let Some(rest) = headline.evidence.strip_prefix(&prefix) {
            headline.evidence = rest.to_owned();
        }
        if stats.faults.is_empty() && self.name.is_some() {
            headline.faults = "no random faults".to_owned();
        } else if let Some(faults) = faults {
            headline.faults = faults.describe(|id| stats.faults[id].clone());
        }
        headline
    }

    /// Returns the report text for the terminal.
    fn text(&self) -> String {
        let describe = |it: &FailingRun| {
            format!(
                "seed {} fails after {} of simulated time",
                it.case.seed,
                seconds(it.stats.now_ns)
            )
        };
        let suite = format!("embedded test {}", self.name.unwrap_or_default());
        let mut report = self
            .headline()
            .report(suite.trim_end())
            .field("Simulator", version::current())
            .field("First failure", describe(self.first));
        if self.minimized.case != self.first.case {
            report = report.field("Minimized", describe(&self.minimized));
        }
        let mut text = format!("{report}\n\n");
        text += &self.parameters_and_faults();
        text += &affected_operations(&self.record);
        let recent = last_events(&self.record, TERMINAL_EVENTS, |event_index| {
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

/// Starts recording a cluster that runs outside `check`, if `QUORATE_CASE` is set to its seed.
pub(super) fn start_recording(seed: u64) -> bool {
    let is_wanted = !trial::is_active() && wants_report(seed);
    if is_wanted {
        warn_of_other_build();
        catch_panics();
        start_panic_capture(false);
        record::begin();
    }
    is_wanted
}

/// Reports a panic in a test that does not run under `embedded::check`.
impl Drop for Cluster {
    fn drop(&mut self) {
        let recorded = self
            .is_recording
            .then(|| (take_panic_message(), record::end()));
        if !thread::panicking() || trial::is_active() {
            return;
        }
        let case = Case::from(self.seed);
        let Some((message, mut record)) = recorded else {
            return eprintln!(
                "\nThe simulated cluster used seed {case}. To minimize failures automatically, wrap \
                 the test in `quorate_sim::embedded::check`.\nTo reproduce this run and write an \
                 HTML report, run:\n{}",
                command(None, &case)
            );
        };
        record.fail(ASSERTED, &message);
        let stats = TrialStats {
            now_ns: self.shared.world.borrow().now_ns(),
            ..TrialStats::default()
        };
        let first = &FailingRun::new(case, stats, message);
        let failure = TestFailure {
            name: None,
            first,
            minimized: first.clone(),
            record,
        };
        failure.print();
    }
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
