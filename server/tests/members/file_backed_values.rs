//! Tests that a member serves values from its memory-mapped files.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::{Cluster, Member, Signal, requests, wait_until};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::compact;
use crate::slow_readers::wait_for_maps;

/// Number of values to write. Their total size exceeds one WAL segment, so the member cannot keep
/// them all on the heap and must serve some from a file.
const VALUES: u64 = 70;
const VALUE_BYTES: usize = 1_000_000;

/// Inverts a byte of a value in a checkpoint, which holds the values in order.
fn flip(file: &File, number: u64) {
    let (offset, mut byte) = ((2 * number + 1) * VALUE_BYTES as u64 / 2, [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

#[tokio::test]
async fn large_values_are_served_from_mapped_files() {
    let member = Member::single().with_args(&["--unsafe-no-fsync"]).started();

    let mut value = vec![0_u8; VALUE_BYTES];
    SmallRng::seed_from_u64(1).fill(&mut value[..]);
    let value_of = |number: u64| [&number.to_be_bytes()[..], &value].concat();
    for number in 0..VALUES {
        member.put(&number.to_string(), value_of(number)).await;
    }
    // Check that the member has memory-mapped its WAL or its checkpoint. This member has no peers
    // and has never restarted, so its only reason to map these files is to serve values from them.
    // A mapping therefore shows that values have moved from the heap to a file.
    let is_mapped = |maps: &str| maps.contains("/member/wal/") || maps.contains("/member/snap/db");
    wait_for_maps(&member, "a file is mapped", is_mapped).await;
    for number in (0..VALUES).step_by(10) {
        let found = member.get(&number.to_string()).await.unwrap();
        assert!(found == value_of(number), "value {number}");
    }
}

#[tokio::test]
async fn a_damaged_value_fails_only_its_read() {
    let flags = ["--unsafe-no-fsync", "--scrub-interval=0"];
    let member = Member::single().with_args(&flags).started();
    let mut value = vec![0_u8; VALUE_BYTES];
    SmallRng::seed_from_u64(1).fill(&mut value[..]);
    // The newest 33 values stay in memory, and more than one must move.
    for number in 0..56 {
        member.put(&number.to_string(), &value).await;
    }
    member.defragment().await;
    let path = member.data_dir.join("member/snap/db");
    let file = File::options().read(true).write(true).open(path).unwrap();
    // The oldest values move to the file in the background, except for one that is flipped just
    // then. A value that is still in memory must read correctly.
    let mut numbers = (0..8).cycle();
    wait_until("the member reads a value from the file", async || {
        let number = numbers.next().unwrap();
        flip(&file, number);
        let read = member.kv().range(requests::get(&number.to_string())).await;
        flip(&file, number);
        read.map(|it| assert!(it.into_inner().kvs[0].value == value))
            .is_err()
    })
    .await;
    member.wait_for_log("member/snap/db is damaged at offset");
    member.put("other", "value").await;
}

#[tokio::test]
async fn a_member_that_the_quorum_needs_fetches_damaged_values_despite_a_frozen_peer() {
    let flags = ["--unsafe-no-fsync", "--scrub-interval=0"];
    let mut members = Cluster::temporary(3).with_args(&flags).started();
    let mut value = vec![0_u8; VALUE_BYTES];
    SmallRng::seed_from_u64(1).fill(&mut value[..]);
    for number in 0..56 {
        members[0].put(&number.to_string(), &value).await;
    }
    let leader = members.leader().await;
    members[(leader + 1) % 3].signal(Signal::STOP);
    let member = &members[(leader + 2) % 3];
    assert!(member.has_key("55").await);
    member.defragment().await;
    // The oldest values move to the file in the background. Until one has, undo the damage.
    let path = member.data_dir.join("member/snap/db");
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut numbers = (0..8).cycle();
    wait_until("the member reads a value from the file", async || {
        let number = numbers.next().unwrap();
        flip(&file, number);
        let read = member.kv().range(requests::get(&number.to_string())).await;
        read.map(|_| flip(&file, number)).is_err()
    })
    .await;
    member.wait_for_log("repaired a damaged file");
    let revision = member.put("other", "value").await;
    assert!(members[leader].has_key("other").await);
    let expected = members[leader].hash_kv(revision).await;
    assert_eq!(member.hash_kv(revision).await, expected);
}

#[tokio::test]
async fn the_flag_limits_the_cache() {
    let flags = ["--unsafe-no-fsync", "--value-cache-bytes=1"];
    let member = Member::single().with_args(&flags).started();
    member.put("key", vec![7; VALUE_BYTES]).await;
    member.defragment().await;
    wait_for_maps(&member, "the value is evicted", |it| {
        it.contains("/snap/db")
    })
    .await;
    assert!(member.get("key").await.unwrap() == vec![7; VALUE_BYTES]);
}

#[tokio::test]
async fn a_comparison_on_a_damaged_value_fails_and_the_key_can_be_deleted() {
    let flags = ["--value-cache-bytes=1", "--scrub-interval=0"];
    let mut member = Member::single().with_args(&flags).started();
    member.put("key", vec![7; VALUE_BYTES]).await;
    member.defragment().await;
    member.kill();
    member.start();
    let path = member.data_dir.join("member/snap/db");
    flip(
        &File::options().read(true).write(true).open(path).unwrap(),
        0,
    );
    let compare = vec![pb::Compare {
        key: "key".into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(vec![7; VALUE_BYTES].into())),
        ..Default::default()
    }];
    let put = requests::txn([Request::RequestPut(requests::put("key", "new"))]);
    let error = member
        .kv()
        .txn(pb::TxnRequest { compare, ..put })
        .await
        .unwrap_err();
    assert!(error.message().contains("is damaged"), "{error}");
    member
        .kv()
        .delete_range(requests::delete("key", ""))
        .await
        .unwrap();
    let revision = member.put("other", "value").await;
    compact(&member, revision).await;
    member.defragment().await;
    member.kill();
    member.start();
    assert!(member.has_key("other").await);
}
