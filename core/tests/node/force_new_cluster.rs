//! Tests `--force-new-cluster`, which turns the survivor of a quorum loss into a single-member
//! cluster.

use bytes::Bytes;
use quorate_core::primitives::types::{Index, MemberId};
use quorate_core::protocol::interface::Request;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use super::cluster::Cluster;
use super::members::{add, ids, remove};

impl Cluster {
    fn run_until_sole_leader(&mut self, id: u64) {
        self.run_until("the only member leads", |it| {
            it.nodes[&id].is_leader() && it.status(id).members.len() == 1
        });
    }
}

#[test]
fn survivor_keeps_all_data_and_grows_back_to_three_members() {
    let mut cluster = Cluster::new(3);
    cluster.strict_reconfig_check = false;
    cluster.put_keys(20, "old");
    let survivor = cluster.follower();
    let term = cluster.disks[&survivor].hard_state.term;
    let forced = cluster.force_new_cluster(survivor).unwrap();
    assert_eq!(forced.removed.len(), 2);
    assert_eq!(forced.dropped, 0);
    let added = &forced.writes[1].entries;
    assert!(added.iter().all(|entry| entry.term > term), "{added:?}");
    cluster.run_until_sole_leader(survivor);
    for number in 0..20 {
        let key = format!("key{number}");
        assert_eq!(cluster.read(survivor, &key).as_deref(), Some("old"));
    }
    // The old member IDs are recorded as removed, so they can never rejoin.
    assert_eq!(cluster.status(survivor).removed.len(), 2);
    for id in [7, 8] {
        cluster.change_members(survivor, add(id, false)).unwrap();
        cluster.join(id);
    }
    cluster.put(8, "key0", "new").unwrap();
    assert_eq!(cluster.read(7, "key0").as_deref(), Some("new"));
    assert_eq!(cluster.read(7, "key19").as_deref(), Some("old"));
    // Later restarts need no `--force-new-cluster`.
    cluster.restart(survivor);
    assert_eq!(cluster.read(survivor, "key0").as_deref(), Some("new"));
    assert_eq!(ids(&cluster.status(survivor).members), [survivor, 7, 8]);
}

#[test]
fn acknowledged_write_above_the_local_commit_index_is_kept() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let survivor = cluster.follower();
    cluster.put(leader, "key", "acknowledged").unwrap();
    let disk = &cluster.disks[&survivor];
    let (index, _) = disk.entries.last_key_value().unwrap();
    assert!(disk.hard_state.commit < *index, "{:?}", disk.hard_state);
    cluster.force_new_cluster(survivor).unwrap();
    cluster.run_until_sole_leader(survivor);
    assert_eq!(
        cluster.read(survivor, "key").as_deref(),
        Some("acknowledged")
    );
}

#[test]
fn pending_removal_of_the_only_other_member_is_committed() {
    let (mut cluster, leader) = Cluster::with_leader(2);
    let other = cluster.follower();
    cluster.partitioned = vec![other];
    cluster.request(leader, Request::ChangeMembers(remove(other)));
    cluster.step();
    let (_, last) = cluster.disks[&leader].entries.last_key_value().unwrap();
    assert_eq!(last.kind(), Ok(EntryType::EntryConfChange));
    cluster.force_new_cluster(leader).unwrap();
    cluster.run_until_sole_leader(leader);
}

#[test]
fn surviving_learner_becomes_a_voter() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "old").unwrap();
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.join(2);
    cluster.put(1, "key", "newer").unwrap();
    cluster.wait_until_caught_up(2);
    let forced = cluster.force_new_cluster(2).unwrap();
    assert_eq!(forced.removed, [MemberId(1)]);
    cluster.run_until_sole_leader(2);
    assert!(!cluster.status(2).is_learner);
    assert_eq!(cluster.read(2, "key").as_deref(), Some("newer"));
}

