//! The causes of many failures: a table with the smallest run of each.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_sim::cause::{Cause, Group, Origin, group};
use quorate_sim::effort;
use quorate_sim::shrink::{Failing, map};
use serde_json::{Value, json};

use super::arguments::cores;
use super::{findings, say, stop};
use crate::subject::Subject;

/// Making one run small takes no more events than one core simulates in this time, if there are others.
const ONE_MAX: Duration = Duration::from_secs(60);
/// Failures whose origins are looked for between two lines of progress.
const BATCH: usize = 50;

/// What was found out about a group, from its first failure.
struct Explained {
    smallest: Failing,
    cause: Cause,
    /// The smallest run as a scenario.
    file: PathBuf,
}

/// That, or why nothing was.
type Explanation = Result<Explained, String>;

/// Groups the failures of these seeds, leaves the cause of each group in the folder of its first seed, and tells of them. No
/// further group is looked into after so many events.
pub(super) fn find(failures: &[(&Subject, u64)], out: &Path, events_max: u64, is_json: bool) {
    let groups = group(origins(failures));
    let end = effort::spent().saturating_add(events_max);
    let explained = groups.iter().map(|group| {
        let left = end.saturating_sub(effort::spent());
        explain(
            failures[group.failures[0]],
            out,
            left.min(effort::worth(ONE_MAX)),
        )
    });
    let groups: Vec<_> = groups.iter().zip(explained).collect();
    if !is_json {
        return print(&groups, failures);
    }
    for (group, explained) in &groups {
        say(to_json(group, explained, failures));
    }
}

/// Where each run went wrong, until the user wants what is known.
fn origins(failures: &[(&Subject, u64)]) -> Vec<(usize, Origin)> {
    let mut origins = Vec::new();
    for batch in failures.chunks(BATCH).take_while(|_| !stop::is_wanted()) {
        if failures.len() > BATCH {
            eprintln!("grouping: {} of {} failures", origins.len(), failures.len());
        }
        origins.extend(map(cores(), batch.len() as u64, |number| {
            let (subject, seed) = batch[number as usize];
            Origin::find(&subject.case(seed))
        }));
    }
    let numbered = origins.into_iter().enumerate();
    numbered
        .filter_map(|(number, it)| Some((number, it?)))
        .collect()
}

/// Makes a run small, and writes its scenario, test, report and page.
fn explain((subject, seed): (&Subject, u64), out: &Path, events_max: u64) -> Explanation {
    if stop::is_wanted() {
        return Err("interrupted".to_owned());
    }
    if events_max == 0 {
        return Err("--shrink-limit gives more time".to_owned());
    }
    eprintln!("looking into {} seed {seed}", subject.name());
    let failing =
        findings::failing(subject, seed).ok_or("it does not fail so when written as a scenario")?;
    let smallest = findings::shrink(failing, cores(), events_max);
    let folder = findings::folder(out, subject, seed);
    let unwritten = |error| format!("cannot write into {}: {error}", folder.display());
    if stop::is_wanted() {
        let file = findings::leave_smallest(&folder, &smallest).map_err(unwritten)?;
        return Err(format!(
            "interrupted; the smallest run so far: {}",
            file.display()
        ));
    }
    let cause = Cause::find(&smallest, cores());
    let faults = subject.concrete(seed).options.plan.len();
    let file = findings::leave_cause(&folder, &smallest, &cause, faults, &subject.repro(seed));
    Ok(Explained {
        file: file.map_err(unwritten)?,
        smallest,
        cause,
    })
}

fn print(groups: &[(&Group, Explanation)], failures: &[(&Subject, u64)]) {
    let Some((largest, _)) = groups.first() else {
        return;
    };
    say(format_args!(
        "\n{:<28} {:>6} {:>8}  needs",
        "cause", "seeds", "events"
    ));
    for (group, explained) in groups {
        let (subject, seed) = failures[group.failures[0]];
        let (events, more) = match explained {
            Ok(it) => (
                it.smallest.events,
                format!(
                    "{}; see {}",
                    in_words(&it.cause.needed()),
                    it.file.display()
                ),
            ),
            Err(why) => (
                group.origin.event,
                format!("not known ({} seed {seed}): {why}", subject.name()),
            ),
        };
        let (property, seeds) = (&group.origin.damage.checker, group.failures.len());
        say(format_args!(
            "{property:<28} {seeds:>6} {events:>8}  {more}"
        ));
    }
    let mut explained = groups.iter().filter_map(|(_, it)| it.as_ref().ok());
    for it in explained.clone() {
        let page = it.file.with_file_name(findings::PAGE);
        say(format_args!("what happened, as a page: {}", page.display()));
    }
    let (subject, seed) = failures[largest.failures[0]];
    say(explained
        .next()
        .map_or_else(|| subject.repro(seed), Explained::repro));
}

impl Explained {
    fn repro(&self) -> String {
        Subject::repro_file(self.smallest.case.seed, &self.file.display().to_string())
    }
}

pub(super) fn in_words(kinds: &[&str]) -> String {
    match kinds {
        [] => "no fault".to_owned(),
        kinds => kinds.join(", "),
    }
}

fn to_json(group: &Group, explanation: &Explanation, failures: &[(&Subject, u64)]) -> Value {
    let seeds = group.failures.iter().map(|number| {
        let (subject, seed) = failures[*number];
        json!({"scenario": subject.scenario().map(|it| &it.name), "seed": seed})
    });
    let seeds: Vec<_> = seeds.collect();
    let explained = match explanation {
        Ok(explained) => explained,
        Err(why) => {
            let origin = origin_to_json(&group.origin);
            return json!({"unexplained": why, "origin": origin, "failures": seeds});
        }
    };
    let Explained {
        smallest,
        cause,
        file,
    } = explained;
    json!({
        "cause": smallest.failure.checker,
        "way": smallest.failure.way(),
        "origin": origin_to_json(&cause.origin),
        "needs": cause.needed(),
        "first_difference": cause.difference.as_ref().map(|it| it.sentence()),
        "failures": seeds,
        "events": smallest.events,
        "smallest": file.display().to_string(),
        "repro": explained.repro(),
    })
}

fn origin_to_json(origin: &Origin) -> Value {
    json!({
        "event": origin.event,
        "property": origin.damage.checker,
        "message": origin.damage.message,
    })
}
