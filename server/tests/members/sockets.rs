//! Tests of Unix domain sockets and of port sharing with `SO_REUSEPORT`.

use std::time::Duration;

use quorate_net::client::{Client, Config};
use quorate_proto::etcdserverpb as pb;

use crate::support::Member;

fn client(endpoint: &str) -> Client {
    let endpoints = vec![endpoint.parse().unwrap()];
    let config = Config {
        endpoints,
        call_timeout: Some(Duration::from_secs(30)),
        ..Config::default()
    };
    Client::new(config).unwrap()
}

async fn put_and_get(writer: &Client, reader: &Client) {
    // Read first, because a read waits for a leader, whereas a write forwarded to a dead leader
    // would be lost.
    let range = pb::RangeRequest {
        key: "k".into(),
        ..pb::RangeRequest::default()
    };
    writer.range(range.clone()).await.unwrap();
    let put = pb::PutRequest {
        key: "k".into(),
        value: "v".into(),
        ..pb::PutRequest::default()
    };
    writer.put(put).await.unwrap();
    let response = reader.range(range).await.unwrap();
    assert_eq!(&response.kvs[0].value[..], b"v");
}

#[tokio::test]
async fn peers_and_clients_connect_over_unix_sockets() {
    let directory = tempfile::tempdir().unwrap();
    let socket = |name: &str| format!("unix://{}/{name}.sock", directory.path().display());
    let peers = [socket("peer0"), socket("peer1")];
    let cluster = format!("m0={},m1={}", peers[0], peers[1]);
    let mut members: Vec<_> = Member::cluster(2)
        .into_iter()
        .zip(&peers)
        .enumerate()
        .map(|(number, (member, peer))| {
            let client = socket(&format!("client{number}"));
            member.with(&[
                "--listen-peer-urls",
                peer,
                "--initial-advertise-peer-urls",
                peer,
                "--initial-cluster",
                &cluster,
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
        })
        .collect();
    members.iter_mut().for_each(Member::launch);
    members.iter().for_each(Member::wait_ready);
    put_and_get(&client(&socket("client0")), &client(&socket("client1"))).await;
    // Stale socket files from a killed process do not prevent a restart.
    members[0].kill();
    members[0].start();
    put_and_get(&client(&socket("client1")), &client(&socket("client0"))).await;
    assert!(members[0].terminate().success());
    assert!(!directory.path().join("client0.sock").exists());
    assert!(!directory.path().join("peer0.sock").exists());
}

#[tokio::test]
async fn port_is_shared_only_with_socket_reuse_port() {
    let mut first = Member::cluster(1).remove(0).with(&["--socket-reuse-port"]);
    first.start();
    let shared = format!("http://{}", first.client_address());
    let on_the_same_port = |member: Member| member.with(&["--listen-client-urls", &shared]);
    let mut second = on_the_same_port(Member::cluster(1).remove(0)).with(&["--socket-reuse-port"]);
    second.start();
    let mut third = on_the_same_port(Member::cluster(1).remove(0));
    third.launch();
    let (status, log) = third.wait_exit();
    assert!(!status.success());
    assert!(log.contains("in use"), "{log}");
}
