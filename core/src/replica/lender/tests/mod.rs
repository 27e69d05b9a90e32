//! Where values lie, and that every answer stays the same.

mod slow_readers;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::raftpb::Entry;

use super::*;
use crate::boundary::Write;
use crate::checkpoint::crash_disk::contents;
use crate::checkpoint::{DATABASE, Job};
use crate::mvcc::{Row, Store};
use crate::types::{ClusterId, Index, LeaseId, MemberId, Revision};
use crate::wal::tests::disk::{Random, TestDisk};
use crate::wal::{Metadata, Wal};
use crate::{apply, lease};

const VALUE_BYTES: usize = 3_000;
const PUTS: usize = 60;
const ALL_BYTES: usize = PUTS * VALUE_BYTES;

fn log() -> wal::Options {
    wal::Options {
        segment_bytes: 4 * VALUE_BYTES as u64,
        ..wal::Options::default()
    }
}

/// A store with its files, and a second one that has all in memory.
struct Member {
    disk: TestDisk,
    wal: Wal<TestDisk>,
    store: Store,
    plain: Store,
    lender: Lender<TestDisk>,
    random: Random,
    index: u64,
}

impl Member {
    fn new() -> Self {
        let (mut disk, store) = (TestDisk::default(), Store::new());
        crate::replica::prepare(&mut disk).unwrap();
        let metadata = Metadata {
            member: MemberId(1),
            cluster: ClusterId(7),
        };
        let mut lender = Lender::new(&store.view(), disk.clone(), log());
        lender.kept_bytes = 0;
        Self {
            wal: Wal::create(disk.clone(), log(), metadata).unwrap(),
            disk,
            store,
            plain: Store::new(),
            lender,
            random: Random(1),
            index: 0,
        }
    }

    fn noise(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.random.below(256) as u8).collect()
    }

    /// Every second one is in a transaction inside another.
    fn put(&mut self, key: &str, value: &[u8]) {
        self.index += 1;
        let put = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value),
            ..Default::default()
        };
        let or_else = |request| pb::TxnRequest {
            failure: vec![pb::RequestOp {
                request: Some(request),
            }],
            ..Default::default()
        };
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
        for store in [&mut self.store, &mut self.plain] {
            store.begin().put(key.as_bytes(), value, LeaseId(0));
        }
    }

    fn put_noise(&mut self, count: usize) {
        for number in 0..count {
            let value = self.noise(VALUE_BYTES);
            self.put(&format!("{:02}", number % 20), &value);
        }
    }

    fn checkpoint(&mut self) {
        let job = Job::new(contents(self.index), &self.store.view());
        job.write(&mut self.disk).unwrap();
    }

    fn compact(&mut self) {
        for store in [&mut self.store, &mut self.plain] {
            store.compact(store.revision()).unwrap();
            while !store.compact_step(1) {}
        }
    }

    /// Until packer and lender have no more to do.
    fn rest(&mut self) {
        let mut packer = self.store.view().packer();
        while packer.step() {}
        for _ in 0..3 * TIDY_LOOKS {
            self.lender.look();
            while self.lender.step() {}
        }
    }

    fn memory_bytes(&self) -> usize {
        self.store.view().memory_bytes()
    }

    fn assert_same_answers(&self) {
        let all = |store: &Store| -> (Vec<Row>, _) {
            let view = store.view();
            (view.history((0, 0), usize::MAX), view.hash_kv(Revision(0)))
        };
        assert!(all(&self.store) == all(&self.plain));
    }

    /// Changes a bit of this value in a file.
    fn spoil(&self, path: &str, value: &[u8]) {
        let mut bytes = self.disk.bytes(path);
        let at = bytes.windows(value.len()).position(|it| it == value);
        bytes[at.expect("it is there") + value.len() / 2] ^= 1;
        self.disk.put(path, &bytes);
    }
}

#[test]
fn closed_segments_lend_what_does_not_compress() {
    let mut member = Member::new();
    member.put_noise(PUTS);
    assert!(member.memory_bytes() > ALL_BYTES);
    member.rest();
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_same_answers();
}

#[test]
fn what_compresses_and_the_newest_of_the_rest_need_no_file() {
    let mut member = Member::new();
    member.lender.kept_bytes = ALL_BYTES / 2;
    for number in 0..PUTS {
        member.put("plain", &[number as u8; VALUE_BYTES]);
    }
    member.put_noise(PUTS / 3);
    member.checkpoint();
    member.rest();
    assert_eq!(member.lender.files.mapped_count(), 0);

    member.put_noise(PUTS);
    member.rest();
    assert!((ALL_BYTES / 2..ALL_BYTES).contains(&member.memory_bytes()));
}

