//! Time-travel debugger for simulated runs, driven by text commands.
//!
//! A run executes once and is recorded. The recording holds every state change, so jumping to an
//! event is a binary search rather than a replay, and stepping backward is as fast as stepping
//! forward. The simulation runs again only if the user changes one of its random choices, and the
//! new run can then be inspected like the original.

mod choices;
mod condition;
mod show;
#[cfg(test)]
mod tests;

use quorate_core::primitives::types::MemberId;

use crate::case::options::Case;
use crate::engine::run::{SeedReport, run_at_most};
use crate::runtime::decisions::{self, Decision, Edits};
use crate::runtime::record::path::PathSubject;
use crate::runtime::record::summary::truncate;
use crate::runtime::record::{EventIndex, EventLocation, Record, record};
use crate::scenario::Scenario;
use crate::scenario::bounds::AllBounds;

/// The debugger's command reference. It fits on one screen.
pub const HELP: &str = "\
 go 1234 | go 2.5s | go begin | go end    jump to an event number, a simulated time, or either end of the run
 next [N] [m1]   back [N] [m1]            step N events forward or backward, optionally counting one member only
 list [N]                                 show N events before and after the current event
 find TEXT   findback TEXT                jump to the next or previous event that contains TEXT
 until COND   since COND                  jump to the next or previous event at which COND becomes true
                                          example: m1.term > m2.term and leader.last > 20; subjects: m1, leader, cluster
                                          fields: term committed applied last durable revision compacted leads runs
 state [m1]                               show each member's role, term, log, checkpoint and revision
 keys [m1]   key KEY   leases   watches   show keys, leases or open watches at the current event
 changes m1 | key KEY [m1] | lease N      list every change to a member, key or lease
 path entry N | key KEY | request HEX     trace it from the client to the disks and back; no argument: the current request
 why                                      show the violated property and the events that led to it
 draws [N]                                list the next N random choices
 change D VALUE                           rerun with random choice D set to VALUE (0 to 1), and switch to the new run
 runs   run N                             list the runs of this session; switch to run N
 help   quit";

/// One simulation run that the debugger has recorded: either the original run, or a rerun in which
/// a random choice was changed.
struct RecordedRun {
    /// The description that the debugger's `runs` command shows. It is "original" for the first
    /// run. For a rerun, it names the run that was repeated and the random choice that was changed.
    description: String,
    edits: Edits,
    report: SeedReport,
    record: Record,
    at: EventIndex,
}

/// A debugger session. It holds the original run, and each rerun in which the user changed a random
/// choice.
pub struct Session {
    case: Case,
    bounds: AllBounds,
    runs: Vec<RecordedRun>,
    /// Index in `runs` of the run being inspected.
    current: usize,
}

impl Session {
    /// Runs and records `case`, and positions the session at the last event.
    pub fn start(case: Case) -> Self {
        Self::start_with(case, AllBounds::default())
    }

    /// Like [`Self::start`], for a seed of `scenario`, whose bounds also apply. If the seed
    /// violates a bound, the session starts at the end of the longest write outage.
    pub fn start_scenario(scenario: &Scenario, seed: u64) -> Self {
        Self::start_with(scenario.sample(seed), scenario.bounds.clone())
    }

    fn start_with(case: Case, bounds: AllBounds) -> Self {
        let mut session = Self {
            case,
            bounds,
            runs: Vec::new(),
            current: 0,
        };
        session.record_run(Edits::new(), "original".to_owned());
        session
    }

    /// Returns the outcome of the run being inspected.
    pub fn report(&self) -> &SeedReport {
        &self.runs[self.current].report
    }

