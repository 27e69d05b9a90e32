//! Tests that the chart exposes neither data, the root password nor the peer port.

use std::path::PathBuf;

use serde_json::json;

use crate::pods::{Pods, root_password};
use crate::release::{Release, items, text};
use crate::{merged, wait_until};

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn auth_is_enabled_without_the_job_and_after_a_volume_is_lost() {
    for replicas in [1, 3] {
        let values = json!({"replicaCount": replicas});
        let release = Release::install(&values).unwrap();
        let as_root = format!("--user root:{} put a 1", root_password(&release));
        let check = |pods: &Pods| {
            assert!(!pods.etcdctl(&release, "get a --consistency=s"));
            assert!(!pods.etcdctl(&release, "user add other:other"));
            assert!(pods.etcdctl(&release, &as_root));
        };
        let mut pods = Pods::new(&values);
        pods.start(&release);
        check(&pods);
        pods.lose_volume(0);
        pods.restart(&release, 0);
        check(&pods);
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn backups_are_encrypted_with_the_key_in_the_secret() {
    let target = tempfile::tempdir().unwrap();
    let values = json!({
        "backup": {"encryption": {"existingSecret": "backup-key", "filename": "keys"}},
        "extraEnvVars": [{"name": "QUORATE_BACKUP_DIR", "value": target.path()}],
    });
    let mut pods = Pods::new(&values);
    pods.start(&Release::install(&values).unwrap());
    let mut snapshot = None;
    wait_until("a snapshot is uploaded", || {
        let children = |path: PathBuf| path.read_dir().unwrap().map(|it| it.unwrap().path());
        let timelines = children(target.path().into()).flat_map(children);
        let mut objects = timelines.flat_map(children);
        snapshot = objects.find(|it| it.extension() == Some("db".as_ref()));
        snapshot.is_some()
    });
    let content = std::fs::read(snapshot.unwrap()).unwrap();
    assert!(content.starts_with(b"age-encryption.org/v1\n"));
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_job_connects_only_to_members_that_it_can_verify() {
    let values = json!({"auth": {"client": {"secureTransport": true, "existingSecret": "tls"}}});
    let release = Release::install(&values).unwrap();
    let mut pods = Pods::new(&values);
    pods.certify_only_the_service();
    pods.start(&release);
    pods.run_job(&release);
    pods.replace_client_ca();
    let output = pods
        .job(&release)
        .arg("--command-timeout=2s")
        .output()
        .unwrap();
    assert!(!output.status.success(), "{output:?}");

    let mounted = &release.pod("Job")["volumes"][0]["secret"]["items"];
    assert_eq!(*mounted, json!([{"key": "ca.crt", "path": "ca.crt"}]));
    let hook = &release.object("Job")["metadata"]["annotations"]["helm.sh/hook"];
    assert_eq!(hook, "post-install");
    for auth in [
        json!({"client": {"useAutoTLS": true}}),
        json!({"rbac": {"job": {"enabled": false}}}),
    ] {
        let release = Release::install(&merged(&values, &json!({"auth": auth}))).unwrap();
        assert!(release.object("Job").is_null());
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn external_services_publish_only_the_client_port_by_default() {
    let requested = json!({"peer": 30380, "metrics": 30090});
    for (kind, node_ports, is_mutual, expected) in [
        ("ClusterIP", &json!({}), false, "client peer metrics"),
        ("LoadBalancer", &json!({}), true, "client"),
        ("NodePort", &json!({}), false, "client"),
        ("NodePort", &requested, false, "client metrics"),
        ("NodePort", &requested, true, "client peer metrics"),
    ] {
        let tls = json!({
            "secureTransport": true,
            "existingSecret": "tls",
            "enableAuthentication": is_mutual,
        });
        let values = json!({
            "service": {"type": kind, "nodePorts": node_ports},
            "metrics": {"useSeparateEndpoint": true},
            "auth": {"peer": tls},
        });
        let release = Release::install(&values).unwrap();
        let service = release.objects.iter().find(|it| it["spec"]["type"] == kind);
        let ports = items(&service.unwrap()["spec"]["ports"]).iter();
        let ports: Vec<_> = ports.map(|port| text(&port["targetPort"])).collect();
        assert_eq!(ports.join(" "), expected);
        let is_withheld = *node_ports == requested && !is_mutual;
        assert_eq!(release.notes.contains("not published"), is_withheld);
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn no_command_line_holds_the_root_password() {
    let values = json!({"auth": {"rbac": {"rootPassword": "s3cret"}}});
    let release = Release::install(&values).unwrap();
    let mut pods = Pods::new(&values);
    pods.start(&release);
    for command in [pods.job(&release), pods.notes_command(&release)] {
        let arguments = format!("{:?}", command.get_args());
        assert!(!arguments.contains("s3cret"), "{arguments}");
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn an_offline_render_is_reproducible_or_names_the_missing_value() {
    let auth = |auth| json!({"auth": auth});
    let password = auth(json!({"rbac": {"existingSecret": "root"}}));
    let tls = auth(json!({"peer": {"secureTransport": true, "existingSecret": "tls"}}));
    let auto_tls = auth(json!({"peer": {"secureTransport": true, "useAutoTLS": true}}));
    let running = json!({"initialClusterState": "existing"});
    for (values, missing) in [
        (tls.clone(), "auth.rbac.existingSecret"),
        (running.clone(), "auth.rbac.existingSecret"),
        (password.clone(), "auth.peer.existingSecret"),
        (merged(&password, &auto_tls), "auth.peer.existingSecret"),
    ] {
        let error = Release::render(&values, &[]).expect_err(missing);
        assert!(error.contains(missing), "{error}");
    }
    for (values, flags, scheme) in [
        (merged(&password, &tls), &[][..], "https:"),
        (merged(&password, &running), &[], "http:"),
        (password, &["--is-upgrade"], "http:"),
        (auth(json!({"rbac": {"create": false}})), &[], "http:"),
    ] {
        let [first, second] = [(); 2].map(|()| Release::render(&values, flags).unwrap());
        assert_eq!(first.objects, second.objects);
        let urls = first.variable("ETCD_LISTEN_PEER_URLS").unwrap();
        assert!(urls.starts_with(scheme), "{values}: {urls}");
    }
}
