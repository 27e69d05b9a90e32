//! Formats the changes to keys for the `history` commands, as a table or as one JSON object per line.

mod summary;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use self::summary::{Group, Grouper};
use crate::go::quote::quote;
use crate::keys::escape_for_terminal;

/// Stands for a field that the source does not record.
const UNKNOWN: &str = "-";

/// The type of the request that made a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A `Put` request.
    Put,
    /// A `DeleteRange` request.
    Delete,
    /// A `Txn` request.
    Transaction,
    /// The revocation or expiry of this lease, which the Raft log does not distinguish.
    LeaseRevocation(i64),
}

/// The time by which a change had been made.
#[derive(Clone, Debug, Default)]
pub struct ChangeTime {
    /// Milliseconds since the Unix epoch.
    pub millis: i64,
    /// The same time in RFC 3339 format.
    pub text: String,
    /// A time before the change, if it may have been made over a second earlier.
    pub earliest: Option<String>,
}

/// The known facts about the request that made a change.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// Only a continuous backup records times.
    pub time: Option<ChangeTime>,
    /// The authenticated user.
    pub user: Option<String>,
    /// The type of the request.
    pub cause: Option<Cause>,
}

/// A put or deletion of one key.
#[derive(Debug)]
pub struct Change {
    /// The revision that the change created.
    pub revision: i64,
    /// The key.
    pub key: Vec<u8>,
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// The value that was written or deleted, if it was requested and is known.
    pub value: Option<Vec<u8>>,
}

/// Formats changes in revision order, as they are found.
#[derive(Debug)]
pub struct ChangeList {
    is_json: bool,
    /// `None` if every change gets its own line.
    grouper: Option<Grouper>,
    is_empty: bool,
    /// Whether a line stands for several revisions, and may hide the start of a mistake.
    has_range: bool,
    /// The lines that have not been returned yet.
    output: String,
}

impl ChangeList {
    /// Creates an empty list. If it `summarizes`, a bulk change takes one line.
    pub fn new(is_json: bool, summarizes: bool) -> Self {
        Self {
            is_json,
            grouper: summarizes.then(Grouper::default),
            is_empty: true,
            has_range: false,
            output: String::new(),
        }
    }

    /// Adds a change, and returns the lines that are now complete.
    pub fn add(&mut self, origin: &Origin, change: Change) -> String {
        match &mut self.grouper {
            None => self.push_change(origin, &change),
            Some(grouper) => {
                if let Some(group) = grouper.add(origin, change) {
                    self.push_group(&group);
                }
            }
        }
        std::mem::take(&mut self.output)
    }

    /// Returns the remaining lines.
    pub fn finish(&mut self) -> String {
        for group in self.grouper.take().unwrap_or_default().finish() {
            self.push_group(&group);
        }
        std::mem::take(&mut self.output)
    }

    /// Returns whether no line has been returned.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Returns the operator's next step after a complete search.
    pub fn advice(&self) -> &'static str {
        if self.is_empty {
            "No change was found; check the key and --prefix."
        } else if self.has_range {
            "To undo revisions M to N, pass --rev M-1 --unchanged-since N to `quoratectl undo`. \
             To look into a range, add --all."
        } else {
            "To undo revisions M to N, pass --rev M-1 --unchanged-since N to `quoratectl undo`."
        }
    }

    fn push_group(&mut self, group: &Group) {
        if !group.is_bulk() {
            for (origin, change) in &group.changes {
                self.push_change(origin, change);
            }
            return;
        }
        let (first, last) = (group.first_revision, group.last_revision);
        self.has_range |= first != last;
        if self.is_json {
            let fields = json!({
                "type": "summary",
                "revision": first,
                "lastRevision": last,
                "puts": group.puts,
                "deletes": group.deletes,
                "prefix": STANDARD.encode(&group.prefix),
            });
            return self.push_json(&group.origin, fields);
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
        self.push_row(&revisions, &group.origin, text);
    }

    fn push_change(&mut self, origin: &Origin, change: &Change) {
        let kind = if change.is_delete { "delete" } else { "put" };
        if self.is_json {
            let key = STANDARD.encode(&change.key);
            let mut fields = json!({"type": kind, "revision": change.revision, "key": key});
            if let Some(value) = &change.value {
                fields["value"] = STANDARD.encode(value).into();
            }
            return self.push_json(origin, fields);
        }
        let mut text = format!("{kind} {}", escape_for_terminal(&change.key));
        if let Some(value) = &change.value {
            let verb = if change.is_delete { "was" } else { "=" };
            text += &format!(" {verb} {}", quote(value));
        }
        self.push_row(&change.revision.to_string(), origin, text);
    }

    fn push_json(&mut self, origin: &Origin, mut fields: Value) {
        let time = origin.time.as_ref();
        fields["time"] = time.map(|time| time.text.as_str()).into();
        if let Some(earliest) = time.and_then(|time| time.earliest.as_deref()) {
            fields["earliestTime"] = earliest.into();
        }
        fields["user"] = origin.user.clone().into();
        fields["cause"] = origin.cause.map(cause_name).into();
        if let Some(lease) = origin.revoked_lease() {
            fields["lease"] = lease.into();
        }
        self.push(&fields.to_string());
    }

    fn push_row(&mut self, revisions: &str, origin: &Origin, text: String) {
        if self.is_empty {
            self.push(&row(["REVISION", "TIME", "USER", "CAUSE", "CHANGE"]));
        }
        let time = match &origin.time {
            None => UNKNOWN.to_owned(),
            Some(time) => match &time.earliest {
                Some(earliest) => format!("{earliest}..{}", time.text),
                None => time.text.clone(),
            },
        };
        let user = match origin.user.as_deref() {
            None => UNKNOWN.to_owned(),
            // Such a name could pass for an unknown user, or for further columns.
            Some(user) if user == UNKNOWN || user.contains(' ') => quote(user.as_bytes()),
            Some(user) => escape_for_terminal(user.as_bytes()),
        };
        let cause = origin.cause.map_or(UNKNOWN, cause_name);
        let text = match origin.revoked_lease() {
            Some(lease) => format!("{text} (lease {lease})"),
            None => text,
        };
        self.push(&row([revisions, &time, &user, cause, &text]));
    }

    fn push(&mut self, line: &str) {
        self.is_empty = false;
        self.output.push_str(line);
        self.output.push('\n');
    }
}

impl Origin {
    fn time_ms(&self) -> Option<i64> {
        self.time.as_ref().map(|time| time.millis)
    }

    fn revoked_lease(&self) -> Option<String> {
        match self.cause? {
            Cause::LeaseRevocation(lease) => Some(format!("{lease:016x}")),
            Cause::Put | Cause::Delete | Cause::Transaction => None,
        }
    }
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
