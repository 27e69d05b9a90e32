//! Interrupts `undo`, and resumes it.

use quorate_testkit::{Cluster, Member, assert_contains};

use super::{Prompt, add_user, compact, ctl, fill, quoratectl, state};

pub(super) async fn check_resume_after_denial(member: &Member) {
    let good = fill(member, "/auth/", 200).await;
    ctl(member, "del /auth/ --prefix", 0);
    ctl(member, "role add keeper", 0);
    ctl(
        member,
        "role grant-permission keeper read /auth/ --prefix",
        0,
    );
    ctl(
        member,
        "role grant-permission keeper write /auth/ /auth/00150",
        0,
    );
    let bob = add_user(member, "bob", "keeper");
    let root = add_user(member, "root", "root");
    ctl(member, "auth enable", 0);

    let denied = ctl(member, &format!("{bob} undo / --prefix --rev 2 --yes"), 1);
    assert_contains(&denied, "permission denied");
    assert_contains(&denied, "Nothing was written.");
    let undo = format!("undo /auth/ --prefix --rev {good} --yes");
    let output = ctl(member, &format!("{bob} {undo}"), 1);
    assert_contains(&output, "permission to write /auth/00150 was denied");
    assert_contains(&output, "At least 150 of 200 keys were written.");
    let resume = format!("--unchanged-since={}", good + 1);
    let saved = output.split_once("undo --plan ").unwrap().1;
    let saved = saved.split_once('`').unwrap().0.to_owned();

    // A second run must neither revert nor restore what clients have done with the first 150 keys.
    ctl(member, &format!("{root} del /auth/00001"), 0);
    ctl(member, &format!("{root} put /auth/00002 later"), 0);
    let output = ctl(member, &format!("{root} {undo} --overwrite {resume}"), 1);
    assert_contains(&output, "after the plan: 2\n  /auth/00001\n  /auth/00002\n");
    assert_contains(&output, "Wrote 50 of 50 keys.");
    ctl(member, &format!("{root} auth disable"), 0);
    assert!(member.has_key("/auth/00199").await && !member.has_key("/auth/00001").await);
    assert_eq!(member.get("/auth/00002").await.unwrap(), "later");

    compact(member).await;
    let output = ctl(member, &format!("{undo} {resume}"), 1);
    assert_contains(&output, "make a new plan");
    let output = ctl(member, &format!("undo --plan {saved} --dry-run"), 0);
    assert_contains(&output, "after the plan: 1\n  /auth/00002\n");
    assert_contains(&output, "are compacted. If a key of the plan was created");
    std::fs::remove_file(saved).unwrap();
}

#[tokio::test]
async fn a_run_that_was_denied_halfway_can_be_resumed() {
    check_resume_after_denial(&Member::single().started()).await;
}

#[tokio::test]
async fn undo_outlasts_a_failover_and_stops_without_a_quorum() {
    let mut members = Cluster::temporary(3).started();
    let leader = members.leader().await;
    let [follower, survivor] = [1, 2].map(|offset| (leader + offset) % 3);
    let urls = [leader, follower, survivor].map(|index| members[index].client_url.clone());
    let endpoints = urls.join(",");
    let good = fill(&members[leader], "/", 300).await;
    let expected = state(&members[leader]).await;
    let undo = format!("undo / --prefix --rev {good}");

    ctl(&members[leader], "del / --prefix", 0);
    let prompt = Prompt::new(&endpoints, &undo);
    members[leader].kill();
    assert_contains(&prompt.reply("yes", 0), "Wrote 300 of 300 keys.");
    assert_eq!(state(&members[survivor]).await, expected);

    ctl(&members[survivor], "del / --prefix", 0);
    let prompt = Prompt::new(&endpoints, &undo);
    members[follower].kill();
    let output = prompt.reply("yes", 1);
    assert_contains(&output, "the cluster is unavailable");
    assert_contains(&output, "At least 0 of 300 keys were written.");

    members[follower].start();
    let mut rerun = quoratectl(&endpoints, &format!("{undo} --yes"));
    assert!(rerun.output().unwrap().status.success());
    assert_eq!(state(&members[survivor]).await, expected);
}
