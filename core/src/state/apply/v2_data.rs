//! Finds data of etcd's v2 API, which Quorate cannot store. A member that ran on such data would
//! delete it with its first checkpoint, and with each snapshot that it sent to an etcd member.
//!
//! Like etcd 3.6, Quorate looks at the v2 store in a Raft snapshot, and at the entries after it. It
//! never rejects data that etcd 3.6 accepts. Unlike etcd 3.6, it accepts v2 reads and deletions.

use std::collections::BTreeSet;

use quorate_proto::raftpb::{Entry, EntryType};

use super::v2;
use crate::files::checkpoint::snap::V2Contents;

/// The number of names in the error, which is enough to identify the application.
const NAMES_SHOWN: usize = 5;
/// Stands for all users and roles in the list of names.
const ACCOUNTS: &str = "users or roles";

/// The way that a member handles data of etcd's v2 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Policy {
    /// Refuse to run, and leave the data as it is.
    Refuse,
    /// Run without the data (`--v2-deprecation=write-only-skip-check`).
    Discard,
}

/// The member would lose data of etcd's v2 API. The first words are those of etcd 3.6.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "detected disallowed custom content in v2store: {names}. Quorate has no v2 API, and would \
     delete this data. Keep running etcd until no client needs it. Then start Quorate with \
     --v2-deprecation=write-only-skip-check to discard it"
)]
pub struct V2DataError {
    names: String,
}

impl V2Policy {
    /// Checks the JSON of the v2 store that comes with a leader's snapshot.
    ///
    /// # Errors
    /// Fails if the store has v2 data that may not be discarded.
    pub fn check_snapshot(self, json: &[u8]) -> Result<(), V2DataError> {
        self.check(V2Contents::decode(json).as_ref(), &[])
    }

    /// Checks the v2 `store` of a Raft snapshot, and the committed `entries` after that snapshot.
    /// etcd's `db` file holds no v2 data, so it does not matter whether the entries were applied.
    pub(crate) fn check(
        self,
        store: Option<&V2Contents>,
        entries: &[Entry],
    ) -> Result<(), V2DataError> {
        if self == Self::Discard {
            return Ok(());
        }
        let mut names: BTreeSet<_> = entries.iter().filter_map(written_name).collect();
        if let Some(store) = store {
            // The v2 API hides a name that starts with an underscore, also from etcd 3.6's check.
            let visible = store.client_keys.iter().filter(|it| !it.starts_with("/_"));
            names.extend(visible.cloned());
            names.extend(store.has_accounts.then(|| ACCOUNTS.to_owned()));
        }
        if names.is_empty() {
            return Ok(());
        }
        let shown = names.iter().take(NAMES_SHOWN);
        let shown: Vec<_> = shown.map(|it| it.escape_debug().to_string()).collect();
        let mut text = shown.join(", ");
        if names.len() > NAMES_SHOWN {
            text += &format!(" and {} more", names.len() - NAMES_SHOWN);
        }
        Err(V2DataError { names: text })
    }
}

/// Returns the top-level name under which `entry` writes v2 data. The v2 store keeps the membership
/// under `/0`, keys under `/1`, and users and roles under `/2`.
fn written_name(entry: &Entry) -> Option<String> {
    if entry.kind() != Ok(EntryType::EntryNormal) {
        return None;
    }
    let path = v2::written_path(&entry.payload())?;
    let mut parts = path.split('/').skip(1);
    match parts.next()? {
        "1" => Some(format!("/{}", parts.next().unwrap_or_default())),
        "2" => Some(ACCOUNTS.to_owned()),
        _ => None,
    }
}
