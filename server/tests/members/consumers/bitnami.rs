//! Compatibility with Bitnami's container image and Helm chart. They configure etcd only through
//! environment variables, and also set many variables that only Bitnami's scripts read. After a
//! restart, a script tails the member's log output to learn whether the member still belongs to its
//! cluster.

use std::time::{Duration, Instant};

use quorate_testkit::{READY, assert_contains, http};

use super::node::Node;
use super::requests::{has_key, put, retry_until_accepted, wait_until_ok};

/// The environment that the chart and the container's entrypoint scripts pass to etcd.
const VARIABLES: &str = "
    ALLOW_NONE_AUTHENTICATION=no
    BITNAMI_DEBUG=false
    MY_POD_IP=10.0.0.1
    MY_POD_NAME=NAME
    MY_STS_NAME=etcd
    ETCDCTL_API=3
    ETCD_ON_K8S=yes
    ETCD_START_FROM_SNAPSHOT=no
    ETCD_DISASTER_RECOVERY=no
    ETCD_INIT_SNAPSHOTS_DIR=/init-snapshot
    ETCD_INIT_SNAPSHOT_FILENAME=
    ETCD_SNAPSHOT_HISTORY_LIMIT=1
    ETCD_PREUPGRADE_START_DELAY=
    ETCD_EXTRA_AUTH_FLAGS=
    ETCD_CLUSTER_DOMAIN=etcd-headless.default.svc.cluster.local
    ETCD_CFG_EXPERIMENTAL_MAX_LEARNERS=3
    ETCD_ROOT_PASSWORD=hard-to-guess
    ETCD_NAME=NAME
    ETCD_DATA_DIR=/bitnami/etcd/data
    ETCD_LOG_LEVEL=info
    ETCD_AUTH_TOKEN=simple
    ETCD_ADVERTISE_CLIENT_URLS=http://IP:2379
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
    ETCD_INITIAL_ADVERTISE_PEER_URLS=http://IP:2380
    ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s
    ETCD_INITIAL_CLUSTER_STATE=new
    ETCD_INITIAL_CLUSTER=CLUSTER
    ETCD_AUTO_COMPACTION_MODE=
    ETCD_AUTO_COMPACTION_RETENTION=
    ETCD_AUTO_TLS=false
    ETCD_PEER_AUTO_TLS=false
    ETCD_CERT_FILE=
    ETCD_KEY_FILE=
    ETCD_TRUSTED_CA_FILE=
    ETCD_CLIENT_CERT_AUTH=";

/// The log messages that Bitnami's script waits for after a restart. The script interprets
/// `CONNECTED` as "the member has rejoined its cluster". It interprets each of the next four
/// constants as "the member does not belong to the cluster".
const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const MEMBER_ID_MISMATCH: &str = "ignored streaming request; ID mismatch";
const CLUSTER_ID_MISMATCH: &str = "\"error\":\"cluster ID mismatch\"";
const FATAL: &str = "\"level\":\"fatal\"";

/// Configures the pods of a `StatefulSet` without starting them.
fn pods<const SIZE: usize>() -> [Node; SIZE] {
    let mut pods: [_; SIZE] = std::array::from_fn(|_| Node::new());
    // Build `ETCD_INITIAL_CLUSTER` as Bitnami's chart does, with a comma after every member,
    // including the last.
    let members = pods
        .iter()
        .enumerate()
        .map(|(number, pod)| format!("etcd-{number}={},", pod.localize("http://IP:2380")));
    let cluster: String = members.collect();
    for (number, pod) in pods.iter_mut().enumerate() {
        let name = format!("etcd-{number}");
        let variables = VARIABLES
            .replace("NAME=NAME", &format!("NAME={name}"))
            .replace("CLUSTER=CLUSTER", &format!("CLUSTER={cluster}"));
        pod.set_variables(&variables);
    }
    pods
}

