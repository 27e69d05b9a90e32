//! Tests that a stalled member reports the cause: a slow disk or a missing quorum.

use std::time::{Duration, Instant};

use quorate_testkit::{Cluster, Member, assert_contains, free_address, http, requests};

use crate::metrics::Metrics;
use crate::slow_disk::SlowDisk;

#[tokio::test]
async fn stalled_fsync_is_logged_and_reported_in_metrics() {
    let disk = SlowDisk::build();
    let member = disk.attach(Member::single()).started();

    assert!(Metrics::of(&member).value("quorate_wal_sync_in_flight_seconds") < 1.0);

    let lock_file = disk.hang(&member);
    let mut kv = member.kv();
    let started_at = Instant::now();
    let put = tokio::spawn(async move { kv.put(requests::put("k", "")).await });
    let member = tokio::task::spawn_blocking(move || {
        member.wait_for_log("sync in flight for");
        member
    });
    let member = member.await.unwrap();
    let in_flight_seconds = Metrics::of(&member).value("quorate_wal_sync_in_flight_seconds");
    assert!(
        in_flight_seconds >= 1.0,
        "the fsync has been in flight for {in_flight_seconds} s"
    );
    assert!(
        started_at.elapsed() >= Duration::from_secs(2),
        "a short stall must not be logged"
    );
    drop(lock_file);
    let put = put.await.unwrap();
    put.unwrap();
    assert!(Metrics::of(&member).value("quorate_wal_sync_longest_seconds") >= 1.0);
    assert!(
        member.has_logged("iostat"),
        "the warning suggests how to diagnose the disk"
    );
}

#[test]
fn member_without_a_quorum_is_live_but_not_ready() {
    let metrics = free_address();
    let url = format!("http://{metrics}");
    let mut members = Cluster::temporary(2);
    let mut member = members
        .remove(0)
        .with_args(&["--listen-metrics-urls", &url]);
    member.launch();
    member.wait_for_log("serving metrics");
    assert_eq!(http::get(&metrics, "/livez").status, 200);
    assert_eq!(http::get(&metrics, "/health").status, 503);
    let phase = r#"quorate_start_phase_seconds{phase="cluster"}"#;
    assert_contains(&http::get(&metrics, "/metrics").text, phase);
    members[0].launch();
    member.wait_for_log(r#""msg":"started""#);
    assert_eq!(http::get(&metrics, "/readyz").status, 200);
}

#[tokio::test]
async fn new_learner_is_not_ready_before_it_knows_its_role() {
    let metrics = free_address();
    let mut members = Cluster::temporary(2).started();
    let mut learner = Member::temporary(2)
        .joining(&members)
        .with_flag("--listen-metrics-urls", format!("http://{metrics}"));
    members[0].add_member(&learner, true).await;
    // Without a leader, nobody sends the learner the entry that added it.
    assert!(!members[1].has_key("key").await);
    let leader = members.leader().await;
    members[leader].kill();
    learner.launch();
    learner.wait_for_log("serving metrics");
    assert_contains(
        &http::get(&metrics, "/readyz/non_learner").text,
        "not supported for learner",
    );
}
