//! Estimates the recent load on each prefix, with threshold sampling.
//!
//! An operation that weighs `1/n` of the threshold is recorded with probability `1/n`, and then
//! counts `n` times. The estimate is unbiased, and includes every expensive operation. The threshold
//! rises with the traffic, so a quiet member counts exactly, and a busy one rarely takes the lock.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prost::Message as _;
use quorate_core::store::mvcc::transaction::ListedTxn;
use quorate_core::store::mvcc::{Listing, is_in_order};
use quorate_net::diagnostics::{Load, PrefixReport, PrefixRow};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;

use super::grouping::{EXAMINED_BYTES_MAX, covering_prefix, shared_prefix};
use super::tally::{Amount, RowFilter, Tally};

/// A report covers the current and the previous period, like the metrics of the top clients.
const PERIOD: Duration = Duration::from_secs(30);

/// The prefixes per level and period. A prefix with over 0.2% of the load is always among them.
const PREFIXES_MAX: usize = 1024;

/// The single keys that are tracked per period, and that are reported.
const KEYS_MAX: usize = 128;
const HOT_KEYS_MAX: usize = 5;

/// Rough costs in bytes transferred. They rank the prefixes, and are not reported.
const READ_WEIGHT: u64 = 2048;
const WRITE_WEIGHT: u64 = 4096;
const KEY_WEIGHT: u64 = 128;

/// The threshold grows with each sample of a period, until one in about 64 gets is recorded.
const THRESHOLD_STEP: u64 = 8;
const THRESHOLD_MAX: u64 = 64 * READ_WEIGHT;

/// The load that this member's clients have recently put on each prefix.
#[derive(Debug)]
pub(crate) struct PrefixLoad {
    start: Instant,
    /// Written only under the lock.
    threshold: AtomicU64,
    periods: Mutex<Periods>,
}

#[derive(Debug)]
struct Periods {
    index: u32,
    /// The current and the previous period.
    tallies: [Tally<Load>; 2],
    /// The same for the operations on single keys.
    keys: [Tally<Load>; 2],
}

impl PrefixLoad {
    pub(crate) fn new() -> Self {
        let periods = Periods {
            index: 0,
            tallies: [PREFIXES_MAX; 2].map(Tally::new),
            keys: [KEYS_MAX; 2].map(Tally::new),
        };
        Self {
            start: Instant::now(),
            threshold: AtomicU64::new(0),
            periods: Mutex::new(periods),
        }
    }

    pub(crate) fn range(&self, range: &pb::RangeRequest, size: ReadSize) {
        // Sorting and filtering visit the whole range, whatever the limit.
        let keys = match is_in_order(range) {
            true => size.rows,
            false => size.count as usize,
        };
        self.read(&range.key, &range.range_end, 1, keys, size.bytes);
    }

    /// Records a read-only transaction, and returns the key count and the bytes of its ranges.
    pub(crate) fn read_txn(&self, txn: &pb::TxnRequest, result: &ListedTxn) -> (i64, usize) {
        let branch = match result.head.succeeded {
            true => &txn.success,
            false => &txn.failure,
        };
        // Either all ranges are decoded, or none.
        let responses = result.head.responses.iter();
        let decoded = responses.filter_map(|it| match &it.response {
            Some(Response::ResponseRange(range)) => Some(ReadSize::of_response(range)),
            _ => None,
        });
        let sizes = decoded.chain(result.ranges.iter().map(ReadSize::of_listing));
        let (mut count, mut bytes) = (0, 0);
        for (operation, size) in branch.iter().zip(sizes) {
            if let Some(Request::RequestRange(range)) = &operation.request {
                self.range(range, size);
            }
            count += size.count;
            bytes += size.bytes;
        }
        (count, bytes)
    }

