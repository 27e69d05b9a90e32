//! Tests that offloading frees memory and old files without changing any read result.

mod slow_readers;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::raftpb::Entry;

use super::*;
use crate::files::checkpoint::{DATABASE, Job};
use crate::files::wal::{Metadata, Wal};
use crate::primitives::types::{ClusterId, Index, LeaseId, MemberId, Revision};
use crate::protocol::interface::Write;
use crate::state::apply;
use crate::store::lease;
use crate::store::mvcc::{Row, Store};
use crate::testing::requests::{op, txn_request};
use crate::testing::{Random, TestDisk, contents};

const VALUE_BYTES: usize = 3_000;
const PUTS: usize = 60;
const ALL_BYTES: usize = PUTS * VALUE_BYTES;

fn log() -> wal::Options {
    wal::Options {
        segment_bytes: 4 * VALUE_BYTES as u64,
        ..wal::Options::default()
    }
}

/// A store under test, with its WAL. `offloader` replaces the store's values with references to
/// their copies on disk. `oracle` receives the same writes but keeps everything in memory, so it
/// provides the expected results.
struct Member {
    disk: TestDisk,
    wal: Wal<TestDisk>,
    store: Store,
    oracle: Store,
    offloader: Offloader<TestDisk>,
    random: Random,
    index: u64,
}

impl Member {
    fn new() -> Self {
        let (mut disk, store) = (TestDisk::default(), Store::new());
        crate::machine::replica::prepare(&mut disk).unwrap();
        let metadata = Metadata {
            member: MemberId(1),
            cluster: ClusterId(7),
        };
        let mut offloader = Offloader::new(&store.view(), disk.clone(), log());
        offloader.set_budget(CacheBudget::new(0));
        Self {
            wal: Wal::create(disk.clone(), log(), metadata).unwrap(),
            disk,
            store,
            oracle: Store::new(),
            offloader,
            random: Random(1),
            index: 0,
        }
    }

    fn random_bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.random.below(256) as u8).collect()
    }

    /// Appends a put to the WAL, and applies it to both `store` and the reference store `oracle`.
    /// Every second put is wrapped in a nested transaction in the WAL, to test that the offloader
    /// can also locate values inside transactions.
    fn put(&mut self, key: &str, value: &[u8]) {
        self.index += 1;
        let put = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value),
            ..Default::default()
        };
        let or_else = |request| txn_request(vec![], vec![op::of(request)]);
        let mut request = pb::InternalRaftRequest::default();
        if self.index.is_multiple_of(2) {
            request.put = Some(put);
        } else {
            let inner = or_else(Request::RequestPut(put));
            request.txn = Some(or_else(Request::RequestTxn(inner)));
        }
        let write = Write {
            entries: vec![Entry::normal(2, self.index, request.encode_to_vec().into())],
            ..Write::default()
        };
        self.wal.append(&write).unwrap();
        self.wal.flush().unwrap();
        self.store.begin_entry(Index(self.index));
        for store in [&mut self.store, &mut self.oracle] {
            store.begin().put(key.as_bytes(), value, LeaseId(0));
        }
    }

    fn put_random(&mut self, count: usize) {
        for number in 0..count {
            let value = self.random_bytes(VALUE_BYTES);
            self.put(&format!("{:02}", number % 20), &value);
        }
    }

    fn checkpoint(&mut self) {
        let job = Job::new(contents(self.index), &self.store.view());
        job.write(&mut self.disk).unwrap();
    }

    fn compact(&mut self) {
        for store in [&mut self.store, &mut self.oracle] {
            store.compact(store.revision()).unwrap();
            while !store.compact_step(1) {}
        }
    }

    /// Runs the offloader until it is idle.
    fn run_until_idle(&mut self) {
        for _ in 0..3 * CLEANUP_POLLS {
            self.offloader.poll();
            while self.offloader.step() {}
        }
    }

    fn usage(&self) -> ValueUsage {
        self.store.view().value_usage()
    }

    fn memory_bytes(&self) -> usize {
        self.store.view().memory_bytes()
    }

    fn assert_matches_oracle(&self) {
        let all = |store: &Store| -> (Vec<Row>, _) {
            let view = store.view();
            (
                view.history((0, 0), usize::MAX).unwrap(),
                view.hash_kv(Revision(0)),
            )
        };
        assert!(all(&self.store) == all(&self.oracle));
    }

    /// Flips one bit in the copy of `value` in the file at `path`.
    fn corrupt(&self, path: &str, value: &[u8]) {
        let mut bytes = self.disk.bytes(path);
        let at = bytes.windows(value.len()).position(|it| it == value);
        bytes[at.unwrap() + value.len() / 2] ^= 1;
        self.disk.put(path, &bytes);
    }
}

