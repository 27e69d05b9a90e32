//! A scoped thread pool for independent runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use crate::runtime::budget;

/// Calls `work` for each number in `0..end` on `jobs` threads. Passes each number and its result to
/// `on_result`, in order of completion.
pub fn parallel_for_each<T: Send>(
    jobs: usize,
    end: usize,
    work: impl Fn(usize) -> T + Sync,
    mut on_result: impl FnMut(usize, T),
) {
    let next = AtomicUsize::new(0);
    let claim = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < end);
    std::thread::scope(|scope| {
        let (sender, receiver) = channel();
        for _ in 0..jobs {
            let (sender, work) = (sender.clone(), &work);
            scope.spawn(move || {
                while let Some(number) = claim() {
                    let _ = sender.send((number, work(number)));
                }
            });
        }
        drop(sender);
        for (number, result) in receiver {
            on_result(number, result);
        }
    });
}

/// Calls `work` for each number in `0..end` on `jobs` threads, and returns the results in order.
/// Simulation events that run on those threads count against the calling thread's event limit (see
/// [`budget`]).
pub fn parallel_map<T: Send>(jobs: usize, end: u64, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    if jobs <= 1 {
        return (0..end).map(work).collect();
    }
    let mut results = BTreeMap::new();
    let measured = |number| budget::measure(|| work(number as u64));
    parallel_for_each(jobs, end as usize, measured, |number, (result, cost)| {
        budget::add(cost);
        results.insert(number, result);
    });
    results.into_values().collect()
}
