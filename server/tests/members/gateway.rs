//! End-to-end tests of the TCP gateway, `quorate gateway start`.

use std::net::Ipv4Addr;

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_testkit::{DnsServer, Member, free_port, in_network_namespace, requests};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::proxy::Proxy;

/// Opens a new connection through `gateway` and returns the ID of the member that responds.
async fn responding_member_id(gateway: &Proxy) -> u64 {
    let range = requests::get("k");
    let result = KvClient::new(gateway.channel()).range(range).await;
    let header = result.unwrap().into_inner().header;
    header.unwrap().member_id
}

#[tokio::test]
async fn connections_are_balanced_round_robin() {
    let (one, other) = (Member::single().started(), Member::single().started());
    let endpoints = format!("http://{},{}", one.client_address(), other.client_address());
    let gateway = Proxy::start("gateway", &["--endpoints", &endpoints]);
    let mut member_ids = Vec::new();
    for _ in 0..4 {
        member_ids.push(responding_member_id(&gateway).await);
    }
    assert_ne!(member_ids[0], member_ids[1]);
    assert_eq!(member_ids[..2], member_ids[2..]);
}

#[tokio::test]
async fn unreachable_endpoint_is_deactivated_until_it_recovers() {
    let mut member = Member::single();
    let endpoints = format!("127.0.0.1:{},{}", free_port(), member.client_address());
    let flags = ["--endpoints", &endpoints, "--retry-delay", "100ms"];
    let gateway = Proxy::start("gateway", &flags);
    // No endpoint is up yet, so the gateway closes the connection without sending anything.
    let mut client = TcpStream::connect(&gateway.address).await.unwrap();
    let received = client.read(&mut [0; 1]).await;
    assert!(matches!(received, Ok(0) | Err(_)), "{received:?}");
    gateway.process.wait_for_log("deactivated endpoint");
    gateway.process.wait_for_log("failed to activate endpoint");
    member.start();
    gateway.process.wait_for_log("\"msg\":\"activated\"");
    let first = responding_member_id(&gateway).await;
    assert_eq!(
        responding_member_id(&gateway).await,
        first,
        "the other endpoint is still down"
    );
}

#[tokio::test]
#[ignore = "needs network namespaces: run ci/all.sh ignored-tests"]
async fn endpoints_are_discovered_through_dns_srv() {
    if !in_network_namespace() {
        return;
    }
    let member = Member::single().started();
    let address = member.client_address();
    let (_, port) = address.rsplit_once(':').unwrap();
    let (port, host) = (port.parse().unwrap(), "m1.cluster.test.");
    DnsServer::default()
        .service("_etcd-client._tcp.cluster.test.", 0, host, port)
        .host(host, Ipv4Addr::LOCALHOST)
        .serve("127.0.0.1:53");
    let by_dns = ["--discovery-srv", "cluster.test"];
    let insecure_flags = [&by_dns[..], &["--insecure-discovery"]].concat();
    let gateway = Proxy::start("gateway", &insecure_flags);
    let member_id = responding_member_id(&gateway).await;
    let proxy = Proxy::start("grpc-proxy", &insecure_flags);
    assert_eq!(responding_member_id(&proxy).await, member_id);
    // Without `--insecure-discovery`, the gateway ignores the plaintext endpoint that it finds in
    // DNS, and falls back to its default endpoint, 127.0.0.1:2379.
    let secure_gateway = Proxy::start("gateway", &by_dns);
    secure_gateway.process.wait_for_log("is insecure");
    secure_gateway.process.wait_for_log("127.0.0.1:2379");
}
