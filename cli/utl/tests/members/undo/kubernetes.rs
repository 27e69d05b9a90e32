//! Undoes the deletion of Kubernetes objects. `ci/kubernetes` does so under real controllers.

use std::process::Stdio;

use quorate_testkit::{Member, assert_contains, requests, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Prompt, compact, ctl, quoratectl, revision, saved_plan, state};

const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:ciphertext";
const LEASE: &str = "/registry/leases/kube-system/kube-controller-manager";

/// Returns the object at a path such as `pods/shop/db-0`, with its name as its UID.
fn object(path: &str, owner: Option<&str>) -> Value {
    let segments = Vec::from_iter(path.rsplit('/'));
    let namespace = if segments.len() > 2 { segments[1] } else { "" };
    let owners = owner.map(|name| json!({"kind": "Any", "name": name, "uid": name}));
    json!({"apiVersion": "v1", "kind": "Any", "metadata": {
        "name": segments[0], "namespace": namespace, "uid": segments[0],
        "ownerReferences": Vec::from_iter(owners),
    }})
}

async fn put(member: &Member, root: &str, path: &str, owner: Option<&str>) -> i64 {
    let value = object(path, owner).to_string();
    member.put(&format!("{root}{path}"), value).await
}

/// The objects of a namespace with their owners, in the order in which they must return.
const SHOP: [(&str, Option<&str>); 4] = [
    ("statefulsets/shop/db", None),
    ("pods/shop/db-0", Some("db")),
    ("configmaps/shop/of-pod", Some("db-0")),
    ("namespaces/shop", None),
];

/// Creates and deletes the namespace, and returns the command that undoes that.
async fn delete_shop(member: &Member, root: &str) -> String {
    for (path, owner) in SHOP {
        put(member, root, path, owner).await;
    }
    let good = revision(member).await;
    for (path, _) in SHOP {
        ctl(member, &format!("del {root}{path}"), 0);
    }
    format!("undo {root} --prefix --kubernetes-namespace shop --rev {good}")
}

async fn renew_lease(member: &Member) {
    let lease = r#"{"spec": {"leaseDurationSeconds": 1}}"#;
    member.put(LEASE, lease).await;
}

#[tokio::test]
async fn owners_return_first_and_only_if_the_controllers_are_declared_stopped() {
    for root in ["/registry/", "/registry/blue/", "/other/"] {
        let member = &Member::single().started();
        let undo = delete_shop(member, root).await;
        let output = ctl(member, &format!("{undo} --yes"), 1);
        assert_contains(&output, "with --controllers-stopped\nNothing was written.");

        let (directory, end) = (TempDir::new().unwrap(), revision(member).await);
        let file = directory.path().join("plan").display().to_string();
        ctl(member, &format!("{undo} --save-plan {file}"), 0);
        ctl(member, &format!("undo --plan {file} --yes"), 1);
        ctl(
            member,
            &format!("undo --plan {file} --yes --controllers-stopped"),
            0,
        );
        for (expected, (path, _)) in (end + 1..).zip(SHOP) {
            let kvs = member
                .range(requests::get(&format!("{root}{path}")))
                .await
                .kvs;
            assert_eq!(kvs[0].mod_revision, expected, "{path}");
        }
    }
}

#[tokio::test]
async fn the_lease_shows_whether_the_controller_manager_runs() {
    let member = &Member::single().started();
    let undo = delete_shop(member, "/registry/").await;
    renew_lease(member).await;
    let declared = format!("{undo} --yes --controllers-stopped");
    let mut command = quoratectl(&member.client_url, &declared);
    let process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut process = process.unwrap();
    wait_until("the refusal", async || {
        renew_lease(member).await;
        process.try_wait().unwrap().is_some()
    })
    .await;
    let error = process.wait_with_output().unwrap().stderr;
    assert_contains(&String::from_utf8(error).unwrap(), "is renewing its lease");
    assert_eq!(state(member).await.len(), 1);

    assert_contains(&ctl(member, &format!("{undo} --yes"), 0), "Wrote 4 of 4");
}

#[tokio::test]
async fn a_lease_from_before_the_mistake_shows_nothing() {
    let member = &Member::single().started();
    renew_lease(member).await;
    let undo = delete_shop(member, "/registry/").await;
    assert_contains(&ctl(member, &format!("{undo} --yes"), 1), "no lease shows");
}

