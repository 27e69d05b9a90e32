//! Reconstructs the committed Raft log from the entries that each member has appended.

use std::collections::BTreeMap;

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::Entry;
use quorate_sim::engine::check::symptoms::Symptom;
use quorate_sim::engine::check::{Checked, Violation};

/// The Raft log entries that one member has appended.
#[derive(Clone, Debug, Default)]
pub struct MemberLog {
    /// Entries by index. Appending an entry first truncates the log at its index, as in Raft.
    entries: BTreeMap<u64, Entry>,
    /// The highest commit index that the member has written to its hard state.
    commit_index: u64,
    /// The entries that were above the commit index when the member installed a snapshot, and that
    /// the member then discarded. The member never learned whether these entries were committed.
    /// [`committed_log`] therefore uses such an entry only if no member has that index in
    /// `entries`.
    replaced: BTreeMap<u64, Entry>,
}

impl MemberLog {
    /// Builds the log from entries that were read from the WAL of an idle member.
    pub fn from_entries(entries: impl IntoIterator<Item = Entry>) -> Self {
        let entries = entries.into_iter().map(|entry| (entry.index, entry));
        Self {
            entries: entries.collect(),
            ..Self::default()
        }
    }

    /// Updates this log with one write that the member made to its WAL. The write may install a
    /// snapshot, append entries and advance the commit index.
    pub fn record_write(&mut self, write: &Write) {
        if write.install.is_some() {
            self.install_snapshot();
        }
        for entry in &write.entries {
            self.entries.split_off(&entry.index);
            self.entries.insert(entry.index, entry.clone());
        }
        let commit = write.hard_state.as_ref().map_or(0, |state| state.commit);
        self.commit_index = self.commit_index.max(commit);
    }

    /// Replaces the uncommitted entries with those that the member has recovered after a restart.
    pub fn record_recovery(&mut self, recovered: &[Entry]) {
        self.entries.split_off(&(self.commit_index + 1));
        let uncommitted = recovered.iter().filter(|it| it.index > self.commit_index);
        self.entries
            .extend(uncommitted.map(|it| (it.index, it.clone())));
    }

    /// Returns the entry at `index`, which may be uncommitted.
    pub fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(&index)
    }

    /// Keeps only the committed entries. No leader corrects the others on a removed member.
    pub fn discard_uncommitted(&mut self) {
        self.entries.split_off(&(self.commit_index + 1));
        self.replaced.clear();
    }

    /// Moves the entries past the commit index to `replaced`, because a snapshot supersedes them.
    fn install_snapshot(&mut self) {
        let uncommitted = self.entries.split_off(&(self.commit_index + 1));
        self.replaced.extend(uncommitted);
    }
}

/// Merges the members' logs into the committed log from index 1 to `last`. Returns a violation if
/// an entry is missing from every log or differs between members.
pub fn merge_committed(logs: &BTreeMap<MemberId, MemberLog>, last: u64) -> Checked<Vec<Entry>> {
    let find = |index| {
        let current: Vec<_> = logs
            .values()
            .filter_map(|log| log.entries.get(&index))
            .collect();
        match &current[..] {
            [] => logs
                .values()
                .filter_map(|log| log.replaced.get(&index))
                .collect(),
            _ => current,
        }
    };
    let mut merged = Vec::new();
    for index in 1..=last {
        let entries: Vec<&Entry> = find(index);
        let Some(&entry) = entries.first() else {
            let detail = format!(
                "no member has entry {index} in its Raft log, although the applied index is {last}"
            );
            return Err(Violation::new(Symptom::LogGap, detail));
        };
        if let Some(other) = entries.iter().find(|other| **other != entry) {
            let detail = format!(
                "members have different entries at index {index} (applied index {last}): {entry:?} and {other:?}"
            );
            return Err(Violation::new("raft.log-matching", detail));
        }
        merged.push(entry.clone());
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::WriteNumber;
    use quorate_proto::raftpb::HardState;

    use super::*;

    fn entry(term: u64, index: u64) -> Entry {
        Entry {
            term,
            index,
            ..Entry::default()
        }
    }

    enum Step {
        Write(Box<Write>),
        Snapshot,
    }

    impl Step {
        fn apply(&self, log: &mut MemberLog) {
            match self {
                Self::Write(write) => log.record_write(write),
                Self::Snapshot => log.install_snapshot(),
            }
        }
    }

    /// Returns a write of `entries`, which are given as `(term, index)`.
    fn appends(entries: &[(u64, u64)], commit: u64) -> Step {
        Step::Write(Box::new(Write {
            number: WriteNumber(1),
            entries: entries
                .iter()
                .map(|(term, index)| entry(*term, *index))
                .collect(),
            hard_state: Some(HardState {
                commit,
                ..HardState::default()
            }),
            install: None,
            snapshot: None,
            purge_before: None,
            must_sync: true,
        }))
    }

    /// Builds each member's log from its steps, and merges the logs. Returns the terms of entries 1
    /// to 3, or the name of the property that the logs violate.
    fn terms(members: &[&[Step]]) -> Result<Vec<u64>, &'static str> {
        let logs = (1..).map(MemberId).zip(members).map(|(member, steps)| {
            let mut log = MemberLog::default();
            steps.iter().for_each(|step| step.apply(&mut log));
            (member, log)
        });
        let log = merge_committed(&logs.collect(), 3).map_err(|violation| violation.property())?;
        Ok(log.iter().map(|entry| entry.term).collect())
    }

    #[test]
    fn conflicting_or_missing_entries_are_violations() {
        let complete = [appends(&[(1, 1), (1, 2), (1, 3)], 3)];
        let prefix = [appends(&[(1, 1), (1, 2)], 2)];
        let other = [appends(&[(1, 1), (1, 2), (2, 3)], 3)];
        assert_eq!(terms(&[&complete, &prefix]), Ok(vec![1, 1, 1]));
        assert_eq!(terms(&[&prefix, &prefix]), Err("converge.equal"));
        assert_eq!(terms(&[&complete, &other]), Err("raft.log-matching"));
    }

    #[test]
    fn overwritten_suffix_is_ignored() {
        let complete = [appends(&[(1, 1), (2, 2), (2, 3)], 3)];
        let overwritten = [appends(&[(1, 1), (1, 2)], 1), appends(&[(2, 2), (2, 3)], 3)];
        assert_eq!(terms(&[&complete, &overwritten]), Ok(vec![1, 2, 2]));
    }

    #[test]
    fn entries_replaced_by_snapshot_are_only_a_fallback() {
        let complete = [appends(&[(1, 1), (2, 2), (2, 3)], 3)];
        let stale = [appends(&[(1, 1), (1, 2)], 1), Step::Snapshot];
        assert_eq!(terms(&[&complete, &stale]), Ok(vec![1, 2, 2]));
        let conflicting = [appends(&[(1, 1), (1, 2)], 2), Step::Snapshot];
        assert_eq!(terms(&[&complete, &conflicting]), Err("raft.log-matching"));
        let only = [appends(&[(1, 1), (1, 2), (1, 3)], 0), Step::Snapshot];
        assert_eq!(terms(&[&only, &[Step::Snapshot]]), Ok(vec![1, 1, 1]));
    }
}
