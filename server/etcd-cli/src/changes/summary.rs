//! Groups consecutive changes, so that a bulk change takes one line. Memory use is constant.
//!
//! A group holds revisions with the same user, cause and kinds of change. Kubernetes, for example,
//! deletes a namespace with one transaction per object.

use super::{Change, Origin};

/// The smallest number of changes that are summarized.
const BULK_CHANGES: usize = 10;
/// A longer pause starts a new group. A backup's timestamps are accurate to one second.
const PAUSE_MAX_MS: i64 = 2000;

/// One or more consecutive changes.
#[derive(Debug)]
pub(super) struct Group {
    /// The origin of the first change.
    pub(super) origin: Origin,
    pub(super) first_revision: i64,
    pub(super) last_revision: i64,
    pub(super) puts: usize,
    pub(super) deletes: usize,
    /// The longest common prefix of the keys.
    pub(super) prefix: Vec<u8>,
    /// All changes, unless the group [is a bulk change](Self::is_bulk).
    pub(super) changes: Vec<(Origin, Change)>,
    last_time_ms: Option<i64>,
}

impl Group {
    fn new(origin: &Origin, change: Change) -> Self {
        Self {
            origin: origin.clone(),
            first_revision: change.revision,
            last_revision: change.revision,
            puts: usize::from(!change.is_delete),
            deletes: usize::from(change.is_delete),
            prefix: change.key.clone(),
            changes: vec![(origin.clone(), change)],
            last_time_ms: origin.time_ms(),
        }
    }

    pub(super) fn is_bulk(&self) -> bool {
        self.puts + self.deletes >= BULK_CHANGES
    }

    fn append(&mut self, next: Self) {
        self.last_revision = next.last_revision;
        self.last_time_ms = next.last_time_ms;
        self.puts += next.puts;
        self.deletes += next.deletes;
        let pairs = self.prefix.iter().zip(&next.prefix);
        self.prefix
            .truncate(pairs.take_while(|(a, b)| a == b).count());
        self.changes.extend(next.changes);
        if self.is_bulk() {
            self.changes.clear();
        }
    }

    /// Returns whether `next`, which is one revision, belongs to this group.
    fn continues_with(&self, next: &Self) -> bool {
        let kinds = |it: &Self| (it.origin.cause, it.puts > 0, it.deletes > 0);
        // A request that deletes many keys keeps its own line, which shows the revision to undo.
        let is_bulk_delete =
            |it: &Self| it.first_revision == it.last_revision && it.deletes >= BULK_CHANGES;
        let times = self.last_time_ms.zip(next.origin.time_ms());
        self.origin.user == next.origin.user
            && kinds(self) == kinds(next)
            && !is_bulk_delete(self)
            && !is_bulk_delete(next)
            && times.is_none_or(|(last, next)| next.saturating_sub(last) <= PAUSE_MAX_MS)
    }
}

/// Forms groups from changes in revision order.
#[derive(Debug, Default)]
pub(super) struct Grouper {
    group: Option<Group>,
    /// The changes of the latest revision, which can join `group` only once they are complete.
    revision: Option<Group>,
}

impl Grouper {
    /// Adds a change. Returns an earlier group if that is now complete.
    pub(super) fn add(&mut self, origin: &Origin, change: Change) -> Option<Group> {
        let next = Group::new(origin, change);
        if let Some(revision) = &mut self.revision
            && revision.last_revision == next.first_revision
        {
            revision.append(next);
            return None;
        }
        let complete = self.end_revision();
        self.revision = Some(next);
        complete
    }

    /// Returns the remaining groups.
    pub(super) fn finish(&mut self) -> impl Iterator<Item = Group> + use<> {
        [self.end_revision(), self.group.take()]
            .into_iter()
            .flatten()
    }

    fn end_revision(&mut self) -> Option<Group> {
        let revision = self.revision.take()?;
        match &mut self.group {
            Some(group) if group.continues_with(&revision) => {
                group.append(revision);
                None
            }
            group => group.replace(revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::{Cause, ChangeTime};

    /// Groups revisions, given as (user, second, deleted keys), and returns the group sizes.
    fn sizes(revisions: &[(&str, i64, usize)]) -> Vec<usize> {
        let (mut grouper, mut groups) = (Grouper::default(), Vec::new());
        for (revision, (user, second, keys)) in (2..).zip(revisions) {
            let origin = Origin {
                time: Some(ChangeTime {
                    millis: second * 1000,
                    ..ChangeTime::default()
                }),
                user: Some((*user).to_owned()),
                cause: Some(Cause::Transaction),
            };
            let change = |key| Change {
                revision,
                key: format!("/{revision}/{key}").into_bytes(),
                is_delete: true,
                value: None,
            };
            groups.extend((0..*keys).filter_map(|key| grouper.add(&origin, change(key))));
        }
        groups.extend(grouper.finish());
        groups.iter().map(|group| group.deletes).collect()
    }

    #[test]
    fn another_user_a_pause_or_a_bulk_delete_ends_a_group() {
        assert_eq!(sizes(&[("a", 0, 6), ("a", 2, 6), ("a", 4, 1)]), [13]);
        assert_eq!(sizes(&[("a", 0, 1), ("b", 0, 2)]), [1, 2]);
        assert_eq!(sizes(&[("a", 0, 1), ("a", 3, 2)]), [1, 2]);
        assert_eq!(sizes(&[("a", 0, 1), ("a", 0, 10), ("a", 0, 2)]), [1, 10, 2]);
    }
}
