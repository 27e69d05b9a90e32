//! Coroutines that can be suspended from any depth of their stack, without access to a handle.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use std::{ptr, thread};

use corosensei::Yielder;
use corosensei::stack::DefaultStack;

/// The size of a main thread's stack. Untouched pages cost no memory.
const STACK_BYTES: usize = 8 << 20;

thread_local! {
    /// The yielder of the running coroutine, or null between two coroutines.
    static YIELDER: Cell<*const Yielder<(), Wait>> = const { Cell::new(ptr::null()) };
}

/// The reason why a coroutine is suspended.
pub(crate) enum Wait {
    ForWakeup,
    For(Duration),
}

pub(crate) struct Coroutine(corosensei::Coroutine<(), Wait, ()>);

impl Coroutine {
    pub(crate) fn new(body: impl FnOnce() + 'static) -> Self {
        let stack = DefaultStack::new(STACK_BYTES).expect("address space is available");
        Self(corosensei::Coroutine::with_stack(stack, |yielder, ()| {
            YIELDER.set(yielder);
            body();
        }))
    }

    /// Runs the coroutine until it calls [`suspend`], finishes (`None`) or panics.
    pub(crate) fn resume(&mut self) -> thread::Result<Option<Wait>> {
        let result = catch_unwind(AssertUnwindSafe(|| self.0.resume(()).as_yield()));
        YIELDER.set(ptr::null());
        result
    }
}

/// Returns whether a coroutine is running, and is not unwinding.
pub(crate) fn can_suspend() -> bool {
    !YIELDER.get().is_null() && !thread::panicking()
}

pub(crate) fn suspend(wait: Wait) {
    assert!(can_suspend(), "only a simulated thread can block");
    let yielder = YIELDER.get();
    // SAFETY: a yielder lives on its coroutine's stack, and `resume` clears the pointer whenever a
    // coroutine stops running. The pointer therefore refers to the caller's own yielder.
    unsafe { &*yielder }.suspend(wait);
    YIELDER.set(yielder);
}
