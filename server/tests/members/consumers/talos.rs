//! Compatibility with Talos: a non-root container without capabilities, TLS 1.3 only, and separate
//! ports for HTTP and gRPC.

use quorate_net::tls::{TlsInfo, TlsVersion};
use quorate_testkit::{CertificateAuthority, retry};

use super::node::Node;
use super::requests::{
    add_learner, client, client_tls, has_key, http_get, put, retry_until_accepted, wait_until_ok,
};

/// Talos's etcd flags. `--feature-gates` appears twice, and both values must take effect.
const FLAGS: &str = "
    --advertise-client-urls=https://IP:2379
    --auto-tls=false
    --cert-file=/system/secrets/etcd/server.crt
    --client-cert-auth=true
    --data-dir=/var/lib/etcd
    --feature-gates=InitialCorruptCheck=true
    --feature-gates=CompactHashCheck=true
    --initial-advertise-peer-urls=https://IP:2380
    --initial-cluster=CLUSTER
    --initial-cluster-state=STATE
    --key-file=/system/secrets/etcd/server.key
    --listen-client-http-urls=https://IP:2382
    --listen-client-urls=https://127.0.0.1:2379,https://IP:2379
    --listen-metrics-urls=http://127.0.0.1:2381
    --listen-peer-urls=https://IP:2380
    --name=NAME
    --peer-auto-tls=false
    --peer-cert-file=/system/secrets/etcd/peer.crt
    --peer-client-cert-auth=true
    --peer-key-file=/system/secrets/etcd/peer.key
    --peer-trusted-ca-file=/system/secrets/etcd/ca.crt
    --tls-min-version=TLS1.3
    --trusted-ca-file=/system/secrets/etcd/ca.crt
    --watch-progress-notify-interval=5s";

/// The environment that Talos sets on ARM machines.
const VARIABLES: &str = "ETCD_UNSUPPORTED_ARCH=arm64";

fn machine(ca: &CertificateAuthority, name: &str, others: &str, state: &str) -> Node {
    let mut node = Node::new();
    for certificate in ["server", "peer"] {
        let path = format!("/system/secrets/etcd/{certificate}");
        node.install(ca, &path, "/system/secrets/etcd/ca.crt");
    }
    let cluster = format!("{others}{name}=https://IP:2380");
    let flags = FLAGS.replace("NAME", name).replace("STATE", state);
    node.set_flags(&flags.replace("CLUSTER", &cluster));
    node.set_variables(VARIABLES);
    if rustix::process::geteuid().is_root() {
        node.run_as(60);
    }
    node
}

#[tokio::test]
async fn machine_joins_as_a_learner_without_root_privileges() {
    let ca = CertificateAuthority::new();
    let identity = client_tls(&ca);
    let mut first = machine(&ca, "talos-1", "", "new");
    first.launch();
    let health = first.localize("http://127.0.0.1:2381/health");
    wait_until_ok(&health).await;
    first.wait_for_log("\"feature-gates\":\"CompactHashCheck=true,InitialCorruptCheck=true\"");
    let endpoint = first.localize("https://IP:2379");
    let etcd = client(&endpoint, &identity);
    put(&etcd, "k").await;

    let tls12 = TlsInfo {
        max_version: Some(TlsVersion::Tls12),
        ..identity.clone()
    };
    let get = async |url: &str, identity| http_get(&first.localize(url), identity).await;
    assert!(get("https://IP:2382/health", &tls12).await.is_err());
    let health = get("https://IP:2382/health", &identity).await;
    assert_eq!(health.unwrap().0, 200);
    let health = get("https://IP:2379/health", &identity).await;
    assert!(
        !matches!(health, Ok((200, _))),
        "the client port serves only gRPC"
    );

    let others = first.localize("talos-1=https://IP:2380,");
    let mut second = machine(&ca, "talos-2", &others, "existing");
    let peer_url = second.localize("https://IP:2380");
    let id = add_learner(&etcd, &peer_url).await;
    // When Talos retries a failed join, it repeats `MemberAdd` and expects the error "Peer URLs
    // already exists". As in etcd, a member ID is derived from the peer URLs and the current time
    // in seconds. A second `MemberAdd` within the same second therefore gets the same ID, and fails
    // with a duplicate ID error instead. Retry until that second has passed.
    let duplicate_id = "etcdserver: member ID already exist";
    let again = retry::wait_for("the error changes", async || {
        let added = etcd.member_add(vec![peer_url.clone()], true).await;
        Some(added.unwrap_err().to_string()).filter(|error| error != duplicate_id)
    });
    assert_eq!(again.await, "etcdserver: Peer URLs already exists");
    second.launch();
    retry_until_accepted(async || etcd.member_promote(id).await).await;
    wait_until_ok(&second.localize("http://127.0.0.1:2381/health")).await;
    let joined = client(&second.localize("https://IP:2379"), &identity);
    assert!(has_key(&joined, "k").await);
    second.terminate();
    second.launch();
    assert!(has_key(&etcd, "k").await);
}
