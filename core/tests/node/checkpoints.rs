//! Tests when a member writes a checkpoint.

use std::time::Duration;

use quorate_core::files::checkpoint::{self, DATABASE};

use crate::cluster::Cluster;

#[test]
fn a_small_change_to_a_larger_store_is_saved_after_thirty_seconds() {
    let (mut cluster, id) = Cluster::with_leader(1);
    cluster.put_keys(10, &"v".repeat(100_000));
    let before = cluster.checkpoint(id);
    cluster.put(id, "small", "").unwrap();
    let saved = |cluster: &Cluster| {
        let file = cluster.disks[&id].files.bytes(DATABASE);
        let loaded = checkpoint::load(file.into()).unwrap();
        loaded.contents.consistent_index
    };
    cluster.run_for(Duration::from_secs(28));
    assert_eq!(saved(&cluster), before);
    cluster.run_for(Duration::from_secs(4));
    assert_eq!(saved(&cluster), cluster.status(id).applied);
}