    /// Records `reads` reads. The later chunks of a stream count as none.
    pub(crate) fn read(&self, key: &[u8], range_end: &[u8], reads: u64, keys: usize, bytes: usize) {
        let load = Load {
            reads,
            read_keys: keys as u64,
            read_bytes: bytes as u64,
            ..Load::default()
        };
        self.record(key, range_end, load);
    }

    /// Records a put or a delete.
    pub(crate) fn write(&self, key: &[u8], range_end: &[u8], value_bytes: usize) {
        let load = Load {
            writes: 1,
            written_bytes: (key.len() + value_bytes) as u64,
            ..Load::default()
        };
        self.record(key, range_end, load);
    }

    /// Records the writes of both branches, because both are replicated.
    pub(crate) fn txn_writes(&self, txn: &pb::TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => self.write(&put.key, &[], put.value.len()),
                Some(Request::RequestDeleteRange(it)) => self.write(&it.key, &it.range_end, 0),
                Some(Request::RequestTxn(nested)) => self.txn_writes(nested),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    /// Records the reads of a write transaction by their results, since proposing consumes the
    /// request.
    pub(crate) fn txn_reads(&self, txn: &pb::TxnResponse) {
        for operation in txn.responses.iter().flat_map(|it| &it.response) {
            match operation {
                Response::ResponseRange(range) => {
                    let keys = range.kvs.iter().map(|it| &it.key[..]);
                    if let Some(prefix) = keys.reduce(shared_prefix) {
                        self.read(prefix, &[], 1, range.kvs.len(), range.encoded_len());
                    }
                }
                Response::ResponseTxn(nested) => self.txn_reads(nested),
                Response::ResponsePut(_) | Response::ResponseDeleteRange(_) => {}
            }
        }
    }

    pub(crate) fn report(&self, filter: &RowFilter<'_>) -> PrefixReport {
        self.report_at(self.start.elapsed(), filter)
    }

    /// Lists the busiest single keys. The caller must check read permissions.
    pub(crate) fn hot_keys(&self) -> PrefixReport {
        let filter = RowFilter {
            limit: HOT_KEYS_MAX,
            is_visible: &|_| true,
        };
        self.rank(self.start.elapsed(), &filter, |it| &it.keys)
    }

    fn report_at(&self, now: Duration, filter: &RowFilter<'_>) -> PrefixReport {
        self.rank(now, filter, |it| &it.tallies)
    }

    fn rank(
        &self,
        now: Duration,
        filter: &RowFilter<'_>,
        select: fn(&Periods) -> &[Tally<Load>; 2],
    ) -> PrefixReport {
        let periods = self.periods_at(now);
        let (index, tallies) = (periods.index, select(&periods).clone());
        drop(periods);
        let window = now.saturating_sub(PERIOD * index.saturating_sub(1));
        PrefixReport {
            // A rate over a shorter window would be meaningless.
            window_ms: window.as_millis().max(1_000) as u64,
            ..Tally::report(&tallies, filter)
        }
    }

    fn record(&self, key: &[u8], range_end: &[u8], load: Load) {
        let one_in = (self.threshold.load(Ordering::Relaxed) / load.weight().max(1)).max(1);
        if is_sampled(one_in) {
            let is_key = range_end.is_empty() && load.read_keys <= 1;
            self.add(covering_prefix(key, range_end), is_key, times(load, one_in));
        }
    }

    #[cold]
    fn add(&self, key: &[u8], is_key: bool, load: Load) {
        let mut periods = self.periods_at(self.start.elapsed());
        periods.tallies[0].add(key, 0, load);
        if is_key && key.len() <= EXAMINED_BYTES_MAX {
            periods.keys[0].add_key(key, load);
        }
        if self.threshold.load(Ordering::Relaxed) < THRESHOLD_MAX {
            self.threshold.fetch_add(THRESHOLD_STEP, Ordering::Relaxed);
        }
    }

    fn periods_at(&self, now: Duration) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock().unwrap_or_else(PoisonError::into_inner);
        let index = (now.as_secs() / PERIOD.as_secs()) as u32;
        for _ in (periods.index..index).take(2) {
            periods.tallies[1] = Tally::new(PREFIXES_MAX);
            periods.tallies.reverse();
            periods.keys[1] = Tally::new(KEYS_MAX);
            periods.keys.reverse();
            periods.index = index;
            self.threshold.store(0, Ordering::Relaxed);
        }
        periods
    }
}

