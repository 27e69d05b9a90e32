//! Tests of the peer port's HTTP responses to valid and invalid requests.

use quorate_core::primitives::types::{ClusterId, LeaseId, MemberId, Revision};
use quorate_net::peer::CallError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::fixed_node::{LEASE, LEASE_TIMED_OUT};
use super::member::{CLUSTER, Member, heartbeat, pair, peer_client};

/// Sends `request` and returns everything that the server writes until it closes the connection.
async fn exchange(member: &Member, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(member.address).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = Vec::new();
    // Ignore read errors, because the server may reset the connection after its response.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

/// Sends an HTTP request to `member` as if from member 2, and returns the response. `line` is the
/// method and path. `changes` overrides the default peer headers, and an empty value removes a
/// header.
async fn send_request(
    member: &Member,
    line: &str,
    changes: &[(&str, &str)],
    body: &[u8],
) -> String {
    let mut headers = vec![
        ("X-Server-From", "2"),
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", "c1"),
        ("X-Raft-To", "1"),
    ];
    headers.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
    headers.extend(changes.iter().filter(|(_, value)| !value.is_empty()));
    let headers: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let head = format!(
        "{line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n",
        body.len()
    );
    exchange(member, &[head.as_bytes(), body].concat()).await
}

fn check(response: &str, status: u16, text: &str) {
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status} ")),
        "expected {status}: {response}"
    );
    assert!(response.ends_with(text), "expected {text:?}: {response}");
}

#[tokio::test]
async fn invalid_raft_requests_get_etcd_error_responses() {
    let (one, _two) = pair().await;
    let expect = async |line: &str, changes: &[(&str, &str)], status: u16, text: &str| {
        let response = send_request(&one, line, changes, b"").await;
        check(&response, status, &format!("{text}\n"));
        if status != 404 || line.contains("stream") {
            let head = response.to_ascii_lowercase();
            let has_cluster_id = head.contains("x-etcd-cluster-id: c1");
            assert_eq!(has_cluster_id, status != 405, "{line}: {response}");
        }
    };
    for (header, value, text) in [
        ("X-Etcd-Cluster-ID", "c2", "cluster ID mismatch"),
        ("X-Etcd-Cluster-ID", "", "cluster ID mismatch"),
        ("X-Server-Version", "2.3.0", "incompatible version"),
        ("X-Server-Version", "", "incompatible version"),
        ("X-Server-Version", "nonsense", "incompatible version"),
        ("X-Min-Cluster-Version", "3.8.0", "incompatible version"),
        ("X-Raft-To", "3", "to field mismatch"),
        ("X-Raft-To", "", "to field mismatch"),
    ] {
        expect("GET /raft/stream/message/2", &[(header, value)], 412, text).await;
    }
    let other_cluster = [("X-Etcd-Cluster-ID", "c2")];
    expect("POST /raft", &other_cluster, 412, "cluster ID mismatch").await;
    let truncated = "error decoding raft message: unexpected EOF";
    for (line, status, text) in [
        ("GET /raft/stream/message/3", 404, "error sender not found"),
        ("GET /raft/stream/message/xyz", 404, "invalid from"),
        ("GET /raft/stream/other/2", 404, "invalid path"),
        ("GET /raft/stream/message/dead", 410, "removed member"),
        ("POST /raft/stream/message/2", 405, "Method Not Allowed"),
        ("GET /raft", 405, "Method Not Allowed"),
        ("POST /raft/snapshot", 400, truncated),
        ("GET /raft/elsewhere", 404, "404 page not found"),
    ] {
        expect(line, &[], status, text).await;
    }
}

#[tokio::test]
async fn posted_messages_are_validated() {
    use prost::Message as _;
    let (mut one, _two) = pair().await;
    let post = async |message: Vec<u8>| send_request(&one, "POST /raft", &[], &message).await;
    let message = |from, to| {
        let mut message = heartbeat(6);
        (message.from, message.to) = (from, to);
        message.encode_to_vec()
    };
    check(&post(message(2, 1)).await, 204, "\r\n\r\n");
    let text = r#"{"message":"cannot process message to mismatch member"}"#;
    check(&post(message(2, 5)).await, 403, text);
    let text = r#"{"message":"cannot process message from removed member"}"#;
    check(&post(message(0xdead, 1)).await, 403, text);
    let text = "error unmarshalling raft message\n";
    check(&post(b"\xff\xff".to_vec()).await, 400, text);
    assert_eq!(one.message().await.commit, 6);
}

#[tokio::test]
async fn malformed_request_affects_only_its_connection() {
    let (one, mut two) = pair().await;
    two.wait_for_streams(one.id).await;
    one.wait_for_streams(two.id).await;
    let long_header = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "y".repeat(4 << 20));
    let huge = "POST /raft HTTP/1.1\r\nHost: x\r\nX-Server-Version: 3.7.1\r\nX-Etcd-Cluster-ID: c1\r\n\
                X-Min-Cluster-Version: 3.0.0\r\nContent-Length: 18446744073709551615\r\n\r\n";
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        &[0; 100_000],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"POST /raft HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nfffffffffffffffff\r\n",
        huge.as_bytes(),
        long_header.as_bytes(),
    ] {
        let mut stream = TcpStream::connect(one.address).await.unwrap();
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(garbage).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    one.send(two.id, [heartbeat(3)]);
    assert_eq!(two.message().await.commit, 3);
    assert_eq!(one.transport.statuses()[0].disconnects, 0);
}

