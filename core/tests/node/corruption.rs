//! Tests corruption checks: which member the CORRUPT alarm names, and which requests still succeed
//! afterward.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::files::checkpoint::{self, DATABASE, Job};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::Revision;
use quorate_core::protocol::interface::{GatheredHashes, Input, Request};
use quorate_core::store::mvcc::{Row, Store};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::client::{put_if_equal, put_request};
use super::cluster::Cluster;

/// Returns a three-member cluster with a few keys, a checkpoint on each member, and the given
/// corruption checks enabled.
fn cluster_with_checks(corrupt_check: bool, compact_hash_check: bool) -> Cluster {
    with_checks(Cluster::new(3), corrupt_check, compact_hash_check)
}

/// Like [`cluster_with_checks`], with members that stop if the others outvote their hash.
fn self_checking_cluster(corrupt_check: bool, compact_hash_check: bool) -> Cluster {
    let cluster = Cluster::with_config(3, |it| it.auto_rejoin = true);
    with_checks(cluster, corrupt_check, compact_hash_check)
}

fn with_checks(mut cluster: Cluster, corrupt_check: bool, compact_hash_check: bool) -> Cluster {
    (cluster.corrupt_check, cluster.compact_hash_check) = (corrupt_check, compact_hash_check);
    cluster.put_keys(5, "value");
    for id in 1..=3 {
        cluster.checkpoint(id);
    }
    cluster.restart_all();
    cluster
}

/// Changes the newest value in a member's checkpoint, keeping the checksums valid, and restarts the
/// member.
pub(crate) fn corrupt(cluster: &mut Cluster, id: u64) {
    edit_checkpoint(cluster, id, |rows| {
        let newest = rows.last_mut().unwrap();
        let mut record = KeyValue::decode(newest.key_value.clone()).unwrap();
        record.value = Bytes::from_static(b"other");
        newest.key_value = Bytes::from(record.encode_to_vec());
    });
}

/// Stops a member, applies `change` to the rows of its checkpoint, and restarts it. The rewritten
/// file has valid checksums.
fn edit_checkpoint(cluster: &mut Cluster, id: u64, change: impl FnOnce(&mut Vec<Row>)) {
    cluster.nodes.remove(&id);
    let files = &mut cluster.disk(id).files;
    let db_file = files.open(DATABASE).unwrap().read().unwrap();
    let loaded = checkpoint::load(db_file).unwrap();
    let mut rows: Vec<Row> = loaded.rows.map(Result::unwrap).collect();
    change(&mut rows);
    let contents = loaded.contents;
    let rows = rows.into_iter().map(Ok::<_, ()>);
    let (store, _) =
        Store::restore(rows, contents.scheduled_compact, contents.finished_compact).unwrap();
    Job::new(contents, &store.view()).write(files).unwrap();
    cluster.restart(id);
}

fn delete_everything(cluster: &mut Cluster) {
    let everything = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        prev_kv: false,
    };
    cluster.apply(1, |request| request.delete_range = Some(everything));
}

