//! Tests that forwarded requests do not wait for an unrelated peer, URL or caller.

use std::sync::Arc;

use futures_util::future::{join_all, select_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_core::primitives::types::{LeaseId, MemberId};
use quorate_core::protocol::interface::Peer;
use quorate_net::peer::limits::RENEWALS_MAX;
use quorate_net::peer::{CallError, Service};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::fixed_node::{LEASE, LEASE_SLOW, LEASE_STUCK};
use super::member::{CLUSTER, Member, TEST_TIMEOUT, config, heartbeat, next_request, pair};

const NOT_FOUND: &[u8] =
    b"HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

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
async fn simultaneous_renewals_share_a_request_until_the_leader_refuses_one() {
    let (follower, leader) = (Member::start(1).await, MemberId(2));
    let fake_leader = follower.set_fake_peer(leader).await;
    let renew_two = || {
        let renew = |id| follower.transport.lease_renew(leader, LeaseId(id));
        timeout(TEST_TIMEOUT, join_all([renew(7), renew(8)]))
    };
    let respond = async |path: &str, response: &[u8]| loop {
        let (request_line, mut stream) = next_request(&fake_leader).await;
        if request_line.starts_with("POST /leases") {
            assert_eq!(request_line, format!("POST {path}"));
            stream.write_all(response).await.unwrap();
            break stream;
        }
    };
    let head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 16\r\n\r\n";
    let both = [&head[..], &30_i64.to_be_bytes(), &40_i64.to_be_bytes()].concat();
    let (ttls, _) = tokio::join!(renew_two(), respond("/leases/batch", &both));
    assert!(matches!(ttls.unwrap()[..], [Ok(30), Ok(40)]));

    let failed = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    let single = ("/leases", NOT_FOUND);
    for exchanges in [
        &[("/leases/batch", &failed[..]), single, single][..],
        &[("/leases/batch", NOT_FOUND), single, single],
        &[single; 2],
    ] {
        let respond_to_all = async {
            let mut streams = Vec::new();
            for (path, response) in exchanges {
                streams.push(respond(path, response).await);
            }
            streams
        };
        let (ttls, _) = tokio::join!(renew_two(), respond_to_all);
        assert!(matches!(ttls.unwrap()[0], Err(CallError::NotFound(_))));
    }
}

#[tokio::test]
async fn stuck_or_unknown_lease_does_not_affect_the_others_in_its_batch() {
    let (leader, follower) = pair().await;
    let renew = |id| follower.transport.lease_renew(leader.id, id);
    tokio::select! {
        biased;
        _ = renew(LEASE_STUCK) => panic!("the others waited for the stuck lease"),
        results = join_all([renew(LeaseId(1)), renew(LEASE)]) => {
            assert!(matches!(results[..], [Err(CallError::NotFound(_)), Ok(60)]));
        }
    }
}

/// Starts a follower with descriptors for four times as many single renewals.
async fn follower_with_many_descriptors() -> Member {
    let mut config = config();
    config.renewal_descriptors = 4 * RENEWALS_MAX;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    Member::serve(MemberId(1), CLUSTER, listener, config)
}

#[tokio::test]
async fn lone_renewal_of_a_healthy_or_unknown_lease_does_not_queue_behind_stuck_ones() {
    let (leader, follower) = (
        Member::start(2).await,
        follower_with_many_descriptors().await,
    );
    follower.transport.update_peers(vec![leader.peer()]);
    let renew = |id| follower.transport.lease_renew(leader.id, id).boxed();
    let count = 2 * RENEWALS_MAX;
    let stuck = select_all((0..count).map(|_| renew(LEASE_STUCK)));
    let mut requests = leader.node.slow_requests.subscribe();
    let others = async {
        // This ends the batch, so the stuck renewals arrive again on their own, up to the limit.
        renew(LEASE).await.unwrap();
        let all_sent = requests.wait_for(|it| *it >= count + RENEWALS_MAX);
        all_sent.await.unwrap();
        (renew(LEASE).await, renew(LeaseId(1)).await)
    };
    tokio::select! {
        biased;
        _ = stuck => panic!("a renewal waited for a stuck one"),
        results = timeout(TEST_TIMEOUT, others) => {
            assert!(matches!(results, Ok((Ok(60), Err(CallError::NotFound(_))))));
        }
    }
    assert_eq!(*requests.borrow(), count + RENEWALS_MAX);
}

#[tokio::test]
async fn slow_renewals_do_not_block_others_behind_a_leader_without_batches() {
    let (follower, leader) = (follower_with_many_descriptors().await, MemberId(2));
    let fake_leader = follower.set_fake_peer(leader).await;
    let next_renewal = async || loop {
        let (request, mut stream) = next_request(&fake_leader).await;
        match request.as_str() {
            "POST /leases" => return stream,
            "POST /leases/batch" => stream.write_all(NOT_FOUND).await.unwrap(),
            _ => {}
        }
    };
    // One at a time, so that the follower learns of the refusal only once it is at its limit.
    let (mut calls, mut open) = (FuturesUnordered::new(), Vec::new());
    for _ in 0..RENEWALS_MAX + 8 {
        calls.push(follower.transport.lease_renew(leader, LEASE));
        tokio::select! {
            biased;
            _ = calls.next() => panic!("a renewal waited for an earlier one to time out"),
            stream = next_renewal() => open.push(stream),
        }
    }
}

#[tokio::test]
async fn nearly_full_peer_port_closes_a_connection_after_its_response() {
    let member = Member::start(1).await;
    let service = Service::new(Arc::clone(&member.transport), Arc::clone(&member.node));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = Arc::new(service.with_connections_max(10));
    tokio::spawn(service.serve(listener, std::future::pending()));
    let mut open = Vec::new();
    for _ in 0..9 {
        open.push(TcpStream::connect(address).await.unwrap());
    }
    let is_closed = async |stream: &mut TcpStream| {
        stream
            .write_all(b"GET /version HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        let mut response = vec![0; 4096];
        let read = stream.read(&mut response).await.unwrap();
        String::from_utf8_lossy(&response[..read]).contains("connection: close")
    };
    assert!(is_closed(open.last_mut().unwrap()).await);
    let mut to_empty_port = TcpStream::connect(member.address).await.unwrap();
    assert!(!is_closed(&mut to_empty_port).await);
}

#[tokio::test]
async fn lease_requests_wait_for_a_slow_quorum_without_a_retry() {
    let (leader, follower) = pair().await;
    let transport = &follower.transport;
    let renew = || transport.lease_renew(leader.id, LEASE_SLOW);
    let query = transport.lease_time_to_live(leader.id, LEASE_SLOW, false);
    let (alone, queried) = tokio::join!(renew(), query);
    assert_eq!((alone.unwrap(), queried.unwrap().granted_ttl), (60, 60));

    let batch = join_all([renew(), renew()]).await;
    assert!(matches!(batch[..], [Ok(60), Ok(60)]));
    assert_eq!(*leader.node.slow_requests.borrow(), 4);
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

#[tokio::test]
async fn raft_message_does_not_take_the_connection_of_forwarded_requests() {
    let (follower, leader) = (Member::start(1).await, MemberId(2));
    let fake_leader = follower.set_fake_peer(leader).await;
    let mut open = Vec::new();
    let mut accept_until = async |wanted: &str| loop {
        let (request, mut connection) = next_request(&fake_leader).await;
        if request.starts_with(wanted) {
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            connection.write_all(response).await.unwrap();
            return connection;
        }
        open.push(connection);
    };
    let call = follower.transport.lease_time_to_live(leader, LEASE, false);
    let (_, _pooled) = tokio::join!(call, accept_until("POST /leases"));

    follower.send(leader, [heartbeat(1)]);
    let new_connection = timeout(TEST_TIMEOUT, accept_until("POST /raft"));
    new_connection.await.unwrap();
}
