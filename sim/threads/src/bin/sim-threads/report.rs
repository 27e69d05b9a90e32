//! The text that describes a failure and its cause.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_core::sync::Yield;
use quorate_sim_threads::scheduler::{Factor, Failure, Plan};

/// If more preemptions than this remain, listing them would not help.
const PREEMPTIONS_MAX: usize = 4;

/// Describes a failure, with the command that reproduces it.
pub(crate) fn failure(plan: &Plan, failure: &Failure) -> String {
    let evidence = short_paths(&failure.evidence).replace('\n', "\n    ");
    let (seed, anomaly, thread) = (plan.seed, failure.anomaly, failure.thread);
    let inject = plan
        .race
        .map_or(String::new(), |race| format!(" --inject {race}"));
    let commit = commit().unwrap_or_else(|| "unknown".to_owned());
    format!(
        "Seed {seed}: {anomaly}: {evidence}\n  Last running: the {thread} thread\n  \
         Commit: {commit}\n  Reproduce: cargo sim-threads --seed {seed}{inject}\n"
    )
}

/// Describes the factors that remain after shrinking.
pub(crate) fn cause(needed: &BTreeSet<Factor>) -> String {
    let (mut components, mut preemptions) = (Vec::new(), Vec::new());
    for factor in needed {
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
                preemptions.push(format!("  Race: {race}\n"));
            }
        }
    }
    let components = match components.is_empty() {
        true => "only the writer".to_owned(),
        false => components.join(", "),
    };
    let race = match preemptions.len() {
        0 => "  Race: none; switching threads between operations is enough\n".to_owned(),
        1..=PREEMPTIONS_MAX => preemptions.concat(),
        count => format!("  Race: unknown; {count} preemptions remain after shrinking\n"),
    };
    format!("  Components that remain after shrinking: {components}\n{race}")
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
