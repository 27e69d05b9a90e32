//! Converts a trace to the simulator's recording, so that its HTML report can show the run.

use std::io;
use std::path::Path;

use quorate_core::primitives::types::MemberId;
use quorate_sim::engine::run::Failure;
use quorate_sim::report::evidence::Evidence;
use quorate_sim::report::page::{self, FaultRole, Findings, HtmlReport};
use quorate_sim::runtime::record::summary::KeyRange;
use quorate_sim::runtime::record::{
    Event, EventKind, EventLocation, Operation, Record, WatchDelivery,
};
use quorate_sim::search::cause::Headline;

use super::seed::{Report, last_lines};
use crate::state::MEMBERS;
use crate::trace::{Call, Keys, Time, Trace, WatchEnd};
use crate::verdict::Severity;

/// Connections and watches share this many lanes each, so that the diagram stays readable.
const LANES_MAX: usize = 12;
const OUTPUT_LINES_MAX: usize = 200;

/// The events of a run in any order. Each is flagged if it is evidence.
#[derive(Default)]
struct Timeline(Vec<(Time, EventLocation, EventKind, bool)>);

pub(super) fn write(report: &Report, path: &Path, scenario: String) -> io::Result<()> {
    let outcome = &report.outcome;
    // A warning is the headline only if the run has nothing worse.
    let finding = outcome.findings.first();
    let finding = finding.filter(|it| outcome.exit.is_success() || it.severity == Severity::Error);
    let (anomaly, rule, seen, hint) = match finding {
        Some(it) => (
            format!(
                "{} ({}: {})",
                it.verdict.name(),
                it.severity.name(),
                it.verdict.id()
            ),
            it.verdict.rule(),
            it.message.clone(),
            it.verdict.fix(),
        ),
        None => (
            format!("The run failed ({})", outcome.exit),
            "Every command exits with status 0",
            last_lines(&outcome.output).join("\n"),
            "See the program's output below.",
        ),
    };
    let (at, calls) = finding.map_or((outcome.trace.end, &[][..]), |it| (it.at, &it.calls));
    let needed = report.needed_faults();
    let mut timeline = Timeline::default();
    timeline.add_traffic(&outcome.trace, calls);
    for (number, it) in outcome.trace.faults.iter().enumerate() {
        let (place, is_evidence) = (member(it.member), it.began <= at);
        let is_evidence = is_evidence && (it.planned.is_none() || needed.contains(&it.fault));
        let begins = EventKind::FaultBegins(number, it.fault.kind.name());
        let ended = it.ended.unwrap_or(outcome.trace.end);
        timeline.0.push((it.began, place, begins, is_evidence));
        timeline
            .0
            .push((ended, place, EventKind::FaultEnds(number), false));
    }
    let violation = EventKind::Breaks(anomaly.clone(), seen.clone());
    timeline.0.push((at, EventLocation::Judge, violation, true));
    let (record, moments) = timeline.into_record(&outcome.trace);
    let failure = Failure::new(finding.map_or("exit", |it| it.verdict.id()), &seen);
    let mut headline = Headline::new(&failure, &Record::default(), &report.reproduce);
    headline.anomaly = anomaly;
    headline.faults = match report.cause() {
        ("Needs", faults) => faults,
        (_, faults) => format!("not determined; at most {faults}"),
    };
    headline.hint = hint.to_owned();
    let evidence = Evidence {
        rule: rule.to_owned(),
        seen,
        moments,
        members: Vec::new(),
    };
    let planned = report.due_faults().map(|it| format!("{it}\n"));
    let page = HtmlReport {
        title: &format!("chaos, seed {}", report.plan.seed),
        command: &report.reproduce,
        schedule: &planned.collect::<String>(),
        record: &record,
        failure: Some(&failure),
        findings: analysis(report, scenario),
    };
    let mut lines: Vec<_> = outcome.output.lines().collect();
    if lines.len() > OUTPUT_LINES_MAX {
        lines.splice(
            ..lines.len() - OUTPUT_LINES_MAX,
            ["(see output.log for earlier lines)"],
        );
    }
    page::write_with_output(path, &page, &headline, evidence, &lines.join("\n"))
}

