//! Tests of the Lock and Election services.

use quorate_net::grpc::v3electionpb::election_client::ElectionClient;
use quorate_net::grpc::v3lockpb::lock_client::LockClient;
use quorate_proto::{etcdserverpb as pb, v3electionpb as epb, v3lockpb};
use quorate_testkit::{Member, TIMEOUT, requests, wait_until};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::grpc_proxy::proxy;

fn locks(member: &Member) -> LockClient<Channel> {
    LockClient::new(member.channel())
}

fn lock(lease: i64) -> v3lockpb::LockRequest {
    v3lockpb::LockRequest {
        name: "L".into(),
        lease,
    }
}

async fn unlock(member: &Member, key: &'static str) -> Result<(), Status> {
    let request = v3lockpb::UnlockRequest { key: key.into() };
    locks(member).unlock(request).await.map(drop)
}

/// Starts a member with the leases 10, 11 and 12.
async fn member_with_leases() -> Member {
    let member = Member::single().started();
    for lease in [10, 11, 12] {
        member.grant_lease(lease).await;
    }
    member
}

/// Starts a `Lock` call in a background task, and returns once the call is queued for the lock.
async fn spawn_lock_waiter(
    member: &Member,
    lease: i64,
) -> JoinHandle<Result<Response<v3lockpb::LockResponse>, Status>> {
    let mut client = locks(member);
    let waiting = tokio::spawn(async move { client.lock(lock(lease)).await });
    wait_for_key(member, &format!("L/{lease:x}"), true).await;
    waiting
}

/// Waits until `key` exists or, if `expected` is false, until it is absent.
async fn wait_for_key(member: &Member, key: &str, expected: bool) {
    let description = format!("{key} has exists={expected}");
    wait_until(&description, async || member.has_key(key).await == expected).await;
}

/// Returns the error message of a failed call. Asserts the code `Unknown`, which the Lock and
/// Election services use for all errors tested here.
fn error_message<T: std::fmt::Debug>(rejected: Result<T, Status>) -> String {
    let rejected = rejected.unwrap_err();
    assert_eq!(rejected.code(), Code::Unknown, "{rejected:?}");
    rejected.message().to_owned()
}

#[tokio::test]
async fn lock_is_granted_in_fifo_order() {
    let member = member_with_leases().await;
    let held = locks(&member).lock(lock(10)).await;
    let held = held.unwrap().into_inner();
    assert_eq!(held.key, "L/a");
    let again = locks(&member).lock(lock(10)).await;
    let again = again.unwrap().into_inner();
    assert_eq!(
        (again.key, again.header.map(|header| header.revision)),
        (held.key, Some(2))
    );

    let second = spawn_lock_waiter(&member, 11).await;
    let third = spawn_lock_waiter(&member, 12).await;
    unlock(&member, "L/a").await.unwrap();
    let held = second.await.unwrap().unwrap().into_inner();
    assert_eq!(held.key, "L/b");
    assert!(!third.is_finished(), "one holder at a time");

    // Revoking the holder's lease releases the lock.
    let revoke = pb::LeaseRevokeRequest { id: 11 };
    member.lease().lease_revoke(revoke).await.unwrap();
    let held = third.await.unwrap().unwrap().into_inner();
    assert_eq!(held.key, "L/c");
}

#[tokio::test]
async fn canceled_lock_call_leaves_the_queue() {
    let member = member_with_leases().await;
    locks(&member).lock(lock(10)).await.unwrap();
    let canceled = spawn_lock_waiter(&member, 11).await;
    let waiter = spawn_lock_waiter(&member, 12).await;
    canceled.abort();
    wait_for_key(&member, "L/b", false).await;
    unlock(&member, "L/a").await.unwrap();
    waiter.await.unwrap().unwrap();
}

