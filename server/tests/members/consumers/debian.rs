//! Compatibility with Debian's package and etcd's upstream systemd unit. systemd starts the binary
//! with the variables in `/etc/default/etcd` and waits for a readiness notification.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use quorate_net::tls::TlsInfo;

use super::node::Node;
use super::requests::{client, has_key, put};

/// Variables that the systemd unit sets before it reads `/etc/default/etcd`.
const UNIT: &str = "
    DAEMON_ARGS=
    ETCD_NAME=db1
    ETCD_DATA_DIR=/var/lib/etcd/default";

/// An `/etc/default/etcd` typical of Patroni users, with settings left over from older etcd
/// versions.
const DEFAULTS: &str = r#"
    ## etcd(1) daemon options
    ## See "/usr/share/doc/etcd-server/op-guide/configuration.md.gz"

    # ETCD_NAME="hostname"
    ETCD_LISTEN_PEER_URLS="http://IP:2380"
    ETCD_LISTEN_CLIENT_URLS="http://IP:2379,http://127.0.0.1:2379"
    ETCD_INITIAL_ADVERTISE_PEER_URLS="http://IP:2380"
    ETCD_ADVERTISE_CLIENT_URLS="http://IP:2379"
    ETCD_INITIAL_CLUSTER="db1=http://IP:2380"
    ETCD_INITIAL_CLUSTER_STATE="new"
    ETCD_INITIAL_CLUSTER_TOKEN="pg-ha"
    ETCD_HEARTBEAT_INTERVAL="100"
    ETCD_ELECTION_TIMEOUT="1000"
    ETCD_ENABLE_V2="true"
    ETCD_PROXY="off"
    ETCD_DEBUG="false"
    ETCD_LOG_PACKAGE_LEVELS=""
    ETCD_STRICT_RECONFIG_CHECK="true""#;

#[tokio::test]
async fn service_notifies_systemd_and_keeps_its_keys_across_a_restart() {
    let mut node = Node::new();
    std::fs::create_dir_all(node.path("/run/systemd")).unwrap();
    let notify_socket = UnixDatagram::bind(node.path("/run/systemd/notify")).unwrap();
    let timeout = Some(Duration::from_secs(60));
    notify_socket.set_read_timeout(timeout).unwrap();
    let socket = "NOTIFY_SOCKET=/run/systemd/notify";
    node.set_variables(&format!("{UNIT}\n{socket}\n{DEFAULTS}"));
    // The systemd unit passes `$DAEMON_ARGS` as flags, and some users put settings there instead of
    // in `ETCD_*` variables.
    node.set_flags("--auto-compaction-retention=1");
    for is_first in [true, false] {
        node.launch();
        let mut received = [0; 100];
        let length = notify_socket.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1");
        // systemd starts dependent units as soon as it receives `READY=1`, so the member must
        // already be serving.
        let etcd = client(&node.localize("http://127.0.0.1:2379"), &TlsInfo::default());
        if is_first {
            put(&etcd, "k").await;
        }
        assert!(has_key(&etcd, "k").await);
        // `terminate` asserts that the exit code is 0. A clean exit matters because the systemd
        // unit has `Restart=on-abnormal`, which restarts the service only if it ends abnormally.
        node.terminate();
    }
    assert!(node.path("/var/lib/etcd/default/member/wal").is_dir());
}
