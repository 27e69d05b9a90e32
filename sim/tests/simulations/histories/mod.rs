//! Tests the linearizability checker's verdicts and scalability on generated histories.

mod store;
mod workload;

use std::time::Instant;

use quorate_sim::oracle::history::{History, HistoryError, Operation, STEPS_MAX, StepResult};
use quorate_sim::runtime::random::{Purpose, Stream};

use workload::Workload;

const OPERATIONS: usize = 100_000;

/// A crash loses the responses to many consecutive operations.
#[test]
fn checker_accepts_correct_histories_with_crashes() {
    for seed in 0..700 {
        let workload = Workload {
            operations: 1000,
            keys: 8,
            transaction_ppm: 100_000,
            loss_ppm: |number| if number % 100 < 20 { 900_000 } else { 0 },
            revision_step: match seed {
                ..500 => 1,
                500..600 => 100,
                _ => 1_000_000_000,
            },
            has_final_read: true,
        };
        let verdict = workload.history(seed).check_with_limit(STEPS_MAX / 10);
        assert!(verdict.is_ok(), "seed {seed}: {verdict:?}");
    }
}

#[test]
fn checker_agrees_with_exhaustive_search() {
    compare_with_exhaustive_search(10_000, 18, |_| 1);
}

#[test]
fn checker_agrees_with_exhaustive_search_if_most_revisions_are_unused() {
    compare_with_exhaustive_search(4_000, 11, |seed| 2 + seed as i64 % 16);
}

fn compare_with_exhaustive_search(histories: u64, operations: u64, step_of: fn(u64) -> i64) {
    let mut rejected = 0;
    for seed in 0..histories {
        let workload = Workload {
            operations,
            keys: 1 + seed % 3,
            transaction_ppm: 400_000,
            loss_ppm: |_| 450_000,
            revision_step: step_of(seed),
            has_final_read: true,
        };
        let mut history = workload.history(seed);
        falsify(&mut history, &mut Stream::new(seed, Purpose::Audit, 0));
        let verdict = history.check();
        match store::is_linearizable(&history) {
            true => assert!(verdict.is_ok(), "seed {seed}: {verdict:?}"),
            false => {
                let is_violation = matches!(verdict, Err(HistoryError::Violation { .. }));
                assert!(is_violation, "seed {seed}: {verdict:?}");
                rejected += 1;
            }
        }
    }
    let expected = histories / 5..histories * 4 / 5;
    assert!(expected.contains(&rejected), "{rejected} were rejected");
}

/// Changes one operation. Other lost writes may still explain the result.
fn falsify(history: &mut History, stream: &mut Stream) {
    let index = stream.below(history.0.len() as u64) as usize;
    let operation = &mut history.0[index];
    let Some(response) = &mut operation.answer else {
        operation.began_ns += stream.below(40_000);
        return;
    };
    match (response.results.first_mut(), stream.below(3)) {
        (Some(StepResult::Got(kvs)), 0) if !kvs.is_empty() => kvs[0].mod_revision -= 1,
        (Some(StepResult::Got(kvs)), _) if !kvs.is_empty() => drop(kvs.remove(0)),
        (Some(StepResult::Deleted(count)), _) => *count ^= 1,
        _ => response.revision += 1,
    }
}

/// Returns the peak resident memory of this process, in KiB.
fn peak_memory_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM:"));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    number.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Measures the checker's cost by the number of steps in its search for a linearization. Wall-clock
/// times are printed but not asserted, and are meaningful only in a release build.
#[test]
fn checker_scales_to_a_hundred_thousand_operations() {
    for (keys, has_final_read) in [
        (1, false),
        (10, false),
        (100, false),
        (1000, false),
        (1000, true),
    ] {
        let workload = Workload {
            operations: OPERATIONS as u64,
            keys,
            transaction_ppm: 0,
            loss_ppm: |_| 50_000,
            revision_step: 1,
            has_final_read,
        };
        let mut history = workload.history(keys);
        let start = Instant::now();
        let stats = history.check().unwrap();
        let elapsed = start.elapsed();
        println!(
            "{keys} keys: {elapsed:?}, {} KiB at most, {stats:?}",
            peak_memory_kib()
        );
        assert!(stats.unknown > OPERATIONS / 40 && stats.unknown_seen > 500);
        assert!(
            stats.steps < 2 * OPERATIONS as u64,
            "the search takes too many steps"
        );
        // The checker must detect a single wrong read, even at the end of the history.
        let is_read = |operation: &&mut Operation| {
            let response = operation.answer.as_ref();
            response.is_some_and(
                |response| matches!(&response.results[..], [StepResult::Got(kvs)] if kvs.len() == 1),
            )
        };
        let last = history.0.iter_mut().rev().find(is_read).unwrap();
        let StepResult::Got(kvs) = &mut last.answer.as_mut().unwrap().results[0] else {
            unreachable!("`is_read` matched a get result")
        };
        kvs[0].value.push('!');
        let start = Instant::now();
        assert!(history.check().is_err());
        println!("{keys} keys, one read wrong: {:?}", start.elapsed());
    }
}
