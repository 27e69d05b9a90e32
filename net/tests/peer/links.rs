//! Tests of message and snapshot delivery between two transports.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::primitives::types::MemberId;
use quorate_net::peer::PeerEvent;
use quorate_net::peer::limits::{
    IO_TIMEOUT, PIPELINE_MESSAGES_MAX, SEND_QUEUE_MESSAGES_MAX, STREAM_HEARTBEAT,
};
use quorate_proto::raftpb::{ConfState, Message, MessageType, Snapshot};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::oneshot;

use super::member::{Member, TEST_TIMEOUT, append, heartbeat, next_request, pair};

#[tokio::test]
async fn each_stream_preserves_order_in_both_directions() {
    let (mut one, mut two) = pair().await;
    one.wait_for_streams(two.id).await;
    two.wait_for_streams(one.id).await;
    const COUNT: u64 = 1000;
    for first in (0..COUNT).step_by(10) {
        for (from, to) in [(&one, &two), (&two, &one)] {
            let both = |number| [append(number, b"content"), heartbeat(number)];
            from.send(to.id, (first..first + 10).flat_map(both));
        }
    }
    for (receiver, sender) in [(&mut one, MemberId(2)), (&mut two, MemberId(1))] {
        let (mut appends, mut heartbeats) = (0, 0);
        while appends < COUNT || heartbeats < COUNT {
            let message = receiver.message().await;
            assert_eq!((message.from, message.to), (sender.0, receiver.id.0));
            if message.r#type == i32::from(MessageType::MsgApp) {
                assert_eq!(message.index, appends);
                assert_eq!(message.entries[0].data.as_deref().unwrap(), b"content");
                appends += 1;
            } else {
                assert_eq!(message.commit, heartbeats);
                heartbeats += 1;
            }
        }
    }
}

fn large_content() -> Vec<u8> {
    (0..5_000_000).map(|number| (number % 251) as u8).collect()
}

#[tokio::test]
async fn large_message_arrives_intact() {
    let (one, mut two) = pair().await;
    one.wait_for_streams(two.id).await;
    let content = large_content();
    one.send(two.id, [append(1, &content)]);
    assert_eq!(two.message().await.entries[0].data, Some(content.into()));
}

#[tokio::test]
async fn message_is_posted_while_no_stream_is_open() {
    let one = Member::start(1).await;
    let mut two = Member::start(2).await;
    // Member 1 knows about member 2, but member 2 does not know about member 1. A stream must be
    // opened by the receiver of its messages, and member 2 opens none. Member 1 therefore has to
    // send its message by POST.
    one.transport.update_peers(vec![two.peer()]);
    one.send(two.id, [heartbeat(4)]);
    assert_eq!(two.message().await.commit, 4);
    let content = large_content();
    one.send(two.id, [append(1, &content)]);
    assert_eq!(two.message().await.entries[0].data, Some(content.into()));
    assert_eq!(one.transport.statuses()[0].streams, [false, false]);
}

#[tokio::test]
async fn a_slow_post_does_not_time_out_while_it_makes_progress() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(128 << 10).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(128).unwrap();
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    let mut peer = two.peer();
    peer.peer_urls = vec![format!("http://{}", listener.local_addr().unwrap())];
    one.transport.update_peers(vec![peer]);
    one.send(two.id, [append(1, &large_content())]);
    let mut post = loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        if stream.read_u8().await.is_ok_and(|first| first == b'P') {
            break stream;
        }
    };
    let mut chunk = vec![0; 250_000];
    for _ in 0..20 {
        post.read_exact(&mut chunk).await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
    }
    assert_eq!(one.transport.statuses()[0].sent_failures, 0);
}

#[tokio::test]
async fn unknown_sender_receives_replies() {
    let mut one = Member::start(1).await;
    let mut two = Member::start(2).await;
    one.transport.update_peers(vec![two.peer()]);
    one.send(two.id, [heartbeat(4)]);
    two.message().await;
    two.send(one.id, [heartbeat(5)]);
    assert_eq!(one.message().await.commit, 5);
}

#[tokio::test]
async fn a_peer_that_is_down_is_reported() {
    let mut one = Member::start(1).await;
    // The listener is dropped, so connections to its address are refused.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("http://{address}");
    // An open connection keeps other tests from getting the port.
    let connection = tokio::net::TcpStream::connect(address).await.unwrap();
    let _reserved = (connection, listener.accept().await.unwrap());
    drop(listener);
    let down = MemberId(2);
    one.set_peer(down, url);
    one.send(down, [heartbeat(1)]);
    assert_eq!(one.event().await, PeerEvent::Unreachable(down));
    assert!(one.transport.statuses()[0].active_since.is_none());
}

