//! Compatibility with etcd-operator: a `StatefulSet` whose members join one at a time and read the
//! cluster state from environment variables.

use super::node::Node;
use super::requests::{add_learner, has_key, retry_until_accepted};

const FLAGS: &str = "
    --name=NAME
    --listen-peer-urls=http://0.0.0.0:2380
    --listen-client-urls=http://0.0.0.0:2379
    --initial-advertise-peer-urls=http://IP:2380
    --advertise-client-urls=http://IP:2379";

const VARIABLES: &str = "
    POD_NAME=NAME
    POD_NAMESPACE=default
    ETCD_INITIAL_CLUSTER_STATE=STATE
    ETCD_INITIAL_CLUSTER=CLUSTER
    ETCD_DATA_DIR=/var/lib/etcd";

/// Sets the pod's flags and environment variables to the values that the Kubernetes operator would
/// supply in its pod template and `ConfigMap`. `cluster` is the current value of
/// `ETCD_INITIAL_CLUSTER`.
fn configure(pod: &mut Node, number: usize, cluster: &str) {
    let name = format!("sample-{number}");
    let state = if cluster.contains(',') {
        "existing"
    } else {
        "new"
    };
    pod.set_flags(&FLAGS.replace("NAME", &name));
    let variables = VARIABLES
        .replace("=NAME", &format!("={name}"))
        .replace("=STATE", &format!("={state}"));
    pod.set_variables(&variables.replace("=CLUSTER", &format!("={cluster}")));
}

/// Runs etcd-operator's health check: reads the key `health`, which need not exist, then calls the
/// `Status` RPC.
async fn check_health(pod: &Node) {
    let etcd = pod.client();
    assert!(!has_key(&etcd, "health").await);
    let status = etcd.status().await.unwrap();
    assert!(status.errors.is_empty(), "{status:?}");
}

#[tokio::test]
async fn cluster_grows_one_pod_at_a_time() {
    let mut pods = vec![Node::new()];
    let mut cluster = pods[0].localize("sample-0=http://IP:2380");
    configure(&mut pods[0], 0, &cluster);
    pods[0].launch();
    check_health(&pods[0]).await;
    for number in 1..3 {
        let mut pod = Node::new();
        let peer_url = pod.localize("http://IP:2380");
        let leader = pods[0].client();
        let id = add_learner(&leader, &peer_url).await;
        cluster = format!("{cluster},sample-{number}={peer_url}");
        configure(&mut pod, number, &cluster);
        pod.launch();
        retry_until_accepted(async || leader.member_promote(id).await).await;
        check_health(&pod).await;
        pods.push(pod);
    }
    // Restart the first pod with the three-member configuration. A recreated pod receives the
    // current `ConfigMap`, not the version that it first started with.
    configure(&mut pods[0], 0, &cluster);
    pods[0].terminate();
    pods[0].launch();
    check_health(&pods[0]).await;
}