#[test]
fn checkpoint_ahead_of_the_wal_loses_no_data() {
    let mut cluster = Cluster::new(3);
    cluster.checkpoint_bytes_min = 500;
    let survivor = cluster.follower();
    cluster.restart(survivor); // Picks up `checkpoint_bytes_min`.
    let entries = cluster.disks[&survivor].entries.clone();
    let mut number = 0;
    while cluster.disks[&survivor].snapshot_record.is_none() {
        let leader = cluster.leader();
        cluster
            .put(leader, &format!("key{number}"), "a longer value")
            .unwrap();
        number += 1;
    }
    let disk = cluster.disk(survivor);
    let checkpoint_index = disk.snapshot_record.take().unwrap().index;
    // Roll the WAL back, so that the checkpoint contains entries that the WAL lacks. etcd can leave
    // a data directory in this state.
    disk.hard_state.commit = *entries.last_key_value().unwrap().0;
    disk.entries = entries;
    let forced = cluster.force_new_cluster(survivor).unwrap();
    let record = forced.writes[0].snapshot.as_ref().unwrap();
    assert_eq!(record.index, checkpoint_index);
    cluster.run_until_sole_leader(survivor);
    assert_eq!(
        cluster.read(survivor, "key3").as_deref(),
        Some("a longer value")
    );
    cluster.put(survivor, "key", "new").unwrap();
    cluster.restart(survivor);
    assert_eq!(cluster.read(survivor, "key").as_deref(), Some("new"));
}

#[test]
fn single_member_cluster_is_unchanged() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    let before = cluster.disks[&1].entries.len();
    let forced = cluster.force_new_cluster(1).unwrap();
    assert!(forced.writes.is_empty());
    assert_eq!(cluster.disks[&1].entries.len(), before);
    assert_eq!(cluster.read(1, "key").as_deref(), Some("value"));
}

/// Appends a conf change that removes member `id` to that member's own WAL, optionally marks it
/// committed, and returns its index.
fn append_own_removal(cluster: &mut Cluster, id: u64, is_committed: bool) -> Index {
    let disk = cluster.disk(id);
    let index = disk.entries.last_key_value().unwrap().0 + 1;
    let kind = ConfChangeType::ConfChangeRemoveNode;
    let change = ConfChange::new(9, kind, id, Bytes::new());
    let entry = Entry::conf_change(disk.hard_state.term, index, &change);
    disk.entries.insert(index, entry);
    if is_committed {
        disk.hard_state.commit = index;
    }
    Index(index)
}

#[test]
fn uncommitted_removal_of_the_survivor_is_dropped() {
    let mut cluster = Cluster::new(3);
    let survivor = cluster.follower();
    let leader = cluster.leader();
    cluster.put(leader, "key", "value").unwrap();
    let removal = append_own_removal(&mut cluster, survivor, false);
    let forced = cluster.force_new_cluster(survivor).unwrap();
    assert_eq!(forced.dropped, 1);
    assert_eq!(forced.writes[1].entries[0].index, removal.0);
    cluster.run_until_sole_leader(survivor);
    assert_eq!(cluster.read(survivor, "key").as_deref(), Some("value"));
}

#[test]
fn removed_member_cannot_force_a_new_cluster() {
    let mut cluster = Cluster::new(3);
    let survivor = cluster.follower();
    append_own_removal(&mut cluster, survivor, true);
    let error = cluster.force_new_cluster(survivor).unwrap_err().to_string();
    assert!(error.contains("was removed from its cluster"), "{error}");
}

#[test]
fn pending_removal_of_another_member_is_not_repeated() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.strict_reconfig_check = false;
    let survivor = cluster.follower();
    let removed = 6 - leader - survivor;
    cluster.change_members(leader, remove(removed)).unwrap();
    let forced = cluster.force_new_cluster(survivor).unwrap();
    assert_eq!(forced.removed, [MemberId(leader)]);
    cluster.run_until_sole_leader(survivor);
}

/// etcd's `--force-new-cluster` drops every entry after the stored commit index.
#[test]
fn idle_members_store_their_commit_index() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.put(leader, "key", "value").unwrap();
    let applied = cluster.status(leader).applied.0;
    assert!(cluster.disks[&leader].hard_state.commit < applied);
    cluster.run_steps(25);
    for disk in cluster.disks.values() {
        assert_eq!(disk.hard_state.commit, applied);
    }
}

#[test]
fn entries_that_an_installed_snapshot_has_superseded_are_not_applied() {
    let (mut cluster, deposed) = Cluster::with_leader(3);
    cluster.partitioned = vec![deposed];
    for _ in 0..10 {
        cluster.start_put(deposed, "key", "never committed");
    }
    cluster.step();
    cluster.nodes.remove(&deposed);
    let leader = cluster.wait_for_leader();
    cluster.put(leader, "key", "acknowledged").unwrap();
    cluster.checkpoint(leader);
    cluster.disk(deposed).files = cluster.disks[&leader].files.copy();
    cluster.force_new_cluster(deposed).unwrap();
    cluster.run_until_sole_leader(deposed);
    assert_eq!(
        cluster.read(deposed, "key").as_deref(),
        Some("acknowledged")
    );
}
