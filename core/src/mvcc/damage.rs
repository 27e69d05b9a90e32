//! File-backed values that no longer match their checksum.
//!
//! A reader that finds such a value lists it here and fails. The node then fetches a copy.

use std::collections::BTreeMap;
use std::sync::RwLockWriteGuard;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::error::core_error::CoreError;
use crate::repair::{FileDamage, ValueId};
use crate::sync::RwLock;

/// The result of reading a value that may be file-backed.
pub(super) type Verified<T> = Result<T, Box<DamagedValue>>;

#[derive(Clone, Debug)]
pub(crate) struct DamagedValue {
    pub(crate) id: ValueId,
    pub(crate) key: Bytes,
    pub(crate) damage: FileDamage,
}

impl DamagedValue {
    pub(crate) fn to_error(&self) -> CoreError {
        CoreError::DamagedValue(Box::new(self.damage.clone()))
    }
}

/// Unwraps `read` for the released functions that cannot return an error. A member calls none.
pub(super) fn expect_intact<T>(read: Verified<T>) -> T {
    read.unwrap_or_else(|value| panic!("{}", value.damage.with_remedy()))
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
    new: Vec<ValueId>,
}

impl DamageList {
    /// Lists the value if `read` has failed.
    pub(super) fn check<T>(&self, read: Verified<T>) -> Result<T, CoreError> {
        read.map_err(|value| {
            self.add(&value);
            value.to_error()
        })
    }

    pub(super) fn add(&self, value: &DamagedValue) {
        let mut entries = self.lock();
        if entries.values.insert(value.id, value.clone()).is_none() {
            entries.new.push(value.id);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn remove(&self, id: ValueId) -> Option<DamagedValue> {
        let value = self.lock().values.remove(&id)?;
        self.count.fetch_sub(1, Ordering::Relaxed);
        Some(value)
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, id: ValueId) -> Option<DamagedValue> {
        self.lock().values.get(&id).cloned()
    }

    /// Returns the values that were listed since the last call.
    pub(crate) fn take_new(&self) -> Vec<ValueId> {
        std::mem::take(&mut self.lock().new)
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Entries> {
        self.entries.write().expect("no holder of the lock panics")
    }
}
