//! Compares an operation with the versions that it would have seen, and derives the changes that
//! could remove a mismatch.

use std::collections::BTreeSet;
use std::ops::Range;

use super::versions::{Version, Versions};
use crate::oracle::history::compile::{
    ABSENT, Action, ActionResult, Compiled, CompiledRequest, Completed, Condition, last_written,
    puts,
};

const IS_ABSENT: Condition = Condition::ModRevision(0);

/// A contradiction between an operation and the versions at one revision.
#[derive(Debug)]
pub(super) struct Mismatch {
    /// The revision whose versions the operation saw.
    pub(super) revision: i64,
    /// The mismatch remains unless writes make at least [`Self::needed`] of these true.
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

/// The part of the response that is wrong.
#[derive(Debug)]
enum Symptom {
    Branch { succeeded: bool },
    Count { reported: i64, existing: usize },
    Read { key: u32, seen: Version },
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
        symptom: Symptom::Branch { succeeded },
    })
}

/// Checks that executing the operation on `versions` gives its recorded response. `creatable` holds
/// the keys that an indeterminate write puts.
pub(super) fn check_response(
    versions: &Versions,
    creatable: &BTreeSet<u32>,
    completed: &Completed,
) -> Result<(), Mismatch> {
    let revision = completed.revision_seen();
    check_branch(versions, &completed.request, completed.succeeded, revision)?;
    let actions = completed.request.branch(completed.succeeded);
    for (position, (action, result)) in actions.iter().zip(&completed.results).enumerate() {
        let view = View {
            versions,
            revision,
            earlier: &actions[..position],
            own_revision: completed.revision,
        };
        match result {
            ActionResult::Put => {}
            ActionResult::Deleted(count) => view.check_delete(action.keys(), *count, creatable)?,
            ActionResult::Got(found) => view.check_read(action.keys(), found)?,
        }
    }
    Ok(())
}

/// The store as one action sees it. The earlier writes of its transaction hide the versions at
/// `revision`.
struct View<'a> {
    versions: &'a Versions,
    revision: i64,
    earlier: &'a [Action],
    /// The revision of the transaction's own writes.
    own_revision: i64,
}

impl View<'_> {
    fn get(&self, key: u32) -> Version {
        match last_written(self.earlier, key) {
            Some(value) => Version {
                value,
                revision: self.own_revision,
            },
            None => self.versions.at(key, self.revision),
        }
    }

    /// Like [`Versions::may_exist`], but includes the transaction's own puts.
    fn may_exist(&self, range: Range<u32>) -> BTreeSet<u32> {
        let mut keys = self.versions.may_exist(range.clone(), self.revision);
        let own = puts(self.earlier).map(|(key, _)| key);
        keys.extend(own.filter(|key| range.contains(key)));
        keys
    }

    fn check_delete(
        &self,
        range: Range<u32>,
        reported: i64,
        creatable: &BTreeSet<u32>,
    ) -> Result<(), Mismatch> {
        let exists = |key: u32| self.get(key).value != ABSENT;
        let mut keys = self.may_exist(range.clone());
        let existing = keys.iter().filter(|key| exists(**key)).count();
        if existing as i64 == reported {
            return Ok(());
        }
        let has_too_many = existing as i64 > reported;
        if !has_too_many {
            keys.extend(creatable.range(range));
        }
        let keys = keys.into_iter().filter(|key| exists(*key) == has_too_many);
        let requirements = keys.map(|key| Requirement {
            key,
            condition: IS_ABSENT,
            must_hold: has_too_many,
        });
        Err(self.mismatch(Symptom::Count { reported, existing }, requirements))
    }

    fn check_read(&self, range: Range<u32>, found: &[(u32, u32, i64)]) -> Result<(), Mismatch> {
        let mut keys = self.may_exist(range);
        keys.extend(found.iter().map(|(key, ..)| key));
        let mut found = found.iter().peekable();
        for key in keys {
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
                let symptom = Symptom::Read { key, seen };
                return Err(self.mismatch(symptom, [requirement].into_iter()));
            }
        }
        Ok(())
    }

    fn mismatch(&self, symptom: Symptom, options: impl Iterator<Item = Requirement>) -> Mismatch {
        let requirements = options.filter(|it| last_written(self.earlier, it.key).is_none());
        Mismatch {
            revision: self.revision,
            requirements: requirements.collect(),
            symptom,
        }
    }
}

impl Mismatch {
    /// Returns the number of requirements that writes must meet to remove this mismatch.
    pub(super) fn needed(&self) -> u64 {
        match self.symptom {
            Symptom::Count { reported, existing } => reported.abs_diff(existing as i64),
            Symptom::Branch { .. } | Symptom::Read { .. } => 1,
        }
    }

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
            Symptom::Branch { succeeded } => {
                let outcome = if succeeded { "passed" } else { "failed" };
                let compares = request.compares.iter();
                let keys: Vec<_> = compares.map(|(key, _)| show_key(*key)).collect();
                format!("its comparisons {outcome}, but {}", keys.join(", "))
            }
            Symptom::Count { reported, existing } => {
                format!("it reported {reported} deleted keys, but {existing} existed")
            }
            Symptom::Read { key, seen } => format!(
                "it read key {:?} as {}, but {}",
                compiled.keys[key as usize],
                show_version(seen),
                show_key(key)
            ),
        }
    }
}
