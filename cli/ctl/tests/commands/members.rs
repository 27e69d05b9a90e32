//! Tests of the `member` and `endpoint` commands. Each expected output is what etcdctl 3.7.5 prints
//! for the same server responses.

use expect_test::expect;

use super::{check, run, run_at, server};

#[test]
fn members_are_listed_in_every_format() {
    check(expect![[r#"
        $ member list
        ac7c97ef0ec193b0, started, m1, http://127.0.0.1:23791, http://127.0.0.1:23790, false
        exit 0
        $ mem li --hex -w json
        {"header":{"cluster_id":"8cc9da78b36d1115","member_id":"ac7c97ef0ec193b0","raft_term":2},"members":[{"ID":"ac7c97ef0ec193b0","name":"m1","peerURLs":["http://127.0.0.1:23791"],"clientURLs":["http://127.0.0.1:23790"]}]}
        exit 0
        $ member list -w table
        ┌──────────────────┬─────────┬──────┬────────────────────────┬────────────────────────┬────────────┐
        │        ID        │ STATUS  │ NAME │       PEER ADDRS       │      CLIENT ADDRS      │ IS LEARNER │
        ├──────────────────┼─────────┼──────┼────────────────────────┼────────────────────────┼────────────┤
        │ ac7c97ef0ec193b0 │ started │   m1 │ http://127.0.0.1:23791 │ http://127.0.0.1:23790 │      false │
        └──────────────────┴─────────┴──────┴────────────────────────┴────────────────────────┴────────────┘
        exit 0
    "#]]);
}

#[test]
fn hex_flag_applies_to_ids_in_the_json_of_every_member_command() {
    check(expect![[r#"
        $ member add m2 --learner --peer-urls http://127.0.0.1:23792 --hex -w json
        {"header":{"cluster_id":"8cc9da78b36d1115","member_id":"ac7c97ef0ec193b0","raft_term":2},"member":{"ID":"91bc3c398fb3c146","peerURLs":["http://127.0.0.1:23792"],"isLearner":true},"members":[{"ID":"91bc3c398fb3c146","peerURLs":["http://127.0.0.1:23792"],"isLearner":true},{"ID":"ac7c97ef0ec193b0","name":"m1","peerURLs":["http://127.0.0.1:23791"],"clientURLs":["http://127.0.0.1:23790"]}]}
        exit 0
    "#]]);
    for command in [
        "member remove 91bc3c398fb3c146",
        "member update ac7c97ef0ec193b0 --peer-urls http://127.0.0.1:23791",
        "member promote 91bc3c398fb3c146",
    ] {
        let expected = expect![[r#"
            {"header":{"cluster_id":"8cc9da78b36d1115","member_id":"ac7c97ef0ec193b0","raft_term":2},"members":[{"ID":"ac7c97ef0ec193b0","name":"m1","peerURLs":["http://127.0.0.1:23791"],"clientURLs":["http://127.0.0.1:23790"]}]}
            exit 0
        "#]];
        expected.assert_eq(&run(&format!("{command} --hex -w json")).0);
    }
}

#[test]
fn endpoint_status_prints_the_term_once() {
    let (address, _) = server::start();
    let address = address.to_string();
    let status = ["endpoint", "status", "-w", "fields", "--hex"];
    let text = run_at(&address, &status, b"", &[]);
    expect![[r#"
        "ClusterID" : 8cc9da78b36d1115
        "MemberID" : ac7c97ef0ec193b0
        "Revision" : 6
        "RaftTerm" : 2
        "Version" : "3.7.5"
        "StorageVersion" : "3.7.0"
        "DBSize" : 20480
        "DBSizeInUse" : 16384
        "DBSizeQuota" : 2147483648
        "Leader" : 12428976124636271536
        "IsLearner" : false
        "RaftIndex" : 9
        "RaftAppliedIndex" : 9
        "Errors" : []
        "Endpoint" : "HERE"
        "DowngradeTargetVersion" : ""
        "DowngradeEnabled" : false

        exit 0
    "#]]
    .assert_eq(&text.replace(&address, "HERE"));
}
