//! Tests that a member serves large, incompressible values from its memory-mapped files.

use quorate_testkit::Member;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::slow_readers::wait_for_maps;

/// Number of values to write. Their total size exceeds one WAL segment, so the member cannot keep
/// them all on the heap and must serve some from a file.
const VALUES: u64 = 70;
const VALUE_BYTES: usize = 1_000_000;

#[tokio::test]
async fn incompressible_values_are_served_from_mapped_files() {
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
