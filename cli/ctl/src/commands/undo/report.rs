//! Prints the plan and its result, as text or as one JSON object per line. Never prints values.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_etcd_cli::keys::escape_for_terminal;
use serde::Serialize;

use super::error::UndoError;
use super::groups::Group;
use super::plan::{Action, Plan, Source};
use super::space::Space;
use super::spool::Spool;
use crate::conditional::Write;
use crate::console::keys::format_lease_id;
use crate::failure::Failure;
use crate::output::{self, Format, Printer};

/// The number of keys that the text shows for each action, without `--list`.
const SHOWN_KEYS: usize = 10;
/// The number of groups of deleted keys that the text shows for each action, without `--list`.
const SHOWN_GROUPS: usize = 40;

/// The number of keys that a plan was to write, and what became of them.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Totals {
    pub(super) planned: u64,
    pub(super) written: u64,
    pub(super) skipped: u64,
}

/// One line of the JSON output.
#[derive(Serialize)]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
enum Line {
    Plan {
        revision: i64,
        source: &'static str,
        unchanged_since: i64,
        counts: BTreeMap<Action, u64>,
        bytes: u64,
    },
    Planned(Key),
    Skipped(Key),
    Result(Totals),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Key {
    action: Action,
    /// In base64, as in the output of `get`.
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    lease: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_at: Option<i64>,
}

impl Key {
    fn new(action: Action, key: &[u8], lease: i64) -> Self {
        let (key, lease) = (STANDARD.encode(key), format_lease_id(lease));
        Self {
            action,
            key,
            lease,
            deleted_at: None,
        }
    }
}

/// The flag that says which state to return to. It decides how a run can be repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Revision,
    /// A relative time means another revision in each run.
    Time,
    SavedPlan,
}

impl Question {
    /// Returns the change to the command line that makes it repeat `plan`.
    fn repetition(self, plan: &Plan) -> String {
        let add = format!("add --unchanged-since={}", plan.end());
        match self {
            Self::Time => format!(
                "replace --time with --rev={}, and {add}",
                plan.subject.revision
            ),
            Self::Revision | Self::SavedPlan => add,
        }
    }
}

/// The output of one run.
pub(super) struct Report<'p> {
    printer: &'p Printer,
    /// The number of keys to list for each action.
    keys_max: usize,
    question: Question,
}

impl<'p> Report<'p> {
    pub(super) fn new(
        printer: &'p Printer,
        lists_all: bool,
        question: Question,
    ) -> Result<Self, Failure> {
        let keys_max = match printer.format {
            Format::Simple if !lists_all => SHOWN_KEYS,
            Format::Simple | Format::Json => usize::MAX,
            Format::Fields | Format::Table | Format::Protobuf => {
                return Err(Failure::feature("undo prints only simple or json output"));
            }
        };
        Ok(Self {
            printer,
            keys_max,
            question,
        })
    }

    pub(super) fn is_text(&self) -> bool {
        self.printer.format != Format::Json
    }

    pub(super) fn plan(&self, plan: &mut Plan, space: &Space) -> Result<(), UndoError> {
        let subject = &plan.subject;
        let (revision, unchanged_since) = (subject.revision, plan.end());
        let source = match subject.source() {
            Source::Cluster => "cluster",
            Source::Backup => "backup",
            Source::Snapshot => "snapshot",
        };
        let counts = plan
            .keys
            .iter()
            .map(|(action, keys)| (*action, keys.count()));
        let line = Line::Plan {
            revision,
            source,
            unchanged_since,
            counts: counts.collect(),
            bytes: space.needed_bytes,
        };
        let kind = if subject.is_prefix { "prefix" } else { "key" };
        let key = escape_for_terminal(&subject.key);
        self.print(&line, || {
            format!(
                "Plan: return the {kind} {key} to revision {revision}, read from the {source}.\n"
            )
        })?;
        for (action, keys) in &mut plan.keys {
            self.text(&format!("{}: {}\n", heading(*action), keys.count()))?;
            for planned in keys.read()?.take(self.keys_max) {
                let planned = planned?;
                let (key, lease) = (&planned.key, planned.listed_lease());
                let line = Line::Planned(Key {
                    deleted_at: Some(planned.deleted_at).filter(|it| *it > 0),
                    ..Key::new(*action, key, lease)
                });
                self.print(&line, || format!("  {}\n", describe(key, lease)))?;
            }
            if let more @ 1.. = keys.count().saturating_sub(self.keys_max as u64) {
                self.text(&format!("  and {more} more (--list shows all)\n"))?;
            }
            if action.is_write() || *action == Action::SkipDeletedLater {
                self.groups(keys, plan.unknown_until)?;
            }
        }
        let (count, is_saved) = (plan.write_count(), self.question == Question::SavedPlan);
        if count == 0 {
            return self.text(match (plan.keys.is_empty(), is_saved) {
                (false, _) => "Nothing to write.\n",
                (true, true) => "Nothing to write: every key is as planned.\n",
                (true, false) => {
                    "Nothing to write: no key differs. Check --prefix, and that the revision is \
                     from before the mistake.\n"
                }
            });
        }
        let repetition = self.question.repetition(plan);
        self.text(&match is_saved {
            true => format!("Keys to write: {count}.\n"),
            false => {
                format!("Keys to write: {count}. To make the same plan later, {repetition}.\n")
            }
        })?;
        for budget in &space.budgets {
            self.text(&format!("The plan needs {budget}.\n"))?;
        }
        Ok(())
    }

