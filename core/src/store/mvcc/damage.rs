//! File-backed values that no longer match their checksum.
//!
//! A reader that finds such a value lists it here and fails. The node then fetches a copy.

use std::collections::{BTreeMap, VecDeque};
use std::sync::RwLockWriteGuard;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::primitives::error::RequestError;
use crate::primitives::repair::{FileDamage, ValueId};
use crate::primitives::sizes::Size;
use crate::primitives::sync::RwLock;

/// The limit on the listed values that the node has not requested yet. A checkpoint fetches the
/// others, so wide damage takes no more memory than this.
const NEW_VALUES_MAX: Size = Size::new("damage new values", 1024).at_least(2);

/// The result of reading a value that may be file-backed.
pub(super) type Verified<T> = Result<T, Box<DamagedValue>>;

#[derive(Clone, Debug)]
pub(crate) struct DamagedValue {
    pub(crate) id: ValueId,
    pub(crate) key: Bytes,
    pub(crate) damage: FileDamage,
}

impl DamagedValue {
    pub(crate) fn to_error(&self) -> RequestError {
        RequestError::damaged_value(&self.damage)
    }
}

/// The damaged values of one store that are not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct DamageList {
    entries: RwLock<Entries>,
    /// Spares an undamaged store the lock.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Entries {
    values: BTreeMap<ValueId, DamagedValue>,
    /// The values that the node has not requested yet, oldest first.
    new: VecDeque<ValueId>,
}

impl DamageList {
    /// Lists the value if `read` has failed.
    pub(super) fn check<T>(&self, read: Verified<T>) -> Result<T, RequestError> {
        read.map_err(|value| {
            self.add(&value);
            value.to_error()
        })
    }

    /// Lists `value`, in place of the oldest new one if the list is full.
    pub(super) fn add(&self, value: &DamagedValue) {
        let mut entries = self.lock();
        if entries.values.insert(value.id, value.clone()).is_none() {
            entries.new.push_back(value.id);
        }
        if entries.new.len() > NEW_VALUES_MAX.get() {
            let oldest = entries.new.pop_front().expect("the list is not empty");
            entries.values.remove(&oldest);
        }
        self.count.store(entries.values.len(), Ordering::Relaxed);
    }

    pub(super) fn is_full(&self) -> bool {
        self.lock().new.len() >= NEW_VALUES_MAX.get()
    }

    /// Forgets all values. A read lists a value again if it is still damaged.
    pub(crate) fn clear(&self) {
        let mut entries = self.lock();
        *entries = Entries::default();
        self.count.store(0, Ordering::Relaxed);
    }

    pub(crate) fn contains(&self, damage: &FileDamage) -> bool {
        self.lock().values.values().any(|it| it.damage == *damage)
    }

    pub(crate) fn remove(&self, id: ValueId) -> Option<DamagedValue> {
        let mut entries = self.lock();
        let value = entries.values.remove(&id)?;
        entries.new.retain(|it| *it != id);
        self.count.store(entries.values.len(), Ordering::Relaxed);
        Some(value)
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, id: ValueId) -> Option<DamagedValue> {
        self.lock().values.get(&id).cloned()
    }

    /// Takes the newest value that the node has not requested yet, and that `is_wanted`.
    pub(crate) fn take_new(&self, is_wanted: impl Fn(&FileDamage) -> bool) -> Option<ValueId> {
        let Entries { values, new } = &mut *self.lock();
        let at = new.iter().rposition(|id| is_wanted(&values[id].damage))?;
        new.remove(at)
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Entries> {
        self.entries.write().expect("no holder of the lock panics")
    }

    /// Checks that each value either waits for its first query, or satisfies `is_requested`.
    pub(crate) fn check_requested(&self, is_requested: impl Fn(&ValueId) -> bool) {
        let Entries { values, new } = &*self.lock();
        assert_eq!(self.count(), values.len(), "damaged_values_are_counted");
        assert!(
            new.iter().all(|id| values.contains_key(id)),
            "new_damage_is_listed"
        );
        assert!(
            values.keys().all(|id| new.contains(id) || is_requested(id)),
            "damaged_value_is_not_forgotten"
        );
    }
}