    /// Executes one debugger command and returns its output, or a one-line error message.
    pub fn execute(&mut self, line: &str) -> Result<String, String> {
        let line = line.trim();
        let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let rest = rest.trim();
        if self.record().events.is_empty() {
            return Err("this run has no events".to_owned());
        }
        match word {
            "help" | "?" => Ok(HELP.to_owned()),
            "go" => self.go(rest),
            "next" | "n" => self.step(rest, true),
            "back" | "b" => self.step(rest, false),
            "list" | "l" => Ok(show::around(self.record(), self.at(), count(rest, 8)?)),
            "find" => self.find(rest, true),
            "findback" => self.find(rest, false),
            "until" => self.until(rest, true),
            "since" => self.until(rest, false),
            "state" | "s" => self.state(rest),
            "keys" => {
                let only_member = (!rest.is_empty()).then(|| self.member(rest)).transpose()?;
                Ok(show::keys(self.record(), self.at(), only_member, None))
            }
            "key" => {
                let key = required(rest, "a key")?.as_bytes();
                Ok(show::keys(self.record(), self.at(), None, Some(key)))
            }
            "leases" => Ok(show::leases(self.record(), self.at())),
            "watches" => Ok(show::watchers(self.record(), self.at())),
            "changes" => self.changes(rest),
            "path" => self.path(rest),
            "why" => self.why(),
            "draws" => choices::list(self.record(), self.at(), count(rest, 15)?),
            "change" => self.change(rest),
            "runs" => Ok(self.list_runs()),
            "run" => {
                let number = count(required(rest, "a run number")?, 0)?;
                let last = self.runs.len() - 1;
                if number > last {
                    return Err(format!("there is no run {number}; the last run is {last}"));
                }
                self.current = number;
                Ok(self.current_line())
            }
            _ => Err(format!("unknown command `{word}`; type `help` for a list")),
        }
    }

    fn record_run(&mut self, edits: Edits, description: String) {
        let case = self.case.clone();
        let run = || {
            decisions::record(case.seed, edits.clone(), || {
                let mut report = run_at_most(case, false, u64::MAX);
                report.check_bounds(&self.bounds);
                report
            })
        };
        let ((report, _), record) = record(run);
        let last = record.events.len().saturating_sub(1);
        let at = record.outage().map_or(last, |it| it.end);
        self.current = self.runs.len();
        self.runs.push(RecordedRun {
            description,
            edits,
            report,
            record,
            at,
        });
    }

    fn record(&self) -> &Record {
        &self.runs[self.current].record
    }

    fn at(&self) -> EventIndex {
        self.runs[self.current].at
    }

    fn go_to(&mut self, event_index: EventIndex) -> String {
        self.runs[self.current].at = event_index;
        self.current_line()
    }

    fn current_line(&self) -> String {
        self.record().event_line(self.at())
    }

    fn member(&self, name: &str) -> Result<MemberId, String> {
        let members = &self.record().members;
        let found = members.iter().find(|(_, known)| known == name);
        found.map(|(id, _)| *id).ok_or_else(|| {
            let names: Vec<_> = members.iter().map(|(_, name)| name.as_str()).collect();
            format!(
                "unknown member `{name}`; the members are {}",
                names.join(", ")
            )
        })
    }

    fn go(&mut self, to: &str) -> Result<String, String> {
        let invalid = || {
            format!("found `{to}`, expected an event number, a time such as 2.5s, `begin` or `end`")
        };
        let record = self.record();
        let event_index = match to {
            "begin" => 0,
            "end" => record.events.len() - 1,
            _ => match to.strip_suffix('s') {
                Some(seconds) => {
                    let seconds: f64 = seconds.parse().map_err(|_| invalid())?;
                    if !(0.0..1e9).contains(&seconds) {
                        return Err(invalid());
                    }
                    record.at_time((seconds * 1e9) as u64)
                }
                None => record.at_number(to.parse().map_err(|_| invalid())?),
            },
        };
        Ok(self.go_to(event_index))
    }

    /// Returns the events after the current event if `is_forward`, or else the events before it.
    /// The nearest event comes first.
    fn events_from_here(&self, is_forward: bool) -> Box<dyn Iterator<Item = EventIndex>> {
        match is_forward {
            true => Box::new(self.at() + 1..self.record().events.len()),
            false => Box::new((0..self.at()).rev()),
        }
    }

    fn step(&mut self, rest: &str, is_forward: bool) -> Result<String, String> {
        let (mut steps, mut member) = (1, None);
        for word in rest.split_whitespace() {
            match word.parse::<usize>() {
                Ok(number) => steps = number,
                Err(_) => member = Some(self.member(word)?),
            }
        }
        let is_selected = |event_index: &EventIndex| {
            let location = self.record().events[*event_index].place;
            member.is_none_or(|member| location == EventLocation::Member(member))
        };
        let steps = steps.max(1) - 1;
        let found = self
            .events_from_here(is_forward)
            .filter(is_selected)
            .nth(steps);
        let event_index = found.ok_or("not enough events in that direction")?;
        Ok(self.go_to(event_index))
    }

