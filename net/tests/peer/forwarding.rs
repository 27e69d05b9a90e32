//! Tests that forwarded requests do not wait for an unrelated peer, URL or caller.

use futures_util::FutureExt as _;
use quorate_core::MemberId;
use quorate_core::internal::interface::Peer;
use quorate_net::peer::limits::RENEWALS_MAX;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::fixed_node::LEASE;
use super::member::{Member, TEST_TIMEOUT, pair};

/// Starts more calls to `busy` than there are permits and stops polling them. Then calls `leader`.
async fn call_behind_stalled_calls(follower: &Member, busy: MemberId, leader: MemberId) {
    let transport = &follower.transport;
    let call = |member| async move {
        let time_to_live = transport.lease_time_to_live(member, LEASE, false);
        tokio::try_join!(transport.lease_renew(member, LEASE), time_to_live)
    };
    let mut stalled: Vec<_> = (0..4 * RENEWALS_MAX).map(|_| call(busy).boxed()).collect();
    for call in &mut stalled {
        assert!(tokio::task::unconstrained(call).now_or_never().is_none());
    }
    timeout(TEST_TIMEOUT, call(leader)).await.unwrap().unwrap();
}

#[tokio::test]
async fn frozen_peer_does_not_block_calls_to_another() {
    let (leader, follower) = pair().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = MemberId(3);
    let peer_urls = vec![format!("http://{}", listener.local_addr().unwrap())];
    let peers = vec![leader.peer(), Peer { member, peer_urls }];
    follower.transport.update_peers(peers);
    call_behind_stalled_calls(&follower, member, leader.id).await;
}

#[tokio::test]
async fn stalled_caller_does_not_block_other_callers() {
    let (leader, follower) = pair().await;
    call_behind_stalled_calls(&follower, leader.id, leader.id).await;
}

#[tokio::test]
async fn calls_start_at_the_url_that_works() {
    let (leader, follower) = (Member::start(1).await, Member::start(2).await);
    let directory = tempfile::tempdir().unwrap();
    let missing = format!("unix://{}/missing", directory.path().display());
    let mut peer = leader.peer();
    peer.peer_urls.insert(0, missing);
    leader.transport.update_peers(vec![follower.peer()]);
    follower.transport.update_peers(vec![peer]);
    leader.wait_for_streams(follower.id).await;
    assert_eq!(
        follower.transport.endpoints(leader.id)[0],
        leader.endpoint()
    );
}
