//! Locks and atomics with yield points. On a thread without [`Hooks`], they behave like the
//! standard library's.

use std::cell::Cell;
use std::ops::Deref;
use std::panic::Location;
use std::sync::atomic::{self, Ordering::Relaxed};
use std::sync::{LockResult, RwLockReadGuard, RwLockWriteGuard, TryLockError, TryLockResult};

/// The state of a thread at a yield point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Yield {
    /// The thread has just acquired a lock.
    Holding,
    /// The thread is about to acquire a lock or to access an atomic.
    Before,
    /// The thread cannot continue until another thread has run.
    Blocked,
}

/// The connection to a scheduler.
#[derive(Clone, Copy, Debug)]
pub struct Hooks {
    /// Runs other threads, and returns when the calling thread is scheduled again.
    pub on_yield: fn(Yield, &'static Location<'static>),
    /// The name of the [`race!`] to inject, if any.
    pub race: Option<&'static str>,
}

thread_local! {
    static HOOKS: Cell<Option<Hooks>> = const { Cell::new(None) };
}

impl Hooks {
    /// Connects all locks and atomics that the current OS thread uses to the scheduler.
    pub fn install(self) {
        HOOKS.set(Some(self));
    }
}

/// Returns whether the [`race!`] called `name` is injected on the current OS thread.
pub fn is_injected(name: &str) -> bool {
    HOOKS.get().is_some_and(|hooks| hooks.race == Some(name))
}

/// Injects a known race, to test that the scheduler finds it. As in `failpoint!`, the action either
/// shadows a variable or is a statement.
#[macro_export]
macro_rules! race {
    ($race:ident => let $name:ident = $value:expr) => {
        let $name = match $crate::primitives::sync::is_injected(stringify!($race)) {
            true => $value,
            false => $name,
        };
    };
    ($race:ident => $action:expr) => {
        if $crate::primitives::sync::is_injected(stringify!($race)) {
            $action;
        }
    };
}

pub use race;

#[track_caller]
fn yield_point(state: Yield) {
    if let Some(hooks) = HOOKS.get() {
        (hooks.on_yield)(state, Location::caller());
    }
}

/// A reader-writer lock. As on Linux, a waiting writer blocks new readers, so a thread that
/// acquires the read lock twice can deadlock.
#[derive(Debug, Default)]
pub struct RwLock<T> {
    inner: std::sync::RwLock<T>,
    waiting_writers: atomic::AtomicUsize,
}

impl<T> RwLock<T> {
    /// Creates an unlocked lock.
    pub fn new(value: T) -> Self {
        Self {
            inner: value.into(),
            waiting_writers: 0.into(),
        }
    }

    /// Acquires the lock for reading.
    #[track_caller]
    pub fn read(&self) -> LockResult<RwLockReadGuard<'_, T>> {
        if HOOKS.get().is_none() {
            return self.inner.read();
        }
        yield_point(Yield::Before);
        let guard = acquire(|| match self.waiting_writers.load(Relaxed) {
            0 => self.inner.try_read(),
            _ => Err(TryLockError::WouldBlock),
        });
        yield_point(Yield::Holding);
        guard
    }

    /// Acquires the lock for writing.
    #[track_caller]
    pub fn write(&self) -> LockResult<RwLockWriteGuard<'_, T>> {
        if HOOKS.get().is_none() {
            return self.inner.write();
        }
        yield_point(Yield::Before);
        self.waiting_writers.fetch_add(1, Relaxed);
        let guard = acquire(|| self.inner.try_write());
        self.waiting_writers.fetch_sub(1, Relaxed);
        yield_point(Yield::Holding);
        guard
    }

    /// Acquires the lock for writing if it is free.
    #[track_caller]
    pub fn try_write(&self) -> TryLockResult<RwLockWriteGuard<'_, T>> {
        yield_point(Yield::Before);
        let guard = self.inner.try_write()?;
        yield_point(Yield::Holding);
        Ok(guard)
    }
}

#[track_caller]
fn acquire<G>(attempt: impl Fn() -> TryLockResult<G>) -> LockResult<G> {
    loop {
        match attempt() {
            Ok(guard) => return Ok(guard),
            Err(TryLockError::Poisoned(error)) => return Err(error),
            Err(TryLockError::WouldBlock) => yield_point(Yield::Blocked),
        }
    }
}

macro_rules! atomics {
    ($($name:ident($value:ty)),*) => {$(
        /// An atomic that yields before every access. All orderings act as `SeqCst`.
        #[derive(Debug, Default)]
        pub struct $name(atomic::$name);

        impl $name {
            /// Creates the atomic.
            pub fn new(value: $value) -> Self {
                Self(value.into())
            }
        }

        impl From<$value> for $name {
            fn from(value: $value) -> Self {
                Self::new(value)
            }
        }

        impl Deref for $name {
            type Target = atomic::$name;

            #[track_caller]
            fn deref(&self) -> &Self::Target {
                yield_point(Yield::Before);
                &self.0
            }
        }
    )*};
}

atomics!(AtomicBool(bool), AtomicI64(i64));