#[tokio::test]
async fn pipeline_overflow_is_dropped_and_reported() {
    let mut one = Member::start(1).await;
    let _silent = one.set_fake_peer(MemberId(2)).await;
    // Fill the queue of messages that wait to be sent by POST, and then overflow it. There is no
    // await between the two sends, so no task can drain the queue.
    one.send(
        MemberId(2),
        (0..PIPELINE_MESSAGES_MAX as u64).map(heartbeat),
    );
    assert_eq!(one.transport.statuses()[0].sent_failures, 0);
    one.send(MemberId(2), (0..10).map(heartbeat));
    assert_eq!(one.transport.statuses()[0].sent_failures, 10);
    assert_eq!(one.event().await, PeerEvent::Unreachable(MemberId(2)));
}

#[tokio::test]
async fn send_queue_drops_only_messages_above_its_limit() {
    let (one, mut two) = pair().await;
    one.wait_for_streams(two.id).await;
    one.send(
        two.id,
        (0..SEND_QUEUE_MESSAGES_MAX as u64 + 5).map(heartbeat),
    );
    for commit in 0..SEND_QUEUE_MESSAGES_MAX as u64 {
        assert_eq!(two.message().await.commit, commit);
    }
    assert_eq!(one.transport.statuses()[0].sent_failures, 5);
}

#[tokio::test]
async fn streams_reconnect_after_restart() {
    let (mut one, two) = pair().await;
    one.wait_for_streams(two.id).await;
    let (id, address) = (two.id, two.address);
    two.stop().await;
    one.wait(id, |status| {
        status.streams == [false, false] && status.active_since.is_none()
    })
    .await;
    one.send(id, [heartbeat(1)]);
    while one.event().await != PeerEvent::Unreachable(id) {}

    let mut two = Member::start_at(id.0, address).await;
    two.transport.update_peers(vec![one.peer()]);
    one.wait_for_streams(id).await;
    two.wait_for_streams(one.id).await;
    one.send(two.id, [append(8, b"again"), heartbeat(9)]);
    two.send(one.id, [heartbeat(10)]);
    let received = [two.message().await, two.message().await];
    assert!(received.iter().any(|message| message.index == 8));
    assert!(received.iter().any(|message| message.commit == 9));
    assert_eq!(one.message().await.commit, 10);
    assert!(one.transport.statuses()[0].disconnects >= 1);
}

#[tokio::test]
async fn heartbeats_keep_idle_streams_open() {
    let (one, two) = pair().await;
    one.wait_for_streams(two.id).await;
    two.wait_for_streams(one.id).await;
    // Wait until each member has received four heartbeats on both streams, which takes longer than
    // the read timeout. A heartbeat is 1 byte on the msgapp stream and 10 bytes on the message
    // stream.
    let heartbeat_bytes = 4 * (1 + 10);
    assert!(STREAM_HEARTBEAT * 4 > IO_TIMEOUT);
    for (member, peer) in [(&one, two.id), (&two, one.id)] {
        member
            .wait(peer, |status| status.received_bytes >= heartbeat_bytes)
            .await;
        let status = member.transport.statuses()[0];
        assert_eq!((status.received_failures, status.disconnects), (0, 0));
    }
}

#[tokio::test]
async fn links_follow_url_changes_and_close_on_removal() {
    let (one, two) = pair().await;
    one.wait_for_streams(two.id).await;
    two.stop().await;
    one.wait(MemberId(2), |status| status.streams == [false, false])
        .await;
    let mut two = Member::start(2).await;
    two.transport.update_peers(vec![one.peer()]);
    one.transport.update_peers(vec![two.peer()]);
    one.wait_for_streams(two.id).await;
    one.send(two.id, [heartbeat(1)]);
    assert_eq!(two.message().await.commit, 1);

    two.wait_for_streams(one.id).await;
    one.transport.update_peers(Vec::new());
    assert!(one.transport.statuses().is_empty());
    two.wait(one.id, |status| status.streams == [false, false])
        .await;
}

#[tokio::test]
async fn removed_member_is_notified() {
    let mut removed = Member::start(super::fixed_node::REMOVED.0).await;
    let two = Member::start(2).await;
    two.transport.update_peers(vec![removed.peer()]);
    removed.transport.update_peers(vec![two.peer()]);
    assert_eq!(removed.event().await, PeerEvent::Removed { by: two.id });
}

