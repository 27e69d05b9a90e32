//! Tests of the Helm chart's safety checks, which look up the objects that already exist in
//! Kubernetes.

use serde_json::json;

use super::{Namespace, check_upgrade};
use crate::merged;
use crate::release::{NAME, Release};

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn scaling_down_needs_every_stopped_member_to_be_removed() {
    let live = Namespace::with_three_members();
    let last = [format!("{NAME}-2")];
    check_upgrade(&live, &json!({"replicaCount": 3}), "");
    check_upgrade(&live, &json!({"replicaCount": 4}), "");
    // An upgrade that omits `replicaCount` falls back to the default of one replica, so it is
    // rejected like any other scale-down.
    check_upgrade(&live, &json!({"logLevel": "warn"}), "member remove");
    check_upgrade(
        &live,
        &json!({"replicaCount": 2}),
        "removedMembers={store-quorate-2}",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 2, "removedMembers": last}),
        "",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 1, "removedMembers": last}),
        "member remove",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 3, "removedMembers": last}),
        "off the list",
    );

    live.kubectl(&format!("scale statefulset/{NAME} --replicas=0"));
    check_upgrade(&live, &json!({"replicaCount": 1}), "member remove");
    check_upgrade(&live, &json!({"replicaCount": 3}), "");
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn reinstalling_on_the_volumes_of_a_larger_cluster_is_rejected() {
    let live = Namespace::with_three_members();
    live.uninstall();
    check_upgrade(&live, &json!({}), "set replicaCount=3");
    check_upgrade(&live, &json!({"replicaCount": 3}), "");
    check_upgrade(&live, &json!({"replicaCount": 5}), "second cluster");
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn upgrades_that_would_split_the_cluster_are_rejected() {
    let live = Namespace::with_three_members();
    let grown = json!({"replicaCount": 7, "initialClusterState": "new"});
    check_upgrade(&live, &grown, "second cluster");
    for change in [
        json!({"auth": {"peer": {"allowUnauthenticated": true}}}),
        json!({"containerPorts": {"peer": 2390}}),
        json!({"clusterDomain": "other.local"}),
    ] {
        let values = merged(&change, &json!({"replicaCount": 3}));
        check_upgrade(&live, &values, "peer URLs would change");
        check_upgrade(
            &live,
            &merged(&values, &json!({"allowPeerUrlChange": true})),
            "",
        );
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_ca_is_used_unless_the_secret_has_none_or_the_values_set_it() {
    const VARIABLE: &str = "ETCD_PEER_TRUSTED_CA_FILE";
    let live = Namespace::new();
    let tls = json!({"secureTransport": true, "existingSecret": "tls"});
    let peer = merged(&tls, &json!({"allowUnauthenticated": true}));
    let values = json!({"auth": {"client": tls, "peer": peer}});
    for (key, expected) in [
        ("ca.crt", Some("/etc/quorate/peer/ca.crt")),
        ("tls.crt", None),
    ] {
        live.kubectl(&format!("create secret generic tls --from-literal={key}=x"));
        let release = live.dry_run(&values).unwrap();
        live.kubectl("delete secret tls");
        live.validate(release.object("Job"));
        assert_eq!(release.pod("Job")["volumes"].is_array(), expected.is_some());
        assert_eq!(release.variable(VARIABLE), expected);
    }
    // The server rejects a flag that is also set as an environment variable, so the chart must omit
    // the variable.
    let with_flag = merged(&values, &json!({"args": ["--peer-trusted-ca-file=/ca"]}));
    let release = Release::install(&with_flag).unwrap();
    assert_eq!(release.variable(VARIABLE), None);
}
