//! Tests of runtime membership changes: adding, promoting and removing members.

use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::enable_auth;
use quorate_testkit::{
    CertificateAuthority, Cluster, Member, assert_contains, free_address, http, retry, tls_channel,
    wait_until,
};
use tonic::{Code, Status};

async fn promote(member: &Member, id: u64) {
    retry::until_accepted(retry::NOT_IN_SYNC, async || {
        let request = pb::MemberPromoteRequest { id };
        member.membership().member_promote(request).await
    })
    .await;
}

async fn remove(member: &Member, id: u64) {
    retry::until_accepted(retry::UNHEALTHY, async || {
        let request = pb::MemberRemoveRequest { id };
        member.membership().member_remove(request).await
    })
    .await;
}

/// Writes `key`. Retries, because the cluster is briefly unavailable after it loses its leader.
pub(crate) async fn put(member: &Member, key: &str) {
    let check = |error: &Status| assert_eq!(error.code(), Code::Unavailable, "{error:?}");
    let is_written = async || member.try_put(key, "").await.inspect_err(check).is_ok();
    wait_until("the cluster accepts a write", is_written).await;
}

/// Returns the IDs of all members, using a linearizable read.
pub(crate) async fn member_ids(queried: &Member) -> Vec<u64> {
    let list = queried.member_list().await;
    list.iter().map(|member| member.id).collect()
}

#[tokio::test]
async fn cluster_grows_to_three_members_and_shrinks_to_one() {
    let mut members = vec![Member::single().started()];
    put(&members[0], "alone").await;

    let mut learner = Member::temporary(1).joining(&members);
    let second = members[0].add_member(&learner, true).await;
    learner.start();
    promote(&members[0], second).await;
    members.push(learner);

    let mut voter = Member::temporary(2).joining(&members);
    let third = members[1].add_member(&voter, false).await;
    voter.start();
    // A new connection would not count as healthy for another five seconds.
    assert!(!voter.has_logged("removed remote peer"));
    members.push(voter);
    for (number, member) in members.iter().enumerate() {
        put(member, &format!("three-{number}")).await;
    }
    for member in members.iter() {
        assert!(member.has_key("alone").await && member.has_key("three-2").await);
    }

    let request = pb::MemberRemoveRequest { id: 77 };
    let unknown = members[0].membership().member_remove(request).await;
    assert_eq!(
        unknown.unwrap_err().message(),
        "etcdserver: member not found"
    );

    let first = members[0].id().await;
    for id in [first, second] {
        let survivor = members.last().unwrap();
        remove(survivor, id).await;
        let (status, log) = members[0].wait_exit();
        assert!(status.success(), "{log}");
        assert_contains(&log, "the member has been permanently removed");
        members.remove(0);
        put(members.last().unwrap(), &format!("without-{id}")).await;
    }
    assert_eq!(member_ids(&members[0]).await, [third]);
}

#[tokio::test]
async fn member_cannot_join_unless_added_with_its_peer_url() {
    let running = [Member::single().started()];
    let mut outsider = Member::temporary(1).joining(&running);
    outsider.assert_start_fails("member count is unequal");

    let added = Member::temporary(1).joining(&running);
    running[0].add_member(&added, true).await;
    let mut wrong_url = Member::temporary(1).joining(&running);
    wrong_url.assert_start_fails("unmatched member while checking PeerURLs");
}

#[tokio::test]
async fn new_member_learns_of_its_removal_without_being_contacted() {
    let running = [Member::single().started()];
    // The learner does not listen on its advertised URL, so it must connect to the leader itself.
    let mut learner = Member::temporary(1)
        .joining(&running)
        .with_flag("--listen-peer-urls", "http://127.0.0.1:0");
    let id = running[0].add_member(&learner, true).await;
    learner.launch();
    learner.wait_for_log("serving peer traffic");
    remove(&running[0], id).await;
    let (status, log) = learner.wait_exit();
    assert!(status.success(), "{log}");
    assert_contains(&log, "the member has been permanently removed");
}

