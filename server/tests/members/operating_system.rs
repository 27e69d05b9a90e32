//! Tests of a member's use of the operating system: systemd notification, fsync, `mlock` and thread
//! priorities.

use std::os::unix::net::UnixDatagram;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::http_endpoints::get;
use crate::support::{Member, free_port};

#[test]
fn systemd_is_notified_of_readiness_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let notify_socket = UnixDatagram::bind(&path).unwrap();
    let mut member = Member::cluster(1)
        .remove(0)
        .with_variable("NOTIFY_SOCKET", path.to_str().unwrap());
    member.launch();
    let mut buffer = [0; 100];
    let length = notify_socket.recv(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"READY=1");
    // The ready line is logged before the notification, but may reach the test after it.
    member.wait_ready();
    member.wait_for_log("successfully notified init daemon");
    notify_socket.set_nonblocking(true).unwrap();
    assert!(member.terminate().success());
    assert!(
        notify_socket.recv(&mut buffer).is_err(),
        "systemd was notified twice"
    );
}

#[test]
fn missing_notify_socket_does_not_prevent_serving() {
    let mut member = Member::cluster(1)
        .remove(0)
        .with_variable("NOTIFY_SOCKET", "/nosuch/socket");
    member.start();
    member.wait_for_log("failed to notify systemd for readiness");
    assert!(member.terminate().success());
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..Default::default()
    }
}

#[tokio::test]
async fn unsafe_no_fsync_logs_a_warning_and_writes_survive_sigkill() {
    let mut member = Member::cluster(1).remove(0).with(&["--unsafe-no-fsync"]);
    member.start();
    member.wait_for_log("fsync is disabled");
    let written = member.kv().await.put(put("k")).await.unwrap();
    let revision = written.into_inner().header.unwrap().revision;
    member.kill();
    member.start();
    let range = pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let read = member.kv().await.range(range).await.unwrap().into_inner();
    assert_eq!(read.kvs[0].mod_revision, revision);
}

/// Returns the field `name` of the member's `/proc/PID/status`, in KB.
fn proc_status_kb(member: &Member, name: &str) -> u64 {
    let path = format!("/proc/{}/status", member.process_id());
    let status = std::fs::read_to_string(path).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    let value = value.unwrap().trim_start_matches(':').trim();
    value.trim_end_matches(" kB").parse().unwrap()
}

#[tokio::test]
async fn mlock_locks_memory_or_fails_startup_if_not_permitted() {
    let mut member = Member::cluster(1).remove(0).with(&["--memory-mlock"]);
    member.launch();
    if let Err(rejected) = quorate_server::memory::check() {
        let (status, log) = member.wait_exit();
        assert_eq!(status.code(), Some(1));
        assert!(
            log.contains("cannot start") && log.contains(&rejected),
            "{log}"
        );
        return;
    }
    member.wait_ready();
    let value = Bytes::from(vec![7; 1 << 20]);
    let mut kv = member.kv().await;
    for _ in 0..16 {
        let put = pb::PutRequest {
            value: value.clone(),
            ..put("k")
        };
        kv.put(put).await.unwrap();
    }
    // Reserved address space counts as locked, but must not become resident.
    assert!(proc_status_kb(&member, "VmLck") > 16 << 10);
    assert!(
        proc_status_kb(&member, "VmRSS") < 400 << 10,
        "{} KB",
        proc_status_kb(&member, "VmRSS")
    );
}

/// Returns the name and nice value of each of the member's threads.
fn nice_values(member: &Member) -> Vec<(String, i32)> {
    let threads = format!("/proc/{}/task", member.process_id());
    let threads = std::fs::read_dir(threads).unwrap();
    let nice_value = |thread: std::fs::DirEntry| {
        // A thread may have exited.
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // The nice value is field 19 of `stat`, and `fields` starts at field 3.
        Some((name.to_owned(), fields.split(' ').nth(16)?.parse().ok()?))
    };
    threads.flatten().filter_map(nice_value).collect()
}

#[tokio::test]
async fn no_thread_runs_below_the_priority_of_the_process() {
    let tls_url = format!("--listen-metrics-urls=https://127.0.0.1:{}", free_port());
    let mut member = Member::cluster(1).remove(0).with(&["--auto-tls", &tls_url]);
    member.start();
    let mut kv = member.kv().await;
    for number in 0..24 {
        let value = vec![number; 1 << 20].into();
        let put = pb::PutRequest { value, ..put("k") };
        kv.put(put).await.unwrap();
    }
    let mut maintenance = member.maintenance().await;
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    // The snapshot thread stays alive while the rest of the stream is unread.
    stream.message().await.unwrap();
    // The scrape starts a thread in the blocking pool, which also hashes passwords and serves large
    // reads.
    get(&member.client_address(), "/metrics");

    let process_nice = rustix::process::getpriority_process(None).unwrap();
    let threads = nice_values(&member);
    for expected in ["backup", "checkpoints", "packing", "tls", "tokio"] {
        let exists = threads.iter().any(|(name, _)| name.starts_with(expected));
        assert!(exists, "no {expected} thread in {threads:?}");
    }
    assert!(
        threads.iter().all(|(_, nice)| *nice <= process_nice),
        "{threads:?}"
    );
}
