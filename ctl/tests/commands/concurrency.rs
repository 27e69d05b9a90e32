//! Tests of `lock`, `elect` and `make-mirror`. Messages and exit codes match etcdctl 3.7.1.

use expect_test::expect;

use super::{run_at, run_with, server};

#[test]
fn lock_is_released_after_the_child_exits() {
    let show = r#"echo "$ETCD_LOCK_KEY $ETCD_LOCK_REV"; exit 3"#;
    let (text, requests) = run_with(&["lock", "l", "--", "sh", "-c", show], b"", &[]);
    expect![[r#"
        l/13b0a20747dbb337 12
        2> Error: exit status 3
        exit 3
    "#]]
    .assert_eq(&text);
    let requests = requests.iter().filter(|request| request.contains("ock"));
    expect![[r#"
        LockRequest { name: b"l", lease: 1418812034775757623 }
        UnlockRequest { key: b"l/13b0a20747dbb337" }"#]]
    .assert_eq(&requests.cloned().collect::<Vec<_>>().join("\n"));
}

#[test]
fn elect_listen_prints_leaders_until_the_stream_ends() {
    let (text, _) = run_with(&["elect", "-l", "office"], b"", &[]);
    expect![[r#"
        a
        first
        a
        second
        2> Error: elect: observer lost
        exit 1
    "#]]
    .assert_eq(&text);
}

#[test]
fn mirror_copies_existing_keys_then_changes() {
    let (destination, requests) = server::start();
    let destination = destination.to_string();
    let (source, _) = server::start();
    let copy = [
        "make-mirror",
        "--prefix",
        "a",
        "--dest-prefix",
        "b",
        &destination,
    ];
    let text = run_at(&source.to_string(), &copy, b"", &[]);
    expect![[r#"
        2> Error: etcdserver: no more
        exit 1
    "#]]
    .assert_eq(&text);
    let requests = requests.all().join("\n");
    expect![[r#"
        TxnRequest { compare: [], success: [RequestOp { request: Some(RequestPut(PutRequest { key: b"b", value: b"3", lease: 0, prev_kv: false, ignore_value: false, ignore_lease: false })) }], failure: [] }
        TxnRequest { compare: [], success: [RequestOp { request: Some(RequestPut(PutRequest { key: b"b", value: b"va\"l", lease: 0, prev_kv: false, ignore_value: false, ignore_lease: false })) }], failure: [] }
        TxnRequest { compare: [], success: [RequestOp { request: Some(RequestDeleteRange(DeleteRangeRequest { key: b"b", range_end: b"", prev_kv: false })) }], failure: [] }"#]].assert_eq(&requests);
}

#[test]
fn missing_or_conflicting_arguments_are_rejected() {
    for (arguments, message) in [
        (
            &["lock"][..],
            "lock takes a lock name argument and an optional command to execute",
        ),
        (&["elect", "e"], "no proposal argument but -l not set"),
        (&["elect", "-l", "e", "me"], "proposal given but -l is set"),
        (
            &["make-mirror"],
            "make-mirror takes one destination argument",
        ),
    ] {
        let text = run_at("127.0.0.1:1", arguments, b"", &[]);
        assert_eq!(text, format!("2> Error: {message}\nexit 128\n"));
    }
}