#[test]
fn values_are_offloaded_to_closed_segments() {
    let mut member = Member::new();
    member.put_random(PUTS);
    assert!(member.memory_bytes() > ALL_BYTES);
    member.run_until_idle();
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_matches_oracle();
}

#[test]
fn the_newest_values_stay_in_memory_and_reads_do_not_change_that() {
    let mut member = Member::new();
    member.offloader.set_budget(CacheBudget::new(ALL_BYTES / 2));
    member.put_random(PUTS / 3);
    member.checkpoint();
    member.run_until_idle();
    assert_eq!(member.offloader.files.mapped_count(), 0);

    member.put_random(PUTS);
    for _ in 0..2 {
        member.run_until_idle();
        assert_eq!(member.usage().cached_bytes(), ALL_BYTES / 2);
        member.assert_matches_oracle();
        member.checkpoint();
    }
}

#[test]
fn large_values_are_evicted_before_small_ones() {
    let mut member = Member::new();
    for number in 0..PUTS {
        member.put("small", &[number as u8; 90]);
    }
    member.put_random(PUTS);
    member.checkpoint();
    member.offloader.offloads.freeze_all();
    for (budget, evicted) in [(90 * PUTS, ALL_BYTES), (0, ALL_BYTES + 90 * PUTS)] {
        member.offloader.set_budget(CacheBudget::new(budget));
        member.run_until_idle();
        assert_eq!(member.usage().file_backed_bytes(), evicted);
        member.assert_matches_oracle();
    }
}

#[test]
fn loading_copies_few_values_and_the_cache_then_fills_up_to_its_budget() {
    let mut member = Member::new();
    for number in 0..1000 {
        member.put(&number.to_string(), &[number as u8; 90]);
    }
    member.checkpoint();
    let content = member.disk.map(DATABASE).unwrap();
    member.store.replace(
        apply::load_state(content, Default::default())
            .unwrap()
            .store,
    );
    assert!(member.usage().cached_bytes() < 3_000);
    member.offloader.set_budget(CacheBudget::new(40_000));
    member.run_until_idle();
    assert!((27_000..=30_000).contains(&member.usage().cached_bytes()));
    member.offloader.set_budget(CacheBudget::default());
    member.run_until_idle();
    assert_eq!(
        (member.usage().cached_bytes(), member.disk.live_maps()),
        (90_000, 0)
    );
    member.assert_matches_oracle();
}

#[test]
fn values_leave_a_checkpoint_that_a_repair_has_written_again() {
    let mut member = Member::new();
    member.put_random(PUTS);
    member.checkpoint();
    member.run_until_idle();
    member.checkpoint();
    assert!(
        member
            .store
            .view()
            .corrupt_file_backed_value(DATABASE, |_| 0)
    );
    member.store.on_checkpoint_rewritten(Index(member.index));
    member.run_until_idle();
    member.assert_matches_oracle();
    assert_eq!(member.disk.live_maps(), 1);
}

#[test]
fn values_move_to_each_new_checkpoint_and_old_files_are_unmapped() {
    let mut member = Member::new();
    for _ in 0..3 {
        member.put_random(PUTS);
        member.run_until_idle();
        assert!(member.offloader.files.mapped_count() > 10);
        member.checkpoint();
        member.run_until_idle();
        assert_eq!(member.offloader.files.mapped_count(), 1);
        member.assert_matches_oracle();
    }
    assert!(member.memory_bytes() < 3 * ALL_BYTES / 6);
}