    fn find(&mut self, text: &str, is_forward: bool) -> Result<String, String> {
        let text = required(text, "the text to search for")?;
        let matches_text =
            |event_index: &EventIndex| self.record().event_line(*event_index).contains(text);
        let found = self.events_from_here(is_forward).find(matches_text);
        let event_index =
            found.ok_or_else(|| format!("no event in that direction contains `{text}`"))?;
        Ok(self.go_to(event_index))
    }

    fn until(&mut self, text: &str, is_forward: bool) -> Result<String, String> {
        let text = required(text, "a condition such as `m1.term > m2.term`")?;
        let record = self.record();
        let predicate = crate::scenario::condition(text, record.members.len() as u64)?;
        let found = match is_forward {
            true => condition::next(record, &predicate, self.at()),
            false => condition::last(record, &predicate, self.at()),
        };
        let event_index = found.ok_or_else(|| {
            let side = if is_forward { "after" } else { "before" };
            format!("the condition never becomes true {side} this event")
        })?;
        Ok(self.go_to(event_index))
    }

    fn state(&self, rest: &str) -> Result<String, String> {
        let (record, at) = (self.record(), self.at());
        let only_member = (!rest.is_empty()).then(|| self.member(rest)).transpose()?;
        let members = record.members.iter().map(|(id, _)| *id);
        // The full listing omits members that have not yet started as of the current event.
        let has_joined = |id: &MemberId| {
            let mut changes = record.histories.members.get(id).into_iter();
            let first = changes.find_map(|history| history.changes().next());
            first.is_some_and(|(event_index, _)| event_index <= at)
        };
        let lines = members.filter(|id| only_member.map_or_else(|| has_joined(id), |it| it == *id));
        let lines = lines.map(|id| show::member(record, id, record.histories.members.at(&id, at)));
        let mut lines: Vec<_> = lines.collect();
        lines.sort_unstable();
        Ok(lines.join("\n"))
    }