    /// Shows the revisions that deleted the absent ones of `keys`.
    fn groups(&self, keys: &mut Spool, unknown_until: Option<i64>) -> Result<(), UndoError> {
        if !self.is_text() {
            return Ok(());
        }
        let groups = Group::all(keys, self.keys_max, unknown_until)?;
        let shown = self.keys_max.max(SHOWN_GROUPS);
        for (at, group) in groups.iter().enumerate() {
            // The last group shows where the deletions end.
            if at < shown || at + 1 == groups.len() {
                self.text(&format!("  {group}\n"))?;
            } else if at == shown {
                let more = groups.len() - shown - 1;
                self.text(&format!("  and {more} more groups (--list shows all)\n"))?;
            }
        }
        Ok(())
    }

    /// Reports a planned write that was not applied.
    pub(super) fn skipped(&self, reason: Action, write: &Write) -> Result<(), UndoError> {
        let lease = write.lease.unwrap_or(0);
        self.print(&Line::Skipped(Key::new(reason, &write.key, lease)), || {
            format!("{}: {}\n", heading(reason), describe(&write.key, lease))
        })
    }

    pub(super) fn result(&self, totals: &Totals) -> Result<(), UndoError> {
        self.print(&Line::Result(*totals), || {
            format!("Wrote {} of {} keys.\n", totals.written, totals.planned)
        })
    }

    fn print(&self, line: &Line, text: impl FnOnce() -> String) -> Result<(), UndoError> {
        self.printer.report(line, text).map_err(UndoError::Output)
    }

    /// Prints text that the JSON output does not need.
    fn text(&self, text: &str) -> Result<(), UndoError> {
        if !self.is_text() {
            return Ok(());
        }
        output::write(text).map_err(UndoError::Output)
    }
}

fn heading(action: Action) -> &'static str {
    match action {
        Action::Restore => "Restore deleted keys",
        Action::MakePermanent => "Write without a lease, because the lease is gone",
        Action::Revert => "Revert modified keys",
        Action::WriteLeased => "Write keys with a lease, which may be locks or elections",
        Action::Delete => "Delete new keys",
        Action::DeleteLeased => "Delete new keys with a lease, which may be locks or elections",
        Action::SkipModified => "Skip, modified (--overwrite reverts)",
        Action::SkipNew => "Skip, new (--delete-new deletes)",
        Action::SkipLeased => "Skip, has a lease like a lock or an election (--with-leases writes)",
        Action::SkipLeaseGone => "Skip, lease is gone (--make-permanent writes without it)",
        Action::SkipChanged => "Skip, changed after the plan",
        Action::SkipDeletedLater => "Skip, perhaps deleted on purpose (--unchanged-since decides)",
        Action::SkipInDoubt => {
            "Skip, a killed run may have written it before a deletion (--restore-again writes)"
        }
        Action::SkipDoomed => {
            "Skip, Kubernetes would delete it: terminating, no live namespace, or its owner is gone"
        }
        Action::SkipTooLarge => {
            "Skip, too large (raise --max-request-bytes here and on the members)"
        }
    }
}

fn describe(key: &[u8], lease: i64) -> String {
    let key = escape_for_terminal(key);
    match lease {
        0 => key,
        lease => format!("{key} (lease {})", format_lease_id(lease)),
    }
}