#[tokio::test]
async fn malformed_stream_is_redialed() {
    let mut one = Member::start(1).await;
    let fake_peer = one.set_fake_peer(MemberId(2)).await;
    let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\r\n";
    let mut dials = 0;
    while dials < 6 {
        let (mut stream, _) = fake_peer.accept().await.unwrap();
        let mut request = vec![0; 1024];
        let read = stream.read(&mut request).await.unwrap();
        if request[..read].starts_with(b"GET /raft/stream/") {
            dials += 1;
        }
        stream.write_all(response).await.unwrap();
        // Keep the connection open until the member closes it.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    one.wait(MemberId(2), |status| status.received_failures >= 4)
        .await;
    one.send(MemberId(2), [heartbeat(1)]);
    drop(fake_peer);
    while one.event().await != quorate_net::peer::PeerEvent::Unreachable(MemberId(2)) {}
}

#[tokio::test]
async fn connection_without_complete_request_is_closed() {
    let one = Member::start(1).await;
    let (silent, slow) = tokio::join!(
        exchange(&one, b""),
        exchange(&one, b"GET /version HTTP/1.1\r\nHost:")
    );
    assert_eq!(silent, "");
    assert!(!slow.contains("200 OK"), "{slow}");
}

#[tokio::test]
async fn peer_queries_and_lease_requests_are_served() {
    let (one, two) = pair().await;
    let (client, endpoint) = (peer_client(), one.endpoint());

    let (cluster, members) = client.members(&endpoint).await.unwrap();
    assert_eq!((cluster, members[0].id), (CLUSTER, 9));
    assert_eq!(client.versions(&endpoint).await.unwrap().cluster, "3.7.0");
    assert!(!client.downgrade_enabled(&endpoint).await.unwrap());

    let hash_kv = |cluster, revision| client.hash_kv(&endpoint, cluster, Revision(revision));
    let hash = hash_kv(CLUSTER, 0).await.unwrap();
    assert_eq!(
        (hash.hash, hash.compact_revision, hash.hash_revision),
        (4, -1, 10)
    );
    let future_revision = "mvcc: required revision is a future revision";
    for (cluster, revision, status, text) in [
        (CLUSTER, 11, "400", future_revision),
        (ClusterId(5), 0, "412", "cluster ID mismatch"),
    ] {
        let error = hash_kv(cluster, revision).await.unwrap_err().to_string();
        assert!(error.contains(status) && error.ends_with(text), "{error}");
    }

    assert_eq!(two.transport.lease_renew(one.id, LEASE).await.unwrap(), 60);
    let missing = two.transport.lease_renew(one.id, LeaseId(1)).await;
    assert!(matches!(missing, Err(CallError::NotFound(text)) if text == "lease not found"));
    let late = two.transport.lease_renew(one.id, LEASE_TIMED_OUT).await;
    assert!(matches!(late, Err(CallError::Timeout(_))));
    let unknown = two.transport.lease_renew(MemberId(50), LEASE).await;
    assert!(matches!(unknown, Err(CallError::UnknownMember)));
    let time_to_live = |lease| two.transport.lease_time_to_live(one.id, lease, true);
    let lease = time_to_live(LEASE).await.unwrap();
    assert_eq!(
        (lease.id, lease.ttl, lease.granted_ttl, lease.keys.len()),
        (LEASE.0, 5, 60, 1)
    );
    let missing = time_to_live(LeaseId(1)).await;
    assert!(matches!(missing, Err(CallError::NotFound(_))));
}

#[tokio::test]
async fn peer_queries_validate_method_and_body() {
    let one = Member::start(1).await;
    let (wrong_method, malformed) = ("Method Not Allowed\n", "error unmarshalling request\n");
    let too_large = vec![0; 65_537];
    for (line, body, status, text) in [
        ("POST /members", &b""[..], 405, wrong_method),
        ("POST /version", b"", 405, wrong_method),
        ("POST /downgrade/enabled", b"", 405, wrong_method),
        ("POST /members/hashkv", b"", 405, wrong_method),
        ("GET /leases", b"", 405, wrong_method),
        ("POST /leases", &too_large, 413, "request body too large\n"),
        ("POST /leases", b"\xff", 400, malformed),
        ("POST /leases/internal", b"", 400, malformed),
        ("GET /members/hashkv", b"no json", 400, malformed),
        ("GET /elsewhere", b"", 404, "404 page not found\n"),
    ] {
        check(&send_request(&one, line, &[], body).await, status, text);
    }
    let probe = send_request(&one, "GET /raft/probing", &[], b"").await;
    assert!(probe.contains(r#"{"OK":true,"Now":"20"#), "{probe}");
}

#[tokio::test]
async fn idle_connections_do_not_block_requests() {
    let one = Member::start(1).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(TcpStream::connect(one.address).await.unwrap());
    }
    peer_client().versions(&one.endpoint()).await.unwrap();
}
