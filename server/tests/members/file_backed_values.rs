//! Tests that a member serves large, incompressible values from its memory-mapped files.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::support::Member;

/// Number of values to write. Together they exceed one WAL segment, which is more than a member
/// keeps on the heap.
const VALUES: u64 = 70;
const VALUE_BYTES: usize = 1_000_000;

const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn incompressible_values_are_served_from_mapped_files() {
    let mut member = Member::cluster(1).remove(0).with(&["--unsafe-no-fsync"]);
    member.start();
    let mut kv = member.kv().await;
    let mut value = vec![0_u8; VALUE_BYTES];
    SmallRng::seed_from_u64(1).fill(&mut value[..]);
    let value_of = |number: u64| [&number.to_be_bytes()[..], &value].concat();
    for number in 0..VALUES {
        let put = pb::PutRequest {
            key: number.to_string().into(),
            value: value_of(number).into(),
            ..Default::default()
        };
        kv.put(put).await.unwrap();
    }
    // A single member on its first start maps these files only to back values.
    let maps = format!("/proc/{}/maps", member.process_id());
    let is_mapped = || {
        let maps = std::fs::read_to_string(&maps).unwrap();
        maps.contains("/member/wal/") || maps.contains("/member/snap/db")
    };
    let mut polls = tokio::time::interval(Duration::from_millis(20));
    let mapped = async {
        while !is_mapped() {
            polls.tick().await;
        }
    };
    let mapped = tokio::time::timeout(TIMEOUT, mapped).await;
    mapped.unwrap();
    for number in (0..VALUES).step_by(10) {
        let get = pb::RangeRequest {
            key: number.to_string().into(),
            ..Default::default()
        };
        let found = kv.range(get).await.unwrap().into_inner();
        assert!(found.kvs[0].value == value_of(number), "value {number}");
    }
}