fn analysis(report: &Report, scenario: String) -> Findings<'static> {
    let Some(shrunk) = report.shrunk.as_ref().filter(|it| it.is_minimal) else {
        return Findings::default();
    };
    let faults = report.outcome.trace.faults.iter().filter_map(|it| {
        let need = match shrunk.faults.contains(&it.planned?) {
            true => FaultRole::Needed,
            false => FaultRole::NotNeeded,
        };
        let name = it.to_string();
        Some(page::Fault { name, need })
    });
    Findings {
        faults: faults.collect(),
        shrunk: Some(scenario),
        ..Findings::default()
    }
}

impl Timeline {
    fn add_traffic(&mut self, trace: &Trace, evidence: &[usize]) {
        for (index, call) in trace.calls.iter().enumerate() {
            let (client, is_evidence) = (client(call), evidence.contains(&index));
            self.0
                .push((call.sent, client, EventKind::Begins(index), is_evidence));
            if let Some(reply) = &call.reply {
                let is_lost = is_evidence && !call.is_delivered;
                self.0.push((
                    reply.at,
                    member(call.member),
                    EventKind::Answers(index),
                    is_lost,
                ));
            }
            if let Some(ended) = call.ended {
                self.0
                    .push((ended, client, EventKind::Ends(index), is_evidence));
            }
        }
        for (index, watch) in trace.watches.iter().enumerate() {
            let (watcher, is_evidence) = (index % LANES_MAX + 1, evidence.contains(&watch.call));
            let end = watch.ended.map(|(at, end)| match end {
                WatchEnd::Closed => (at, "the client closed the watch".to_owned()),
                WatchEnd::Broken => (at, "the stream broke".to_owned()),
                WatchEnd::Compacted => (at, "canceled, because of a compaction".to_owned()),
            });
            let is_resumed = is_evidence && evidence.last() != Some(&watch.call);
            for (position, (at, text)) in (1..).zip(watch.deliveries.iter().chain(&end)) {
                let delivery = WatchDelivery {
                    watcher,
                    revisions: None,
                    text: text.clone(),
                    keys: vec![key_range(watch.keys())],
                };
                // The last event and the end of the old watch show where the gap begins.
                let is_evidence = is_resumed && position >= watch.deliveries.len();
                let place = EventLocation::Watcher(watcher);
                self.0
                    .push((*at, place, EventKind::Told(delivery), is_evidence));
            }
        }
    }

    /// Returns the recording, and the indexes of the events that are evidence.
    fn into_record(mut self, trace: &Trace) -> (Record, Vec<usize>) {
        let (mut record, mut evidence) = (Record::default(), Vec::new());
        let members = (1..=MEMBERS as u64).map(|it| (MemberId(it), format!("m{it}")));
        record.members = members.collect();
        record.operations = trace.calls.iter().map(operation).collect();
        self.0.sort_by_key(|(at, ..)| *at);
        for (index, (at, place, what, is_evidence)) in self.0.into_iter().enumerate() {
            match what {
                EventKind::Begins(call) => record.operations[call].began = index,
                EventKind::Answers(call) => record.operations[call].answered = Some(index),
                EventKind::Ends(call) => record.operations[call].ended = Some(index),
                _ => {}
            }
            evidence.extend(is_evidence.then_some(index));
            record.events.push(Event {
                number: index as u64 + 1,
                at_ns: at.as_nanos() as u64,
                place,
                what,
            });
        }
        (record, evidence)
    }
}

fn operation(call: &Call) -> Operation {
    let reply = call.reply.as_ref();
    let said = reply.map(|reply| reply.error.clone().unwrap_or_else(|| reply.text.clone()));
    Operation {
        by: client(call),
        member: MemberId(call.member as u64 + 1),
        text: call.request.to_string(),
        keys: call.request.keys().into_iter().map(key_range).collect(),
        ticket: None,
        began: 0,
        asked: None,
        answered: None,
        ended: None,
        answer: said.clone().filter(|_| call.is_delivered),
        said,
    }
}

fn client(call: &Call) -> EventLocation {
    EventLocation::Client(call.connection % LANES_MAX + 1)
}

fn member(index: usize) -> EventLocation {
    EventLocation::Member(MemberId(index as u64 + 1))
}

fn key_range(keys: Keys<'_>) -> KeyRange {
    KeyRange::new(keys.0, keys.1)
}
