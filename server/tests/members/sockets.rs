//! Tests of Unix domain sockets and of port sharing with `SO_REUSEPORT`.

use std::time::Duration;

use quorate_net::client::{Client, Config};
use quorate_testkit::{Cluster, Member, free_address, requests};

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
    // Wait for a leader by reading first. A write would not wait, and would be lost if it were
    // forwarded to a dead leader.
    let range = requests::get("k");
    writer.range(range.clone()).await.unwrap();
    let put = requests::put("k", "v");
    writer.put(put).await.unwrap();
    let response = reader.range(range).await.unwrap();
    assert_eq!(&response.kvs[0].value[..], b"v");
}

#[tokio::test]
async fn peers_and_clients_connect_over_unix_sockets() {
    let directory = tempfile::tempdir().unwrap();
    let socket = |name: &str| format!("unix://{}/{name}.sock", directory.path().display());
    let mut members = Cluster::from_members((0..2).map(|number| {
        let mut member = Member::temporary(number);
        member.peer_url = socket(&format!("peer{number}"));
        member.client_url = socket(&format!("client{number}"));
        member
    }));
    members.start();
    put_and_get(&client(&socket("client0")), &client(&socket("client1"))).await;
    // Stale socket files from a killed process do not prevent a restart.
    members[0].kill();
    members[0].start();
    put_and_get(&client(&socket("client1")), &client(&socket("client0"))).await;
    members[0].terminate();
    assert!(!directory.path().join("client0.sock").exists());
    assert!(!directory.path().join("peer0.sock").exists());
}

#[tokio::test]
async fn port_is_shared_only_with_socket_reuse_port() {
    let url = format!("http://{}", free_address());
    let on_the_port = || Member::single().with_flag("--listen-client-urls", &url);
    let _sharing = [(); 2].map(|()| on_the_port().with_args(&["--socket-reuse-port"]).started());
    on_the_port().assert_start_fails("in use");
}
