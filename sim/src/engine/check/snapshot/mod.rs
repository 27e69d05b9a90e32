//! Checks that a checkpoint or snapshot holds exactly the state that the committed log produces at
//! its index, regardless of which member wrote it.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use bytes::Bytes;
use quorate_core::files::checkpoint::{self, Contents, DatabaseError, Loaded};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::store::mvcc::{Row, Store};

use super::ledger::Ledger;
use super::members::{Members, MembershipHistory};
use super::state::{check_content, check_revisions, is_row_of, row_difference, show_row};
use super::{Checked, Facts, Violation, auth, configuration, show};
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::symptoms::Symptom;
use crate::oracle::model::Change;

/// Checks the contents of checkpoints and snapshots against the committed log and against each
/// other.
#[derive(Debug, Default)]
pub struct CheckpointChecker {
    /// The metadata of the first checkpoint observed at each index.
    first_by_index: BTreeMap<u64, Contents>,
    /// The committed updates to the cluster version and member attributes, each with its Raft
    /// index.
    updates: Vec<(u64, MetadataUpdate)>,
    /// The last committed index that was scanned for `updates`.
    processed_index: u64,
}

/// A committed change to the cluster's metadata. These changes are tracked here because the
/// reference model ignores them.
#[derive(Clone, Debug)]
enum MetadataUpdate {
    Version(String),
    /// A member's name and client URLs.
    Attributes(MemberId, (String, Vec<String>)),
}

impl CheckpointChecker {
    /// Checks a checkpoint that `member` has written or received. `index` is the checkpoint's Raft
    /// index. Both the checkpoint's raw contents and a store restored from it must match the
    /// committed log.
    pub(crate) fn check_file(
        &mut self,
        facts: &mut Facts,
        (ledger, history): (&Ledger, &MembershipHistory),
        member: MemberId,
        index: u64,
        checkpoint_bytes: Bytes,
    ) -> Checked {
        let unreadable = |reason: String| {
            let detail = format!(
                "{} has an unreadable checkpoint at index {index}: {reason}",
                show::member(member)
            );
            Violation::new(Symptom::UnreadableCheckpoint, detail)
        };
        let (contents, rows) =
            load(checkpoint_bytes).map_err(|error| unreadable(error.to_string()))?;
        let (scheduled, finished) = (contents.scheduled_compact, contents.finished_compact);
        let row_results = rows.iter().cloned().map(Ok::<_, Infallible>);
        let restored = Store::restore(row_results, scheduled, finished);
        let (store, _) = restored.map_err(|error| unreadable(error.to_string()))?;
        let view = store.view();
        check_revisions(facts, ledger, member, index, &view)
            .and_then(|()| check_content(facts, ledger, member, &view))
            .shows(Symptom::WrongRestoredRevision)
            .shows(Symptom::WrongRestoredData)
            .map_err(|it| it.with_summary("restoring a checkpoint gives the wrong state"))?;
        self.check_written(facts, (ledger, history), member, index, (contents, rows))
    }

