//! Tells the operator how a run has ended, and what to do next.

use std::path::Path;

use super::error::{NAME_THE_END, UndoError};
use super::kubernetes::Survey;
use super::plan::{Action, Plan};
use super::report::Totals;
use crate::failure::Failure;

/// Returns the failure of a run that has started to write.
pub(super) fn describe_stop(
    error: UndoError,
    totals: Totals,
    path: &Path,
    survey: &Survey,
) -> Failure {
    let resume = resume_command(path);
    let steps = match error {
        UndoError::NoSpace(_) => space_remedy(Some(path)),
        UndoError::DeletedAgain(..) => {
            format!("Remove the cause, and run {resume} with --restore-again, or delete that file.")
        }
        _ if survey.needs_stopped_controllers() => {
            format!("Keep kube-controller-manager stopped, and resume with {resume}.")
        }
        _ => format!("To resume, even after a compaction, run {resume}."),
    };
    let (written, planned) = (totals.written, totals.planned);
    error.failure(&format!(
        "At least {written} of {planned} keys were written. {steps}"
    ))
}

pub(super) fn resume_command(path: &Path) -> String {
    format!("`quoratectl undo --plan {}`", path.display())
}

/// Fails if the run has done less than the operator asked for.
pub(super) fn check_complete(plan: &Plan, skipped: u64) -> Result<(), Failure> {
    let (missed, left_out) = (plan.missed_count + skipped, plan.subject.left_out_count);
    let mut message = if plan.assumed_end.is_some() {
        let count = plan.count(Action::SkipDeletedLater);
        format!(
            "{count} deleted keys were skipped, because they may not be part of the mistake. \
             {NAME_THE_END}"
        )
    } else if missed > 0 {
        format!("{missed} of the planned writes were skipped; the output lists their keys")
    } else if left_out > 0 {
        format!(
            "{left_out} keys were skipped when the plan was made, and are not in its file. To list \
             them, repeat the command that made the plan with --dry-run"
        )
    } else {
        return Ok(());
    };
    if let Some(revision) = plan.unknown_until {
        message += &format!(
            ". To restore the keys that unknown revisions have deleted, pass \
             --unchanged-since={revision}"
        );
    }
    Err(Failure::general(message))
}

pub(super) fn describe_saved(path: &Path, fits: bool) -> String {
    let saved = format!("The plan and its values are in {}.", path.display());
    if fits {
        format!(
            "{saved} To apply it, run `quoratectl undo --plan {}`.",
            path.display()
        )
    } else {
        format!("{saved} It does not fit yet. {}", space_remedy(Some(path)))
    }
}

/// Returns the steps that make space. A compaction destroys the source, so it must not come first.
pub(super) fn space_remedy(saved: Option<&Path>) -> String {
    let (save, file) = match saved {
        Some(path) => (format!("Keep {}.", path.display()), path),
        None => {
            let save =
                "Save the plan: repeat this command with --save-plan FILE in place of --yes.";
            (save.to_owned(), Path::new("FILE"))
        }
    };
    let steps = [
        save,
        "Run `quoratectl snapshot save`, because a compaction removes the history of all keys."
            .to_owned(),
        "Raise the limit on every member. Or run `quoratectl compaction --physical` with the \
         current revision, and `quoratectl defrag --cluster`."
            .to_owned(),
        "If NOSPACE is raised, run `quoratectl alarm disarm`.".to_owned(),
        format!("Run `quoratectl undo --plan {}`.", file.display()),
    ];
    let lines = (1..).zip(steps);
    let lines = lines.map(|(number, step): (u32, String)| format!("\n  {number}. {step}"));
    format!("Make space in this order:{}", lines.collect::<String>())
}
