//! Tests the pace at which a node removes compacted rows.

use quorate_core::protocol::interface::Config;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;

use super::client::{put_request, txn};
use super::cluster::Cluster;

/// Proposes a transaction that overwrites `keys` keys, and applies it without advancing the clock.
fn write(cluster: &mut Cluster, leader: u64, keys: u64) {
    let puts = (0..keys).map(|key| RequestPut(put_request(&format!("key{key}"), "value")));
    cluster.propose(leader, |request| request.txn = Some(txn(Vec::new(), puts)));
    cluster.flush(leader);
}

/// Returns a single member that has begun to compact 20,000 rows, which takes about 20 steps.
fn compacting_member(is_physical: bool, configure: fn(&mut Config)) -> (Cluster, u64) {
    let (mut cluster, leader) = (Cluster::with_config(1, configure), 1);
    cluster.put(leader, "key0", "value").unwrap();
    (0..200).for_each(|_| write(&mut cluster, leader, 100));
    cluster.start_compaction(leader, 202, is_physical);
    cluster.flush(leader);
    assert!(is_compacting(&cluster, leader));
    (cluster, leader)
}

fn is_compacting(cluster: &Cluster, id: u64) -> bool {
    cluster.nodes[&id].counts().is_compacting
}

#[test]
fn small_writes_do_not_each_wait_for_a_compaction_step() {
    let (mut cluster, leader) = compacting_member(false, |_| ());
    (0..100).for_each(|_| write(&mut cluster, leader, 1));
    assert!(is_compacting(&cluster, leader));
    cluster.run_until("the end of the compaction", |it| !is_compacting(it, leader));
}

#[test]
fn compaction_outruns_large_writes() {
    let (mut cluster, leader) = compacting_member(false, |_| ());
    (0..60).for_each(|_| write(&mut cluster, leader, 100));
    assert!(!is_compacting(&cluster, leader));
}

#[test]
fn physical_compaction_does_not_pause() {
    let (mut cluster, leader) = compacting_member(true, |_| ());
    (0..20).for_each(|_| write(&mut cluster, leader, 1));
    assert!(!is_compacting(&cluster, leader));
}

#[test]
fn compaction_frees_space_without_a_pause_near_the_quota() {
    let has_shrunk = |configure| {
        let (mut cluster, leader) = compacting_member(false, configure);
        let before = cluster.node(leader).status().size_bytes;
        (0..10).for_each(|_| write(&mut cluster, leader, 1));
        cluster.node(leader).status().size_bytes < before
    };
    assert!(has_shrunk(|it| it.quota_bytes = 1_350_000));
    assert!(!has_shrunk(|it| it.quota_bytes = 15_000_000));
}

#[test]
fn compaction_frees_space_without_a_pause_on_a_nearly_full_volume() {
    let has_shrunk = |volume_bytes| {
        let (mut cluster, leader) = compacting_member(false, |_| ());
        cluster.volumes.insert(leader, volume_bytes);
        cluster.measure_space(leader);
        let before = cluster.node(leader).status().size_bytes;
        (0..10).for_each(|_| write(&mut cluster, leader, 1));
        cluster.node(leader).status().size_bytes < before
    };
    assert!(has_shrunk(3_000_000));
    assert!(!has_shrunk(30_000_000));
}
