//! Finds a key's version at any revision in logarithmic time.
//!
//! The rows (versions) of a key form a linked list from the newest to the oldest. Every
//! [`SAMPLE_INTERVAL`]th row of such a list is a *sample*, and is also listed in a sorted array for
//! its key. As in a two-level skip list, a lookup follows links up to the first sample, binary
//! searches the array, and follows links again. A key with few versions has no array.

use std::collections::{BTreeMap, VecDeque};

use super::arena::{Arena, Location, SAMPLE_INTERVAL};

/// The sampled rows of each key that has any, oldest first.
///
/// Compaction removes the samples at or below its revision, and moves only such rows, so the
/// locations stay valid.
#[derive(Debug, Default)]
pub(super) struct VersionSamples {
    by_key: BTreeMap<Box<[u8]>, VecDeque<Location>>,
}

impl VersionSamples {
    /// Records the newest row of a key, if that row is a sample.
    pub(super) fn add(&mut self, arena: &Arena, row: Location) {
        if !arena.is_sample(row) {
            return;
        }
        let key = arena.key(row);
        match self.by_key.get_mut(key) {
            Some(samples) => samples.push_back(row),
            None => drop(self.by_key.insert(key.into(), VecDeque::from([row]))),
        }
    }

    /// Forgets `row` if it is the oldest sample of its key.
    pub(super) fn remove(&mut self, arena: &Arena, row: Location) {
        if !arena.is_sample(row) {
            return;
        }
        let key = arena.key(row);
        let Some(samples) = self.by_key.get_mut(key) else {
            return;
        };
        samples.pop_front_if(|oldest| *oldest == row);
        if samples.is_empty() {
            self.by_key.remove(key);
        } else if samples.len() < samples.capacity() / 4 {
            samples.shrink_to_fit();
        }
    }

    /// Returns the oldest version of a key whose (main, sub) revision is above `revision`. `newest`
    /// is the key's newest row, and must be above `revision`. Adds the rows visited to `steps`.
    pub(super) fn first_after(
        &self,
        arena: &Arena,
        newest: Location,
        revision: (i64, i64),
        steps: &mut usize,
    ) -> Location {
        let (mut row, mut has_searched) = (newest, false);
        loop {
            *steps += 1;
            let previous = arena.previous(row);
            if previous.is_none() || arena.revision(previous) <= revision {
                return row;
            }
            row = previous;
            if !has_searched && arena.is_sample(row) {
                has_searched = true;
                row = self.search(arena, row, revision, steps).unwrap_or(row);
            }
        }
    }

    /// Returns the oldest sample above `revision` of the key that `row` belongs to.
    fn search(
        &self,
        arena: &Arena,
        row: Location,
        revision: (i64, i64),
        steps: &mut usize,
    ) -> Option<Location> {
        let samples = self.by_key.get(arena.key(row))?;
        let first = samples.partition_point(|sample| {
            *steps += 1;
            arena.revision(*sample) <= revision
        });
        samples.get(first).copied()
    }

    /// Returns the approximate heap memory in use, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let entry = size_of::<(Box<[u8]>, VecDeque<Location>)>();
        let entries = self.by_key.iter();
        entries
            .map(|(key, samples)| entry + key.len() + samples.capacity() * size_of::<Location>())
            .sum()
    }

    /// Panics unless each key's samples are in order and at most [`SAMPLE_INTERVAL`] rows apart.
    pub(super) fn check(&self, arena: &Arena) {
        for (key, samples) in &self.by_key {
            assert!(!samples.is_empty(), "a listed key has samples");
            arena.check_location(samples[0]);
            for (older, newer) in samples.iter().zip(samples.iter().skip(1)) {
                assert_eq!(arena.key(*newer), &**key, "a sample belongs to its key");
                let reached = (0..SAMPLE_INTERVAL).fold(*newer, |row, _| arena.previous(row));
                assert_eq!(reached, *older, "samples are evenly spaced");
            }
        }
    }

    pub(super) fn contains(&self, key: &[u8], row: Location) -> bool {
        self.by_key.get(key).is_some_and(|it| it.contains(&row))
    }
}
