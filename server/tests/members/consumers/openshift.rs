//! Tests compatibility with the static pod in which OpenShift runs etcd. The pod configures etcd
//! with environment variables and with flags from older etcd versions. It exposes metrics through
//! `grpc-proxy`.

use quorate_net::tls::TlsInfo;
use quorate_testkit::{CertificateAuthority, READY};

use super::node::Node;
use super::requests::{client, client_tls, has_key, http_get, put};

const FLAGS: &str = "
    --logger=zap
    --log-level=info
    --experimental-initial-corrupt-check=true
    --snapshot-count=10000
    --initial-advertise-peer-urls=https://IP:2380
    --cert-file=/etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-serving-master-0.crt
    --key-file=/etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-serving-master-0.key
    --trusted-ca-file=/etc/kubernetes/static-pod-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt
    --client-cert-auth=true
    --peer-cert-file=/etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-peer-master-0.crt
    --peer-key-file=/etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-peer-master-0.key
    --peer-trusted-ca-file=/etc/kubernetes/static-pod-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt
    --peer-client-cert-auth=true
    --advertise-client-urls=https://IP:2379
    --listen-client-urls=https://[::]:2379,unixs://IP:0
    --listen-peer-urls=https://[::]:2380
    --metrics=extensive
    --listen-metrics-urls=https://[::]:9978";

const VARIABLES: &str = "
    ALL_ETCD_ENDPOINTS=https://IP:2379
    ETCDCTL_API=3
    ETCDCTL_ENDPOINTS=https://IP:2379
    ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    ETCD_DATA_DIR=/var/lib/etcd
    ETCD_ELECTION_TIMEOUT=1000
    ETCD_ENABLE_PPROF=true
    ETCD_EXPERIMENTAL_MAX_LEARNERS=3
    ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms
    ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
    ETCD_HEARTBEAT_INTERVAL=100
    ETCD_IMAGE=
    ETCD_INITIAL_CLUSTER=master-0=https://IP:2380
    ETCD_INITIAL_CLUSTER_STATE=existing
    ETCD_NAME=master-0
    ETCD_QUOTA_BACKEND_BYTES=8589934592
    ETCD_SOCKET_REUSE_ADDRESS=true
    ETCD_STATIC_POD_VERSION=7
    ETCD_TLS_MIN_VERSION=TLS1.2
    NODE_master_0_ETCD_NAME=master-0";

const PROXY: &str = r#"grpc-proxy start
    --endpoints MEMBER
    --metrics-addr https://[::]:9979
    --listen-addr 127.0.0.1:9977
    --advertise-client-url ""
    --key /etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-peer-master-0.key
    --key-file /etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-serving-metrics-master-0.key
    --cert /etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-peer-master-0.crt
    --cert-file /etc/kubernetes/static-pod-certs/secrets/etcd-all-certs/etcd-serving-metrics-master-0.crt
    --cacert /etc/kubernetes/static-pod-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt
    --trusted-ca-file /etc/kubernetes/static-pod-certs/configmaps/etcd-all-bundles/metrics-ca-bundle.crt
    --listen-cipher-suites TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    --tls-min-version TLS1.2"#;

/// Creates one container of OpenShift's etcd pod, and installs the certificates in the container.
fn container(ca: &CertificateAuthority) -> Node {
    let node = Node::new();
    let certificates = "/etc/kubernetes/static-pod-certs";
    for (name, ca_file) in [
        ("peer", "server"),
        ("serving", "server"),
        ("serving-metrics", "metrics"),
    ] {
        let path = format!("{certificates}/secrets/etcd-all-certs/etcd-{name}-master-0");
        let ca_file = format!("{certificates}/configmaps/etcd-all-bundles/{ca_file}-ca-bundle.crt");
        node.install(ca, &path, &ca_file);
    }
    node
}

#[tokio::test]
async fn pod_serves_on_all_addresses_and_the_proxy_forwards_its_metrics() {
    let ca = CertificateAuthority::new();
    let identity = client_tls(&ca);
    let mut member = container(&ca);
    member.set_flags(FLAGS);
    member.set_variables(VARIABLES);
    // `VARIABLES` sets the initial cluster state to `existing`. Override it, because OpenShift
    // starts its first member with `new` during cluster installation.
    member.set_variable("ETCD_INITIAL_CLUSTER_STATE", "new");
    member.launch();
    member.wait_for_log(READY);
    let etcd = client(&member.localize("https://IP:2379"), &identity);
    put(&etcd, "k").await;
    let socket = member.path("127.0.0.2:0");
    let local = TlsInfo {
        server_name: "localhost".to_owned(),
        ..identity.clone()
    };
    let local = client(&format!("unixs://{}", socket.display()), &local);
    assert!(has_key(&local, "k").await);

    let mut proxy = container(&ca);
    let metrics = member.localize("https://IP:9978");
    proxy.set_flags(&PROXY.replace("MEMBER", &metrics));
    proxy.launch();
    proxy.wait_for_log("started gRPC proxy");
    for metrics_url in [
        format!("{metrics}/metrics"),
        proxy.localize("https://IP:9979/metrics"),
    ] {
        let (code, text) = http_get(&metrics_url, &identity).await.unwrap();
        let has_member_metrics = text.lines().any(|line| line == "etcd_server_has_leader 1");
        assert!(code == 200 && has_member_metrics, "{metrics_url}: {text}");
    }

    member.set_variable("ETCD_INITIAL_CLUSTER_STATE", "existing");
    member.terminate();
    member.launch();
    assert!(has_key(&etcd, "k").await);
}