    fn changes(&self, rest: &str) -> Result<String, String> {
        let record = self.record();
        let mut words = rest.split_whitespace();
        let kind = words.next().unwrap_or_default();
        let kind = required(kind, "a member, `key KEY` or `lease N`")?;
        let mut lines = Vec::new();
        match kind {
            "key" => {
                let key = required(words.next().unwrap_or_default(), "a key")?;
                let only_member = words.next().map(|name| self.member(name)).transpose()?;
                let members = record.members.iter().map(|(id, _)| *id);
                for id in members.filter(|id| only_member.is_none_or(|it| it == *id)) {
                    for (event_index, value) in record.changes_of_key(id, key.as_bytes()) {
                        let value = value.map_or("deleted".to_owned(), |kv| {
                            format!("= {} (revision {})", truncate(&kv.value), kv.mod_revision)
                        });
                        lines.push((event_index, format!("{}: {key} {value}", record.name(id))));
                    }
                }
            }
            "lease" => {
                let lease = words.next().unwrap_or_default();
                let lease: i64 = parse(lease, "expected a lease ID")?;
                for (id, name) in &record.members {
                    let history = record.histories.leases.get(&(*id, lease));
                    for (event_index, value) in history.into_iter().flat_map(|it| it.changes()) {
                        let value = value
                            .map_or("removed".to_owned(), |it| format!("has TTL {} s", it.ttl));
                        lines.push((event_index, format!("{name}: lease {lease} {value}")));
                    }
                }
            }
            name => {
                let id = self.member(name)?;
                let history = record.histories.members.get(&id);
                for (event_index, state) in history.into_iter().flat_map(|it| it.changes()) {
                    lines.push((event_index, show::member(record, id, state)));
                }
            }
        }
        if lines.is_empty() {
            return Err(format!("no changes recorded for `{rest}`"));
        }
        lines.sort();
        let line = |(event_index, text): &(EventIndex, String)| {
            let event = &record.events[*event_index];
            let seconds = event.at_ns as f64 / 1e9;
            format!("{:>8} {seconds:>11.6}  {text}", event.number)
        };
        Ok(lines.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    fn path(&self, rest: &str) -> Result<String, String> {
        let record = self.record();
        let expected = "expected `entry N`, `key KEY` or `request HEX`";
        let subject = match rest.split_once(char::is_whitespace) {
            None if rest.is_empty() => {
                let operation = record.operation_at(self.at());
                PathSubject::Operation(
                    operation.ok_or(
                        "this event is not part of a request; use `path entry N`, `path key KEY` or `path request HEX`",
                    )?,
                )
            }
            Some(("entry", index)) => {
                let index = parse(index, "expected an index")?;
                let terms = record.terms_of(index);
                let term = terms
                    .last()
                    .ok_or_else(|| format!("no member ever had entry {index}"))?;
                if let [first, .., last] = terms[..] {
                    let paths = terms.iter().map(|term| {
                        let path = record.path(&PathSubject::Entry(index, *term));
                        format!("entry {index} of term {term}:\n{}", self.lines(&path))
                    });
                    let paths = paths.collect::<Vec<_>>().join("\n");
                    return Ok(format!(
                        "index {index} held different entries in terms {first} to {last}\n{paths}"
                    ));
                }
                PathSubject::Entry(index, *term)
            }
            Some(("key", key)) => PathSubject::Key(key.trim().as_bytes().to_vec()),
            Some(("request", id)) => {
                let id = u64::from_str_radix(id.trim(), 16).map_err(|_| {
                    format!("found `{id}`, expected a hexadecimal request ID such as 1f")
                })?;
                let unknown = || format!("no request has the ID {id:x}");
                PathSubject::Operation(record.by_ticket(id).ok_or_else(unknown)?)
            }
            _ => return Err(format!("found `{rest}`, {expected}")),
        };
        match record.path(&subject) {
            path if path.is_empty() => Err(format!("no events recorded for `{rest}`")),
            path => Ok(self.lines(&path)),
        }
    }

    fn lines(&self, event_indexes: &[EventIndex]) -> String {
        let record = self.record();
        let lines = event_indexes.iter().map(|it| record.event_line(*it));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn why(&self) -> Result<String, String> {
        let failure = self.report().failure.as_ref();
        let failure = failure.ok_or("this run passed: no property was violated")?;
        let evidence = self.record().evidence(failure);
        let (rule, seen) = (evidence.rule, evidence.seen);
        let outage = self.record().outage();
        let phases = outage.map_or_else(String::new, |it| format!("phases: {}\n", it.summary()));
        Ok(format!(
            "anomaly: {} ({})\nproperty: {rule}\nevidence: {seen}\n{phases}{}",
            failure.anomaly(),
            failure.checker,
            self.lines(&evidence.moments)
        ))
    }

    fn change(&mut self, rest: &str) -> Result<String, String> {
        let expected = "expected a choice number from `draws` and a value from 0 to 1";
        let (number, value) = rest.split_once(char::is_whitespace).ok_or(expected)?;
        let number: usize = parse(number, expected)?;
        let fraction: f64 = parse(value, expected)?;
        if !(0.0..=1.0).contains(&fraction) {
            return Err(format!("found `{value}`, {expected}"));
        }
        let unknown = || format!("there is no random choice {number}; `draws` lists them");
        let choice = *self.record().draws.get(number).ok_or_else(unknown)?;
        let decision = Decision {
            purpose: choice.purpose,
            node: choice.node,
            counter: choice.counter,
        };
        let current = &self.runs[self.current];
        let mut edits = current.edits.clone();
        edits.insert(decision, choices::value(fraction));
        let name = choices::name(self.record(), &choice);
        let description = format!("run {} with {name} = {fraction}", self.current);
        self.record_run(edits, description);
        let after = choice.after.min(self.record().events.len() - 1);
        self.go_to(after);
        Ok(format!("{}\n{}", self.list_runs(), self.current_line()))
    }

    fn list_runs(&self) -> String {
        let line = |(number, run): (usize, &RecordedRun)| {
            let mark = if number == self.current { ">" } else { " " };
            let verdict = match &run.report.failure {
                Some(failure) => format!("failed: {} ({})", failure.anomaly(), failure.checker),
                None => "passed".to_owned(),
            };
            let events = run.record.events.len();
            format!(
                "{mark}run {number}: {}; {verdict}, {events} events",
                run.description
            )
        };
        let lines = self.runs.iter().enumerate().map(line);
        lines.collect::<Vec<_>>().join("\n")
    }
}

fn required<'t>(text: &'t str, expected: &str) -> Result<&'t str, String> {
    match text.is_empty() {
        true => Err(format!("expected {expected}")),
        false => Ok(text),
    }
}

fn count(text: &str, default: usize) -> Result<usize, String> {
    match text {
        "" => Ok(default),
        text => parse(text, "expected a number"),
    }
}

fn parse<T: std::str::FromStr>(text: &str, expected: &str) -> Result<T, String> {
    let parsed = text.trim().parse();
    parsed.map_err(|_| format!("found `{text}`, {expected}"))
}