    /// Checks the metadata and key versions that `member` wrote to its checkpoint at `index`. The
    /// check inspects the decoded file directly, without loading it into a store.
    pub(crate) fn check_written(
        &mut self,
        facts: &mut Facts,
        (ledger, history): (&Ledger, &MembershipHistory),
        member: MemberId,
        index: u64,
        (contents, rows): (Contents, Vec<Row>),
    ) -> Checked {
        check_rows(facts, ledger, member, index, &rows)?;
        check_members(facts, history, member, index, &contents)?;
        let term = ledger.get(index).map_or(0, |it| it.entry.term);
        let (found_index, found_term) = (contents.consistent_index.0, contents.term.0);
        let is_same = (found_index, found_term) == (index, term);
        facts.check("snapshot.content", is_same, || {
            let how = match found_index.cmp(&index) {
                Ordering::Less => "an earlier index",
                Ordering::Equal => "a different term",
                Ordering::Greater => "a later index",
            };
            format!(
                "{} recorded {how} in a checkpoint than its data has: the data is at index {index} \
                 (term {term}), but the checkpoint says index {found_index} (term {found_term})",
                show::member(member)
            )
        })?;
        let rules = ledger.model().auth_at(index);
        auth::check_stored(facts, member, index, &contents.auth, rules)?;
        let leases: BTreeMap<_, _> = contents.leases.iter().map(|it| (it.id, it.ttl)).collect();
        let expected = leases_at(ledger, index);
        facts.check(Symptom::WrongStoredLeases, leases == expected, || {
            let show_lease = |(id, ttl)| format!("lease {id} with TTL {ttl} s");
            let [leases, expected] =
                [&leases, &expected].map(|it| show::list(it.iter().map(show_lease)));
            format!(
                "{} has the wrong leases in its checkpoint at index {index}: {leases}, but the \
                 committed log gives {expected}",
                show::member(member)
            )
        })?;
        self.catch_up(ledger);
        self.check_metadata(facts, member, index, &contents)?;
        self.check_same_on_all_members(facts, member, index, contents)
    }

    /// Checks that all checkpoints with the same applied index have the same metadata: versions,
    /// alarms, users and member attributes. Comparing checkpoints with each other verifies the
    /// fields that the reference model does not track.
    fn check_same_on_all_members(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        index: u64,
        contents: Contents,
    ) -> Checked {
        let contents = Contents {
            finished_compact: None, // Not compared: members compact at their own pace.
            ..contents
        };
        let first = self.first_by_index.entry(index);
        let first = first.or_insert_with(|| contents.clone());
        facts.check("snapshot.content", *first == contents, || {
            format!(
                "{} has different metadata than an earlier checkpoint at the same index {index}: \
                 {}",
                show::member(member),
                show::difference(&contents, &*first)
            )
        })
    }

    /// Collects the metadata updates that were committed since the last call.
    fn catch_up(&mut self, ledger: &Ledger) {
        while let Some(committed) = ledger.get(self.processed_index + 1) {
            self.processed_index += 1;
            if committed.applied.is_none() {
                continue;
            }
            let request = committed.request();
            let version = request.cluster_version_set;
            let version = version.map(|set| MetadataUpdate::Version(set.ver));
            let attributes = request.cluster_member_attr_set.map(|set| {
                let value = set.member_attributes.unwrap_or_default();
                MetadataUpdate::Attributes(MemberId(set.member_id), (value.name, value.client_urls))
            });
            let updates = version.into_iter().chain(attributes);
            self.updates
                .extend(updates.map(|update| (self.processed_index, update)));
        }
    }

    /// Checks that a checkpoint's cluster version and member attributes match the committed Raft
    /// log as of `index`. Also checks that no compaction was in progress when the checkpoint was
    /// taken.
    fn check_metadata(
        &self,
        facts: &mut Facts,
        member: MemberId,
        index: u64,
        contents: &Contents,
    ) -> Checked {
        let (mut version, mut names) = (None, BTreeMap::new());
        for (_, update) in self.updates.iter().take_while(|(at, _)| *at <= index) {
            match update {
                MetadataUpdate::Version(value) => version = Some(value),
                MetadataUpdate::Attributes(member, value) => _ = names.insert(*member, value),
            }
        }
        let found = contents.cluster_version.as_ref();
        let is_compacted = contents.finished_compact == contents.scheduled_compact;
        let symptom = match found == version {
            true => Symptom::UnfinishedCompaction,
            false => "snapshot.content".into(),
        };
        facts.check(symptom, found == version && is_compacted, || {
            let member = show::member(member);
            if found == version {
                return format!(
                    "{member} has an unfinished compaction in its checkpoint at index {index}"
                );
            }
            let [found, version] = [found, version].map(|it| it.map_or("none", String::as_str));
            format!(
                "{member} has the wrong cluster version in its checkpoint at index {index}: \
                 {found}, but the committed log gives {version}"
            )
        })?;
        // Check only the members whose name and client URLs were committed to the Raft log. The
        // checkpoint can also contain names that were never committed, because the initial members
        // learn each other's names from their configuration.
        let wrong = contents.members.iter().find(|it| {
            let value = names.get(&it.id);
            value.is_some_and(|(name, urls)| (name, urls) != (&it.name, &it.client_urls))
        });
        facts.check("snapshot.content", wrong.is_none(), || {
            let wrong = wrong.expect("only a wrong record fails the check");
            let (name, urls) = names[&wrong.id];
            format!(
                "{} has wrong member attributes in its checkpoint at index {index}: {} has name \
                 {} and client URLs {}, but the committed log gives {name:?} and {}",
                show::member(member),
                show::member(wrong.id),
                show::quoted(wrong.name.as_bytes()),
                show::list(&wrong.client_urls),
                show::list(urls)
            )
        })
    }
}

