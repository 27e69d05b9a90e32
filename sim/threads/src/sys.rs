//! Coroutines that can be suspended from any depth of their stack, without access to a handle.

use std::cell::Cell;
use std::ptr;

use corosensei::Yielder;
use quorate_core::primitives::sync::Yield;

thread_local! {
    /// The yielder of the running coroutine, or null between two coroutines.
    static YIELDER: Cell<*const Yielder<(), Yield>> = const { Cell::new(ptr::null()) };
}

pub(crate) struct Coroutine(corosensei::Coroutine<(), Yield, ()>);

impl Coroutine {
    pub(crate) fn new(body: impl FnOnce() + 'static) -> Self {
        Self(corosensei::Coroutine::new(|yielder, ()| {
            YIELDER.set(yielder);
            body();
        }))
    }

    /// Runs the coroutine until it calls [`suspend`]. Returns `None` if it finishes or panics.
    pub(crate) fn resume(&mut self) -> Option<Yield> {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.0.resume(())));
        YIELDER.set(ptr::null());
        result.ok()?.as_yield()
    }
}

pub(crate) fn suspend(state: Yield) {
    let yielder = YIELDER.get();
    assert!(!yielder.is_null(), "only a simulated thread can yield");
    // SAFETY: a yielder lives on its coroutine's stack, and `resume` clears the pointer whenever a
    // coroutine stops running. The pointer therefore refers to the caller's own yielder.
    unsafe { &*yielder }.suspend(state);
    YIELDER.set(yielder);
}
