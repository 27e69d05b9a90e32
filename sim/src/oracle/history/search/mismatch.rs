//! Compares an operation with the versions that it would have seen, and derives the changes that
//! could remove a mismatch.

use std::collections::BTreeMap;

use super::versions::{Version, Versions};
use crate::oracle::history::compile::{
    ABSENT, Action, ActionResult, Compiled, CompiledRequest, Completed, Condition,
};

const IS_ABSENT: Condition = Condition::ModRevision(0);

/// A contradiction between an operation and the versions at one revision.
#[derive(Debug)]
pub(super) struct Mismatch {
    /// The revision whose versions the operation saw.
    pub(super) revision: i64,
    /// The mismatch remains unless a write makes at least one of these true.
    pub(super) requirements: Vec<Requirement>,
    symptom: Symptom,
}

/// A condition on a key, with the outcome that an operation needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requirement {
    pub(super) key: u32,
    pub(super) condition: Condition,
    pub(super) must_hold: bool,
}

#[derive(Debug)]
enum Symptom {
    WrongBranch { succeeded: bool },
    WrongCount { reported: i64, existing: usize },
    WrongRead { key: u32, seen: Version },
}

/// Checks that `request` takes the given branch when it sees the versions at `revision`.
pub(super) fn check_branch(
    versions: &Versions,
    request: &CompiledRequest,
    succeeded: bool,
    revision: i64,
) -> Result<(), Mismatch> {
    let mut compares = request.compares.iter();
    let failed = compares.find(|(key, condition)| !versions.at(*key, revision).holds(*condition));
    let wrong = match (failed, succeeded) {
        (Some(failed), true) => std::slice::from_ref(failed),
        (None, false) => &request.compares,
        _ => return Ok(()),
    };
    let requirements = wrong.iter().map(|&(key, condition)| Requirement {
        key,
        condition,
        must_hold: succeeded,
    });
    Err(Mismatch {
        revision,
        requirements: requirements.collect(),
        symptom: Symptom::WrongBranch { succeeded },
    })
}

/// Checks that executing the operation on `versions` gives its recorded response.
pub(super) fn check_response(versions: &Versions, completed: &Completed) -> Result<(), Mismatch> {
    let revision = completed.revision_seen();
    check_branch(versions, &completed.request, completed.succeeded, revision)?;
    let mut view = View {
        versions,
        revision,
        own_writes: BTreeMap::new(),
    };
    for (action, result) in completed.executed() {
        match result {
            ActionResult::Put => {}
            ActionResult::Deleted(count) => view.check_delete(action, *count)?,
            ActionResult::Got(found) => view.check_read(action, found)?,
        }
        if let Some(value) = action.written_value() {
            let revision = completed.revision;
            let written = action.keys().map(|key| (key, Version { value, revision }));
            view.own_writes.extend(written);
        }
    }
    Ok(())
}

/// The store as a transaction sees it: its own earlier writes hide the versions at `revision`.
struct View<'a> {
    versions: &'a Versions,
    revision: i64,
    own_writes: BTreeMap<u32, Version>,
}

impl View<'_> {
    fn get(&self, key: u32) -> Version {
        let own = self.own_writes.get(&key).copied();
        own.unwrap_or_else(|| self.versions.at(key, self.revision))
    }

    fn check_delete(&self, delete: &Action, reported: i64) -> Result<(), Mismatch> {
        let exists = |key: u32| self.get(key).value != ABSENT;
        let existing = delete.keys().filter(|key| exists(*key)).count();
        if existing as i64 == reported {
            return Ok(());
        }
        let has_too_many = existing as i64 > reported;
        let keys = delete.keys().filter(|key| exists(*key) == has_too_many);
        let requirements = keys.map(|key| Requirement {
            key,
            condition: IS_ABSENT,
            must_hold: has_too_many,
        });
        Err(self.mismatch(Symptom::WrongCount { reported, existing }, requirements))
    }

    fn check_read(&self, read: &Action, found: &[(u32, u32, i64)]) -> Result<(), Mismatch> {
        let mut found = found.iter().peekable();
        for key in read.keys() {
            let seen = found.next_if(|(seen, ..)| *seen == key);
            let (value, revision) = seen.map_or((ABSENT, 0), |(_, value, at)| (*value, *at));
            let expected = self.get(key);
            if (expected.value, expected.mod_revision()) != (value, revision) {
                let requirement = Requirement {
                    key,
                    condition: Condition::ModRevision(revision),
                    must_hold: true,
                };
                let seen = Version { value, revision };
                let symptom = Symptom::WrongRead { key, seen };
                return Err(self.mismatch(symptom, [requirement].into_iter()));
            }
        }
        Ok(())
    }

    fn mismatch(&self, symptom: Symptom, options: impl Iterator<Item = Requirement>) -> Mismatch {
        let requirements = options.filter(|it| !self.own_writes.contains_key(&it.key));
        Mismatch {
            revision: self.revision,
            requirements: requirements.collect(),
            symptom,
        }
    }
}

impl Mismatch {
    /// Returns the reason to report if no write explains this mismatch of `request`.
    pub(super) fn describe(
        &self,
        compiled: &Compiled,
        versions: &Versions,
        request: &CompiledRequest,
    ) -> String {
        let show_version = |it: Version| match compiled.values.get(it.value as usize) {
            Some(value) => format!("{value:?} (mod revision {})", it.revision),
            None => "absent".to_owned(),
        };
        let show_key = |key: u32| {
            let version = show_version(versions.at(key, self.revision));
            format!("key {:?} was {version}", compiled.keys[key as usize])
        };
        match self.symptom {
            Symptom::WrongBranch { succeeded } => {
                let outcome = if succeeded { "passed" } else { "failed" };
                let compares = request.compares.iter();
                let keys: Vec<_> = compares.map(|(key, _)| show_key(*key)).collect();
                format!("its comparisons {outcome}, but {}", keys.join(", "))
            }
            Symptom::WrongCount { reported, existing } => {
                format!("it reported {reported} deleted keys, but {existing} existed")
            }
            Symptom::WrongRead { key, seen } => format!(
                "it read key {:?} as {}, but {}",
                compiled.keys[key as usize],
                show_version(seen),
                show_key(key)
            ),
        }
    }
}
