//! Tests compatibility with the static pod in which RKE2 (a Kubernetes distribution) runs etcd.
//! RKE2 keeps etcd's configuration file in the data directory, next to other files of its own.

use quorate_testkit::CertificateAuthority;

use super::node::Node;
use super::requests::{client, client_tls, has_key, http_get, put, wait_until_ok};

const DATA_DIR: &str = "/var/lib/rancher/rke2/server/db/etcd";

/// RKE2's etcd configuration file. It includes the unknown setting `no-such-key`, because RKE2
/// users can add arbitrary settings through extra arguments.
const CONFIG_FILE: &str = "
advertise-client-urls: https://IP:2379
client-transport-security:
  cert-file: /var/lib/rancher/rke2/server/tls/etcd/server-client.crt
  client-cert-auth: true
  key-file: /var/lib/rancher/rke2/server/tls/etcd/server-client.key
  trusted-ca-file: /var/lib/rancher/rke2/server/tls/etcd/server-ca.crt
data-dir: /var/lib/rancher/rke2/server/db/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://IP:2380
initial-cluster: node-1a2b3c4d=https://IP:2380
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:2382
listen-client-urls: https://127.0.0.1:2379,https://IP:2379
listen-metrics-urls: http://127.0.0.1:2381
listen-peer-urls: https://127.0.0.1:2380,https://IP:2380
log-outputs:
- stderr
logger: zap
name: node-1a2b3c4d
no-such-key: 1
peer-transport-security:
  cert-file: /var/lib/rancher/rke2/server/tls/etcd/peer-server-client.crt
  client-cert-auth: true
  key-file: /var/lib/rancher/rke2/server/tls/etcd/peer-server-client.key
  trusted-ca-file: /var/lib/rancher/rke2/server/tls/etcd/peer-ca.crt
snapshot-count: 10000
";

#[tokio::test]
async fn config_file_in_the_data_directory_works_and_supervisor_files_are_preserved() {
    let ca = CertificateAuthority::new();
    let identity = client_tls(&ca);
    let mut node = Node::new();
    let tls = "/var/lib/rancher/rke2/server/tls/etcd";
    for (name, ca_file) in [
        ("server-client", "server-ca.crt"),
        ("peer-server-client", "peer-ca.crt"),
    ] {
        node.install(&ca, &format!("{tls}/{name}"), &format!("{tls}/{ca_file}"));
    }
    let supervisor_files = ["config", "name", "tombstone"];
    let text = node.localize(CONFIG_FILE);
    for name in supervisor_files {
        node.write(&format!("{DATA_DIR}/{name}"), &text);
    }
    node.set_flags(&format!("--config-file={DATA_DIR}/config"));
    let probe = node.localize("http://127.0.0.1:2381/health?serializable=true");
    let etcd = client(&node.localize("https://127.0.0.1:2379"), &identity);
    for is_first in [true, false] {
        node.launch();
        wait_until_ok(&probe).await;
        if is_first {
            node.wait_for_log("\"unknown key in the configuration file\",\"key\":\"no-such-key\"");
            put(&etcd, "k").await;
        }
        assert!(has_key(&etcd, "k").await);
        let status = etcd.status().await.unwrap();
        assert!(!status.is_learner && status.errors.is_empty(), "{status:?}");
        let health = http_get(&node.localize("https://127.0.0.1:2382/health"), &identity).await;
        assert_eq!(health.unwrap().0, 200);
        node.terminate();
    }
    // The RKE2 supervisor checks for `member/wal` to learn whether a member already exists.
    assert!(node.path(&format!("{DATA_DIR}/member/wal")).is_dir());
    for name in supervisor_files {
        let content = std::fs::read_to_string(node.path(&format!("{DATA_DIR}/{name}")));
        assert_eq!(content.unwrap(), text);
    }
}