#[tokio::test]
async fn what_no_controller_reacts_to_returns_without_a_flag() {
    let member = &Member::single().started();
    let readable = |path| object(path, None).to_string();
    for (key, value) in [
        ("/registry/configmaps/shop/a", readable("configmaps/shop/a")),
        ("/registry/secrets/shop/a", ENCRYPTED.to_owned()),
        ("/registry/pods/shop/a", "another program's".to_owned()),
        ("/calico/v3/policies/shop/a", readable("policies/shop/a")),
    ] {
        let good = member.put(key, value).await;
        ctl(member, &format!("del {key}"), 0);
        ctl(member, &format!("undo / --prefix --rev {good} --yes"), 0);
        assert!(member.has_key(key).await);
    }
    let key = "/registry/deployments/shop/web";
    let mut deployment = object("deployments/shop/web", None);
    let good = member.put(key, deployment.to_string()).await;
    deployment["spec"] = "wrong".into();
    member.put(key, deployment.to_string()).await;
    let undo = format!("undo {key} --rev {good} --overwrite --yes");
    assert_contains(&ctl(member, &undo, 0), "Wrote 1 of 1");
}

#[tokio::test]
async fn encrypted_objects_are_assumed_to_have_owners() {
    let member = &Member::single().started();
    member
        .put("/registry/serviceaccounts/shop/a", ENCRYPTED)
        .await;
    let good = member.put("/registry/secrets/shop/token", ENCRYPTED).await;
    ctl(member, "del / --prefix", 0);
    let undo = format!("undo / --prefix --rev {good} --yes");
    assert_contains(&ctl(member, &undo, 1), "--controllers-stopped");
    assert!(state(member).await.is_empty());
}

#[tokio::test]
async fn a_cascade_returns_whole_or_not_at_all_and_an_orphan_does_not() {
    let (member, root) = (&Member::single().started(), "/registry/");
    put(member, root, "deployments/shop/web", None).await;
    put(member, root, "replicasets/shop/web-1", Some("web")).await;
    let good = put(member, root, "pods/shop/web-1-a", Some("web-1")).await;
    for resource in ["deployments", "replicasets", "pods"] {
        ctl(member, &format!("del {root}{resource} --prefix"), 0);
    }
    let undo = format!("undo {root} --prefix --rev {good} --yes --controllers-stopped");
    assert_contains(&ctl(member, &undo, 1), "dependents in later revisions");
    let too_early = format!("{undo} --unchanged-since {}", good + 2);
    assert_contains(&ctl(member, &too_early, 1), "dependents in later revisions");
    let undo = format!("{undo} --unchanged-since {}", good + 3);
    let output = ctl(member, &format!("{undo} --match *web-1*"), 1);
    assert_contains(&output, "its owner is gone: 2\n");
    assert!(state(member).await.is_empty());

    ctl(member, &format!("{undo} --match */web"), 0);
    assert_contains(&ctl(member, &undo, 0), "Wrote 2 of 2");
}

#[tokio::test]
async fn nothing_returns_to_a_terminating_namespace() {
    let (member, root) = (&Member::single().started(), "/registry/");
    let mut namespace = object("namespaces/shop", None);
    namespace["metadata"]["deletionTimestamp"] = "2026-01-31T13:45:00Z".into();
    member
        .put("/registry/namespaces/shop", namespace.to_string())
        .await;
    let good = put(member, root, "configmaps/shop/a", None).await;
    ctl(member, "del /registry/configmaps/shop/a", 0);
    let undo = format!("undo {root} --prefix --rev {good} --yes");
    assert_contains(&ctl(member, &undo, 1), "Kubernetes would delete it");
    assert_eq!(state(member).await.len(), 1);
    ctl(member, &format!("{undo} --ignore-kubernetes"), 0);
    assert_eq!(state(member).await.len(), 2);
}

#[tokio::test]
async fn a_run_fails_and_keeps_its_plan_if_an_object_is_deleted_again() {
    let (member, key) = (&Member::single().started(), "/registry/secrets/shop/a");
    let good = member.put(key, ENCRYPTED).await;
    ctl(member, &format!("del {key}"), 0);
    let prompt = Prompt::new(&member.client_url, &format!("undo {key} --rev {good}"));
    let run = tokio::task::spawn_blocking(|| prompt.reply("yes", 1));
    wait_until("the object", async || member.has_key(key).await).await;
    member
        .kv()
        .delete_range(requests::delete(key, ""))
        .await
        .unwrap();
    let output = run.await.unwrap();
    assert_contains(&output, "were deleted again");
    std::fs::remove_file(saved_plan(&output)).unwrap();
}

const SET: &str = "/registry/statefulsets/shop/db";
const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data-db-0";

