//! What is printed for clusters of all kinds.

use expect_test::{Expect, expect};
use quorate_proto::etcdserverpb as pb;

use super::*;
use crate::commands::check::causes::Answers;

/// A member that answers; the first one leads.
fn member(id: u64, version: &str, flags: &str) -> Seen {
    let answers = Answers {
        status: pb::StatusResponse {
            version: version.to_owned(),
            leader: 1,
            db_size_in_use: 1_200_000_000,
            ..pb::StatusResponse::default()
        },
        metrics: Some("etcd_server_quota_backend_bytes 8e+09\n".to_owned()),
    };
    let words = flags.split_whitespace().map(|word| format!("{word:?}"));
    let words: Vec<_> = words.collect();
    let variables = format!(
        r#"{{"cmdline":["/usr/bin/etcd","--name","m{id}",{}]}}"#,
        words.join(",")
    );
    let versions = format!(r#"{{"etcdcluster":"{}.0"}}"#, &version[..3]);
    Seen {
        id,
        name: format!("m{id}"),
        endpoint: format!("http://10.0.0.{id}:2379"),
        causes: causes::of_member(&answers, 0, 0),
        answer: Ok(Facts::read(&answers, &versions, &variables)),
    }
}

fn cluster(version: &str) -> Vec<Seen> {
    let member = |id| member(id, version, "--data-dir=/var/lib/etcd");
    (1..=3).map(member).collect()
}

fn silent(id: u64) -> Seen {
    Seen {
        answer: Err(()),
        causes: vec![causes::of_silence("connection refused", id)],
        ..member(id, "3.7.4", "--data-dir=a")
    }
}

fn quorate(mut member: Seen) -> Seen {
    if let Ok(facts) = &mut member.answer {
        facts.is_quorate = true;
    }
    member
}

/// What blocks a move, a line each.
fn blocked(members: &[Seen], expected: Expect) {
    let report = Report::new(members, None, &[]);
    let blocking = report.obstacles.iter().filter(|obstacle| obstacle.blocks);
    let lines: Vec<_> = blocking
        .map(|obstacle| format!("{}: {}", obstacle.members.join(","), obstacle.what))
        .collect();
    assert_eq!(report.ready, lines.is_empty());
    expected.assert_eq(&lines.join("\n"));
}

#[test]
fn a_healthy_cluster_gets_its_plan_there_and_back() {
    let access = ["--cacert=/etc/ca file.pem".to_owned()];
    let report = Report::new(&cluster("3.7.4"), Some(false), &access);
    expect![[r#"
        3 member(s), cluster version 3.7.0, auth off
          m1 (1, leader, http://10.0.0.1:2379): etcd 3.7.4, 1.2 GB of 8.0 GB
          m2 (2, follower, http://10.0.0.2:2379): etcd 3.7.4, 1.2 GB of 8.0 GB
          m3 (3, follower, http://10.0.0.3:2379): etcd 3.7.4, 1.2 GB of 8.0 GB

        Migration steps:
          1. quoratectl --endpoints http://10.0.0.2:2379 '--cacert=/etc/ca file.pem' snapshot save before-quorate.db
          2. m2: stop etcd (systemctl stop, or SIGTERM), then restart its service with this command:
               quorate --name m2 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.2:2379 '--cacert=/etc/ca file.pem' endpoint health
          3. m3: stop etcd (systemctl stop, or SIGTERM), then restart its service with this command:
               quorate --name m3 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.3:2379 '--cacert=/etc/ca file.pem' endpoint health
          4. m1: stop etcd (systemctl stop, or SIGTERM), then restart its service with this command:
               quorate --name m1 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.1:2379 '--cacert=/etc/ca file.pem' endpoint health
          5. quoratectl --endpoints http://10.0.0.2:2379,http://10.0.0.3:2379,http://10.0.0.1:2379 '--cacert=/etc/ca file.pem' endpoint hashkv

        Rollback while at least one member still runs etcd: restart the migrated members with etcd.

        Rollback after all members run Quorate:
          1. quoratectl --endpoints http://10.0.0.2:2379 '--cacert=/etc/ca file.pem' snapshot save before-etcd.db
          2. m2: stop the member (systemctl stop, or SIGTERM), then restart its service with this command:
               /usr/bin/etcd --name m2 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.2:2379 '--cacert=/etc/ca file.pem' endpoint health
          3. m3: stop the member (systemctl stop, or SIGTERM), then restart its service with this command:
               /usr/bin/etcd --name m3 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.3:2379 '--cacert=/etc/ca file.pem' endpoint health
          4. m1: stop the member (systemctl stop, or SIGTERM), then restart its service with this command:
               /usr/bin/etcd --name m1 --data-dir=/var/lib/etcd
             repeat until it succeeds: quoratectl --endpoints http://10.0.0.1:2379 '--cacert=/etc/ca file.pem' endpoint health
          5. quoratectl --endpoints http://10.0.0.2:2379,http://10.0.0.3:2379,http://10.0.0.1:2379 '--cacert=/etc/ca file.pem' endpoint hashkv
    "#]].assert_eq(&text::of(&report));
}

#[test]
fn the_way_back_to_older_versions_goes_down_step_by_step() {
    let back = |version| {
        let report = Report::new(&cluster(version), None, &[]);
        let starts_or_lowers = report.back.iter().filter(|step| {
            step.act == plan::Act::Start && step.member == "m1" || step.line().contains("downgrade")
        });
        let lines = starts_or_lowers.map(|step| {
            let words = step.line();
            words.replace(
                "http://10.0.0.2:2379,http://10.0.0.3:2379,http://10.0.0.1:2379",
                "ALL",
            )
        });
        lines.collect::<Vec<_>>().join("\n")
    };
    expect![[r#"
        quoratectl --endpoints ALL downgrade enable 3.6
        /usr/bin/etcd --name m1 --data-dir=/var/lib/etcd"#]]
    .assert_eq(&back("3.6.17"));
    expect![[r#"
        quoratectl --endpoints ALL downgrade enable 3.6
        etcd-3.6 --name m1 --data-dir=/var/lib/etcd
        quoratectl --endpoints ALL downgrade enable 3.5
        /usr/bin/etcd --name m1 --data-dir=/var/lib/etcd"#]]
    .assert_eq(&back("3.5.36"));
}

#[test]
fn whatever_is_in_the_way_is_named() {
    blocked(&cluster("3.5.36"), expect![""]);
    blocked(
        &cluster("3.4.23"),
        expect!["m1,m2,m3: etcd 3.4.23 is too old"],
    );
    blocked(
        &cluster("3.8.0"),
        expect!["m1,m2,m3: etcd 3.8.0 is too new"],
    );
    let mut mixed = cluster("3.6.17");
    mixed[2] = member(3, "3.7.4", "--name m3");
    blocked(&mixed, expect![": the cluster mixes etcd 3.6 and 3.7"]);
    let mut partly_away = cluster("3.7.4");
    partly_away[1] = silent(2);
    blocked(&partly_away, expect!["m2: unreachable: connection refused"]);
    let mut old_api = cluster("3.5.36");
    old_api[0] = member(1, "3.5.36", "--enable-v2");
    blocked(
        &old_api,
        expect![
            "m1: runs with --enable-v2, but Quorate, like etcd 3.6, has no v2 API and no v2 proxy"
        ],
    );
    let mut troubled = cluster("3.7.4");
    for member in &mut troubled {
        let facts = member.answer.as_mut().expect("it answers");
        facts.status.leader = 0;
        facts.status.errors = vec!["memberID:1 alarm:NOSPACE ".to_owned()];
        facts.status.db_size_in_use = 20 << 30;
        facts.status.downgrade_info = Some(pb::DowngradeInfo {
            enabled: true,
            target_version: "3.6.0".to_owned(),
        });
        let answers = Answers {
            status: facts.status.clone(),
            metrics: None,
        };
        member.causes = causes::of_member(&answers, 0, 0);
    }
    blocked(
        &troubled,
        expect![[r#"
        : a downgrade to 3.6.0 is in progress
        m1,m2,m3: has 22 GB of data, which is too much for Quorate to keep in memory
        m1,m2,m3: no leader: this member cannot serve writes or linearizable reads
        m1,m2,m3: storage quota exceeded (alarm NOSPACE): writes are rejected"#]],
    );
}

#[test]
fn what_is_good_to_know_blocks_nothing() {
    let mut members = cluster("3.5.36");
    members.truncate(2);
    let facts = members[1].answer.as_mut().expect("it answers");
    facts.status.is_learner = true;
    facts.command_line = None;
    members[0] = member(1, "3.5.36", "--snapshot-count 5 --force-new-cluster");
    let report = Report::new(&members, Some(true), &[]);
    assert!(report.ready);
    let notes = report.obstacles.iter();
    let notes: Vec<_> = notes
        .map(|note| format!("{}: {}", note.members.join(","), note.what))
        .collect();
    expect![[r#"
        m1: --force-new-cluster must not be passed when the member restarts
        m1: Quorate accepts but ignores --snapshot-count
        m2: is a learner, so the plan migrates it first
        m2: its flags cannot be checked, because /debug/vars does not report its command line
        : with only 1 voting member(s), the cluster is unavailable while one restarts"#]]
    .assert_eq(&notes.join("\n"));
}

#[test]
fn members_that_have_moved_stay() {
    let mut members = cluster("3.6.17");
    members[1] = quorate(member(2, "3.7.4", "--data-dir=a"));
    members.push(member(4, "3.6.17", "--data-dir=a"));
    let report = Report::new(&members, None, &[]);
    assert!(report.ready, "{:?}", report.obstacles);
    let starts = report.there.iter();
    let starts = starts.filter(|step| step.act == plan::Act::Start);
    let moved: Vec<_> = starts.map(|step| step.member.as_str()).collect();
    assert_eq!(moved, ["m3", "m4", "m1"]);
    let all: Vec<_> = cluster("3.7.4").into_iter().map(quorate).collect();
    let report = Report::new(&all, None, &[]);
    assert!(report.ready && report.there.is_empty());
    let back = report.back.iter().find(|step| step.act == plan::Act::Start);
    assert_eq!(
        back.expect("there is a way back").line(),
        "etcd --name m2 --data-dir=/var/lib/etcd"
    );
}

#[test]
fn the_plan_asks_a_learner_only_for_its_status() {
    let mut members = cluster("3.5.16");
    members[2].answer.as_mut().unwrap().status.is_learner = true;
    let report = Report::new(&members, None, &[]);
    let lines = report.there.iter().map(Step::line);
    let lines: Vec<_> = lines.filter(|line| line.contains("10.0.0.3")).collect();
    assert_eq!(
        lines,
        ["quoratectl --endpoints http://10.0.0.3:2379 endpoint status"]
    );
}

#[test]
fn a_learner_that_never_started_is_predicted_to_be_a_learner() {
    let mut members = vec![member(1, "3.5.16", "--data-dir=a"), silent(2)];
    members[0].answer.as_mut().unwrap().membership = Some([(1, false), (2, true)].into());
    let text = text::of(&Report::new(&members, None, &[]));
    assert!(text.contains("voters: m1; learners: m2."), "{text}");
}

#[test]
fn the_membership_and_the_fate_of_v2_keys_are_predicted() {
    let mut members = cluster("3.5.16");
    members[2].answer.as_mut().unwrap().status.is_learner = true;
    let text = text::of(&Report::new(&members, None, &[]));
    assert!(text.contains("voters: m1, m2; learners: m3."), "{text}");
    assert!(text.contains("Any v2 keys will be dropped"), "{text}");
    for (body, expected) in [
        (
            r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/flannel","dir":true}]}}"#,
            "will be dropped: /flannel.",
        ),
        (r#"{"action":"get","node":{"dir":true}}"#, "No v2 keys"),
        ("404 page not found", "cannot be listed"),
    ] {
        members[0].answer.as_mut().unwrap().v2_keys = facts::v2_keys(body);
        let text = text::of(&Report::new(&members, None, &[]));
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn members_that_disagree_about_replicated_state_are_reported() {
    let mut members = cluster("3.5.16");
    for member in &mut members {
        let facts = member.answer.as_mut().unwrap();
        facts.membership = Some([(1, false), (2, false), (3, member.id == 2)].into());
        facts.auth_revision = Some(member.id);
    }
    blocked(
        &members,
        expect![": the members disagree about the membership"],
    );
    let text = text::of(&Report::new(&members, None, &[]));
    assert!(text.contains("different auth revisions"), "{text}");
}