#[tokio::test]
async fn restarted_member_logs_whether_it_is_still_in_the_cluster() {
    let mut pods = pods::<3>();
    pods.iter_mut().for_each(Node::launch);
    for pod in &pods {
        wait_until_ok(&pod.localize("http://IP:2379/livez")).await;
        pod.wait_for_log(READY);
    }
    let cmdline = std::fs::read(format!("/proc/{}/cmdline", pods[0].process_id()));
    assert!(cmdline.unwrap().starts_with(b"etcd\0"));
    let log = pods[0].log();
    for unknown in ["ETCD_ON_K8S=yes", "ETCD_CLUSTER_DOMAIN=", "ETCD_CERT_FILE="] {
        let warning = format!(
            "\"msg\":\"unrecognized environment variable\",\"environment-variable\":\"{unknown}"
        );
        assert!(log.contains(&warning), "{unknown}:\n{log}");
    }
    assert!(!log.contains("hard-to-guess"), "{log}");

    let [first, second, third] = &mut pods;
    let etcd = first.client();
    put(&etcd, "k").await;
    let started_at = Instant::now();
    third.terminate();
    // Shutdown must take less than 10 seconds. After that time, Bitnami's script stops waiting and
    // starts a second process on the same data directory.
    assert!(started_at.elapsed() < Duration::from_secs(10));
    third.launch();
    third.wait_for_log(CONNECTED);
    third.wait_for_log(READY);
    let log = third.log();
    for failure in [REMOVED, MEMBER_ID_MISMATCH, CLUSTER_ID_MISMATCH, FATAL] {
        assert!(!log.contains(failure), "{failure}:\n{log}");
    }
    let restarted = third.client();
    assert!(has_key(&restarted, "k").await);

    let member = restarted.status().await.unwrap();
    let member = member.header.unwrap().member_id;
    third.terminate();
    retry_until_accepted(async || etcd.member_remove(member).await).await;
    third.launch();
    third.wait_for_log(REMOVED);
    third.wait_exit();
    put(&second.client(), "after").await;
}

#[test]
fn cluster_id_mismatch_is_logged_with_the_etcd_message() {
    let mut pods = pods::<2>();
    let token = "ETCD_INITIAL_CLUSTER_TOKEN";
    pods[1].set_variable(token, "another");
    pods.iter_mut().for_each(Node::launch);
    for pod in &pods {
        pod.wait_for_log(CLUSTER_ID_MISMATCH);
    }
}

#[test]
fn failed_startup_logs_a_fatal_error() {
    let [mut pod] = pods();
    pod.set_variable("ETCD_NAME", "etcd-7");
    pod.launch();
    let (status, log) = pod.wait_exit();
    assert_eq!(status.code(), Some(1));
    assert_contains(&log, FATAL);
}

/// If a pod reuses the IP address of a former member, it receives peer requests meant for that
/// member. The pod must reject them, and log the same message as etcd.
#[tokio::test]
async fn member_id_mismatch_is_logged_with_the_etcd_message() {
    let [mut pod] = pods();
    pod.launch();
    wait_until_ok(&pod.localize("http://IP:2379/readyz")).await;
    let etcd = pod.client();
    let peer_url = "http://127.0.0.1:1".to_owned();
    let added = etcd.member_add(vec![peer_url], true).await;
    let added = added.unwrap();
    let (cluster, other) = (added.header.unwrap().cluster_id, added.member.unwrap().id);
    pod.wait_for_log("added remote peer");
    let address = pod.localize("//IP:2380");

    let request = format!(
        "GET /raft/stream/message/{other:x} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Server-From: {other:x}\r\n\
         X-Server-Version: 3.7.4\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-Id: {cluster:x}\r\n\
         X-Raft-To: {other:x}\r\n\r\n"
    );
    let response = http::send(&address[2..], &request).unwrap().text;
    assert!(response.ends_with("to field mismatch\n"), "{response}");
    pod.wait_for_log(MEMBER_ID_MISMATCH);
}

#[test]
fn auto_tls_certificates_are_where_the_scripts_expect_them() {
    let [mut pod] = pods();
    pod.set_variable("ETCD_AUTO_TLS", "true");
    let url = pod.localize("https://IP:2379");
    pod.set_variable("ETCD_LISTEN_CLIENT_URLS", &url);
    pod.set_variable("ETCD_ADVERTISE_CLIENT_URLS", &url);
    pod.launch();
    pod.wait_for_log(READY);
    for name in ["cert.pem", "key.pem"] {
        let path = format!("/bitnami/etcd/data/fixtures/client/{name}");
        assert!(pod.path(&path).is_file(), "{path}");
    }
}
