//! Compatibility with kubeadm: its static pod manifest, and its procedure for growing a control
//! plane.

use quorate_net::client::Client;
use quorate_net::tls::TlsInfo;
use quorate_testkit::{CertificateAuthority, retry};

use super::node::Node;
use super::requests::{
    add_learner, client, client_tls, has_key, http_get, put, retry_until_accepted, wait_until_ok,
};
use crate::operating_system::proc_status_kb;

const FLAGS: &str = "
    --advertise-client-urls=https://IP:2379
    --cert-file=/etc/kubernetes/pki/etcd/server.crt
    --client-cert-auth=true
    --data-dir=/var/lib/etcd
    --feature-gates=InitialCorruptCheck=true
    --initial-advertise-peer-urls=https://IP:2380
    --initial-cluster=CLUSTER
    --key-file=/etc/kubernetes/pki/etcd/server.key
    --listen-client-urls=https://127.0.0.1:2379,https://IP:2379
    --listen-metrics-urls=http://127.0.0.1:2381
    --listen-peer-urls=https://IP:2380
    --name=NAME
    --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
    --peer-client-cert-auth=true
    --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
    --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    --snapshot-count=10000
    --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    --watch-progress-notify-interval=5s";

const LIVEZ_URL: &str = "http://127.0.0.1:2381/livez";
const READYZ_URL: &str = "http://127.0.0.1:2381/readyz";

/// Creates a node with the certificates that kubeadm generates before it starts etcd.
fn node(ca: &CertificateAuthority) -> Node {
    let node = Node::new();
    for name in ["server", "peer"] {
        let path = format!("/etc/kubernetes/pki/etcd/{name}");
        node.install(ca, &path, "/etc/kubernetes/pki/etcd/ca.crt");
    }
    node
}

fn client_for(node: &Node, identity: &TlsInfo) -> Client {
    client(&node.localize("https://IP:2379"), identity)
}

#[tokio::test]
async fn control_plane_grows_to_three_via_learners_and_survives_a_restart() {
    let ca = CertificateAuthority::new();
    let identity = client_tls(&ca);
    let mut first = node(&ca);
    let mut cluster = first.localize("cp-0=https://IP:2380");
    let flags = FLAGS.replace("NAME", "cp-0").replace("CLUSTER", &cluster);
    first.set_flags(&flags);
    first.launch();
    wait_until_ok(&first.localize(READYZ_URL)).await;
    wait_until_ok(&first.localize(LIVEZ_URL)).await;
    let memory = proc_status_kb(first.process_id(), "RssAnon");
    assert!(memory < 100 << 10, "the pod requests 100 MiB: {memory} KB");
    let etcd = client_for(&first, &identity);
    put(&etcd, "before").await;

    let mut others = Vec::new();
    for name in ["cp-1", "cp-2"] {
        let mut joining = node(&ca);
        let peer_url = joining.localize("https://IP:2380");
        let id = add_learner(&etcd, &peer_url).await;
        let early = etcd.member_promote(id).await.unwrap_err();
        assert_eq!(early.to_string(), retry::NOT_IN_SYNC);
        cluster = format!("{cluster},{name}={peer_url}");
        let flags = FLAGS.replace("NAME", name).replace("CLUSTER", &cluster);
        joining.set_flags(&format!("{flags} --initial-cluster-state=existing"));
        joining.launch();
        wait_until_ok(&joining.localize(LIVEZ_URL)).await;
        let ready = http_get(&joining.localize(READYZ_URL), &identity).await;
        assert_eq!(ready.unwrap().0, 503, "a learner is not ready");
        retry_until_accepted(async || etcd.member_promote(id).await).await;
        wait_until_ok(&joining.localize(READYZ_URL)).await;
        others.push(joining);
    }
    for other in &others {
        assert!(has_key(&client_for(other, &identity), "before").await);
    }

    // Restart the first member as a kubeadm upgrade does: with its original flags, whose
    // `--initial-cluster` lists only that member.
    first.terminate();
    first.launch();
    wait_until_ok(&first.localize(READYZ_URL)).await;
    put(&client_for(&others[0], &identity), "after").await;
    assert!(has_key(&client_for(&first, &identity), "after").await);
}
