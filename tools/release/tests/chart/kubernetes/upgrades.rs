//! Tests of `helm upgrade` with the real `StatefulSet` controller.

use serde_json::{Value, json};

use super::{Namespace, check_upgrade};
use crate::pods::{Pods, root_password};
use crate::release::{NAME, items};
use crate::{chart, merged};

const STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";

fn three(changes: &Value) -> Value {
    merged(&json!({"replicaCount": 3}), changes)
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_rollout_stops_no_ready_pod_while_another_is_down() {
    let live = Namespace::with_three_members();
    let values = three(&json!({"logLevel": "warn"}));
    live.set_ready(1, false);
    check_upgrade(&live, &values, "not ready: store-quorate-1.");
    live.set_ready(1, true);
    live.set_ready(0, false);
    check_upgrade(&live, &values, "not ready: store-quorate-0.");
    for (partition, problem) in [(2, "not ready"), (3, "")] {
        let staged = json!({"updateStrategy": {"rollingUpdate": {"partition": partition}}});
        check_upgrade(&live, &merged(&values, &staged), problem);
    }

    // Follow the advice in the error message.
    let ready = [live.pod(1), live.pod(2)];
    let on_delete = json!({"updateStrategy": {"type": "OnDelete"}});
    live.apply(&merged(&values, &on_delete)).unwrap();
    live.kubectl(&format!("delete pod/{NAME}-0"));
    live.wait_until_updated(0);
    assert_eq!([live.pod(1), live.pod(2)], ready);

    // A pod that is shutting down still has its Ready condition.
    live.set_ready(0, true);
    check_upgrade(&live, &values, "");
    let hold = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    live.kubectl(&format!("patch pod/{NAME}-0 --patch={hold}"));
    live.kubectl(&format!("delete pod/{NAME}-0 --wait=false"));
    check_upgrade(&live, &values, "not ready: store-quorate-0.");
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn an_upgrade_that_broke_its_first_pod_can_be_corrected() {
    let live = Namespace::with_three_members();
    let ready = [live.pod(0), live.pod(1)];
    for tag in ["wrong", "right"] {
        live.apply(&three(&json!({"image": {"tag": tag}}))).unwrap();
        live.wait_until_updated(2);
    }
    assert_eq!([live.pod(0), live.pod(1)], ready);
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_corrected_first_install_forms_one_cluster() {
    let live = Namespace::new();
    live.apply(&three(&json!({"image": {"tag": "wrong"}})))
        .unwrap();
    (0..3).for_each(|ordinal| live.wait_until_updated(ordinal));
    check_upgrade(&live, &json!({"replicaCount": 5}), "install it again");
    let without_rejoin = live.dry_run(&three(&json!({"autoRejoin": false})));
    assert_eq!(without_rejoin.unwrap().variable(STATE), Some("new"));

    let values = three(&json!({}));
    let corrected = live.apply(&values).unwrap();
    assert!(corrected.object("Job").is_null());
    let (_, advice) = corrected.notes.rsplit_once("kubectl ").unwrap();
    live.kubectl(advice.trim());
    (0..3).for_each(|ordinal| live.wait_until_updated(ordinal));
    Pods::new(&values).start(&corrected);

    // Once the cluster has formed, not even an outage of all pods permits another one.
    for is_ready in [true, false] {
        (0..3).for_each(|ordinal| live.set_ready(ordinal, is_ready));
        assert_eq!(
            live.apply(&values).unwrap().variable(STATE),
            Some("existing")
        );
        live.wait_until_updated(2);
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_first_install_that_kubernetes_rejected_can_be_corrected() {
    let live = Namespace::new();
    let values = three(&json!({"autoRejoin": false}));
    let invalid = merged(&values, &json!({"priorityClassName": "Not valid"}));
    live.apply(&invalid).unwrap_err();
    assert_eq!(live.apply(&values).unwrap().variable(STATE), Some("new"));
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn a_second_member_joins_although_the_first_has_no_quorum() {
    let live = Namespace::new();
    live.apply(&json!({})).unwrap();
    live.set_ready(0, false);
    let grown = live.dry_run(&json!({"replicaCount": 2})).unwrap();
    assert_eq!(grown.variable(STATE), Some("existing"));
}

/// Each archive holds the chart as released at the commit in its name. Never regenerate them.
#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn installs_of_released_charts_upgrade_and_keep_their_data() {
    let values = three(&json!({"service": {"type": "LoadBalancer"}}));
    for (commit, live) in ["d44223a", "e6b4df5"].map(|commit| (commit, Namespace::new())) {
        let archive = chart().with_file_name(format!("tests/data/chart-{commit}.tgz"));
        let old = live.apply_chart(&archive, &values, &[]).unwrap();
        let mut pods = Pods::new(&values);
        pods.start(&old);
        let password = root_password(&old);
        assert!(pods.etcdctl(&old, "role add kept"));
        assert!(pods.etcdctl(&old, &format!("auth init --root-password={password}")));
        (0..3).for_each(|ordinal| live.set_ready(ordinal, true));

        let new = live
            .apply_chart(&chart(), &json!({}), &["--reuse-values"])
            .unwrap();
        for ordinal in (0..3).rev() {
            live.wait_until_updated(ordinal);
            pods.restart(&new, ordinal);
            live.set_ready(ordinal, true);
        }
        live.validate(new.object("Job"));
        pods.run_job(&new);
        assert_eq!(new.variable(STATE), Some("existing"));
        assert_eq!(root_password(&new), password);
        assert!(pods.etcdctl(&new, &format!("--user root:{password} role get kept")));
        let service = live.get(&format!("service/{NAME}"));
        assert_eq!(items(&service["spec"]["ports"]).len(), 1);
    }
}