/// Marks the object at `key` as terminating.
async fn terminate(member: &Member, key: &str) -> i64 {
    let mut object: Value =
        serde_json::from_slice(member.get(key).await.unwrap().as_ref()).unwrap();
    object["metadata"]["deletionTimestamp"] = "2026-01-31T13:45:00Z".into();
    member.put(key, object.to_string()).await
}

/// Creates a StatefulSet with a claim, and returns the revision.
async fn put_set(member: &Member) -> i64 {
    put(member, "/registry/", "statefulsets/shop/db", None).await;
    let claim = CLAIM.strip_prefix("/registry/").unwrap();
    put(member, "/registry/", claim, Some("db")).await
}

#[tokio::test]
async fn an_owner_does_not_return_without_its_terminating_claim() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    let good = put_set(member).await;
    ctl(member, &format!("del {SET}"), 0);
    terminate(member, CLAIM).await;
    let undo = format!("undo /registry/ --prefix --rev {good} --controllers-stopped");
    for flag in ["--yes".to_owned(), format!("--save-plan {file}")] {
        let output = ctl(member, &format!("{undo} {flag}"), 1);
        assert_contains(&output, "Add --overwrite");
    }

    // The claim is gone by the time that the plan is applied.
    ctl(member, &format!("{undo} --overwrite --save-plan {file}"), 0);
    ctl(member, &format!("del {CLAIM}"), 0);
    let apply = format!("undo --plan {file} --yes --controllers-stopped");
    assert_contains(&ctl(member, &apply, 1), "Make a new plan");
    assert!(state(member).await.is_empty());
    let whole = format!("{undo} --yes --unchanged-since {}", good + 3);
    assert_contains(&ctl(member, &whole, 0), "Wrote 2 of 2");
}

#[tokio::test]
async fn an_owner_returns_alone_only_if_its_claim_has_stayed() {
    for is_encrypted in [false, true] {
        let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
        let snapshot = directory.path().join("db").display().to_string();
        let mut good = put_set(member).await;
        if is_encrypted {
            member.put(SET, ENCRYPTED).await;
            good = member.put(CLAIM, ENCRYPTED).await;
        }
        ctl(member, &format!("snapshot save {snapshot}"), 0);
        ctl(member, &format!("del {SET}"), 0);
        let undo = format!("undo {SET} --rev {good} --controllers-stopped --yes");
        ctl(member, &format!("{undo} --dry-run"), 0);

        ctl(member, &format!("del {CLAIM}"), 0);
        let selection = "/registry/ --prefix --kubernetes-namespace shop";
        assert_contains(&ctl(member, &undo, 1), selection);
        compact(member).await;
        let undo = format!("{undo} --backup {snapshot}");
        assert_contains(&ctl(member, &undo, 1), selection);
        assert!(state(member).await.is_empty());
        let whole = undo.replace(SET, selection);
        assert_contains(&ctl(member, &whole, 0), "Wrote 2 of 2");
    }
}

#[tokio::test]
async fn objects_return_to_a_namespace_that_was_created_again() {
    let member = &Member::single().started();
    let undo = delete_shop(member, "/registry/").await;
    let mut namespace = object("namespaces/shop", None);
    namespace["metadata"]["uid"] = "new".into();
    let key = "/registry/namespaces/shop";
    member.put(key, namespace.to_string()).await;
    let undo = format!("{undo} --yes --controllers-stopped");
    assert_contains(&ctl(member, &undo, 0), "Wrote 3 of 3");
}

#[tokio::test]
async fn no_plan_is_saved_for_a_terminating_namespace_or_applied_to_an_absent_one() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    let (root, namespace) = ("/registry/", "/registry/namespaces/shop");
    put(member, root, "namespaces/kube-system", None).await;
    put(member, root, "namespaces/shop", None).await;
    let good = put(member, root, "configmaps/shop/a", None).await;
    terminate(member, namespace).await;
    let save = format!("undo {root} --prefix --rev {good} --save-plan {file}");
    let of_shop = format!("{save} --kubernetes-namespace shop");
    assert_contains(&ctl(member, &of_shop, 1), "shop is still terminating");
    ctl(member, "del /registry/configmaps/shop/a", 0);
    let save = format!("{save} --unchanged-since {}", good + 2);
    assert_contains(&ctl(member, &save, 1), "Kubernetes would delete it");
    assert!(!std::fs::exists(&file).unwrap());

    ctl(member, &format!("{save} --overwrite"), 0);
    ctl(member, &format!("del {namespace}"), 0);
    let output = ctl(member, &format!("undo --plan {file} --yes"), 1);
    assert_contains(&output, "Kubernetes would delete it");
    assert_eq!(state(member).await.len(), 1);
}