/// The size of a read that returned `rows` of the `count` keys in its range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadSize {
    rows: usize,
    pub(crate) count: i64,
    pub(crate) bytes: usize,
}

impl ReadSize {
    pub(crate) fn of_response(response: &pb::RangeResponse) -> Self {
        Self {
            rows: response.kvs.len(),
            count: response.count,
            bytes: response.encoded_len(),
        }
    }

    pub(crate) fn of_listing(listing: &Listing) -> Self {
        Self {
            rows: listing.len(),
            count: listing.count,
            bytes: listing.encoded_len(),
        }
    }
}

/// Returns `true` with probability `1/one_in`. A counter could run in step with a periodic workload,
/// and `rand` would consume a simulation's entropy, so this is a linear congruential generator.
fn is_sampled(one_in: u64) -> bool {
    thread_local!(static STATE: Cell<u64> = const { Cell::new(1) });
    let next = STATE
        .get()
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1);
    STATE.set(next);
    (next >> 32) * one_in < 1 << 32
}

fn times(load: Load, factor: u64) -> Load {
    Load {
        reads: load.reads * factor,
        writes: load.writes * factor,
        read_keys: load.read_keys * factor,
        read_bytes: load.read_bytes * factor,
        written_bytes: load.written_bytes * factor,
    }
}

impl Amount for Load {
    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.read_keys += other.read_keys;
        self.read_bytes += other.read_bytes;
        self.written_bytes += other.written_bytes;
    }

    fn weight(&self) -> u64 {
        let operations = self.reads * READ_WEIGHT + self.writes * WRITE_WEIGHT;
        operations + self.read_keys * KEY_WEIGHT + self.read_bytes + self.written_bytes
    }

    fn into_row(self) -> PrefixRow {
        PrefixRow {
            load: Some(self),
            ..PrefixRow::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a recorder whose own clock stays at zero.
    fn frozen() -> PrefixLoad {
        PrefixLoad {
            start: Instant::now() + PERIOD * 1_000,
            ..PrefixLoad::new()
        }
    }

    fn reads(load: &PrefixLoad, seconds: u64) -> Vec<u64> {
        let filter = RowFilter {
            limit: 9,
            is_visible: &|_| true,
        };
        let rows = load
            .report_at(Duration::from_secs(seconds), &filter)
            .prefixes;
        rows.iter().map(|it| it.load.unwrap().reads).collect()
    }

    #[test]
    fn gets_are_sampled_without_bias_and_every_large_list_counts() {
        let load = frozen();
        for number in 0..300_000 {
            load.read(b"/a/1", b"", 1, 1, 100);
            load.read(b"/b/1", b"", 1, 1, 100);
            if number % 100_000 == 99_999 {
                load.read(b"/c/", b"/c0", 1, 1_000, 100);
            }
        }
        assert_eq!(load.threshold.load(Ordering::Relaxed), THRESHOLD_MAX);
        let reads = reads(&load, 0);
        assert!(
            reads[..2].iter().all(|it| it.abs_diff(300_000) < 15_000),
            "{reads:?}"
        );
        assert_eq!(reads[2], 3);
    }

    #[test]
    fn load_expires_after_two_periods() {
        let load = frozen();
        load.read(b"a", b"", 1, 1, 1);
        assert_eq!(reads(&load, 59), [1]);
        assert!(reads(&load, 60).is_empty());
        load.read(b"a", b"", 1, 1, 1);
        assert!(reads(&load, 999).is_empty());
    }
}
