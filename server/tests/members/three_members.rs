//! Tests of a three-member cluster: replication and the failure of one member.

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Cluster, Signal, wait_until};

#[tokio::test]
async fn a_write_to_any_member_is_read_from_every_member() {
    let members = Cluster::temporary(3).started();
    for (number, member) in members.iter().enumerate() {
        member.put(&format!("from-{number}"), "v").await;
    }
    for member in members.iter() {
        for number in 0..3 {
            assert!(member.has_key(&format!("from-{number}")).await);
        }
    }
}

#[tokio::test]
async fn leases_are_served_by_followers_too() {
    let members = Cluster::temporary(3).started();
    let leader = members.leader().await;
    let mut lease = members[(leader + 1) % 3].lease();
    let granted = lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 9 })
        .await
        .unwrap();
    assert_eq!(granted.into_inner().id, 9);
    let renewal = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 9 }]);
    let mut renewed = lease.lease_keep_alive(renewal).await.unwrap().into_inner();
    let renewed = renewed.message().await.unwrap().unwrap();
    assert_eq!((renewed.id, renewed.ttl), (9, 60));
    let time_to_live = lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 9, keys: false })
        .await;
    assert_eq!(time_to_live.unwrap().into_inner().granted_ttl, 60);
}

#[tokio::test]
async fn forwarded_requests_move_from_a_frozen_leader_to_its_successor() {
    let mut members = Cluster::temporary(3).started();
    members[0].grant_lease(9).await;
    let leader = members.leader().await;
    members[leader].signal(Signal::STOP);
    let follower = &members[(leader + 1) % 3];
    let renew = async {
        let renewal = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 9 }]);
        let responses = follower.lease().lease_keep_alive(renewal).await?;
        responses.into_inner().message().await
    };
    let (mut lease, mut membership) = (follower.lease(), follower.membership());
    let (renewed, time_to_live, promoted) = tokio::join!(
        renew,
        lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 9, keys: false }),
        membership.member_promote(pb::MemberPromoteRequest { id: 1 }),
    );
    assert_eq!(renewed.unwrap().unwrap().ttl, 600);
    assert_eq!(time_to_live.unwrap().into_inner().granted_ttl, 600);
    assert_eq!(
        promoted.unwrap_err().message(),
        "etcdserver: member not found"
    );
}

#[tokio::test]
async fn cluster_survives_a_leader_crash_and_the_old_leader_catches_up() {
    let mut members = Cluster::temporary(3).started();
    members[0].put("before", "v").await;
    let old_leader = members.leader().await;
    members[old_leader].kill();
    let other = (old_leader + 1) % 3;
    // Writes may fail until a new leader is elected, as they do with etcd.
    let is_written = async || members[other].try_put("between", "v").await.is_ok();
    wait_until("there is a new leader", is_written).await;
    members[old_leader].start();
    assert!(members[old_leader].has_key("before").await);
    assert!(members[old_leader].has_key("between").await);
}

#[tokio::test]
async fn member_that_lost_its_data_does_not_bootstrap_again() {
    let mut members = Cluster::temporary(3).started();
    members[2].kill();
    std::fs::remove_dir_all(&members[2].data_dir).unwrap();
    members[2].assert_start_fails("has already been bootstrapped");
}

#[test]
fn initial_election_tick_advance_can_be_disabled() {
    let flags = ["--initial-election-tick-advance=false"];
    let members = Cluster::temporary(3).with_args(&flags).started();
    for member in members.iter() {
        member.wait_for_log("skipping initial election tick advance");
    }
}
