//! Tests that members detect peers with a duplicate member ID or a different cluster ID.

use std::process::Command;

use crate::cluster::{has, start};
use crate::membership_changes::put;
use crate::support::Member;

#[tokio::test]
async fn peers_detect_two_processes_with_the_same_member_id() {
    let mut members = Member::cluster(3);
    start(&mut members);
    put(&members[0], "before").await;
    assert!(members[2].terminate().success());
    let mut duplicate = Member::cluster(1).remove(0);
    let copied = Command::new("cp")
        .arg("-r")
        .args([members[2].data_dir(), duplicate.data_dir()])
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
        assert!(has(&members[2], key, false).await, "{key}");
    }
}

#[test]
fn initial_members_with_different_tokens_reject_each_other() {
    let tokens = ["--initial-cluster-token=a", "--initial-cluster-token=b"];
    let members = Member::cluster(2).into_iter().zip(tokens);
    let mut members: Vec<_> = members
        .map(|(member, token)| member.with(&[token]))
        .collect();
    for member in &mut members {
        member.launch();
    }
    for member in &members {
        member.wait_for_log("cluster ID mismatch");
    }
    for member in &mut members {
        assert!(!member.has_logged("ready to serve client requests"));
        assert!(member.terminate().success());
    }
}
