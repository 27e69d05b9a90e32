//! Tests that a stalled member reports the cause: a slow disk or a missing quorum.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;

use crate::http_endpoints::get;
use crate::support::{Member, free_port};

/// Scrapes `/metrics` and returns the value of the unlabeled metric `name`.
fn metric(address: &str, name: &str) -> f64 {
    let (_, metrics_text) = get(address, "/metrics");
    let value = metrics_text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value
        .unwrap_or_else(|| panic!("metric {name} is missing"))
        .parse()
        .unwrap()
}

#[tokio::test]
async fn stalled_fsync_is_logged_and_reported_in_metrics() {
    let directory = tempfile::tempdir().unwrap();
    let library = directory.path().join("libslow_disk.so");
    let source = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/members/slow_disk/library.rs"
    );
    let compiled = Command::new("rustc")
        .args(["--edition", "2024", "--crate-type", "cdylib", "-o"])
        .arg(&library)
        .arg(source)
        .status();
    assert!(compiled.unwrap().success());
    let lock_path = directory.path().join("hold");
    let text = |path: &std::path::Path| path.to_str().unwrap().to_owned();
    let mut member = Member::cluster(1)
        .remove(0)
        .with_variable("LD_PRELOAD", &text(&library))
        .with_variable("SLOW_DISK", &text(&lock_path));
    member.start();
    let address = member.client_address();
    assert!(metric(&address, "quorate_wal_sync_in_flight_seconds") < 1.0);

    let lock_file = std::fs::File::create(&lock_path).unwrap();
    lock_file.lock().unwrap();
    let mut kv = member.kv().await;
    let started_at = Instant::now();
    let put = tokio::spawn(async move {
        let request = pb::PutRequest {
            key: "k".into(),
            ..pb::PutRequest::default()
        };
        kv.put(request).await
    });
    let member = tokio::task::spawn_blocking(move || {
        member.wait_for_log("sync in flight for");
        member
    });
    let member = member.await.unwrap();
    let in_flight_seconds = metric(&address, "quorate_wal_sync_in_flight_seconds");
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
    assert!(metric(&address, "quorate_wal_sync_longest_seconds") >= 1.0);
    assert!(
        member.has_logged("iostat"),
        "the warning suggests how to diagnose the disk"
    );
}

#[test]
fn member_without_a_quorum_is_live_but_not_ready() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let url = format!("http://{metrics}");
    let mut members = Member::cluster(2);
    let mut member = members.remove(0).with(&["--listen-metrics-urls", &url]);
    member.launch();
    member.wait_for_log("serving metrics");
    assert_eq!(get(&metrics, "/livez").0, "HTTP/1.1 200 OK");
    let (status, _) = get(&metrics, "/health");
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
    let (_, metrics_text) = get(&metrics, "/metrics");
    let phase = r#"quorate_start_phase_seconds{phase="cluster"}"#;
    assert!(metrics_text.contains(phase), "{metrics_text}");
    members[0].launch();
    member.wait_for_log(r#""msg":"started""#);
    assert_eq!(get(&metrics, "/readyz").0, "HTTP/1.1 200 OK");
}
