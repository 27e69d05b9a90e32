//! Tests of the migration report for clusters of various versions and states.

use expect_test::{Expect, expect};
use quorate_proto::etcdserverpb as pb;

use super::*;
use crate::health::diagnosis::MemberState;

/// Builds a reachable etcd member of a cluster whose leader is member 1.
fn member(id: u64, version: &str, flags: &str) -> InspectedMember {
    let state = MemberState {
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
    InspectedMember {
        id,
        name: format!("m{id}"),
        endpoint: format!("http://10.0.0.{id}:2379"),
        findings: diagnosis::diagnose_member(&state, 0, 0),
        volume: Some(Volume::with_wal(100_000_000_000)),
        facts: Some(Facts::parse(&state, &versions, &variables)),
    }
}

fn cluster(version: &str) -> Vec<InspectedMember> {
    let member = |id| member(id, version, "--data-dir=/var/lib/etcd");
    (1..=3).map(member).collect()
}

fn unreachable_member(id: u64) -> InspectedMember {
    InspectedMember {
        facts: None,
        findings: vec![diagnosis::diagnose_unreachable("connection refused", id)],
        ..member(id, "3.7.4", "--data-dir=a")
    }
}

fn quorate(mut member: InspectedMember) -> InspectedMember {
    if let Some(facts) = &mut member.facts {
        facts.is_quorate = true;
    }
    member
}

/// Builds the migration report for `members`, and asserts that the obstacles that block the
/// migration, one per line, match `expected`.
fn assert_blockers(members: &[InspectedMember], expected: Expect) {
    let report = Report::new(members, None, &[]);
    let blocking = report.obstacles.iter().filter(|obstacle| obstacle.blocks);
    let lines: Vec<_> = blocking
        .map(|obstacle| format!("{}: {}", obstacle.members.join(","), obstacle.problem))
        .collect();
    assert_eq!(report.ready, lines.is_empty());
    expected.assert_eq(&lines.join("\n"));
}

#[test]
fn healthy_cluster_gets_migration_and_rollback_steps() {
    let tls_flags = ["--cacert=/etc/ca file.pem".to_owned()];
    let report = Report::new(&cluster("3.7.4"), Some(false), &tls_flags);
    expect![[r#"
        3 member(s), cluster version 3.7.0, auth off
          m1 (1, leader, http://10.0.0.1:2379): etcd 3.7.4, 1.2 GB of 8.0 GB
          m2 (2, follower, http://10.0.0.2:2379): etcd 3.7.4, 1.2 GB of 8.0 GB
          m3 (3, follower, http://10.0.0.3:2379): etcd 3.7.4, 1.2 GB of 8.0 GB

        Notes:
          a copy of member/snap/db from a running member will lack recent writes, unlike on etcd
            remedy: change any backup job that copies this file to run `quoratectl snapshot save`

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
    "#]].assert_eq(&text::render(&report));
}

#[test]
fn a_large_store_is_accepted_with_an_estimate_of_its_needs() {
    let mut members = cluster("3.7.4");
    let facts = members[0].facts.as_mut().unwrap();
    (facts.status.db_size_in_use, facts.keys) = (16_000_000_000, Some(1_600_000));
    let report = Report::new(&members, None, &[]);
    let expected = "needs about 3.3 GB of memory";
    assert!(report.ready && report.obstacles.iter().any(|it| it.problem == expected));
}

#[test]
fn a_volume_that_is_too_small_blocks_the_migration() {
    let mut members = cluster("3.7.4");
    members[0].volume = Some(Volume::with_wal(2_500_000_000));
    members[1].volume = None;
    members[2].volume = Some(Volume::with_wal(2_900_000_000));
    let expected = expect!["m1: its volume has 2.5 GB for data, but Quorate needs 2.8 GB"];
    assert_blockers(&members, expected);
    let unknown = &obstacles::find(&members)[2];
    assert!(unknown.members == ["m2"] && unknown.problem.contains("at least 2.8 GB"));
}

#[test]
fn rollback_downgrades_one_minor_version_at_a_time() {
    let rollback_for = |version| {
        let report = Report::new(&cluster(version), None, &[]);
        let starts_and_downgrades = report.rollback.iter().filter(|step| {
            step.action == plan::Action::Start && step.member == "m1"
                || step.shell_command().contains("downgrade")
        });
        let lines = starts_and_downgrades.map(|step| {
            let words = step.shell_command();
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
    .assert_eq(&rollback_for("3.6.17"));
    expect![[r#"
        quoratectl --endpoints ALL downgrade enable 3.6
        etcd-3.6 --name m1 --data-dir=/var/lib/etcd
        quoratectl --endpoints ALL downgrade enable 3.5
        /usr/bin/etcd --name m1 --data-dir=/var/lib/etcd"#]]
    .assert_eq(&rollback_for("3.5.36"));
}

#[test]
fn blockers_are_reported() {
    assert_blockers(&cluster("3.5.36"), expect![""]);
    assert_blockers(
        &cluster("3.4.23"),
        expect!["m1,m2,m3: etcd 3.4.23 is too old"],
    );
    assert_blockers(
        &cluster("3.8.0"),
        expect!["m1,m2,m3: etcd 3.8.0 is too new"],
    );
    let mut mixed = cluster("3.6.17");
    mixed[2] = member(3, "3.7.4", "--name m3");
    assert_blockers(&mixed, expect![": the cluster mixes etcd 3.6 and 3.7"]);
    let mut one_unreachable = cluster("3.7.4");
    one_unreachable[1] = unreachable_member(2);
    assert_blockers(
        &one_unreachable,
        expect!["m2: unreachable: connection refused"],
    );
    let mut old_api = cluster("3.5.36");
    old_api[0] = member(1, "3.5.36", "--enable-v2");
    assert_blockers(
        &old_api,
        expect![
            "m1: runs with --enable-v2, but Quorate, like etcd 3.6, has no v2 API and no v2 proxy"
        ],
    );
    let mut unhealthy = cluster("3.7.4");
    for member in &mut unhealthy {
        let facts = member.facts.as_mut().unwrap();
        facts.status.leader = 0;
        facts.status.errors = vec!["memberID:1 alarm:NOSPACE ".to_owned()];
        facts.status.db_size_in_use = 30 << 30;
        facts.status.downgrade_info = Some(pb::DowngradeInfo {
            enabled: true,
            target_version: "3.6.0".to_owned(),
        });
        let state = MemberState {
            status: facts.status.clone(),
            metrics: None,
        };
        member.findings = diagnosis::diagnose_member(&state, 0, 0);
    }
    assert_blockers(
        &unhealthy,
        expect![[r#"
        : a downgrade to 3.6.0 is in progress
        m1,m2,m3: has 32 GB of data, which is more than Quorate has been tested with
        m1,m2,m3: no leader: this member cannot serve writes or linearizable reads
        m1,m2,m3: storage quota exceeded (alarm NOSPACE): writes are rejected"#]],
    );
}

#[test]
fn advisory_notes_do_not_block() {
    let mut members = cluster("3.5.36");
    members.truncate(2);
    let facts = members[1].facts.as_mut().unwrap();
    facts.status.is_learner = true;
    facts.command_line = None;
    members[0] = member(1, "3.5.36", "--snapshot-count 5 --force-new-cluster");
    let report = Report::new(&members, Some(true), &[]);
    assert!(report.ready);
    let notes = report.obstacles.iter();
    let notes: Vec<_> = notes
        .map(|note| format!("{}: {}", note.members.join(","), note.problem))
        .collect();
    expect![[r#"
        m1: --force-new-cluster must not be passed when the member restarts
        m1: Quorate accepts but ignores --snapshot-count
        : a copy of member/snap/db from a running member will lack recent writes, unlike on etcd
        m2: is a learner, so the plan migrates it first
        m2: its flags cannot be checked, because /debug/vars does not report its command line
        : with only 1 voting member(s), the cluster is unavailable while one restarts"#]]
    .assert_eq(&notes.join("\n"));
}

#[test]
fn migrated_members_are_skipped() {
    let mut members = cluster("3.6.17");
    members[1] = quorate(member(2, "3.7.4", "--data-dir=a"));
    members.push(member(4, "3.6.17", "--data-dir=a"));
    let report = Report::new(&members, None, &[]);
    assert!(report.ready, "{:?}", report.obstacles);
    let starts = report.migration.iter();
    let starts = starts.filter(|step| step.action == plan::Action::Start);
    let migrated: Vec<_> = starts.map(|step| step.member.as_str()).collect();
    assert_eq!(migrated, ["m3", "m4", "m1"]);
    let all: Vec<_> = cluster("3.7.4").into_iter().map(quorate).collect();
    let report = Report::new(&all, None, &[]);
    assert!(report.ready && report.migration.is_empty());
    let first_start = report
        .rollback
        .iter()
        .find(|step| step.action == plan::Action::Start);
    assert_eq!(
        first_start.unwrap().shell_command(),
        "etcd --name m2 --data-dir=/var/lib/etcd"
    );
}

#[test]
fn plan_sends_only_status_requests_to_learners() {
    let mut members = cluster("3.5.16");
    members[2].facts.as_mut().unwrap().status.is_learner = true;
    let report = Report::new(&members, None, &[]);
    let lines = report.migration.iter().map(Step::shell_command);
    let lines: Vec<_> = lines.filter(|line| line.contains("10.0.0.3")).collect();
    assert_eq!(
        lines,
        ["quoratectl --endpoints http://10.0.0.3:2379 endpoint status"]
    );
}

#[test]
fn a_learner_that_never_started_is_predicted_to_be_a_learner() {
    let mut members = vec![member(1, "3.5.16", "--data-dir=a"), unreachable_member(2)];
    members[0].facts.as_mut().unwrap().membership = Some([(1, false), (2, true)].into());
    let text = text::render(&Report::new(&members, None, &[]));
    assert!(text.contains("voters: m1; learners: m2."), "{text}");
}

#[test]
fn membership_and_v2_keys_are_predicted() {
    let mut members = cluster("3.5.16");
    members[2].facts.as_mut().unwrap().status.is_learner = true;
    let text = text::render(&Report::new(&members, None, &[]));
    assert!(text.contains("voters: m1, m2; learners: m3."), "{text}");
    assert!(text.contains("if it finds v2 keys"), "{text}");
    for (body, expected) in [
        (
            r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/flannel","dir":true}]}}"#,
            "from starting: /flannel.",
        ),
        (r#"{"action":"get","node":{"dir":true}}"#, "No v2 keys"),
        ("404 page not found", "cannot be listed"),
    ] {
        members[0].facts.as_mut().unwrap().v2_keys = facts::v2_keys(body);
        let text = text::render(&Report::new(&members, None, &[]));
        assert_eq!(
            text.contains("has keys in the v2 API"),
            body.contains("/flannel")
        );
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn members_that_disagree_about_replicated_state_are_reported() {
    let mut members = cluster("3.5.16");
    for member in &mut members {
        let facts = member.facts.as_mut().unwrap();
        facts.membership = Some([(1, false), (2, false), (3, member.id == 2)].into());
        facts.auth_revision = Some(member.id);
    }
    assert_blockers(
        &members,
        expect![": the members disagree about the membership"],
    );
    let text = text::render(&Report::new(&members, None, &[]));
    assert!(text.contains("different auth revisions"), "{text}");
}

#[test]
fn security_keys_are_checked_in_the_local_members_configuration_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "name: m1\nPeerTLSInfo: {AllowedCN: a}\n\
                client-transport-security: {allowed-cn: [a], alowed-hostname: [b]}";
    std::fs::write(&file, text).unwrap();
    let path = file.path().to_str().unwrap();
    let members = [1, 2, 3].map(|id| member(id, "3.7.4", &format!("--config-file {path}")));
    let describe =
        |it: &Obstacle| format!("{} {}: {}", it.blocks, it.members.join(","), it.problem);
    let lines: Vec<_> = obstacles::find(&members).iter().map(describe).collect();
    expect![[r#"
        true m1: Quorate does not support peertlsinfo.allowedcn in FILE, and will not start
        false : a copy of member/snap/db from a running member will lack recent writes, unlike on etcd
        false m2,m3: its configuration file FILE cannot be checked from here
        false m1: the security setting client-transport-security.alowed-hostname in FILE has no effect (unknown key)"#]]
    .assert_eq(&lines.join("\n").replace(path, "FILE"));
}
