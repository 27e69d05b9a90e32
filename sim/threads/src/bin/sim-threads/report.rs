//! The text that describes a failure and its cause.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_core::primitives::sync::Yield;
use quorate_sim_search::Report;
use quorate_sim_threads::scheduler::{Factor, Failure, Plan};

/// If more preemptions than this remain, listing them would not help.
const PREEMPTIONS_MAX: usize = 4;

/// Describes a failure, with the command that reproduces it.
pub(crate) fn failure(plan: &Plan, failure: &Failure) -> Report {
    let inject = plan
        .race
        .map_or(String::new(), |race| format!(" --inject {race}"));
    let commit = commit().unwrap_or_else(|| "unknown".to_owned());
    let command = format!("cargo sim-threads --seed {}{inject}", plan.seed);
    Report::new(
        "threads",
        failure.anomaly,
        short_paths(&failure.evidence),
        command,
    )
    .faults("none; this suite varies only the order of threads")
    .field("Last running", format!("the {} thread", failure.thread))
    .field("Commit", commit)
}

/// Adds the factors that remain after shrinking.
pub(crate) fn with_cause(report: Report, kept: &BTreeSet<Factor>) -> Report {
    let (mut components, mut preemptions) = (Vec::new(), Vec::new());
    for factor in kept {
        match *factor {
            Factor::Component(name) => components.push(name),
            Factor::Preemption(state, thread, location) => {
                let when = if state == Yield::Holding {
                    "with the lock from"
                } else {
                    "before"
                };
                let location = short_paths(&location.to_string());
                let race = format!("the {thread} thread is preempted {when} {location}");
                preemptions.push(race);
            }
        }
    }
    let components = match components.is_empty() {
        true => "only the writer".to_owned(),
        false => components.join(", "),
    };
    let race = match preemptions.len() {
        0 => "no preemption; switching threads between operations is enough".to_owned(),
        1..=PREEMPTIONS_MAX => preemptions.join("\n"),
        count => format!("unknown; {count} preemptions remain after shrinking"),
    };
    report.hint(race).field(
        "Minimized",
        format!("these components remain: {components}"),
    )
}

/// Makes the paths of the server's included files relative to the repository.
fn short_paths(text: &str) -> String {
    text.replace("sim/threads/src/bin/sim-threads/../../../../../", "")
}

/// Returns the commit that is checked out, because a seed's trace changes with the code.
fn commit() -> Option<String> {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--dirty", "--exclude=*"]);
    let output = git.current_dir(env!("CARGO_MANIFEST_DIR")).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| commit.trim().to_owned())
}
