//! Sums the live data and the history under each prefix, in a scan that reads no values.

use quorate_core::store::mvcc::View;
use quorate_core::store::mvcc::version_scan::{VersionScan, VersionSize};
use quorate_net::diagnostics::{PrefixReport, PrefixRow, Space};

use super::tally::{Amount, RowFilter, Tally};

/// Enough for exact sums of a dozen resources in a thousand namespaces, in a few megabytes.
const PREFIXES_MAX: usize = 16_384;

/// A slice takes a few milliseconds. Other reads get a worker between slices.
const BATCHES_PER_SLICE: usize = 64;

/// A scan of the keys under one prefix.
#[derive(Debug)]
pub(crate) struct SpaceScan {
    versions: VersionScan,
    prefix: Vec<u8>,
    tally: Tally<Space>,
}

impl SpaceScan {
    pub(crate) fn new(view: &View, prefix: Vec<u8>) -> Self {
        Self {
            versions: VersionScan::new(view),
            prefix,
            tally: Tally::new(PREFIXES_MAX),
        }
    }

    /// Scans one slice of the store, and returns whether more remains.
    pub(crate) fn run_slice(&mut self, view: &View) -> bool {
        for _ in 0..BATCHES_PER_SLICE {
            let base = self.prefix.len();
            let mut add = |it: VersionSize<'_>| self.tally.add(it.key, base, space_of(it));
            match self.versions.step(&self.prefix, &mut add) {
                Some(true) => {}
                Some(false) => return false,
                // A snapshot has replaced the store.
                None => *self = Self::new(view, self.prefix.clone()),
            }
        }
        true
    }

    pub(crate) fn report(self, filter: &RowFilter<'_>) -> PrefixReport {
        PrefixReport {
            revision: self.versions.revision().0,
            ..Tally::report(&[self.tally], filter)
        }
    }
}

fn space_of(version: VersionSize<'_>) -> Space {
    let mut space = Space::default();
    match version.is_live {
        true => (space.live_keys, space.live_bytes) = (1, version.bytes),
        false => (space.history_versions, space.history_bytes) = (1, version.bytes),
    }
    space
}

impl Amount for Space {
    fn add(&mut self, other: Self) {
        self.live_keys += other.live_keys;
        self.live_bytes += other.live_bytes;
        self.history_versions += other.history_versions;
        self.history_bytes += other.history_bytes;
    }

    fn weight(&self) -> u64 {
        self.live_bytes + self.history_bytes
    }

    fn into_row(self) -> PrefixRow {
        PrefixRow {
            space: Some(self),
            ..PrefixRow::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::LeaseId;
    use quorate_core::store::mvcc::Store;

    use super::*;

    fn write_keys(store: &mut Store) {
        let mut txn = store.begin();
        for number in 0..5_000 {
            txn.put(format!("/a/{number}").as_bytes(), b"v", LeaseId(0));
        }
    }

    #[test]
    fn scan_ignores_writes_between_its_slices() {
        let mut store = Store::new();
        write_keys(&mut store);
        write_keys(&mut store);
        let view = store.view();
        let mut scan = SpaceScan::new(&view, Vec::new());
        assert!(scan.run_slice(&view));
        write_keys(&mut store);
        assert!(!scan.run_slice(&view));
        let filter = RowFilter {
            limit: 1,
            is_visible: &|_| true,
        };
        let space = scan.report(&filter).prefixes[0].space.unwrap();
        assert_eq!((space.live_keys, space.history_versions), (5_000, 5_000));
    }
}
