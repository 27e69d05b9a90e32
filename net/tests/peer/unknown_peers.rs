//! What a member makes of a peer that is another one, no member at all, or silent.

use std::time::Duration;

use quorate_core::MemberId;
use quorate_core::boundary::Peer;
use quorate_net::peer::{PeerEvent, Wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::member::{Member, heartbeat};

/// Waits for a message from the peer. No event may say meanwhile that the member was removed.
async fn hear_from(member: &mut Member, peer: &Member) {
    peer.transport.update_peers(vec![member.peer()]);
    member.transport.update_peers(vec![peer.peer()]);
    peer.send(member.id, [heartbeat(7)]);
    loop {
        match member.event().await {
            PeerEvent::Unreachable(_) => {}
            PeerEvent::Received { message, .. } => return assert_eq!(message.commit, 7),
            PeerEvent::Removed { by } => panic!("{by:?} has nothing to say about that"),
        }
    }
}

/// A server that listens where a peer should be.
struct Stranger(TcpListener);

impl Stranger {
    async fn listen() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.expect("a port"))
    }

    fn in_place_of(&self, member: MemberId) -> Peer {
        let address = self.0.local_addr().expect("bound");
        Peer {
            member,
            peer_urls: vec![format!("http://{address}")],
        }
    }

    /// The next request: its method and path, and its connection.
    async fn asked(&self) -> (String, TcpStream) {
        let (mut stream, _) = self.0.accept().await.expect("accepts");
        let mut request = vec![0; 4096];
        let read = stream.read(&mut request).await.expect("reads");
        let request = String::from_utf8_lossy(&request[..read]);
        let line = request.split(" HTTP").next().unwrap_or_default();
        (line.to_owned(), stream)
    }
}

#[tokio::test]
async fn a_peer_at_the_address_of_another_one_makes_nobody_leave() {
    let (mut one, two, three) = (
        Member::start(1).await,
        Member::start(2).await,
        Member::start(3).await,
    );
    three.transport.update_peers(vec![one.peer()]);
    one.transport.update_peers(vec![Peer {
        member: two.id,
        ..three.peer()
    }]);
    one.send(two.id, [heartbeat(1)]);
    assert_eq!(one.event().await, PeerEvent::Unreachable(two.id));
    hear_from(&mut one, &two).await;
}

#[tokio::test]
async fn invalid_peer_responses_only_mark_the_peer_unreachable() {
    for answer in [
        "403 Forbidden\r\n",
        "410 Gone\r\n",
        "412 Precondition Failed\r\nX-Server-Version: nonsense\r\n",
        "200 OK\r\nX-Server-Version: nonsense\r\n",
        "200 OK\r\nX-Server-Version: \r\nX-Min-Cluster-Version: 3\r\n",
    ] {
        // Both anew: a message would be lost on a stream that the last round has left.
        let (mut one, two) = (Member::start(1).await, Member::start(2).await);
        let stranger = Stranger::listen().await;
        one.transport
            .update_peers(vec![stranger.in_place_of(two.id)]);
        one.send(two.id, [heartbeat(1)]);
        let mut unanswered = vec!["POST /raft", "GET /raft/stream/m"];
        while !unanswered.is_empty() {
            let (asked, mut stream) = stranger.asked().await;
            let answer = format!("HTTP/1.1 {answer}Connection: close\r\nContent-Length: 0\r\n\r\n");
            // It may have given up.
            let _ = stream.write_all(answer.as_bytes()).await;
            unanswered.retain(|line| !asked.starts_with(line));
        }
        assert_eq!(one.event().await, PeerEvent::Unreachable(two.id));
        hear_from(&mut one, &two).await;
    }
}

#[tokio::test]
async fn a_peer_that_falls_silent_is_not_active_for_long() {
    let wire = Wire {
        read_timeout: Duration::from_millis(50),
        ..Wire::new(Duration::from_secs(1))
    };
    let address = "127.0.0.1:0".parse().expect("an address");
    let one = Member::start_with(1, address, wire).await;
    let stranger = Stranger::listen().await;
    let two = MemberId(2);
    one.transport.update_peers(vec![stranger.in_place_of(two)]);
    // Both streams open, and then nothing arrives any more, not even the end.
    let mut open = Vec::new();
    while open.len() < 2 {
        let (asked, mut stream) = stranger.asked().await;
        if asked.starts_with("GET /raft/stream/") {
            let answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            stream.write_all(answer).await.expect("it listens");
            open.push(stream);
        }
    }
    one.wait(two, |status| {
        status.received_failures >= 2 && status.active_since.is_none()
    })
    .await;
}
