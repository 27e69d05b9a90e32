//! Tests for cases in which a peer's address leads to the wrong server: a different member, a
//! server outside the cluster, or a server that does not respond.

use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use quorate_net::peer::{PeerEvent, TransportConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::member::{CLUSTER, Member, TEST_TIMEOUT, append, config, heartbeat, next_request};

/// Makes `member` and `peer` each other's peers, sends a message from `peer`, and waits until
/// `member` receives it. Panics if `member` is first told that it was removed from the cluster.
async fn expect_message_from(member: &mut Member, peer: &Member) {
    peer.transport.update_peers(vec![member.peer()]);
    member.transport.update_peers(vec![peer.peer()]);
    peer.send(member.id, [heartbeat(7)]);
    loop {
        match member.event().await {
            PeerEvent::Unreachable(_) => {}
            PeerEvent::Received { message, .. } => return assert_eq!(message.commit, 7),
            PeerEvent::Removed { by } => panic!("unexpected removal reported by {by:?}"),
        }
    }
}

#[tokio::test]
async fn wrong_member_at_peer_address_does_not_cause_removal() {
    let (mut one, two) = (Member::start(1).await, Member::start(2).await);
    let three = Member::start(3).await;
    three.transport.update_peers(vec![one.peer()]);
    one.set_peer(two.id, three.endpoint().to_string());
    one.send(two.id, [heartbeat(1)]);
    assert_eq!(one.event().await, PeerEvent::Unreachable(two.id));
    expect_message_from(&mut one, &two).await;
}

#[tokio::test]
async fn invalid_peer_responses_only_mark_the_peer_unreachable() {
    for response in [
        "403 Forbidden\r\n",
        "410 Gone\r\n",
        "412 Precondition Failed\r\nX-Server-Version: nonsense\r\n",
        "200 OK\r\nX-Server-Version: nonsense\r\n",
        "200 OK\r\nX-Server-Version: \r\nX-Min-Cluster-Version: 3\r\n",
    ] {
        // Start new members in each iteration, because a stream left over from the previous
        // iteration could lose a message.
        let (mut one, two) = (Member::start(1).await, Member::start(2).await);
        let fake_peer = one.set_fake_peer(two.id).await;
        one.send(two.id, [heartbeat(1)]);
        let mut pending = vec!["POST /raft", "GET /raft/stream/m"];
        while !pending.is_empty() {
            let (request_line, mut stream) = next_request(&fake_peer).await;
            let response =
                format!("HTTP/1.1 {response}Connection: close\r\nContent-Length: 0\r\n\r\n");
            // The member may already have closed the connection.
            let _ = stream.write_all(response.as_bytes()).await;
            pending.retain(|line| !request_line.starts_with(line));
        }
        assert_eq!(one.event().await, PeerEvent::Unreachable(two.id));
        expect_message_from(&mut one, &two).await;
    }
}

#[tokio::test]
async fn silent_peer_becomes_inactive() {
    let one = member_with_short_read_timeout().await;
    let two = MemberId(2);
    let fake_peer = one.set_fake_peer(two).await;
    // Play the peer: accept the member's requests for the msgapp and message streams, and then send
    // nothing, not even EOF. Both streams must hit the read timeout.
    let mut open = Vec::new();
    while open.len() < 2 {
        let (request_line, mut stream) = next_request(&fake_peer).await;
        if request_line.starts_with("GET /raft/stream/") {
            let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            stream.write_all(response).await.unwrap();
            open.push(stream);
        }
    }
    one.wait(two, |status| {
        status.received_failures >= 2 && status.active_since.is_none()
    })
    .await;
}

#[tokio::test]
async fn silent_stream_also_ends_the_stream_in_the_other_direction() {
    let one = member_with_short_read_timeout().await;
    let fake_peer = one.set_fake_peer(MemberId(2)).await;
    let mut outbound = open_stream_as_member_2(&one, "message").await;
    let accept_silently = async {
        let mut open = Vec::new();
        loop {
            let (_, mut stream) = next_request(&fake_peer).await;
            let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            // The member may already have closed the connection.
            let _ = stream.write_all(response).await;
            open.push(stream);
        }
    };
    let read_last_chunk = async {
        let mut received = Vec::new();
        while !received.ends_with(b"\r\n0\r\n\r\n") {
            assert_ne!(outbound.read_buf(&mut received).await.unwrap(), 0);
        }
    };
    tokio::select! {
        () = accept_silently => {}
        ended = tokio::time::timeout(TEST_TIMEOUT, read_last_chunk) => ended.unwrap(),
    }
}

#[tokio::test]
async fn silent_append_stream_leaves_the_other_direction_open() {
    let one = member_with_short_read_timeout().await;
    let fake_peer = one.set_fake_peer(MemberId(2)).await;
    let _outbound = open_stream_as_member_2(&one, "msgapp").await;
    // The member dials again only after it has handled the previous timeout.
    let (mut open, mut dials) = (Vec::new(), 0);
    while dials < 4 {
        let (request_line, mut stream) = next_request(&fake_peer).await;
        dials += u32::from(request_line.starts_with("GET /raft/stream/msgapp/"));
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        // The member may already have closed the connection.
        let _ = stream.write_all(response).await;
        open.push(stream);
    }
    assert!(one.transport.statuses()[0].streams[0]);
}

async fn member_with_short_read_timeout() -> Member {
    let config = TransportConfig {
        read_timeout: Duration::from_millis(50),
        ..config()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    Member::serve(MemberId(1), CLUSTER, listener, config)
}

async fn open_stream_as_member_2(one: &Member, name: &str) -> TcpStream {
    let mut stream = TcpStream::connect(one.address).await.unwrap();
    let request = format!(
        "GET /raft/stream/{name}/2 HTTP/1.1\r\nHost: one\r\nX-Raft-To: 1\r\n\
        X-Server-From: 2\r\nX-Server-Version: 3.7.0\r\nX-Etcd-Cluster-ID: c1\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn an_append_does_not_use_the_stream_that_carries_the_heartbeats() {
    let (one, two) = (Member::start(1).await, MemberId(2));
    let fake_peer = one.set_fake_peer(two).await;
    let _heartbeats = open_stream_as_member_2(&one, "message").await;

    one.send(two, [append(1, b"entry")]);
    let posted = async { while next_request(&fake_peer).await.0 != "POST /raft" {} };
    tokio::time::timeout(TEST_TIMEOUT, posted).await.unwrap();
}
