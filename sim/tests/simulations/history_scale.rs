//! Scalability test of the linearizability checker, on histories of 100,000 operations of which 5%
//! have an unknown outcome.

use std::time::Instant;

use quorate_sim::history::{
    Compare, CompareCondition, History, KeyValue, Keys, Operation, Step, StepResult,
};
use quorate_sim::random::{Purpose, Stream};

const OPERATIONS: usize = 100_000;
const CLIENTS: u64 = 20;

/// Generates a linearizable history of concurrent clients, in which some responses are lost.
fn history(seed: u64, keys: u64) -> History {
    let mut stream = Stream::new(seed, Purpose::Client, 0);
    let mut store: Vec<Option<(String, i64)>> = vec![None; keys as usize];
    let mut last_seen = vec![0; keys as usize];
    let (mut revision, mut operations) = (1, Vec::new());
    for number in 0..OPERATIONS as u64 {
        // `at_ns` is the operation's linearization point. The operation starts at a random time
        // before that point and ends at a random time after it, so that operations overlap.
        let at_ns = number * 1000;
        let start_ns = at_ns.saturating_sub(stream.below(CLIENTS * 1000));
        let end_ns = at_ns + stream.below(CLIENTS * 1000);
        let key_index = stream.below(keys) as usize;
        let key = format!("key{key_index}");
        let is_lost = stream.chance(50_000);
        let is_applied = !is_lost || stream.chance(500_000);
        let (client, value) = (number % CLIENTS, number.to_string());
        let kind = stream.below(10);
        let mut operation = match kind {
            0..=2 => Operation::put(client, start_ns, &key, &value),
            3..=4 => Operation {
                compares: vec![Compare {
                    key: key.clone(),
                    is: CompareCondition::ModRevision(last_seen[key_index]),
                }],
                failure: vec![Step::Get(Keys::one(&key))],
                ..Operation::put(client, start_ns, &key, &value)
            },
            5 => Operation::delete(client, start_ns, &key),
            _ => Operation::get(client, start_ns, &key),
        };
        let current = store[key_index].clone();
        let current_revision = current.as_ref().map_or(0, |(_, at)| *at);
        let succeeded = !matches!(kind, 3..=4) || current_revision == last_seen[key_index];
        let got = || {
            let kvs = current.iter().map(|(value, at)| KeyValue {
                key: key.clone(),
                value: value.clone(),
                mod_revision: *at,
            });
            StepResult::Got(kvs.collect())
        };
        let found = match kind {
            0..=4 if succeeded => {
                if is_applied {
                    revision += 1;
                    store[key_index] = Some((value, revision));
                }
                StepResult::Put
            }
            5 => {
                let deleted = i64::from(current.is_some());
                if is_applied && deleted > 0 {
                    revision += 1;
                    store[key_index] = None;
                }
                StepResult::Deleted(deleted)
            }
            _ => got(),
        };
        if !is_lost {
            last_seen[key_index] = store[key_index].as_ref().map_or(0, |(_, at)| *at);
            operation = operation.with_response(end_ns, revision, vec![found]);
            operation.answer.as_mut().unwrap().succeeded = succeeded;
        }
        operations.push(operation);
    }
    History(operations)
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
    for keys in [1, 10, 100, 1000] {
        let mut history = history(keys, keys);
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
