//! Tests of a three-member cluster: replication and the failure of one member.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{has, leader, start};
use crate::support::Member;

fn put(key: String) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from(key),
        value: Bytes::from_static(b"v"),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_write_to_any_member_is_read_from_every_member() {
    let mut members = Member::cluster(3);
    start(&mut members);
    for (number, member) in members.iter().enumerate() {
        member
            .kv()
            .await
            .put(put(format!("from-{number}")))
            .await
            .unwrap();
    }
    for member in &members {
        for number in 0..3 {
            assert!(has(member, &format!("from-{number}"), false).await);
        }
    }
}

#[tokio::test]
async fn leases_are_served_by_followers_too() {
    let mut members = Member::cluster(3);
    start(&mut members);
    let leader = leader(&members).await;
    let mut lease = members[(leader + 1) % 3].lease().await;
    let granted = lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 9 })
        .await
        .unwrap();
    assert_eq!(granted.into_inner().id, 9);
    let one = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 9 }]);
    let mut renewed = lease.lease_keep_alive(one).await.unwrap().into_inner();
    let renewed = renewed.message().await.unwrap().unwrap();
    assert_eq!((renewed.id, renewed.ttl), (9, 60));
    let time_to_live = lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 9, keys: false })
        .await;
    assert_eq!(time_to_live.unwrap().into_inner().granted_ttl, 60);
}

#[tokio::test]
async fn cluster_survives_a_leader_crash_and_the_old_leader_catches_up() {
    let mut members = Member::cluster(3);
    start(&mut members);
    members[0]
        .kv()
        .await
        .put(put("before".to_owned()))
        .await
        .unwrap();
    let old_leader = leader(&members).await;
    members[old_leader].kill();
    let other = (old_leader + 1) % 3;
    // Writes may fail until a new leader is elected, as they do with etcd.
    let mut kv = members[other].kv().await;
    while kv.put(put("between".to_owned())).await.is_err() {}
    members[old_leader].start();
    assert!(has(&members[old_leader], "before", false).await);
    assert!(has(&members[old_leader], "between", false).await);
}

#[tokio::test]
async fn member_that_lost_its_data_does_not_bootstrap_again() {
    let mut members = Member::cluster(3);
    start(&mut members);
    members[2].kill();
    std::fs::remove_dir_all(members[2].data_dir()).unwrap();
    members[2].launch();
    let (status, log) = members[2].wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("has already been bootstrapped"), "{log}");
}

#[test]
fn initial_election_tick_advance_can_be_disabled() {
    let members = Member::cluster(3).into_iter();
    let flags = ["--initial-election-tick-advance=false"];
    let mut members: Vec<_> = members.map(|member| member.with(&flags)).collect();
    start(&mut members);
    for member in &members {
        member.wait_for_log("skipping initial election tick advance");
    }
}
