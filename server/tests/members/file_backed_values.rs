//! Long values that do not compress, which a member reads from its files.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::support::Member;

/// More than a segment of the log holds, which is more than stays in memory.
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
        kv.put(put).await.expect("it is legal");
    }
    // A single member that was never started before has no other reason to.
    let maps = format!("/proc/{}/maps", member.process_id());
    let is_mapped = || {
        let maps = std::fs::read_to_string(&maps).expect("it runs");
        maps.contains("/member/wal/") || maps.contains("/member/snap/db")
    };
    let mut polls = tokio::time::interval(Duration::from_millis(20));
    let mapped = async {
        while !is_mapped() {
            polls.tick().await;
        }
    };
    let mapped = tokio::time::timeout(TIMEOUT, mapped).await;
    mapped.expect("no file lends a value");
    for number in (0..VALUES).step_by(10) {
        let get = pb::RangeRequest {
            key: number.to_string().into(),
            ..Default::default()
        };
        let found = kv.range(get).await.expect("it is legal").into_inner();
        assert!(found.kvs[0].value == value_of(number), "value {number}");
    }
}
