//! The simulated counterpart of the server's `sync` module.

use std::ops::{Add, Deref, DerefMut};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{LockResult, RwLockWriteGuard};
use std::task::{Context, Waker};
use std::time::Duration;

pub use quorate_core::primitives::sync::race;
use quorate_core::primitives::sync::{self, RwLock};

use crate::scheduler::{now, wait_until, wait_with_timeout};

/// One wait of a condition variable in this many ends without a notification, as real ones can.
const SPURIOUS_WAKEUP_INTERVAL: u64 = 7;

/// A point in virtual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    /// The start of the run.
    pub const ZERO: Self = Self(Duration::ZERO);

    /// Returns the current virtual time.
    pub fn now() -> Self {
        Self(now())
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

/// A mutual exclusion lock with yield points.
#[derive(Debug, Default)]
pub struct Mutex<T> {
    lock: RwLock<()>,
    /// Never contended. It makes the mutex `Sync` for every `T: Send`, like the real one.
    value: std::sync::Mutex<T>,
}

/// The guard of a [`Mutex`].
#[derive(Debug)]
pub struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    value: std::sync::MutexGuard<'a, T>,
    _lock: RwLockWriteGuard<'a, ()>,
}

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub fn new(value: T) -> Self {
        Self {
            lock: RwLock::default(),
            value: value.into(),
        }
    }

    /// Acquires the lock.
    #[track_caller]
    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        Ok(self.guard())
    }

    #[track_caller]
    fn guard(&self) -> MutexGuard<'_, T> {
        MutexGuard {
            mutex: self,
            _lock: self.lock.write().expect("a panic ends the run"),
            value: self.value.lock().expect("a panic ends the run"),
        }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// A condition variable for one waiting thread.
#[derive(Debug, Default)]
pub struct Condvar {
    is_notified: sync::AtomicBool,
    waits: AtomicU64,
}

impl Condvar {
    /// Creates a condition variable.
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes the waiting thread. The notification is lost if no thread is waiting.
    #[track_caller]
    pub fn notify_one(&self) {
        self.is_notified.store(true, Relaxed);
    }

    /// Releases the lock, waits for a notification, and acquires the lock again.
    #[track_caller]
    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> LockResult<MutexGuard<'a, T>> {
        Ok(self.block(guard, None))
    }

    /// Like [`Self::wait`], but waits at most for `timeout`. Also returns whether that time passed.
    #[track_caller]
    pub fn wait_timeout<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
    ) -> LockResult<(MutexGuard<'a, T>, bool)> {
        let end = now() + timeout;
        Ok((self.block(guard, Some(end)), now() >= end))
    }

    #[track_caller]
    fn block<'a, T>(&self, guard: MutexGuard<'a, T>, end: Option<Duration>) -> MutexGuard<'a, T> {
        let (mutex, is_notified): (_, &AtomicBool) = (guard.mutex, &self.is_notified);
        let waits = self.waits.fetch_add(1, Relaxed) + 1;
        is_notified.store(waits.is_multiple_of(SPURIOUS_WAKEUP_INTERVAL), Relaxed);
        drop(guard);
        wait_with_timeout(end, || is_notified.load(Relaxed));
        mutex.guard()
    }
}

/// Like Tokio's `Notify`, which stores one permit, for one waiting thread.
#[derive(Debug, Default)]
pub struct Notify(sync::AtomicBool);

impl Notify {
    /// Stores the permit.
    #[track_caller]
    pub fn notify_one(&self) {
        self.0.store(true, Relaxed);
    }

    /// Blocks the simulated thread until it can take the permit. The future is never pending.
    pub async fn notified(&self) {
        let permit: &AtomicBool = &self.0;
        wait_until(|| permit.swap(false, Relaxed));
    }
}

/// Runs a future that blocks its simulated thread instead of returning `Pending`.
pub fn block_on(future: impl Future<Output = ()>) {
    let polled = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_ready(), "simulated futures are never pending");
}
