//! Tests `--force-new-cluster`, which turns the survivor of a quorum loss into a single-member
//! cluster.

use bytes::Bytes;
use quorate_core::boundary::MembersChange;
use quorate_core::{Index, MemberId};
use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry};

use super::cluster::Cluster;
use super::members::{add, ids};

impl Cluster {
    fn acknowledged_put(&mut self, id: u64, key: &str, value: &str) {
        let ticket = self.put(id, key, value);
        self.response(ticket).unwrap();
    }

    fn run_until_sole_leader(&mut self, id: u64) {
        self.run_until("the only member leads", |cluster| {
            cluster.nodes[&id].is_leader() && cluster.status(id).members.len() == 1
        });
    }
}

fn some_follower(cluster: &Cluster) -> u64 {
    if cluster.leader() == 1 { 2 } else { 1 }
}

#[test]
fn survivor_keeps_all_data_and_grows_back_to_three_members() {
    let mut cluster = Cluster::new(3);
    cluster.strict_reconfig_check = false;
    for number in 0..20 {
        let leader = cluster.leader();
        cluster.acknowledged_put(leader, &format!("key{number}"), "old");
    }
    let survivor = some_follower(&cluster);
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
    cluster.acknowledged_put(8, "key0", "new");
    assert_eq!(cluster.read(7, "key0").as_deref(), Some("new"));
    assert_eq!(cluster.read(7, "key19").as_deref(), Some("old"));
    // Later restarts need no `--force-new-cluster`.
    cluster.restart(survivor);
    assert_eq!(cluster.read(survivor, "key0").as_deref(), Some("new"));
    assert_eq!(ids(&cluster.status(survivor).members), [survivor, 7, 8]);
}

#[test]
fn acknowledged_write_above_the_local_commit_index_is_kept() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let survivor = some_follower(&cluster);
    cluster.acknowledged_put(leader, "key", "acknowledged");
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
fn surviving_learner_becomes_a_voter() {
    let mut cluster = Cluster::new(1);
    cluster.acknowledged_put(1, "key", "old");
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.join(2);
    cluster.acknowledged_put(1, "key", "newer");
    cluster.run_until("the learner has it", |cluster| {
        cluster.status(2).applied == cluster.status(1).applied
    });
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
    let survivor = some_follower(&cluster);
    cluster.restart(survivor); // Applies the new checkpoint threshold.
    let entries = cluster.disks[&survivor].entries.clone();
    let mut number = 0;
    while cluster.disks[&survivor].snapshot_record.is_none() {
        let leader = cluster.leader();
        cluster.acknowledged_put(leader, &format!("key{number}"), "some value of some size");
        number += 1;
    }
    let disk = cluster.disks.get_mut(&survivor).unwrap();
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
        Some("some value of some size")
    );
    cluster.acknowledged_put(survivor, "key", "new");
    cluster.restart(survivor);
    assert_eq!(cluster.read(survivor, "key").as_deref(), Some("new"));
}

#[test]
fn single_member_cluster_is_unchanged() {
    let mut cluster = Cluster::new(1);
    cluster.acknowledged_put(1, "key", "value");
    let before = cluster.disks[&1].entries.len();
    let forced = cluster.force_new_cluster(1).unwrap();
    assert!(forced.writes.is_empty());
    assert_eq!(cluster.disks[&1].entries.len(), before);
    assert_eq!(cluster.read(1, "key").as_deref(), Some("value"));
}

/// Appends a conf change that removes member `id` to that member's own WAL, optionally marks it
/// committed, and returns its index.
fn append_own_removal(cluster: &mut Cluster, id: u64, is_committed: bool) -> Index {
    let disk = cluster.disks.get_mut(&id).unwrap();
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
    let survivor = some_follower(&cluster);
    let leader = cluster.leader();
    cluster.acknowledged_put(leader, "key", "value");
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
    let survivor = some_follower(&cluster);
    append_own_removal(&mut cluster, survivor, true);
    let error = cluster.force_new_cluster(survivor).unwrap_err().to_string();
    assert!(error.contains("was removed from its cluster"), "{error}");
}

#[test]
fn pending_removal_of_another_member_is_not_repeated() {
    let mut cluster = Cluster::new(3);
    cluster.strict_reconfig_check = false;
    let leader = cluster.leader();
    let survivor = some_follower(&cluster);
    let removed = 6 - leader - survivor;
    cluster
        .change_members(leader, MembersChange::Remove(MemberId(removed)))
        .unwrap();
    let forced = cluster.force_new_cluster(survivor).unwrap();
    assert_eq!(forced.removed, [MemberId(leader)]);
    cluster.run_until_sole_leader(survivor);
}
