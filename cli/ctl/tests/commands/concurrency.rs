//! Tests of `lock`, `elect` and `make-mirror`. Messages and exit codes match etcdctl 3.7.1.

use expect_test::expect;
use quorate_testkit::{Member, Signal, assert_contains, requests, wait_until};

use super::{background, run_at, server};

/// Waits until the lock or election `l` has `length` keys.
pub(crate) async fn wait_for_queue(member: &Member, length: i64) {
    let has_length = async || member.range(requests::range("l/", "l0")).await.count == length;
    wait_until("the queue has the expected length", has_length).await;
}

#[tokio::test]
async fn lock_is_released_after_the_child_exits() {
    let member = Member::single().started();
    let show = r#"echo "${ETCD_LOCK_KEY%/*} $ETCD_LOCK_REV"; exit 3"#;
    let lock = ["lock", "--ttl=600", "l", "--", "sh", "-c", show];
    expect![[r#"
        l 2
        2> Error: exit status 3
        exit 3
    "#]]
    .assert_eq(&run_at(&member.client_url, &lock, b"", &[]));
    wait_for_queue(&member, 0).await;
}

#[tokio::test]
async fn lost_lock_stops_the_command_and_its_descendants() {
    let member = Member::single().started();
    let script = "(trap '' TERM; echo running; sleep 100) & echo pid $!; wait";
    let holder = background(&member.client_url, &["lock", "l", "--", "sh", "-c", script]);
    holder.wait_for_log("running");
    holder.wait_for_log("pid ");
    member
        .kv()
        .delete_range(requests::delete("l/", "l0"))
        .await
        .unwrap();
    let (status, log) = holder.wait_exit();
    assert_eq!(status.code(), Some(1));
    assert_contains(&log, "lost the lock \"l\": its key was deleted");
    let pid = log
        .lines()
        .find_map(|line| line.strip_prefix("pid "))
        .unwrap();
    let has_exited = async || std::fs::read_link(format!("/proc/{pid}/exe")).is_err();
    wait_until("the subshell has exited", has_exited).await;
}

#[test]
fn lock_fails_once_its_lease_may_have_expired() {
    let mut member = Member::single().started();
    let lock = [
        "lock",
        "--ttl=5",
        "l",
        "--",
        "sh",
        "-c",
        "echo running; sleep 100",
    ];
    let holder = background(&member.client_url, &lock);
    holder.wait_for_log("running");
    member.signal(Signal::STOP);
    let (status, log) = holder.wait_exit();
    assert_eq!(status.code(), Some(1));
    assert_contains(&log, "its lease could not be renewed in time");
}

#[tokio::test]
async fn candidates_lead_in_order_and_a_deleted_one_never_leads() {
    let member = Member::single().started();
    let url = &member.client_url;
    let observer = background(url, &["elect", "-l", "l"]);
    let first = background(url, &["elect", "l", "first"]);
    first.wait_for_log("first");
    observer.wait_for_log("first");
    let second = background(url, &["elect", "l", "second"]);
    wait_for_queue(&member, 2).await;
    let third = background(url, &["elect", "l", "third"]);
    wait_for_queue(&member, 3).await;
    let queue = member.range(requests::range("l/", "l0")).await.kvs;
    let key = &queue.iter().find(|kv| kv.value == "second").unwrap().key;
    let delete = requests::delete(str::from_utf8(key).unwrap(), "");
    member.kv().delete_range(delete).await.unwrap();
    assert_eq!(third.log().text(), "");

    first.terminate();
    third.wait_for_log("third");
    observer.wait_for_log("third");
    assert!(!observer.log().contains("second"));
    assert_eq!(second.wait_exit().1, "Error: elect: session expired\n");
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
