//! Tests of disaster recovery with `--force-new-cluster`: a sole surviving member continues with
//! all data.

use std::process::Command;

use quorate_testkit::{Cluster, Member};

use crate::membership_changes::{member_ids, put};

const FLAG: &str = "--force-new-cluster";

#[tokio::test]
async fn sole_survivor_keeps_its_data_and_grows_to_three_members() {
    let mut members = Cluster::temporary(3).started();
    for number in 0..30 {
        put(&members[number % 3], &format!("key-{number}")).await;
    }
    for member in members.iter_mut() {
        member.kill();
    }
    let mut survivor = members.pop().unwrap().with_args(&[FLAG]);
    drop(members);
    survivor.start();
    assert_eq!(member_ids(&survivor).await.len(), 1);
    for number in 0..30 {
        let key = format!("key-{number}");
        assert!(survivor.has_key(&key).await, "{key}");
    }
    put(&survivor, "alone").await;

    // A second start with `--force-new-cluster` loses no data, and a later start without the flag
    // also works.
    survivor.kill();
    survivor.start();
    assert!(survivor.has_key("alone").await);
    survivor.terminate();
    survivor.args.clear();
    survivor.start();
    let [survivor_id] = member_ids(&survivor).await[..] else {
        panic!("expected exactly one member");
    };

    let mut members = vec![survivor];
    for number in [7, 8] {
        let mut new = Member::temporary(number).joining(&members);
        members[0].add_member(&new, false).await;
        new.start();
        members.push(new);
    }
    put(&members[2], "grown").await;
    for member in members.iter() {
        assert!(member.has_key("key-29").await && member.has_key("grown").await);
        let ids = member_ids(member).await;
        assert!(ids.len() == 3 && ids.contains(&survivor_id), "{ids:x?}");
    }
}

#[tokio::test]
async fn a_setting_that_is_left_in_place_does_not_break_up_the_regrown_cluster() {
    let survivor = Member::temporary(0).with_args(&[FLAG]);
    let mut members = vec![survivor.started()];
    for number in [1, 2] {
        let mut new = Member::temporary(number).joining(&members);
        members[0].add_member(&new, false).await;
        new.start();
        members.push(new);
    }
    put(&members[0], "grown").await;
    members[0].kill();
    put(&members[1], "missed").await;
    members[0].assert_start_fails("has not lost its quorum: 2 of the other 2 voters");
    members[2].kill();
    let outdated = "--initial-advertise-peer-urls=http://localhost:1";
    members[0].args.push(outdated.to_owned());
    members[0].initial_cluster = Some(format!("{}=http://localhost:1", members[0].name));
    members[0].assert_start_fails("has not lost its quorum: 1 of the other 2 voters");

    members[0].args.clear();
    members[0].initial_cluster = None;
    members[0].start();
    put(&members[0], "again").await;
    assert!(members[0].has_key("missed").await);
    assert_eq!(member_ids(&members[0]).await.len(), 3);
}

#[tokio::test]
async fn a_survivor_is_forced_while_a_minority_still_runs() {
    let mut members = Cluster::temporary(4).started();
    put(&members[0], "key").await;
    for at in 0..3 {
        members[at].kill();
    }
    members[0].args.push(FLAG.to_owned());
    members[0].start();
    assert_eq!(member_ids(&members[0]).await.len(), 1);
}

#[tokio::test]
async fn one_of_two_voters_is_forced_while_the_other_runs() {
    let mut members = Cluster::temporary(2).started();
    put(&members[0], "key").await;
    members[0].kill();
    members[0].args.push(FLAG.to_owned());
    members[0].start();
    assert_eq!(member_ids(&members[0]).await.len(), 1);
}

#[tokio::test]
async fn a_copy_is_forced_next_to_the_running_cluster() {
    let mut members = Cluster::temporary(3).started();
    put(&members[0], "key").await;
    members[0].terminate();
    let [mut elsewhere, mut same_url] = [7, 8].map(|number| {
        let copy = Member::temporary(number).with_args(&[FLAG]);
        let mut command = Command::new("cp");
        command
            .arg("-rT")
            .args([&members[0].data_dir, &copy.data_dir]);
        assert!(command.status().unwrap().success());
        copy
    });
    elsewhere.start();
    members[0].start();
    same_url = same_url.with_flag("--initial-advertise-peer-urls", &members[0].peer_url);
    same_url.initial_cluster = Some(format!("{}={}", same_url.name, members[0].peer_url));
    same_url.start();
    for copy in [&elsewhere, &same_url] {
        assert!(copy.has_key("key").await);
        assert_eq!(member_ids(copy).await.len(), 1);
    }
    assert_eq!(member_ids(&members[0]).await.len(), 3);
}