#[tokio::test]
async fn self_links_and_misaddressed_messages_are_ignored() {
    let (one, mut two) = pair().await;
    one.wait_for_streams(two.id).await;
    one.transport.update_peers(vec![one.peer(), two.peer()]);
    assert_eq!(one.transport.statuses().len(), 1);
    let mut misaddressed = heartbeat(1);
    (misaddressed.from, misaddressed.to) = (1, 99);
    one.transport.send(vec![(two.id, misaddressed)]);
    one.transport.send(vec![(MemberId(50), heartbeat(1))]);
    one.send(two.id, [heartbeat(2)]);
    assert_eq!(
        two.message().await.commit,
        2,
        "the message for member 99 is ignored"
    );
}

#[tokio::test]
async fn probes_and_versions_reflect_peer_availability() {
    let (one, two) = pair().await;
    one.wait(two.id, |status| {
        status.healthy && status.round_trip.is_some()
    })
    .await;
    let versions = one.transport.peer_versions().await;
    assert_eq!(versions.len(), 1);
    assert_eq!(versions[0].1.as_ref().unwrap().server, "3.7.1");
    let id = two.id;
    two.stop().await;
    assert_eq!(one.transport.peer_versions().await, vec![(id, None)]);
}

#[tokio::test]
async fn probes_keep_their_pooled_connection_while_new_connections_hang() {
    let one = Member::start(1).await;
    let listener = one.set_fake_peer(MemberId(2)).await;
    let serve_first_connection = async {
        let mut pooled = loop {
            let (head, stream) = next_request(&listener).await;
            if head.starts_with("GET /raft/probing") {
                break stream;
            }
        };
        let body = r#"{"OK":true,"Now":"2027-01-01T00:00:00Z"}"#;
        let response = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        for _ in 0..2 {
            pooled.write_all(response.as_bytes()).await.unwrap();
            let received = pooled.read(&mut [0; 4096]).await.unwrap();
            assert!(received > 0, "the member closed its pooled connection");
        }
    };
    let served = tokio::time::timeout(TEST_TIMEOUT, serve_first_connection).await;
    served.unwrap();
    assert!(one.transport.probe_summaries()[0].connect_failures >= 2);
}

fn snapshot(from: &Member, to: MemberId, index: u64) -> Message {
    let conf_state = ConfState::simple(vec![1, 2], vec![]);
    Message {
        r#type: MessageType::MsgSnap.into(),
        from: from.id.0,
        to: to.0,
        term: 3,
        snapshot: Some(Snapshot::new(index, 3, conf_state, "{}".into())),
        ..Message::default()
    }
}

async fn send_snapshot(from: &Member, to: MemberId, message: Message, contents: Bytes) -> bool {
    let (done, sent) = oneshot::channel();
    let done = move |is_done| done.send(is_done).unwrap();
    from.transport.send_snapshot(to, message, contents, done);
    sent.await.unwrap()
}

#[tokio::test]
async fn large_snapshot_arrives_intact_and_is_acknowledged() {
    let (one, two) = pair().await;
    let contents = large_content();
    let message = snapshot(&one, two.id, 77);
    assert!(send_snapshot(&one, two.id, message, contents.clone().into()).await);
    assert_eq!(*two.node.snapshots.lock().unwrap(), [(77, contents)]);
}

#[tokio::test]
async fn undeliverable_snapshot_reports_failure() {
    let (one, two) = pair().await;
    let (id, contents) = (two.id, Bytes::from_static(b"snapshot"));
    let misaddressed = snapshot(&one, MemberId(9), 77);
    assert!(!send_snapshot(&one, MemberId(9), misaddressed.clone(), contents.clone()).await);
    // Member 2 receives a snapshot that is addressed to member 9, and rejects it.
    assert!(!send_snapshot(&one, id, misaddressed, contents.clone()).await);
    let message = snapshot(&one, id, 77);
    assert!(two.node.snapshots.lock().unwrap().is_empty());
    two.stop().await;
    assert!(!send_snapshot(&one, id, message, contents).await);
}

#[tokio::test]
async fn peer_is_reported_down_only_once_its_own_connections_have_closed_too() {
    let (one, two) = pair().await;
    let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
    one.transport
        .on_peer_down(move |peer| _ = sender.send(peer));
    one.wait_for_streams(two.id).await;
    two.wait_for_streams(one.id).await;
    let (address, still_dialing) = (two.address, two.transport.clone());
    two.stop().await;
    let broken_proxy = TcpListener::bind(address).await.unwrap();
    for _ in 0..10 {
        broken_proxy.accept().await.unwrap();
    }
    assert!(reports.is_empty());
    drop((broken_proxy, still_dialing));
    let report = tokio::time::timeout(TEST_TIMEOUT, reports.recv()).await;
    assert_eq!(report.unwrap(), Some(MemberId(2)));
}
