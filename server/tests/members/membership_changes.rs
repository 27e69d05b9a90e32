//! Tests of runtime membership changes: adding, promoting and removing members.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use crate::cluster::{UNHEALTHY, add, has, start, until_taken};
use crate::support::Member;

const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

async fn promote(member: &Member, id: u64) {
    until_taken(NOT_READY, async || {
        let request = pb::MemberPromoteRequest { id };
        member.membership().await.member_promote(request).await
    })
    .await;
}

async fn remove(member: &Member, id: u64) {
    until_taken(UNHEALTHY, async || {
        let request = pb::MemberRemoveRequest { id };
        member.membership().await.member_remove(request).await
    })
    .await;
}

pub(crate) async fn put(member: &Member, key: &str) {
    let put = pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        ..Default::default()
    };
    // Retry, because the cluster is briefly unavailable after its leader is removed.
    while let Err(error) = member.kv().await.put(put.clone()).await {
        assert_eq!(error.code(), Code::Unavailable, "{error:?}");
    }
}

/// Returns the IDs of all members, using a linearizable read.
pub(crate) async fn member_ids(queried: &Member) -> Vec<u64> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = queried.membership().await.member_list(request).await;
    let list = list.unwrap().into_inner().members;
    list.iter().map(|member| member.id).collect()
}

#[tokio::test]
async fn cluster_grows_to_three_members_and_shrinks_to_one() {
    let mut members = vec![Member::alone()];
    put(&members[0], "alone").await;

    let mut learner = Member::joining(&members, 1);
    let second = add(&members[0], &learner, true).await;
    learner.start();
    promote(&members[0], second).await;
    members.push(learner);

    let mut voter = Member::joining(&members, 2);
    let third = add(&members[1], &voter, false).await;
    voter.start();
    members.push(voter);
    for (number, member) in members.iter().enumerate() {
        put(member, &format!("three-{number}")).await;
    }
    for member in &members {
        assert!(has(member, "alone", false).await && has(member, "three-2", false).await);
    }

    let request = pb::MemberRemoveRequest { id: 77 };
    let unknown = members[0].membership().await.member_remove(request).await;
    assert_eq!(
        unknown.unwrap_err().message(),
        "etcdserver: member not found"
    );

    let status = members[0].maintenance().await;
    let first = { status }.status(pb::StatusRequest {}).await;
    let first = first.unwrap().into_inner().header.unwrap().member_id;
    for id in [first, second] {
        let survivor = members.last().unwrap();
        remove(survivor, id).await;
        let (status, log) = members[0].wait_exit();
        assert!(status.success(), "{log}");
        assert!(
            log.contains("the member has been permanently removed"),
            "{log}"
        );
        members.remove(0);
        put(members.last().unwrap(), &format!("without-{id}")).await;
    }
    assert_eq!(member_ids(&members[0]).await, [third]);
}

#[tokio::test]
async fn member_cannot_join_unless_added_with_its_peer_url() {
    let running = [Member::alone()];
    let mut outsider = Member::joining(&running, 1);
    outsider.launch();
    let (status, log) = outsider.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("member count is unequal"), "{log}");

    let added = Member::joining(&running, 1);
    add(&running[0], &added, true).await;
    let mut wrong_url = Member::joining(&running, 1);
    wrong_url.launch();
    let (status, log) = wrong_url.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(
        log.contains("unmatched member while checking PeerURLs"),
        "{log}"
    );
}

#[tokio::test]
async fn leader_acknowledges_its_own_removal() {
    let mut members = Member::cluster(3);
    start(&mut members);
    while members.len() > 1 {
        // Retry, because the cluster counts as unhealthy until its peer connections are five
        // seconds old.
        let leader_index = until_taken(UNHEALTHY, async || {
            let mut client = members[0].maintenance().await;
            let leader = client
                .status(pb::StatusRequest {})
                .await?
                .into_inner()
                .leader;
            let leader_index = position(&members, leader).await;
            let request = pb::MemberRemoveRequest { id: leader };
            let mut client = members[leader_index].membership().await;
            client.member_remove(request).await.map(|_| leader_index)
        });
        let leader_index = leader_index.await;
        let (status, log) = members[leader_index].wait_exit();
        assert!(status.success(), "{log}");
        members.remove(leader_index);
        put(&members[0], "after").await;
    }
}

async fn position(members: &[Member], id: u64) -> usize {
    for (position, member) in members.iter().enumerate() {
        let mut client = member.maintenance().await;
        let status = client.status(pb::StatusRequest {}).await;
        let header = status.unwrap().into_inner().header;
        if header.unwrap().member_id == id {
            return position;
        }
    }
    panic!("no member has the leader's ID")
}

#[tokio::test]
async fn learner_is_promoted_automatically_when_configured() {
    let policy = ["--promote-learners-after", "500ms"];
    let mut first = Member::cluster(1).remove(0).with(&policy);
    first.start();
    let mut learner = Member::joining(std::slice::from_ref(&first), 1);
    let id = add(&first, &learner, true).await;
    learner.start();
    first.wait_for_log(&format!("the leader decided to promote learner {id:x}"));
    first.wait_for_log("the learner has been in sync for ");
    let mut client = learner.maintenance().await;
    while { client.status(pb::StatusRequest {}).await }.is_ok_and(|it| it.get_ref().is_learner) {}
    // The promoted learner is a voter, so this write needs both members.
    put(&learner, "two").await;
    assert_eq!(member_ids(&first).await.len(), 2);
}
