//! `museum --causes` and `museum --groups`: whether what is said about the failures of known bugs is true.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::cause::Origin;
use quorate_sim::effort;
use quorate_sim::museum::{Catch, Explained, Hunt, Sorted, TRAIL_SEEDS, each};

use super::{findings, say};
use crate::subject::Subject;

/// Making one run small takes no longer.
const SHRINKING_MAX: Duration = Duration::from_secs(60);
/// How often progress is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The event that is named is right if it is not farther from what the bug did.
const DISTANCE_MAX: u64 = 10;

/// So many in a hundred failures must be in the right group.
const RIGHT_MIN: usize = 95;

struct Row<'a> {
    hunt: &'a Hunt,
    found: Option<(Catch, Explained)>,
}

/// Looks into one failure of each bug and compares what is found with what is known.
pub(super) fn find(
    hunts: &[Hunt],
    from: u64,
    seeds_max: u64,
    jobs: usize,
    out: Option<&Path>,
) -> ExitCode {
    let mut rows: Vec<_> = Vec::new();
    let explain = |place: usize| {
        let hunt = &hunts[place];
        let catch = hunt.follow(from, seeds_max)?;
        let explained = hunt.explain(&catch, effort::worth(SHRINKING_MAX))?;
        if let Some(out) = out {
            leave(out, hunt, &catch, &explained);
        }
        Some((catch, explained))
    };
    each(jobs, hunts.len(), explain, |place, found| {
        let hunt = &hunts[place];
        let row = Row { hunt, found };
        eprintln!("{}/{} {}", rows.len() + 1, hunts.len(), row.to_line());
        rows.push((place, row));
    });
    rows.sort_by_key(|(place, _)| *place);
    say(
        "     ------- minimization -------  ------- fault analysis -------  ----- origin event ----\n\
         bug   before  after  ratio  seconds  faults needed            seconds  actual  found  seconds  property",
    );
    rows.iter().for_each(|(_, row)| say(row.to_line()));
    let rows: Vec<_> = rows.into_iter().map(|(_, row)| row).collect();
    ExitCode::from(u8::from(!summarize(&rows)))
}

/// Writes what a user would get at this failure.
fn leave(out: &Path, hunt: &Hunt, catch: &Catch, explained: &Explained) {
    let subject = match &hunt.scenario {
        Some(scenario) => Subject::Scenario(Box::new(scenario.clone())),
        None => Subject::Drawn,
    };
    let folder = out.join(hunt.exhibit.id);
    let Explained {
        before,
        small,
        cause,
        ..
    } = explained;
    hunt.with_bug(|| {
        let original = subject.repro(catch.seed);
        if let Err(error) = findings::leave_cause(&folder, small, cause, before.0, &original) {
            eprintln!("cannot write into {}: {error}", folder.display());
        }
    });
}

impl Row<'_> {
    fn to_line(&self) -> String {
        let exhibit = self.hunt.exhibit;
        let Some((_, it)) = &self.found else {
            return format!("{}   no reproducible failure found", exhibit.id);
        };
        let [shrinking, needs, all] = it.took.map(|took| took.as_secs_f64());
        let needed = in_words(&it.cause.needed());
        let note = if it.is_right(exhibit) { "" } else { " (wrong)" };
        let number = |event: Option<u64>| event.map_or("-".to_owned(), |it| it.to_string());
        format!(
            "{}  {:>7}  {:>5}  {:>5.1}  {shrinking:>7.1}  {:<23}  {needs:>7.1}  {:>6}  {:>5}  {all:>7.1}  {}",
            exhibit.id,
            it.before.1,
            it.small.events,
            it.ratio(),
            needed + note,
            number(it.struck),
            it.named(),
            it.small.failure.checker,
        )
    }
}

/// Prints the figures of all bugs. Whether they are as good as they should be.
fn summarize(rows: &[Row<'_>]) -> bool {
    let found: Vec<_> = rows
        .iter()
        .filter_map(|row| Some((row.hunt.exhibit, &row.found.as_ref()?.1)))
        .collect();
    let count = |is: &dyn Fn(&Explained) -> bool| found.iter().filter(|(_, it)| is(it)).count();
    let mut ratios: Vec<_> = found.iter().map(|(_, it)| it.ratio()).collect();
    ratios.sort_by(f64::total_cmp);
    let median = ratios.get(ratios.len() / 2).copied().unwrap_or_default();
    let slowest = |place: usize| {
        found
            .iter()
            .map(|(_, it)| it.took[place].as_secs_f64())
            .fold(0.0, f64::max)
    };
    let right = found
        .iter()
        .filter(|(exhibit, it)| it.is_right(exhibit))
        .count();
    let near = count(&|it| {
        it.distance()
            .is_some_and(|distance| distance <= DISTANCE_MAX)
    });
    let all = rows.len();
    say(format_args!("{} of {all} bugs analyzed", found.len()));
    say(format_args!(
        "minimization: {median:.1} times fewer events (median); slowest {:.1} s",
        slowest(0)
    ));
    let written = found.iter().filter_map(|(exhibit, it)| {
        let times = it.small.events as f64 / it.written? as f64;
        Some(format!("{} {times:.1}", exhibit.id))
    });
    let written: Vec<_> = written.collect();
    say(format_args!(
        "size relative to a scenario written directly for the bug: {}",
        written.join(", ")
    ));
    say(format_args!(
        "needed faults: correct for {right} bugs; slowest {:.1} s",
        slowest(1)
    ));
    say(format_args!(
        "origin: within {DISTANCE_MAX} events of where the bug triggered for {near} bugs; slowest {:.1} s",
        slowest(2)
    ));
    right == all
}

/// Puts failures of all bugs into groups and compares these with the bugs.
pub(super) fn sort(hunts: &[Hunt], failures: u64, seeds_max: u64, jobs: usize) -> ExitCode {
    let each = failures.div_ceil(hunts.len() as u64);
    let begun = Instant::now();
    let mut shown = begun;
    let sorted = Sorted::find(hunts, each, TRAIL_SEEDS, seeds_max, jobs, |found| {
        if shown.elapsed() >= PROGRESS_EVERY {
            shown = Instant::now();
            eprintln!(
                "collected {found} of {} failures",
                each * hunts.len() as u64
            );
        }
    });
    say("bug, failures   first violation in the group");
    for (place, group) in sorted.groups.iter().enumerate() {
        let bugs = sorted.bugs_of(place).into_iter();
        let bugs: Vec<_> = bugs.map(|(id, count)| format!("{id} {count}")).collect();
        let Origin {
            damage, occasion, ..
        } = &group.origin;
        say(format_args!(
            "{:<14}  {} ({} ...) {occasion}",
            bugs.join(", "),
            damage.checker,
            damage.way()
        ));
    }
    let (right, all) = (sorted.right(), sorted.bugs.len());
    say(format_args!(
        "{right} of {all} failures were grouped correctly (one group per bug) in {:.0} s",
        begun.elapsed().as_secs_f64()
    ));
    ExitCode::from(u8::from(right * 100 < all * RIGHT_MIN))
}

fn in_words(kinds: &[&str]) -> String {
    match kinds {
        [] => "no fault".to_owned(),
        kinds => kinds.join(", "),
    }
}