#[tokio::test]
async fn retried_lock_call_keeps_its_position_when_the_first_is_canceled() {
    let member = member_with_leases().await;
    locks(&member).lock(lock(10)).await.unwrap();
    let first = spawn_lock_waiter(&member, 11).await;
    let mut client = locks(&member);
    let again = tokio::spawn(async move { client.lock(lock(11)).await });
    let version = async || member.range(requests::get("L/b")).await.kvs[0].version;
    wait_until("the retry arrives", async || version().await == 2).await;
    let other = spawn_lock_waiter(&member, 12).await;
    let raft_index = async || member.status().await.raft_index;
    let index = raft_index().await;
    first.abort();
    // The member cleans up after the canceled `Lock` call by proposing a Raft entry. Wait for that
    // proposal before unlocking `L/a`.
    let is_proposed = async || raft_index().await > index;
    wait_until("the cleanup is proposed", is_proposed).await;
    unlock(&member, "L/a").await.unwrap();
    let held = again.await.unwrap().unwrap().into_inner();
    assert_eq!(held.key, "L/b");
    assert!(!other.is_finished(), "one holder at a time");
}

#[tokio::test]
async fn lock_errors_match_etcd() {
    let member = Member::single().started();
    let not_found = locks(&member).lock(lock(99)).await;
    assert_eq!(
        error_message(not_found),
        "etcdserver: requested lease not found"
    );
    let nameless = unlock(&member, "").await;
    assert_eq!(error_message(nameless), "etcdserver: key is not provided");

    for lease in [10, 11] {
        member.grant_lease(lease).await;
    }
    locks(&member).lock(lock(10)).await.unwrap();
    let waiting = spawn_lock_waiter(&member, 11).await;
    let revoke = pb::LeaseRevokeRequest { id: 11 };
    member.lease().lease_revoke(revoke).await.unwrap();
    unlock(&member, "L/a").await.unwrap();
    assert_eq!(
        error_message(waiting.await.unwrap()),
        "mutex: session is expired"
    );

    // A `Lock` call without a lease gets a newly granted lease.
    let held = locks(&member).lock(lock(0)).await;
    let held = held.unwrap().into_inner();
    let key = str::from_utf8(&held.key).unwrap();
    assert_ne!(member.range(requests::get(key)).await.kvs[0].lease, 0);
}

#[tokio::test]
async fn lock_stays_inside_the_namespace_of_a_proxy() {
    let mut member = member_with_leases().await;
    let proxy = proxy(&member, &["--namespace", "p/"]);
    let mut client = LockClient::new(proxy.channel());
    let key = client.lock(lock(10)).await.unwrap().into_inner().key;
    assert_eq!(key, "L/a");
    assert!(member.has_key("p/L/a").await);
    member.put("L/a", "outside").await;
    client
        .unlock(v3lockpb::UnlockRequest { key })
        .await
        .unwrap();
    assert!(!member.has_key("p/L/a").await && member.has_key("L/a").await);
    let nameless = client.unlock(v3lockpb::UnlockRequest::default()).await;
    assert_eq!(error_message(nameless), "etcdserver: key is not provided");

    // A waiter that loses its member gets an error that clients retry.
    client.lock(lock(10)).await.unwrap();
    let waiter = tokio::spawn(async move { client.lock(lock(11)).await });
    wait_for_key(&member, "p/L/b", true).await;
    member.kill();
    assert_eq!(waiter.await.unwrap().unwrap_err().code(), Code::Unavailable);
}

fn campaign(lease: i64, value: &'static str) -> epb::CampaignRequest {
    epb::CampaignRequest {
        name: "E".into(),
        lease,
        value: value.into(),
    }
}

fn election() -> epb::LeaderRequest {
    epb::LeaderRequest { name: "E".into() }
}

#[tokio::test]
async fn election_has_one_observable_leader() {
    let member = member_with_leases().await;
    check_election(&member, member.channel(), "").await;
}

#[tokio::test]
async fn election_stays_inside_the_namespace_of_a_proxy() {
    let member = member_with_leases().await;
    let proxy = proxy(&member, &["--namespace", "p/"]);
    check_election(&member, proxy.channel(), "p/").await;
}

