//! End-to-end tests of the TCP gateway, `quorate gateway start`.

use std::net::Ipv4Addr;

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::name_server::{Zone, in_own_network};
use crate::ports::free_port;
use crate::support::{Member, Proxy};

const READY: &str = "ready to proxy client requests";

/// Opens a new connection through `gateway` and returns the ID of the member that responds.
async fn responding_member_id(gateway: &Proxy) -> u64 {
    let range = pb::RangeRequest {
        key: "k".into(),
        ..pb::RangeRequest::default()
    };
    let result = KvClient::new(gateway.channel().await).range(range).await;
    let header = result.unwrap().into_inner().header;
    header.unwrap().member_id
}

#[tokio::test]
async fn connections_are_balanced_round_robin() {
    let (one, other) = (Member::alone(), Member::alone());
    let endpoints = format!("http://{},{}", one.client_address(), other.client_address());
    let gateway = Proxy::start("gateway", &["--endpoints", &endpoints], READY);
    let mut member_ids = Vec::new();
    for _ in 0..4 {
        member_ids.push(responding_member_id(&gateway).await);
    }
    assert_ne!(member_ids[0], member_ids[1]);
    assert_eq!(member_ids[..2], member_ids[2..]);
}

#[tokio::test]
async fn unreachable_endpoint_is_deactivated_until_it_recovers() {
    let mut member = Member::cluster(1).remove(0);
    let endpoints = format!("127.0.0.1:{},{}", free_port(), member.client_address());
    let flags = ["--endpoints", &endpoints, "--retry-delay", "100ms"];
    let gateway = Proxy::start("gateway", &flags, READY);
    // No endpoint is up yet, so the gateway closes the connection without sending anything.
    let mut client = TcpStream::connect(gateway.address()).await.unwrap();
    let received = client.read(&mut [0; 1]).await;
    assert!(matches!(received, Ok(0) | Err(_)), "{received:?}");
    gateway.wait_for_log("deactivated endpoint");
    gateway.wait_for_log("failed to activate endpoint");
    member.start();
    gateway.wait_for_log("\"msg\":\"activated\"");
    let first = responding_member_id(&gateway).await;
    assert_eq!(
        responding_member_id(&gateway).await,
        first,
        "the other endpoint is still down"
    );
}

#[tokio::test]
async fn endpoints_are_discovered_through_dns_srv() {
    if !in_own_network("gateway::endpoints_are_discovered_through_dns_srv") {
        return;
    }
    let member = Member::alone();
    let address = member.client_address();
    let (_, port) = address.rsplit_once(':').unwrap();
    let port = port.parse().unwrap();
    Zone::default()
        .service(
            "_etcd-client._tcp.cluster.test.",
            0,
            "m1.cluster.test.",
            port,
        )
        .host("m1.cluster.test.", Ipv4Addr::LOCALHOST)
        .serve("127.0.0.1:53");
    let by_dns = ["--discovery-srv", "cluster.test"];
    let insecure_flags = [&by_dns[..], &["--insecure-discovery"]].concat();
    let gateway = Proxy::start("gateway", &insecure_flags, READY);
    let member_id = responding_member_id(&gateway).await;
    let proxy = Proxy::start("grpc-proxy", &insecure_flags, "started gRPC proxy");
    assert_eq!(responding_member_id(&proxy).await, member_id);
    // Without `--insecure-discovery`, the gateway ignores plaintext endpoints and falls back to the
    // default endpoint.
    let secure_gateway = Proxy::start("gateway", &by_dns, READY);
    secure_gateway.wait_for_log("is insecure");
    secure_gateway.wait_for_log("127.0.0.1:2379");
}