fn wait_for_alarm(cluster: &mut Cluster, member: u64) {
    let alarm = pb::AlarmMember {
        member_id: member,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    cluster.run_until("the alarm on every member", |cluster| {
        let mut nodes = cluster.nodes.values();
        nodes.all(|node| *node.status().alarms == [alarm])
    });
}

#[test]
fn identical_members_raise_no_alarm() {
    let mut cluster = cluster_with_checks(true, true);
    cluster.compact(1, 4, true).unwrap();
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(cluster.findings, []);
    assert!(cluster.status(1).alarms.is_empty());
}

#[test]
fn diverged_follower_raises_an_alarm_that_rejects_writes() {
    let mut cluster = cluster_with_checks(true, false);
    let corrupted = cluster.follower();
    corrupt(&mut cluster, corrupted);
    wait_for_alarm(&mut cluster, corrupted);
    assert_eq!(cluster.put(1, "key", "value"), Err(RequestError::Corrupt));
    assert_eq!(cluster.compact(1, 3, true), Err(RequestError::Corrupt));
    assert_eq!(
        cluster.read(1, "key0").as_deref(),
        Some("value"),
        "reads still succeed, as in etcd"
    );
}

#[test]
fn compaction_hash_check_identifies_a_diverged_leader() {
    let mut cluster = cluster_with_checks(false, true);
    let leader = cluster.leader();
    corrupt(&mut cluster, leader);
    cluster.call(leader, Request::ReadIndex).unwrap();
    let current_leader = cluster.leader();
    if current_leader != leader {
        cluster.transfer(current_leader, leader).unwrap();
    }
    let revision = cluster.nodes[&leader].view().revision().0;
    cluster.compact(1, revision, true).unwrap();
    wait_for_alarm(&mut cluster, leader);
}

#[test]
fn follower_with_a_higher_revision_is_detected_in_an_empty_keyspace() {
    let mut cluster = cluster_with_checks(true, false);
    let corrupted = cluster.follower();
    delete_everything(&mut cluster);
    cluster.checkpoint(corrupted);
    edit_checkpoint(&mut cluster, corrupted, |rows| {
        let newest = rows.last().unwrap();
        let extra = Row {
            main: newest.main + 1,
            sub: 0,
            ..newest.clone()
        };
        rows.push(extra);
    });
    wait_for_alarm(&mut cluster, corrupted);
}

#[test]
fn unreachable_member_raises_no_alarm() {
    let mut cluster = cluster_with_checks(true, true);
    let unreachable = cluster.follower();
    cluster.nodes.remove(&unreachable);
    cluster.run_for(Duration::from_secs(5));
    assert!(
        !cluster.findings.is_empty(),
        "the check must have tried the unreachable member"
    );
    let leader = cluster.leader();
    assert!(cluster.status(leader).alarms.is_empty());
}

#[test]
fn slow_full_checks_do_not_starve_the_compaction_check() {
    let mut cluster = cluster_with_checks(true, true);
    let leader = cluster.leader();
    cluster.compact(leader, 4, true).unwrap();
    cluster.delayed_hash_requests = Some(Vec::new());
    let mut revisions = Vec::new();
    for _ in 0..4 {
        // Each check fails only after both kinds of check have become due again.
        cluster.run_for(Duration::from_secs(2));
        let requests = cluster.delayed_hash_requests.replace(Vec::new());
        for (number, revision) in requests.unwrap() {
            revisions.push(revision);
            let (own, peers) = (None, Vec::new());
            let gathered = GatheredHashes { number, own, peers };
            cluster.handle(leader, Input::HashesGathered(gathered));
        }
    }
    assert!(revisions.contains(&None), "{revisions:?}");
    assert!(revisions.contains(&Some(Revision(4))), "{revisions:?}");
}

#[test]
fn only_the_outvoted_member_stops_even_if_the_alarm_names_another() {
    let mut cluster = self_checking_cluster(true, false);
    corrupt(&mut cluster, 3);
    let leader = cluster.wait_for_leader();
    if leader != 3 {
        cluster.assert_transfers(leader, 3);
    }
    let reason = cluster.wait_for_exit(3).to_string();
    assert!(reason.contains("a quorum of voters has"), "{reason}");
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(cluster.stopped.len(), 1);
    assert_eq!(cluster.status(1).alarms[0].member_id, 1);
}

#[test]
fn a_member_is_outvoted_although_it_has_no_revision_after_its_compaction() {
    let mut cluster = self_checking_cluster(false, true);
    let (leader, diverged) = (cluster.leader(), cluster.follower());
    cluster.wait_until_caught_up(diverged);
    cluster.checkpoint(diverged);
    corrupt(&mut cluster, diverged);
    let txn = put_if_equal("key4", "value", put_request("a", "b"));
    cluster.apply(leader, |request| request.txn = Some(txn));
    cluster.compact(leader, 6, true).unwrap();
    wait_for_alarm(&mut cluster, diverged);
    assert_eq!(cluster.node(diverged).view().revision(), Revision(6));
    assert_eq!(cluster.node(leader).view().revision(), Revision(7));

    let reason = cluster.wait_for_exit(diverged).to_string();
    assert!(reason.contains("a quorum of voters has"), "{reason}");
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(cluster.stopped.len(), 1);
}

#[test]
fn a_leader_that_checks_itself_clears_the_alarm_only_once_all_members_agree() {
    let mut cluster = self_checking_cluster(true, false);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let intact = cluster.disk(follower).files.copy();
    // The follower restarts without `auto_rejoin`, so it does not stop.
    cluster.configure = None;
    corrupt(&mut cluster, follower);
    wait_for_alarm(&mut cluster, follower);
    for _ in 0..500 {
        cluster.step();
        assert_eq!(cluster.status(leader).alarms.len(), 1);
    }
    cluster.disk(follower).files = intact;
    cluster.restart(follower);
    cluster.run_until("no alarm", |it| it.status(leader).alarms.is_empty());
    cluster.put(leader, "key", "value").unwrap();
}
