//! Tests of migration from etcd. Versions 3.4 and 3.5 of etcd can leave a wrong member list in the
//! `db` file. Each test restarts a simulated member with such a file, and checks that the member
//! repairs the list.

use std::time::Duration;

use quorate_core::files::checkpoint::{self, Contents, DATABASE, DIRECTORY, MemberRecord};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::types::{MemberId, Term};
use quorate_proto::raftpb::ConfState;

use super::{Cluster, Options};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster that has grown from one member to three. Each new member joined as a learner
/// and was then promoted, which is how kubeadm adds members.
fn cluster_grown_through_learners(seed: u64) -> Cluster {
    let options = Options {
        members: 1,
        ..Options::default()
    };
    let mut cluster = Cluster::new(seed, options);
    for _ in 0..2 {
        let member = cluster.add_machine();
        // The leader rejects a new member until all peer connections have been up for five seconds.
        cluster.run_for(10 * SECOND);
        let client = cluster.client();
        let added = cluster.block_on(async move { client.add_member(member, true).await });
        added.expect("a healthy cluster accepts a learner");
        cluster.restart(member);
        cluster.run_for(5 * SECOND);
        let client = cluster.client();
        cluster.block_on(async move {
            while client.promote_member(member).await.is_err() {
                assert!(client.now() < 600 * SECOND, "the learner is never promoted");
            }
        });
    }
    // Write enough data to trigger a checkpoint.
    write(&mut cluster, 30);
    cluster.run_for(SECOND);
    cluster
}

fn write(cluster: &mut Cluster, count: usize) {
    let client = cluster.client();
    cluster.block_on(async move {
        for key in 0..count {
            while client.put(key.to_string(), vec![7; 4000]).await.is_err() {}
        }
    });
}

/// Rewrites the first member's checkpoint (its `db` file) to look like that of an old etcd version:
/// removes the storage version, and calls `change` with the contents and the member's ID.
fn rewrite_checkpoint(cluster: &Cluster, change: fn(&mut Contents, MemberId)) {
    let world = cluster.shared.world.borrow();
    let mut disk = world.machine(cluster.shared.id(0)).disk.clone();
    let file = disk
        .read_file(DATABASE)
        .expect("the member has written a checkpoint");
    let checkpoint::Loaded { mut contents, rows } = checkpoint::load(file).unwrap();
    let rows: Vec<_> = rows.map(Result::unwrap).collect();
    contents.storage_version = None;
    change(&mut contents, cluster.shared.id(0));
    let file = disk.create(DATABASE, 0).unwrap();
    let (mut file, _) = checkpoint::write_database(file, &contents, rows.into_iter()).unwrap();
    file.sync().unwrap();
    disk.sync_directory(DIRECTORY).unwrap();
}

fn restart_first(cluster: &mut Cluster) {
    cluster.restart(0);
    assert!(cluster.run_until(cluster.now(), |it| it.is_up(0)));
    cluster.act(0, crate::engine::world::World::expect_checkpoint);
}

fn leaders(cluster: &Cluster) -> Vec<usize> {
    (0..3)
        .filter(|&it| cluster.node(it).is_some_and(|it| it.is_leader()))
        .collect()
}

fn assert_membership_is_repaired(change: fn(&mut Contents, MemberId)) {
    for seed in 0..4 {
        let mut cluster = cluster_grown_through_learners(seed);
        cluster.crash(0);
        rewrite_checkpoint(&cluster, change);
        cluster.partition(&[0]);
        restart_first(&mut cluster);
        cluster.run_for(20 * SECOND);
        let isolated = leaders(&cluster);
        assert!(
            matches!(isolated[..], [1 | 2]),
            "seed {seed}: the leaders are {isolated:?}"
        );

        // Heal the partition, then cut member 0's power at growing intervals. Member 0 will write a
        // new checkpoint to replace the `db` file that this test altered above. The power losses
        // occur before, during and after that write.
        cluster.heal();
        for round in 1..8 {
            cluster.run_for(round * SECOND / 25);
            cluster.lose_power(0);
            restart_first(&mut cluster);
        }
        write(&mut cluster, 3);
        cluster.run_for(5 * SECOND);
        assert_eq!(leaders(&cluster).len(), 1, "seed {seed}");
        assert_eq!(cluster.content(0), cluster.content(1), "seed {seed}");
        let world = cluster.shared.world.borrow();
        let node = |member: usize| cluster.node(member).unwrap();
        assert_eq!(node(0).status().members, node(1).status().members);
        let file = world
            .machine(cluster.shared.id(0))
            .disk
            .read_file(DATABASE)
            .unwrap();
        let stored = checkpoint::load(file).unwrap().contents;
        assert_eq!(stored.conf_state, node(1).conf_state(), "seed {seed}");
        assert_eq!(stored.members.len(), 3, "seed {seed}");
        assert!(stored.members.iter().all(|member| !member.is_learner));
    }
}

#[test]
fn unpersisted_promotions_do_not_elect_a_second_leader() {
    assert_membership_is_repaired(|contents, own_id| {
        for member in &mut contents.members {
            member.is_learner = member.id != own_id;
        }
    });
}

#[test]
fn members_missing_from_the_bucket_of_etcd_3_4_do_not_elect_a_second_leader() {
    assert_membership_is_repaired(|contents, own_id| {
        contents.members.retain(|member| member.id == own_id);
        contents.conf_state = ConfState::default();
        contents.term = Term(0);
    });
}

#[test]
fn members_from_before_a_restore_do_not_return() {
    assert_membership_is_repaired(|contents, own_id| {
        contents.members.push(MemberRecord {
            id: MemberId(1),
            peer_urls: vec!["http://10.0.0.1:2380".to_owned()],
            ..MemberRecord::default()
        });
        contents.members_removed.push(own_id);
        contents.conf_state = ConfState::simple(vec![1], Vec::new());
    });
}