#[test]
fn values_move_to_each_new_image_and_older_files_go() {
    let mut member = Member::new();
    for _ in 0..3 {
        member.put_noise(PUTS);
        member.rest();
        assert!(member.lender.files.mapped_count() > 10);
        member.checkpoint();
        member.rest();
        assert_eq!(member.lender.files.mapped_count(), 1);
        member.assert_same_answers();
    }
    assert!(member.memory_bytes() < 3 * ALL_BYTES / 6);
}

#[test]
fn rows_that_a_compaction_moves_keep_no_old_file() {
    let mut member = Member::new();
    for number in 0..PUTS {
        let value = member.noise(60);
        member.put(&format!("stays-{number}"), &value);
        for _ in 0..4 {
            let value = member.noise(60);
            member.put("goes", &value);
        }
    }
    member.rest();
    member.checkpoint();
    // In the middle of the walk.
    member.lender.look();
    (0..4).for_each(|_| assert!(member.lender.step()));
    member.compact();
    member.lender.kept_bytes = usize::MAX;
    member.rest();
    assert_eq!(member.lender.files.mapped_count(), 1);
    member.assert_same_answers();
}

#[test]
fn after_a_start_the_image_lends_them() {
    let mut member = Member::new();
    member.put_noise(PUTS);
    member.checkpoint();
    let image = Bytes::from(member.disk.bytes(DATABASE)).into();
    let lease = lease::Config::new(std::time::Duration::from_millis(100), 10, false);
    member
        .store
        .replace(apply::state_of(image, lease).unwrap().store);
    member.rest();
    assert_eq!(member.lender.files.mapped_count(), 1);
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_same_answers();
}

#[test]
fn a_file_that_holds_other_bytes_lends_nothing() {
    let mut member = Member::new();
    let (first, second) = (member.noise(VALUE_BYTES), member.noise(VALUE_BYTES));
    member.put("first", &first);
    member.put_noise(PUTS / 2);
    member.put("second", &second);
    member.put_noise(PUTS / 2);
    let segment = &wal::closed(&member.disk, &log()).unwrap()[0].path;
    member.spoil(segment, &first);
    member.rest();
    member.assert_same_answers();

    // One of them is in memory, the other is lent.
    member.checkpoint();
    member.spoil(DATABASE, &first);
    member.spoil(DATABASE, &second);
    member.rest();
    member.assert_same_answers();
    assert_eq!(member.lender.files.mapped_count(), 2, "its segment stays");
}

#[test]
fn a_value_is_not_taken_for_another_with_its_checksum() {
    let mut member = Member::new();
    let one = member.noise(VALUE_BYTES);
    // The polynomial itself changes no checksum.
    let mut other = one.clone();
    for (byte, bits) in other.iter_mut().zip([0xf1, 0x76, 0xec, 0x05, 0x01]) {
        *byte ^= bits;
    }
    assert_eq!(crc32c::crc32c(&one), crc32c::crc32c(&other));
    member.put("key", &one);
    member.put("key", &other);
    member.put_noise(PUTS);
    member.rest();
    member.assert_same_answers();
}

#[test]
fn files_that_are_gone_leave_values_in_memory() {
    let mut member = Member::new();
    member.put_noise(PUTS);
    let mut packer = member.store.view().packer();
    while packer.step() {}
    member.lender.look();
    for segment in wal::closed(&member.disk, &log()).unwrap() {
        member.disk.remove(&segment.path).unwrap();
    }
    while member.lender.step() {}
    assert!(member.memory_bytes() > ALL_BYTES);
    member.checkpoint();
    member.rest();
    assert!(member.memory_bytes() < ALL_BYTES / 6);
    member.assert_same_answers();
}

#[test]
#[should_panic(
    expected = "member/wal/0000000000000000-0000000000000000.wal: the value of revision 2"
)]
fn a_lent_value_that_has_changed_names_its_file() {
    let mut member = Member::new();
    member.put_noise(PUTS);
    member.rest();
    let segment = &wal::closed(&member.disk, &log()).unwrap()[0].path;
    assert!(member.store.view().rot_borrowed(segment, |_| 0));
    member.assert_same_answers();
}
