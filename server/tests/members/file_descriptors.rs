//! Tests that connections cannot exhaust the file descriptors of a member or a proxy.

use std::net::TcpStream;

use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{
    CertificateAuthority, Cluster, Member, free_address, http, quorate_with_shell_setup,
    tls_connect,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::peer_security::mutual_tls_cluster;
use crate::proxy::Proxy;

const FILE_LIMIT: &str = "ulimit -n 200";

/// Opens more idle connections than [`FILE_LIMIT`] allows.
fn flood(address: &str) -> Vec<TcpStream> {
    quorate_daemon::open_files::raise_limit();
    let connect = |_| TcpStream::connect(address).unwrap();
    (0..220).map(connect).collect()
}

fn start_proxy(kind: &str, setup: &str, member: &Member) -> Proxy {
    let flags = ["--endpoints", &member.client_address()];
    Proxy::start_with(quorate_with_shell_setup(setup), kind, &flags)
}

#[test]
fn the_member_and_both_proxies_raise_their_soft_limit() {
    let setup = "ulimit -Sn 100; ulimit -Hn 500";
    let member = Member::single().with_shell_setup(setup).started();
    let proxies = ["gateway", "grpc-proxy"].map(|command| start_proxy(command, setup, &member));
    let ids = proxies.iter().map(|proxy| proxy.process.id());
    for id in ids.chain(member.process_id()) {
        let limits = std::fs::read_to_string(format!("/proc/{id}/limits")).unwrap();
        let line = limits.lines().find(|line| line.contains("open files"));
        assert_eq!(line.unwrap().matches(" 500 ").count(), 2, "{limits}");
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_other_listeners_or_checkpoints() {
    for scheme in ["http", "https"] {
        let (flooded, metrics) = (free_address(), free_address());
        let member = Member::single()
            .with_shell_setup(FILE_LIMIT)
            .with_args(&[
                "--auto-tls",
                &format!("--listen-client-http-urls={scheme}://{flooded}"),
                &format!("--listen-metrics-urls=http://{metrics}"),
            ])
            .started();
        let peer = &member.peer_address();
        let mut maintenance = member.maintenance();
        maintenance.status(pb::StatusRequest {}).await.unwrap();

        let clients = flood(&flooded);
        member.wait_for_log("reached the limit on client connections");
        assert_eq!(http::get(peer, "/version").status, 200);
        assert_eq!(http::get(&metrics, "/livez").status, 200);
        let others = [flood(peer), flood(&metrics)];
        member.wait_for_log("reached the limit on peer connections");
        member.wait_for_log("reached the limit on metrics connections");
        maintenance
            .defragment(pb::DefragmentRequest {})
            .await
            .unwrap();

        drop((clients, others));
        assert_eq!(http::get(&metrics, "/livez").status, 200);
        member.status().await;
        assert!(!member.has_logged("Too many open files"));
    }
}

#[test]
fn idle_connections_do_not_cut_a_proxy_off_from_its_members() {
    let member = Member::single().started();
    for command in ["gateway", "grpc-proxy"] {
        let proxy = start_proxy(command, FILE_LIMIT, &member);
        let clients = flood(&proxy.address);
        proxy
            .process
            .wait_for_log("reached the limit on client connections");
        drop(clients);
        assert_eq!(http::get(&proxy.address, "/health").status, 200);
        assert!(!proxy.process.log().contains("Too many open files"));
    }
}

#[tokio::test]
async fn forwarded_requests_do_not_fill_the_peer_port_of_the_leader() {
    let members = Cluster::temporary(2)
        .map(|it| it.with_shell_setup("ulimit -n 512"))
        .started();
    let follower = members[1 - members.leader().await].lease();
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
    let requests = (0..600).map(|_| async { follower.clone().lease_time_to_live(request).await });
    try_join_all(requests).await.unwrap();
    for member in members.iter() {
        assert!(!member.has_logged("reached the limit on peer connections"));
    }
}

#[tokio::test]
async fn full_peer_port_does_not_close_a_tls_connection_after_its_response() {
    let ca = CertificateAuthority::new();
    ca.issue("a", "peer", &["localhost", "127.0.0.1"]);
    let members = mutual_tls_cluster(&ca, &["a"])
        .map(|it| it.with_shell_setup(FILE_LIMIT))
        .started();
    let peer = members[0].peer_address();
    let mut stream = tls_connect(&peer, &ca.identity("a")).await.unwrap();
    let _idle = flood(&peer);
    members[0].wait_for_log("reached the limit on peer connections");

    let requests = "GET /version HTTP/1.1\r\n\r\n".to_owned() + &http::get_request("/version");
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
}
