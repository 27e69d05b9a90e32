//! What a failing test leaves: a few lines on the terminal, the same with more in a file, and the page.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io, thread};

use super::asked::CASE;
use super::case::Case;
use super::shrink::Failing;
use crate::cause::Headline;
use crate::page::{self, Findings, Need, Page};
use crate::record::{Moment, Place, Record, What};
use crate::run::Failure;

/// Lines of what happened last, on the terminal.
const LAST: usize = 16;
/// Likewise in the file, with what members did.
const LAST_IN_FILE: usize = 200;

/// A test that failed.
pub(super) struct Report<'r> {
    /// The name of its check, if it has one.
    pub(super) name: Option<&'r str>,
    /// The run in which it failed.
    pub(super) first: &'r Failing,
    /// The smallest one so far, and what happened in it.
    pub(super) small: &'r Failing,
    pub(super) record: &'r Record,
}

impl Report<'_> {
    /// Writes file and page; gives the page.
    pub(super) fn leave(&self) -> io::Result<PathBuf> {
        let (name, case) = (self.name.unwrap_or("cluster"), &self.first.case);
        let folder = usual_folder().join(format!("{}-{}", as_file(name), case.seed));
        fs::create_dir_all(&folder)?;
        let command = command(self.name, &self.small.case);
        let last = last(self.record, LAST_IN_FILE, |_| true);
        let text = format!(
            "{}\nPanic message:\n{}\n\nLast events, including those inside members:\n{last}\n\
             To reproduce, run:\n{command}\n",
            self.text(),
            self.small.failure.message
        );
        fs::write(folder.join("report.txt"), text)?;
        let faults = self.small.seen.faults.values().map(|words| page::Fault {
            name: words.clone(),
            need: Need::Needed,
        });
        let findings = Findings {
            origin: None,
            // Before anything was left out, nothing is known about them.
            faults: match self.small.case.faults {
                Some(_) => faults.collect(),
                None => Vec::new(),
            },
            shrunk: self.name.map(|name| as_test(name, &self.small.case)),
            other: None,
        };
        let file = folder.join("page.html");
        page::write_with_headline(
            &file,
            &Page {
                title: &format!("{name}, seed {}", self.small.case.seed),
                command: &command,
                schedule: &self.made_of(),
                record: self.record,
                failure: Some(&self.small.failure),
                findings,
            },
            &self.headline(),
        )?;
        Ok(file)
    }

    /// The five labeled lines that start the report.
    fn headline(&self) -> Headline {
        let Failing {
            case,
            seen,
            failure,
        } = self.small;
        // The panic's location has its own line, so the evidence is only the panic's message.
        let mut headline = Headline::new(failure, self.record, command(self.name, case));
        let prefix = format!("panicked at {} ", failure.way());
        if let Some(rest) = headline.evidence.strip_prefix(&prefix) {
            headline.evidence = rest.to_owned();
        }
        // Only the shrinker knows which random faults are needed. It lists them in the case.
        if case.faults.is_some() {
            let faults: Vec<_> = seen.faults.values().map(String::as_str).collect();
            headline.faults = match faults.is_empty() {
                true => "no random faults".to_owned(),
                false => faults.join(" and "),
            };
        }
        headline
    }

    /// The report for the terminal.
    pub(super) fn text(&self) -> String {
        let (first, small) = (self.first, self.small);
        let name = self.name.map_or(String::new(), |name| format!("{name} "));
        let mut text = format!(
            "{}\n\nTest {name}failed with seed {} after {} of simulated time.\n",
            self.headline(),
            first.case.seed,
            seconds(first.seen.now_ns)
        );
        if small.case != first.case {
            let after = seconds(small.seen.now_ns);
            add(
                &mut text,
                format_args!(
                    "The minimized run uses seed {} and fails after {after}.",
                    small.case.seed
                ),
            );
        }
        text += &self.made_of();
        let is_users = |place| matches!(place, Place::Client(_) | Place::Watcher(_));
        let last = last(self.record, LAST, |moment| {
            let event = &self.record.events[moment];
            match event.what {
                What::FaultBegins(..) | What::FaultEnds(_) => true,
                // What became of it says everything.
                What::Begins(operation) => self.record.operations[operation].ended.is_none(),
                _ => is_users(event.place),
            }
        });
        text + "\nLast client operations and faults:\n" + &last
    }

    /// Numbers and faults.
    fn made_of(&self) -> String {
        let mut text = String::new();
        let seen = &self.small.seen;
        let draws = seen.draws.iter();
        let draws: Vec<_> = draws
            .map(|(name, (it, _))| format!("{name} = {it}"))
            .collect();
        if !draws.is_empty() {
            add(
                &mut text,
                format_args!("Values from `draw`: {}.", draws.join(", ")),
            );
        }
        if !seen.faults.is_empty() {
            add(&mut text, "Random faults in this run:");
        }
        for words in seen.faults.values() {
            add(&mut text, format_args!("  {words}"));
        }
        text
    }
}

