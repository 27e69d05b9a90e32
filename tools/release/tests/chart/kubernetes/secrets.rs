//! Tests of the root password and the peer certificate that the chart generates.

use serde_json::{Value, json};

use super::{Namespace, check_upgrade};
use crate::pods::{Pods, root_password};
use crate::release::{NAME, Release};

const PEER_URLS: &str = "ETCD_LISTEN_PEER_URLS";
const WITH_TLS: Option<&str> = Some("https://0.0.0.0:2380");
const WITHOUT_TLS: Option<&str> = Some("http://0.0.0.0:2380");

fn generated(release: &Release) -> (String, Value) {
    (root_password(release), release.peer_files().clone())
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_peer_port_of_a_new_install_requires_the_generated_certificate() {
    let auto_tls = json!({"auth": {"peer": {"secureTransport": true, "useAutoTLS": true}}});
    let live = Namespace::new();
    for values in [json!({}), auto_tls] {
        let release = live.dry_run(&values).unwrap();
        assert!(!release.notes.contains("WARNING"), "{}", release.notes);
        let mut pods = Pods::new(&values);
        pods.mount_peer_files(&release);
        pods.start(&release);
        assert!(pods.lists_members_on_peer_port(&release, true));
        assert!(!pods.lists_members_on_peer_port(&release, false));
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn generated_secrets_survive_an_upgrade_and_a_reinstall() {
    let (live, values) = (Namespace::new(), json!({}));
    let first = generated(&live.apply(&values).unwrap());
    live.set_ready(0, true);
    assert_eq!(generated(&live.apply(&values).unwrap()), first);

    // The peer URLs must not change with client authentication.
    let without_auth = json!({"auth": {"rbac": {"create": false}}});
    assert_eq!(*live.dry_run(&without_auth).unwrap().peer_files(), first.1);
    let renamed = json!({"clusterDomain": "other.local"});
    assert_ne!(*live.dry_run(&renamed).unwrap().peer_files(), first.1);

    live.uninstall();
    assert_eq!(generated(&live.apply(&values).unwrap()), first);
    live.kubectl(&format!("delete secret {NAME}-generated-peer-tls"));
    assert_eq!(live.dry_run(&values).unwrap().variable(PEER_URLS), WITH_TLS);
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_cluster_without_peer_tls_keeps_its_peer_urls() {
    let live = Namespace::new();
    let own_urls = json!({"args": ["--initial-cluster=a=http://a:2380"]});
    let without_auth = json!({"auth": {"rbac": {"create": false}}});
    for values in [&own_urls, &without_auth] {
        let release = live.dry_run(values).unwrap();
        assert_eq!(release.variable(PEER_URLS), WITHOUT_TLS);
    }
    live.apply(&without_auth).unwrap();
    live.set_ready(0, true);
    let check = || {
        // Without any values, Helm would reuse those of the install.
        let release = live.dry_run(&json!({"logLevel": "warn"})).unwrap();
        assert_eq!(release.variable(PEER_URLS), WITHOUT_TLS);
        assert!(release.notes.contains("can bypass authentication"));
    };
    check();
    live.uninstall();
    check();
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_new_install_cannot_use_a_peer_certificate_that_leaves_the_port_open() {
    let live = Namespace::new();
    for (ca, problem) in [("", "private CA"), ("ca.crt", "")] {
        let tls = json!({"secureTransport": true, "existingSecret": "tls", "caFilename": ca});
        check_upgrade(&live, &json!({"auth": {"peer": tls}}), problem);
    }
}
