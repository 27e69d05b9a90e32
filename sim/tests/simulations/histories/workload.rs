//! Generates linearizable histories of concurrent clients, in which some responses are lost.

use quorate_sim::oracle::history::{
    Compare, CompareCondition, History, Keys, Operation, OperationResponse, Step,
};
use quorate_sim::runtime::random::{Purpose, Stream};

use super::store::{Store, is_write};

const CLIENTS: u64 = 20;

pub(super) struct Workload {
    pub(super) operations: u64,
    pub(super) keys: u64,
    /// The share of operations that are arbitrary transactions on keys and ranges.
    pub(super) transaction_ppm: u32,
    /// Returns the probability that the operation with this number gets no response.
    pub(super) loss_ppm: fn(u64) -> u32,
    /// The distance between the revisions of consecutive writes. Other clients use those between.
    pub(super) revision_step: i64,
    /// Whether a read of all keys comes last, which puts them all in one group.
    pub(super) has_final_read: bool,
}

struct Generator {
    stream: Stream,
    store: Store,
    /// For each key, the mod revision that a compare-and-swap expects.
    last_seen: Vec<i64>,
}

impl Workload {
    pub(super) fn history(&self, seed: u64) -> History {
        let mut generator = Generator {
            stream: Stream::new(seed, Purpose::Client, 0),
            store: Store::default(),
            last_seen: vec![0; self.keys as usize],
        };
        let (mut revision, mut operations) = (1, Vec::new());
        for number in 0..self.operations {
            let is_final = self.has_final_read && number + 1 == self.operations;
            let key = generator.key();
            let mut operation = match generator.stream.chance(self.transaction_ppm) {
                _ if is_final => Operation::of(0, 0, Step::Get(range(0, self.keys))),
                true => generator.transaction(number),
                false => generator.register_operation(key, number),
            };
            let (stream, store) = (&mut generator.stream, &mut generator.store);
            // The operation takes effect at `at_ns`. It starts at a random time before that point
            // and ends at a random time after it, so that operations overlap.
            let at_ns = number * 1000;
            operation.began_ns = at_ns.saturating_sub(stream.below(CLIENTS * 1000));
            let is_lost = !is_final && stream.chance((self.loss_ppm)(number));
            if !is_lost || stream.chance(500_000) {
                let (succeeded, results) = store.execute(&operation, revision + self.revision_step);
                revision += self.revision_step * i64::from(is_write(&results));
                if !is_lost {
                    generator.last_seen[key as usize] = store.mod_revision(&name(key));
                    operation.answer = Some(OperationResponse {
                        ended_ns: at_ns + stream.below(CLIENTS * 1000),
                        revision,
                        succeeded,
                        results,
                    });
                }
            }
            operations.push(operation);
        }
        History(operations)
    }
}

impl Generator {
    fn key(&mut self) -> u64 {
        self.stream.below(self.last_seen.len() as u64)
    }

    fn register_operation(&mut self, key: u64, number: u64) -> Operation {
        let put = Operation::put(0, 0, &name(key), &number.to_string());
        match self.stream.below(10) {
            0..=2 => put,
            3..=4 => Operation {
                compares: vec![self.unchanged(key)],
                failure: vec![Step::Get(Keys::one(&name(key)))],
                ..put
            },
            5 => Operation::delete(0, 0, &name(key)),
            _ => Operation::get(0, 0, &name(key)),
        }
    }

    fn transaction(&mut self, number: u64) -> Operation {
        let mut operation = Operation::of(0, 0, self.step(number));
        for _ in 0..self.stream.below(3) {
            let key = self.key();
            let mut compare = self.unchanged(key);
            if self.stream.chance(400_000) {
                let current = self.store.0.get(&compare.key);
                compare.is = CompareCondition::Value(current.map_or("0", |it| &it.0).to_owned());
            }
            operation.compares.push(compare);
        }
        for branch in [&mut operation.success, &mut operation.failure] {
            if self.stream.chance(500_000) {
                branch.push(self.step(number));
            }
        }
        operation
    }

    fn step(&mut self, number: u64) -> Step {
        let key = self.key();
        let keys = range(key, key + self.stream.below(5));
        // Some puts share the value "0", so a read cannot always identify the writer.
        let value = self.stream.pick(&[0, number, number]).to_string();
        match self.stream.below(4) {
            0 => Step::Delete(keys),
            1 => Step::Get(keys),
            _ => Step::Put {
                key: name(key),
                value,
            },
        }
    }

    fn unchanged(&self, key: u64) -> Compare {
        Compare {
            key: name(key),
            is: CompareCondition::ModRevision(self.last_seen[key as usize]),
        }
    }
}

fn name(key: u64) -> String {
    format!("key{key:04}")
}

fn range(first: u64, end: u64) -> Keys {
    Keys {
        key: name(first),
        range_end: Some(name(end)),
    }
}