/// The last events that matter, a line each.
fn last(record: &Record, count: usize, matters: impl Fn(Moment) -> bool) -> String {
    let moments = (0..record.events.len()).rev();
    let moments: Vec<_> = moments.filter(|it| matters(*it)).take(count).collect();
    let mut text = String::new();
    for moment in moments.into_iter().rev() {
        let event = &record.events[moment];
        let words = match &event.what {
            What::Breaks(..) => "the test fails here".to_owned(),
            _ => record.tell(moment),
        };
        let (at, who) = (seconds(event.at_ns), record.place(event.place));
        add(&mut text, format_args!("  {at:>10}  {who:<10} {words}"));
    }
    text
}

/// The command that makes a run again.
pub(super) fn command(name: Option<&str>, case: &Case) -> String {
    let case = match name {
        Some(name) => format!("{name}:{case}"),
        None => case.to_string(),
    };
    let program = env::current_exe().unwrap_or_default();
    let package = env::var("CARGO_PKG_NAME").ok();
    let is_test = program.parent().is_some_and(|it| it.ends_with("deps"));
    let mut words = vec![format!("{CASE}={}", quoted(&case))];
    match package.filter(|_| is_test) {
        Some(package) => {
            words.push(format!("cargo test -p {}", quoted(&package)));
            // With a single thread for all tests, theirs has no name.
            let thread = thread::current();
            let test = thread.name().filter(|name| *name != "main");
            words.extend(test.map(quoted));
        }
        None => {
            words.push(quoted(&program.to_string_lossy()));
            words.extend(env::args().skip(1).map(|argument| quoted(&argument)));
        }
    }
    words.join(" ")
}

/// As a shell reads it.
fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-.,:=+/@%".contains(letter);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// A test for this case alone.
fn as_test(name: &str, case: &Case) -> String {
    let function: String = as_file(name).replace(['-', '.'], "_");
    format!(
        "#[test]\nfn {function}_{}() {{\n    embedded::check_case({name:?}, \"{case}\", |cluster| {{\n        \
         // Paste the body of the failing test here.\n    }});\n}}\n",
        case.seed
    )
}

fn as_file(name: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-.".contains(letter);
    let letters = name.chars().map(|it| if is_plain(it) { it } else { '-' });
    letters.take(100).collect()
}

/// In the target folder that the program was built into, or here.
fn usual_folder() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    let built = program
        .parent()
        .filter(|it| it.ends_with("deps") || it.ends_with("examples"));
    let target = built.and_then(|it| it.parent()?.parent());
    target.unwrap_or(Path::new("")).join("quorate-sim")
}

fn seconds(ns: u64) -> String {
    format!("{:.3} s", ns as f64 / 1e9)
}

fn add(text: &mut String, line: impl std::fmt::Display) {
    writeln!(text, "{line}").expect("a string takes everything");
}

/// A run that no check made, of which nothing can be left out.
pub(super) fn alone(seed: u64, events: u64, now_ns: u64, said: String) -> Failing {
    let seen = super::trial::Seen {
        events,
        now_ns,
        ..super::trial::Seen::default()
    };
    let checker = crate::run::ASSERTED.to_owned();
    Failing {
        case: Case::from(seed),
        seen,
        failure: Failure {
            checker,
            message: said,
        },
    }
}
