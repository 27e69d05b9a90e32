//! Tests of the chart's auth setup job and of upgrades that restart pods.

use serde_json::{Value, json};

use crate::pods::Pods;
use crate::release::Release;

fn with_password() -> Value {
    json!({"auth": {"rbac": {"rootPassword": "secret"}}})
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn either_the_job_or_a_restart_enables_auth_from_any_partial_state() {
    let steps = [
        "auth status",
        "user add root:other",
        "role add root",
        "user grant-role root root",
    ];
    let without_auth = json!({"auth": {"rbac": {"create": false}}});
    let installed = Release::install(&without_auth).unwrap();
    let upgraded = Release::upgrade(&with_password()).unwrap();
    let hook = &upgraded.object("Job")["metadata"]["annotations"]["helm.sh/hook"];
    assert_eq!(hook, "post-install,post-upgrade");
    for (steps_done, restarts) in (1..=steps.len()).flat_map(|it| [(it, true), (it, false)]) {
        let mut pods = Pods::new(&without_auth);
        pods.start(&installed);
        assert!(
            steps[..steps_done]
                .iter()
                .all(|step| pods.etcdctl(&installed, step))
        );
        if restarts {
            pods.start(&upgraded);
        } else {
            pods.run_job(&upgraded);
        }
        assert!(!pods.etcdctl(&upgraded, "put a 1"));
        assert!(pods.etcdctl(&upgraded, "--user root:secret put a 1"));
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_job_can_run_again_and_keeps_a_changed_password() {
    let tls =
        json!({"secureTransport": true, "enableAuthentication": true, "existingSecret": "tls"});
    let mutual_tls = json!({"auth": {"client": tls}});
    let release = Release::install(&mutual_tls).unwrap();
    let mut pods = Pods::new(&mutual_tls);
    pods.start(&release);
    pods.run_job(&release);
    pods.run_job(&release);

    let release = Release::install(&with_password()).unwrap();
    let mut pods = Pods::new(&with_password());
    pods.start(&release);
    pods.run_job(&release);
    let stale = json!({"auth": {"rbac": {"rootPassword": "stale"}}});
    pods.run_job(&Release::upgrade(&stale).unwrap());
    assert!(pods.etcdctl(&release, "--user root:secret put a 1"));
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_job_is_scheduled_and_confined_like_the_members() {
    let node_affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {}});
    let values = json!({
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "nodeSelector": {"pool": "etcd"},
        "affinity": {"nodeAffinity": node_affinity, "podAntiAffinity": node_affinity},
        "priorityClassName": "high",
        "schedulerName": "custom",
        "runtimeClassName": "sandbox",
        "hostAliases": [{"ip": "192.0.2.1", "hostnames": ["a"]}],
        "image": {"pullSecrets": ["first", {"name": "second"}]},
        "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn"}},
    });
    let release = Release::install(&values).unwrap();
    let (member, job) = (release.pod("StatefulSet"), release.pod("Job"));
    let member_only = [
        "affinity",
        "containers",
        "volumes",
        "terminationGracePeriodSeconds",
    ];
    for (field, value) in member.as_object().unwrap() {
        assert!(
            member_only.contains(&field.as_str()) || job[field] == *value,
            "{field}"
        );
    }
    assert_eq!(job["affinity"], json!({"nodeAffinity": node_affinity}));
    assert_eq!(
        job["imagePullSecrets"],
        json!([{"name": "first"}, {"name": "second"}])
    );
    let security = |pod: &Value| pod["containers"][0]["securityContext"].clone();
    assert_eq!(security(job), security(member));

    let account = &release.object("ServiceAccount")["metadata"];
    assert_eq!(account["name"], member["serviceAccountName"]);
    assert_eq!(
        account["annotations"],
        values["serviceAccount"]["annotations"]
    );
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_single_member_without_a_volume_restarts_after_an_upgrade() {
    let values = json!({"persistence": {"enabled": false}, "autoRejoin": false});
    Pods::new(&values).start(&Release::upgrade(&values).unwrap());
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn an_upgrade_rendered_offline_may_form_a_cluster_only_with_auto_rejoin() {
    for (auto_rejoin, state) in [(true, "new"), (false, "existing")] {
        let release = Release::upgrade(&json!({"autoRejoin": auto_rejoin})).unwrap();
        assert_eq!(release.variable("ETCD_INITIAL_CLUSTER_STATE"), Some(state));
    }
}

/// `helm upgrade --reuse-values` does not add the defaults of a newer chart, so the templates must
/// render without the values that were introduced after the first chart version.
#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn values_that_the_first_release_lacked_may_be_missing() {
    let values = json!({
        "removedMembers": null,
        "allowPeerUrlChange": null,
        "autoRejoin": null,
        "auth": {"rbac": {"job": null}},
    });
    let release = Release::upgrade(&values).unwrap();
    assert_eq!(release.variable("QUORATE_AUTO_REJOIN"), Some("true"));
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn members_rejoin_automatically_unless_that_is_disabled() {
    for (values, expected) in [
        (json!({}), Some("true")),
        (json!({"autoRejoin": false}), None),
    ] {
        let release = Release::install(&values).unwrap();
        assert_eq!(release.variable("QUORATE_AUTO_REJOIN"), expected);
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn values_that_would_never_become_ready_are_rejected() {
    let ordered = json!({"replicaCount": 3, "podManagementPolicy": "OrderedReady"});
    let as_root = json!({"containerSecurityContext": {"runAsUser": 0}});
    for (values, name) in [(&ordered, "OrderedReady"), (&as_root, "runAsNonRoot")] {
        let error = Release::install(values).expect_err(name);
        assert!(error.contains(name), "{error}");
    }
    Release::upgrade(&ordered).unwrap();
}
