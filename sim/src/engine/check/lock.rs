//! Checks mutual exclusion for etcd's client-side locks and elections.
//!
//! With any lease-based lock, a client can believe that it holds the lock after its lease has
//! expired. The guarantee is therefore stated in revisions, not in real time. When a client
//! acquires the lock, all of these must hold at that revision:
//!
//! - The client's own key exists.
//! - No older key has the lock's prefix.
//! - The previous holder's key is gone.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ledger::Ledger;
use super::outcome::Checked;
use super::symptoms::Symptom;
use super::{Facts, show};
use crate::oracle::model::in_range;

/// An observation that a client has acquired a lock or won an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockAcquisition {
    /// The name under which the run's statistics count this acquisition, such as "lock acquired".
    pub kind: &'static str,
    /// The key prefix of the lock or election. The checker increments the prefix's last byte to get
    /// the end of the key range, so that byte must not be `0xff`.
    pub prefix: Bytes,
    /// The holder's key.
    pub key: Bytes,
    /// The create revision of the holder's key.
    pub created: i64,
    /// The revision in the response from which the client learned that it holds the lock or won the
    /// election.
    pub revision: i64,
}

/// The most recent holder of each lock or election. The map key is the key prefix that names the
/// lock or election.
#[derive(Debug, Default)]
pub struct Locks(BTreeMap<Bytes, (u64, LockAcquisition)>);

impl Locks {
    /// Checks that no other client held the lock when `client` acquired it. Then records `client`
    /// as the holder.
    pub fn check_acquisition(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        client: u64,
        acquisition: &LockAcquisition,
    ) -> Checked {
        let model = ledger.model();
        let own_kv = model.get(&acquisition.key, acquisition.revision);
        let exists = own_kv.is_some_and(|own_kv| own_kv.create_revision == acquisition.created);
        facts.check("lock.own-key", exists, || {
            let state = match own_kv {
                Some(own_kv) => format!(
                    "had create revision {} instead of {}",
                    own_kv.create_revision, acquisition.created
                ),
                None => "did not exist".to_owned(),
            };
            format!(
                "{}, but that key {state} at that revision",
                show_acquisition(client, acquisition)
            )
        })?;
        let mut end = acquisition.prefix.to_vec();
        *end.last_mut().expect("a prefix is not empty") += 1;
        let first = model
            .keys_at(acquisition.revision)
            .filter(|kv| in_range(&acquisition.prefix, &end, &kv.key))
            .min_by_key(|kv| (kv.create_revision, kv.key.clone()));
        let is_first = first.is_some_and(|first| first.key == acquisition.key);
        let symptom = first.map_or(Symptom::LockWithoutKey, |_| Symptom::LockOutOfTurn);
        facts.check(symptom, is_first, || {
            let first = match first {
                Some(kv) => format!(
                    "key {} (create revision {}) was ahead of it",
                    show::quoted(&kv.key),
                    kv.create_revision
                ),
                None => "no key was queued for it".to_owned(),
            };
            format!("{}, but {first}", show_acquisition(client, acquisition))
        })?;
        if let Some((earlier_client, earlier)) = self.0.get(&acquisition.prefix)
            && (&earlier.key, earlier.created) != (&acquisition.key, acquisition.created)
        {
            // Responses can arrive out of revision order, so sort the two holders by the revision
            // at which they acquired the lock. The first holder's key must be gone by the time that
            // the second holder acquires the lock.
            let (first, second) = if earlier.revision <= acquisition.revision {
                (earlier, acquisition)
            } else {
                (acquisition, earlier)
            };
            let earlier_kv = model.get(&first.key, second.revision);
            let is_gone = earlier_kv.is_none_or(|kv| kv.create_revision != first.created);
            facts.check("lock.exclusive", is_gone, || {
                format!(
                    "two clients held the same lock: {}, {}, and the earlier key still existed",
                    show_acquisition(client, acquisition),
                    show_acquisition(*earlier_client, earlier)
                )
            })?;
        }
        self.0
            .insert(acquisition.prefix.clone(), (client, acquisition.clone()));
        Ok(())
    }
}

fn show_acquisition(client: u64, acquisition: &LockAcquisition) -> String {
    let [prefix, key] = [&acquisition.prefix, &acquisition.key].map(|it| show::quoted(it));
    let revision = acquisition.revision;
    format!("client {client} acquired {prefix} with key {key} at revision {revision}")
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;

    /// Returns a committed Raft log that puts `lock/a` at revision 2, puts `lock/b` at 3, and
    /// deletes `lock/a` at 4.
    fn ledger() -> Ledger {
        ledger_of([put("lock/a", ""), put("lock/b", ""), delete("lock/a", "")])
    }

    fn acquisition(key: &'static str, created: i64, revision: i64) -> LockAcquisition {
        LockAcquisition {
            kind: "lock acquired",
            prefix: "lock/".into(),
            key: key.into(),
            created,
            revision,
        }
    }

    fn check(steps: &[LockAcquisition]) -> Result<(), &'static str> {
        let (mut locks, mut facts, ledger) = (Locks::default(), Facts::new(), ledger());
        let mut steps = (0..).zip(steps);
        steps
            .try_for_each(|(client, step)| {
                locks.check_acquisition(&mut facts, &ledger, client, step)
            })
            .map_err(|violation| violation.property())
    }

    #[test]
    fn accepts_sequential_holders() {
        let in_order = [acquisition("lock/a", 2, 3), acquisition("lock/b", 3, 4)];
        assert_eq!(check(&in_order), Ok(()));
    }

    #[test]
    fn accepts_responses_out_of_revision_order() {
        let late = [acquisition("lock/b", 3, 4), acquisition("lock/a", 2, 3)];
        assert_eq!(check(&late), Ok(()));
    }

    #[test]
    fn detects_two_holders_and_holder_without_key() {
        let early = [acquisition("lock/a", 2, 2), acquisition("lock/b", 3, 3)];
        assert_eq!(check(&early), Err("lock.exclusive"));
        assert_eq!(check(&[acquisition("lock/a", 2, 4)]), Err("lock.own-key"));
        assert_eq!(check(&[acquisition("lock/b", 2, 4)]), Err("lock.own-key"));
    }
}
