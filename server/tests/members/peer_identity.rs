//! Tests that members detect peers with a duplicate member ID or a different cluster ID.

use std::process::Command;

use quorate_testkit::{Cluster, Member};

use crate::membership_changes::put;

#[tokio::test]
async fn peers_detect_two_processes_with_the_same_member_id() {
    let mut members = Cluster::temporary(3).started();
    put(&members[0], "before").await;
    members[2].terminate();
    let mut duplicate = Member::single();
    let copied = Command::new("cp")
        .arg("-r")
        .args([&members[2].data_dir, &duplicate.data_dir])
        .status();
    assert!(copied.unwrap().success());
    members[2].start();
    put(&members[0], "between").await;
    assert!(
        !members[0].has_logged("using the same member ID"),
        "a restart must not be reported as a duplicate"
    );

    duplicate.launch();
    for member in &members[..2] {
        member.wait_for_log("two processes are using the same member ID");
    }
    duplicate.kill();
    put(&members[0], "after").await;
    for key in ["before", "between", "after"] {
        assert!(members[2].has_key(key).await, "{key}");
    }
}

#[test]
fn initial_members_with_different_tokens_reject_each_other() {
    let mut members = Cluster::temporary(2).map(|member| {
        let token = member.name.clone();
        member.with_flag("--initial-cluster-token", token)
    });
    members.launch();
    for member in members.iter() {
        member.wait_for_log("cluster ID mismatch");
    }
    for member in members.iter_mut() {
        assert!(!member.has_logged("ready to serve client requests"));
        member.terminate();
    }
}
