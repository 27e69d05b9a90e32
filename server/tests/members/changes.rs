//! A cluster whose members change while it runs.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use crate::cluster::{UNHEALTHY, add, has, start, until_taken};
use crate::support::Member;

const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

async fn promote(asked: &Member, id: u64) {
    until_taken(NOT_READY, async || {
        let request = pb::MemberPromoteRequest { id };
        asked.membership().await.member_promote(request).await
    })
    .await;
}

async fn remove(asked: &Member, id: u64) {
    until_taken(UNHEALTHY, async || {
        let request = pb::MemberRemoveRequest { id };
        asked.membership().await.member_remove(request).await
    })
    .await;
}

pub(crate) async fn put(member: &Member, key: &str) {
    let put = pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        ..Default::default()
    };
    // A leader that was removed is missed for a moment.
    while let Err(error) = member.kv().await.put(put.clone()).await {
        assert_eq!(error.code(), Code::Unavailable, "{error:?}");
    }
}

/// Whom the cluster consists of, by a linearizable read.
pub(crate) async fn member_ids(asked: &Member) -> Vec<u64> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = asked.membership().await.member_list(request).await;
    let list = list.expect("there is a leader").into_inner().members;
    list.iter().map(|member| member.id).collect()
}

#[tokio::test]
async fn one_member_becomes_three_and_one_again() {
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
    let first = first
        .expect("it is local")
        .into_inner()
        .header
        .unwrap()
        .member_id;
    for id in [first, second] {
        let stays = members.last().expect("the last one stays");
        remove(stays, id).await;
        let (status, log) = members[0].wait_exit();
        assert!(status.success(), "{log}");
        assert!(
            log.contains("the member has been permanently removed"),
            "{log}"
        );
        members.remove(0);
        put(members.last().expect("it stays"), &format!("without-{id}")).await;
    }
    assert_eq!(member_ids(&members[0]).await, [third]);
}

#[tokio::test]
async fn a_member_that_was_not_added_as_it_says_does_not_join() {
    let running = [Member::alone()];
    let mut stranger = Member::joining(&running, 1);
    stranger.launch();
    let (status, log) = stranger.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("member count is unequal"), "{log}");

    let added = Member::joining(&running, 1);
    add(&running[0], &added, true).await;
    let mut moved = Member::joining(&running, 1);
    moved.launch();
    let (status, log) = moved.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(
        log.contains("unmatched member while checking PeerURLs"),
        "{log}"
    );
}

#[tokio::test]
async fn a_leader_that_is_asked_to_remove_itself_says_that_it_is_done() {
    let mut members = Member::cluster(3);
    start(&mut members);
    while members.len() > 1 {
        // Links that are younger than five seconds do not count.
        let leads = until_taken(UNHEALTHY, async || {
            let mut asked = members[0].maintenance().await;
            let leader = asked
                .status(pb::StatusRequest {})
                .await?
                .into_inner()
                .leader;
            let leads = position(&members, leader).await;
            let request = pb::MemberRemoveRequest { id: leader };
            let mut asked = members[leads].membership().await;
            asked.member_remove(request).await.map(|_| leads)
        });
        let leads = leads.await;
        let (status, log) = members[leads].wait_exit();
        assert!(status.success(), "{log}");
        members.remove(leads);
        put(&members[0], "after").await;
    }
}

async fn position(members: &[Member], id: u64) -> usize {
    for (position, member) in members.iter().enumerate() {
        let mut asked = member.maintenance().await;
        let status = asked.status(pb::StatusRequest {}).await;
        let header = status.expect("it is local").into_inner().header;
        if header.expect("each answer has one").member_id == id {
            return position;
        }
    }
    panic!("a stranger leads")
}

#[tokio::test]
async fn a_learner_votes_without_an_operator_if_a_flag_says_so() {
    let policy = ["--promote-learners-after", "500ms"];
    let mut first = Member::cluster(1).remove(0).with(&policy);
    first.start();
    let mut learner = Member::joining(std::slice::from_ref(&first), 1);
    let id = add(&first, &learner, true).await;
    learner.start();
    first.wait_for_log(&format!("the leader decided to promote learner {id:x}"));
    first.wait_for_log("the learner has been in sync for ");
    let mut asked = learner.maintenance().await;
    while { asked.status(pb::StatusRequest {}).await }.is_ok_and(|it| it.get_ref().is_learner) {}
    // Both are needed for it now.
    put(&learner, "two").await;
    assert_eq!(member_ids(&first).await.len(), 2);
}
