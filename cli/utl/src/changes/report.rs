//! Prints changes as they are found, as a table or as one JSON object per line.

use std::io::{IsTerminal as _, Write as _, stderr, stdout};
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_etcd_cli::go::quote::quote;
use quorate_etcd_cli::internal::escape_for_terminal;
use serde_json::{Value, json};

use super::summary::{Cause, Change, Group, Grouper, Origin};
use crate::failure::Failure;
use crate::output::write_error;

/// Stands for a field that the source does not record.
const UNKNOWN: &str = "-";

/// The output of `history`.
pub(crate) struct Report {
    is_json: bool,
    /// `None` if every change gets its own line.
    grouper: Option<Grouper>,
    is_empty: bool,
    /// Whether a progress indicator can be on the line that is printed next.
    shares_terminal: bool,
}

impl Report {
    pub(crate) fn new(is_json: bool, summarizes: bool) -> Self {
        Self {
            is_json,
            grouper: summarizes.then(Grouper::default),
            is_empty: true,
            shares_terminal: stdout().is_terminal() && stderr().is_terminal(),
        }
    }

    pub(super) fn add(&mut self, origin: &Origin, change: Change) -> Result<(), Failure> {
        let Some(grouper) = &mut self.grouper else {
            return self.print_change(origin, &change);
        };
        let complete = grouper.add(origin, change);
        complete.map_or(Ok(()), |group| self.print_group(&group))
    }

    pub(super) fn finish(mut self, searched: Option<RangeInclusive<i64>>) -> Result<(), Failure> {
        for group in self.grouper.take().unwrap_or_default().finish() {
            self.print_group(&group)?;
        }
        let Some((first, last)) = searched.map(RangeInclusive::into_inner) else {
            note("There are no revisions to search.");
            return Ok(());
        };
        let advice = match self.is_empty {
            true => "No change was found; check the key and --prefix.",
            false => "To undo revision N, pass N-1 to `quoratectl undo --rev`.",
        };
        note(&format!("Searched revisions {first} to {last}. {advice}"));
        Ok(())
    }

    fn print_group(&mut self, group: &Group) -> Result<(), Failure> {
        if !group.is_bulk() {
            let mut changes = group.changes.iter();
            return changes.try_for_each(|(origin, change)| self.print_change(origin, change));
        }
        let (first, last) = (group.first_revision, group.last_revision);
        if self.is_json {
            let fields = json!({
                "type": "summary",
                "revision": first,
                "lastRevision": last,
                "puts": group.puts,
                "deletes": group.deletes,
                "prefix": STANDARD.encode(&group.prefix),
            });
            return self.print_json(&group.origin, fields);
        }
        let counts = [(group.puts, "put"), (group.deletes, "delete")];
        let counts = counts.map(|(count, noun)| match count {
            0 => None,
            1 => Some(format!("1 {noun}")),
            _ => Some(format!("{count} {noun}s")),
        });
        let counts = Vec::from_iter(counts.into_iter().flatten()).join(" and ");
        let text = format!("{counts} under {}", escape_for_terminal(&group.prefix));
        let revisions = match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        self.print_row(&revisions, &group.origin, text)
    }

    fn print_change(&mut self, origin: &Origin, change: &Change) -> Result<(), Failure> {
        let kind = if change.is_delete { "delete" } else { "put" };
        if self.is_json {
            let key = STANDARD.encode(&change.key);
            let mut fields = json!({"type": kind, "revision": change.revision, "key": key});
            if let Some(value) = &change.value {
                fields["value"] = STANDARD.encode(value).into();
            }
            return self.print_json(origin, fields);
        }
        let mut text = format!("{kind} {}", escape_for_terminal(&change.key));
        if let Some(value) = &change.value {
            let verb = if change.is_delete { "was" } else { "=" };
            text += &format!(" {verb} {}", quote(value));
        }
        self.print_row(&change.revision.to_string(), origin, text)
    }

    fn print_json(&mut self, origin: &Origin, mut fields: Value) -> Result<(), Failure> {
        fields["time"] = origin.time.map(|time| time.to_string()).into();
        fields["user"] = origin.user.clone().into();
        fields["cause"] = origin.cause.map(cause_name).into();
        if let Some(lease) = revoked_lease(origin) {
            fields["lease"] = lease.into();
        }
        self.print(&fields.to_string())
    }

    fn print_row(&mut self, revisions: &str, origin: &Origin, text: String) -> Result<(), Failure> {
        if self.is_empty {
            self.print(&row(["REVISION", "TIME", "USER", "CAUSE", "CHANGE"]))?;
        }
        let time = origin.time.map_or(UNKNOWN.into(), |time| time.to_string());
        let user = match origin.user.as_deref() {
            None => UNKNOWN.to_owned(),
            // Such a name could pass for an unknown user, or for further columns.
            Some(user) if user == UNKNOWN || user.contains(' ') => quote(user.as_bytes()),
            Some(user) => escape_for_terminal(user.as_bytes()),
        };
        let cause = origin.cause.map_or(UNKNOWN, cause_name);
        let text = match revoked_lease(origin) {
            Some(lease) => format!("{text} (lease {lease})"),
            None => text,
        };
        self.print(&row([revisions, &time, &user, cause, &text]))
    }

    fn print(&mut self, line: &str) -> Result<(), Failure> {
        self.is_empty = false;
        let clear = if self.shares_terminal { "\r\x1b[K" } else { "" };
        writeln!(stdout(), "{clear}{line}").map_err(write_error)
    }
}

/// Prints a line on stderr, which may be closed.
pub(crate) fn note(text: &str) {
    let _ = writeln!(stderr(), "{text}");
}

/// The widths are fixed, because a row is printed before the later ones are known.
fn row([revision, time, user, cause, change]: [&str; 5]) -> String {
    format!("{revision:<13}  {time:<24}  {user:<10}  {cause:<12}  {change}")
}

fn cause_name(cause: Cause) -> &'static str {
    match cause {
        Cause::Put => "put",
        Cause::Delete => "delete",
        Cause::Transaction => "transaction",
        Cause::LeaseRevocation(_) => "lease-revoke",
    }
}

fn revoked_lease(origin: &Origin) -> Option<String> {
    match origin.cause? {
        Cause::LeaseRevocation(lease) => Some(format!("{lease:016x}")),
        Cause::Put | Cause::Delete | Cause::Transaction => None,
    }
}