#[test]
fn rows_moved_by_compaction_do_not_pin_old_files() {
    let mut member = Member::new();
    for number in 0..PUTS {
        let value = member.random_bytes(60);
        member.put(&format!("stays-{number}"), &value);
        for _ in 0..4 {
            let value = member.random_bytes(60);
            member.put("goes", &value);
        }
    }
    member.run_until_idle();
    member.checkpoint();
    // The offloader scans the store's rows (key versions) and replaces their values with references
    // to the checkpoint. Compact in the middle of that scan. The compaction can move a row to a
    // position that the scan has already passed, and that row must still end up referring to the
    // checkpoint.
    member.offloader.poll();
    (0..4).for_each(|_| assert!(member.offloader.step()));
    member.compact();
    member.run_until_idle();
    assert_eq!(member.offloader.files.mapped_count(), 1);
    member.assert_matches_oracle();
}

#[test]
fn checkpoint_backs_values_after_a_restart() {
    let mut member = Member::new();
    member.put_random(PUTS);
    member.checkpoint();
    let checkpoint = Bytes::from(member.disk.bytes(DATABASE)).into();
    let lease = lease::Config::new(std::time::Duration::from_millis(100), 10, false);
    member
        .store
        .replace(apply::load_state(checkpoint, lease).unwrap().store);
    member.run_until_idle();
    assert_eq!(member.usage().file_backed_bytes(), ALL_BYTES);
    member.put_random(1);
    member.checkpoint();
    member.run_until_idle();
    assert_eq!(member.offloader.files.mapped_count(), 1);
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_matches_oracle();
}

#[test]
fn corrupt_copies_are_never_used() {
    let mut member = Member::new();
    let [first, second] = [VALUE_BYTES; 2].map(|len| member.random_bytes(len));
    member.put("first", &first);
    member.put_random(PUTS / 2);
    member.put("second", &second);
    member.put_random(PUTS / 2);
    let segment = &wal::closed_segments(&member.disk, &log()).unwrap()[0].path;
    member.corrupt(segment, &first);
    member.run_until_idle();
    member.assert_matches_oracle();

    // The value `first` stayed on the heap, because its copy in the WAL is corrupt. The value
    // `second` is read from a WAL segment. Now corrupt the copies of both values in a new
    // checkpoint. The store must not switch to reading either value from that checkpoint.
    member.checkpoint();
    member.corrupt(DATABASE, &first);
    member.corrupt(DATABASE, &second);
    member.run_until_idle();
    member.assert_matches_oracle();
    assert_eq!(
        member.offloader.files.mapped_count(),
        2,
        "the segment that backs `second` stays mapped"
    );
}

#[test]
fn checksum_collision_does_not_swap_values() {
    let mut member = Member::new();
    let one = member.random_bytes(VALUE_BYTES);
    // Build a different value with the same length and checksum. XORing in the CRC polynomial
    // leaves the checksum unchanged.
    let mut other = one.clone();
    for (byte, bits) in other.iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]) {
        *byte ^= bits;
    }
    assert_eq!(crc32fast::hash(&one), crc32fast::hash(&other));
    member.put("key", &one);
    member.put("key", &other);
    member.put_random(PUTS);
    member.run_until_idle();
    member.assert_matches_oracle();
}

#[test]
fn values_stay_in_memory_if_their_segments_are_deleted() {
    let mut member = Member::new();
    member.put_random(PUTS);
    member.offloader.poll();
    for segment in wal::closed_segments(&member.disk, &log()).unwrap() {
        member.disk.remove(&segment.path).unwrap();
    }
    while member.offloader.step() {}
    assert!(member.memory_bytes() > ALL_BYTES);
    member.checkpoint();
    member.run_until_idle();
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_matches_oracle();
}

#[test]
#[should_panic(expected = "member/wal/0000000000000000-0000000000000000.wal is damaged at offset")]
fn corrupt_file_backed_value_panics_with_its_path() {
    let mut member = Member::new();
    member.put_random(PUTS);
    member.run_until_idle();
    let segment = &wal::closed_segments(&member.disk, &log()).unwrap()[0].path;
    let view = member.store.view();
    assert!(view.corrupt_file_backed_value(segment, |_| 0));
    member.assert_matches_oracle();
}