/// Parses a checkpoint into its metadata and its MVCC rows, one for each stored version of a key.
pub(crate) fn load(checkpoint_bytes: Bytes) -> Result<(Contents, Vec<Row>), DatabaseError> {
    let Loaded { contents, rows } = checkpoint::load(checkpoint_bytes)?;
    Ok((contents, rows.collect::<Result<_, _>>()?))
}

/// Checks that a checkpoint's key versions (`rows`) are exactly those that the reference model
/// keeps after compaction. This includes versions that remain stored although no read can return
/// them.
fn check_rows(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    index: u64,
    rows: &[Row],
) -> Checked {
    let (revision, compacted) = ledger.revisions_at(index).unwrap_or((0, -1));
    let mut kept = ledger.model().kept(revision, compacted);
    let is_as_written = |row: &Row, (main, sub, change): (i64, i64, &Change)| {
        (row.main, row.sub) == (main, sub) && is_row_of(row, change)
    };
    let mut pairs = rows.iter().map(|row| (row, kept.next()));
    let wrong = pairs.find(|(row, change)| change.is_none_or(|change| !is_as_written(row, change)));
    let missing = kept.next();
    let is_exact = wrong.is_none() && missing.is_none();
    facts.check("snapshot.rows", is_exact, || {
        let problem = match (wrong, missing) {
            (Some((row, Some((.., change)))), _) => format!(
                "it has {} in place of {change}{}",
                show_row(row),
                row_difference(row, change)
            ),
            (Some((row, None)), _) => format!("it should not contain {}", show_row(row)),
            (None, missing) => format!("it lacks {}", missing.expect("a row is missing").2),
        };
        format!(
            "{} has the wrong key history in its checkpoint at index {index} ({}): {problem}",
            show::member(member),
            show::compaction(compacted)
        )
    })
}

fn check_members(
    facts: &mut Facts,
    history: &MembershipHistory,
    member: MemberId,
    index: u64,
    contents: &Contents,
) -> Checked {
    let ids_of = |is_learner: bool| {
        let members = contents.members.iter();
        let chosen = members.filter(|it| it.is_learner == is_learner);
        chosen.map(|it| it.id).collect::<BTreeSet<_>>()
    };
    let listed = Members::new(ids_of(false), ids_of(true));
    history.check(facts, member, index, &listed)?;
    let expected = history.known_at(index);
    configuration::check(facts, member, index, &contents.conf_state, &expected)
}

/// Returns the ID and TTL of each lease that exists after the entry at `index`.
pub(crate) fn leases_at(ledger: &Ledger, index: u64) -> BTreeMap<i64, i64> {
    let mut leases = BTreeMap::new();
    for committed in (1..=index).map_while(|index| ledger.get(index)) {
        match committed.response() {
            Some(Response::LeaseGrant(granted)) => _ = leases.insert(granted.id, granted.ttl),
            Some(Response::LeaseRevoke(_)) => {
                leases.remove(&committed.revoked().expect("the entry revokes a lease"));
            }
            _ => {}
        }
    }
    leases
}

#[cfg(test)]
mod tests;