/// Runs an election over `channel`, which stores its keys on `member` under `namespace`.
async fn check_election(member: &Member, channel: Channel, namespace: &str) {
    let mut client = ElectionClient::new(channel);
    assert_eq!(
        error_message(client.leader(election()).await),
        "election: no leader"
    );
    let observed = client.observe(election()).await;
    let mut observed = observed.unwrap().into_inner();

    let won = client.campaign(campaign(10, "one")).await;
    let leader = won.unwrap().into_inner().leader;
    let leader = leader.unwrap();
    assert_eq!((&*leader.key, leader.lease), (&b"E/a"[..], 10));
    assert_eq!(leader.name, "E");
    let next_value = async |observed: &mut tonic::Streaming<epb::LeaderResponse>| {
        let next = tokio::time::timeout(TIMEOUT, observed.message());
        let response = next.await.unwrap().unwrap();
        let kv = response.and_then(|response| response.kv).unwrap();
        assert!(kv.key.starts_with(b"E/"), "{kv:?}");
        kv.value
    };
    assert_eq!(next_value(&mut observed).await, "one");

    let mut other = client.clone();
    let candidate = tokio::spawn(async move { other.campaign(campaign(11, "two")).await });
    wait_for_key(member, &format!("{namespace}E/b"), true).await;
    let proclaim = epb::ProclaimRequest {
        leader: Some(leader.clone()),
        value: "one, still".into(),
    };
    client.proclaim(proclaim).await.unwrap();
    assert_eq!(next_value(&mut observed).await, "one, still");
    // If the election's winner campaigns again with the same lease, only its value changes.
    let again = client.campaign(campaign(10, "one, again")).await;
    assert_eq!(
        again.unwrap().into_inner().leader.map(|leader| leader.rev),
        Some(leader.rev)
    );
    assert_eq!(next_value(&mut observed).await, "one, again");

    let resign = epb::ResignRequest {
        leader: Some(leader.clone()),
    };
    client.resign(resign).await.unwrap();
    let won = candidate.await.unwrap().unwrap();
    assert_eq!(won.into_inner().leader.map(|leader| leader.lease), Some(11));
    assert_eq!(next_value(&mut observed).await, "two");
    let now = client.leader(election()).await.unwrap();
    let now = now.into_inner().kv.unwrap();
    assert_eq!((now.key, now.value), ("E/b".into(), "two".into()));

    let proclaim = epb::ProclaimRequest {
        leader: Some(leader),
        value: "too late".into(),
    };
    assert_eq!(
        error_message(client.proclaim(proclaim).await),
        "election: not leader"
    );
    let no_leader = epb::ProclaimRequest::default();
    assert_eq!(
        error_message(client.proclaim(no_leader).await),
        "\"leader\" field must be provided"
    );
}

#[tokio::test]
async fn candidate_without_a_lease_does_not_win() {
    let member = member_with_leases().await;
    let mut client = ElectionClient::new(member.channel());
    client.campaign(campaign(10, "one")).await.unwrap();
    let expired = tokio::spawn(async move { client.campaign(campaign(11, "two")).await });
    wait_for_key(&member, "E/b", true).await;
    for id in [11, 10] {
        let revoke = pb::LeaseRevokeRequest { id };
        member.lease().lease_revoke(revoke).await.unwrap();
    }
    let message = error_message(expired.await.unwrap());
    assert_eq!(message, "election: session is expired");
}

#[tokio::test]
async fn waiter_whose_key_was_recreated_does_not_get_the_lock() {
    let member = member_with_leases().await;
    locks(&member).lock(lock(10)).await.unwrap();
    let removed = spawn_lock_waiter(&member, 11).await;
    let next = spawn_lock_waiter(&member, 12).await;
    unlock(&member, "L/b").await.unwrap();
    let last = spawn_lock_waiter(&member, 11).await;
    unlock(&member, "L/a").await.unwrap();
    next.await.unwrap().unwrap();
    let message = error_message(removed.await.unwrap());
    assert_eq!(message, "mutex: session is expired");
    unlock(&member, "L/c").await.unwrap();
    last.await.unwrap().unwrap();
}
