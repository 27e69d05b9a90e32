//! Runs blocking clients on scoped threads.

use std::thread::{self, ScopedJoinHandle};

/// Calls `work` for each item, using one thread per item. Returns the results in order, or the
/// first error.
pub(super) fn in_parallel<Item: Send, T: Send>(
    items: impl IntoIterator<Item = Item>,
    work: impl Fn(Item) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    thread::scope(|scope| {
        let work = &work;
        let spawn = |item| scope.spawn(move || work(item));
        let threads: Vec<_> = items.into_iter().map(spawn).collect();
        threads.into_iter().map(join).collect()
    })
}

/// Runs `background` on a new thread and `foreground` on this one, and returns both results.
pub(super) fn concurrently<A: Send, B>(
    background: impl FnOnce() -> A + Send,
    foreground: impl FnOnce() -> B,
) -> (A, B) {
    thread::scope(|scope| {
        let background = scope.spawn(background);
        let foreground = foreground();
        (join(background), foreground)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("client threads do not panic")
}