#[tokio::test]
async fn leader_acknowledges_its_own_removal() {
    let mut members = Cluster::temporary(3).started();
    while members.len() > 1 {
        // Retry, because the cluster counts as unhealthy until its peer connections are five
        // seconds old.
        let leader_index = retry::until_accepted(retry::UNHEALTHY, async || {
            let leader = members[0].status().await.leader;
            let leader_index = index_by_id(&members, leader).await;
            let request = pb::MemberRemoveRequest { id: leader };
            let mut client = members[leader_index].membership();
            client.member_remove(request).await.map(|_| leader_index)
        });
        let leader_index = leader_index.await;
        let (status, log) = members[leader_index].wait_exit();
        assert!(status.success(), "{log}");
        members.remove(leader_index);
        put(&members[0], "after").await;
    }
}

async fn index_by_id(members: &[Member], id: u64) -> usize {
    for (index, member) in members.iter().enumerate() {
        if member.id().await == id {
            return index;
        }
    }
    panic!("no member has the leader's ID")
}

#[tokio::test]
async fn learner_is_promoted_automatically_when_configured() {
    let policy = ["--promote-learners-after", "500ms"];
    let first = Member::single().with_args(&policy).started();
    let mut learner = Member::temporary(1).joining(std::slice::from_ref(&first));
    let id = first.add_member(&learner, true).await;
    learner.start();
    first.wait_for_log(&format!("the leader decided to promote learner {id:x}"));
    first.wait_for_log("the learner has been in sync for ");
    let is_voter = async || !learner.status().await.is_learner;
    wait_until("the learner is a voter", is_voter).await;
    // The promoted learner is a voter, so this write needs both members.
    put(&learner, "two").await;
    assert_eq!(member_ids(&first).await.len(), 2);
}

#[tokio::test]
async fn certificate_user_promotes_a_learner_through_a_follower() {
    let ca = CertificateAuthority::new();
    for name in ["root", "alice"] {
        ca.issue(name, name, &[]);
    }
    let mut tls_addresses = Vec::new();
    let with_tls = |member: Member| {
        let address = free_address();
        let member = member.with_tls_listener(&address);
        tls_addresses.push(address);
        member.with_certificate(&ca).with_client_cert_auth(&ca)
    };
    let members = Cluster::temporary(2).map(with_tls);
    let members = members
        .with_args(&["--strict-reconfig-check=false"])
        .started();
    let mut learner = Member::temporary(2).joining(&members);
    let id = members[0].add_member(&learner, true).await;
    let leader = members.leader().await;
    let (follower, voter) = (1 - leader, members[leader].id().await);
    enable_auth(members[follower].channel()).await;

    let promote_as = async |name, id| {
        let channel = tls_channel(&tls_addresses[follower], &ca.identity(name)).await;
        let request = pb::MemberPromoteRequest { id };
        ClusterClient::new(channel.unwrap())
            .member_promote(request)
            .await
    };
    for (id, error) in [
        (id, "in sync with leader"),
        (voter, "can only promote a learner member"),
        (77, "member not found"),
    ] {
        assert_contains(promote_as("root", id).await.unwrap_err().message(), error);
    }

    learner.start();
    let denied = promote_as("alice", id).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied, "{denied:?}");
    // The leader's peer port still requires a token.
    let anonymous = http::request(&format!("POST /members/promote/{id}"), &["host: x"], "");
    let response = http::send(&members[leader].peer_address(), &anonymous).unwrap();
    assert_eq!(response.status, 500, "{response:?}");

    let promotion = async || promote_as("root", id).await;
    let promoted = retry::until_accepted(retry::NOT_IN_SYNC, promotion).await;
    let list = promoted.into_inner().members;
    assert!(
        list.len() == 3 && list.iter().all(|it| !it.is_learner),
        "{list:?}"
    );
}
