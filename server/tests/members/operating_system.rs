//! Tests of a member's use of the operating system: systemd notification, fsync, `mlock` and thread
//! priorities.

use std::os::unix::net::UnixDatagram;

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Member, READY, assert_contains, free_port, requests, wait_until};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::compact;
use crate::metrics::Metrics;

#[test]
fn systemd_is_notified_of_readiness_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let notify_socket = UnixDatagram::bind(&path).unwrap();
    let mut member = Member::single().with_variable("NOTIFY_SOCKET", path.to_str().unwrap());
    member.launch();
    let mut buffer = [0; 100];
    let length = notify_socket.recv(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"READY=1");
    // The member logs `READY` before it notifies systemd, but the line may reach the log file
    // later, so wait for it.
    member.wait_for_log(READY);
    member.wait_for_log("successfully notified init daemon");
    notify_socket.set_nonblocking(true).unwrap();
    member.terminate();
    assert!(
        notify_socket.recv(&mut buffer).is_err(),
        "systemd was notified twice"
    );
}

#[test]
fn missing_notify_socket_does_not_prevent_serving() {
    let mut member = Member::single()
        .with_variable("NOTIFY_SOCKET", "/nosuch/socket")
        .started();
    member.wait_for_log("failed to notify systemd for readiness");
    member.terminate();
}

#[tokio::test]
async fn unsafe_no_fsync_logs_a_warning_and_writes_survive_sigkill() {
    let mut member = Member::single().with_args(&["--unsafe-no-fsync"]).started();
    member.wait_for_log("fsync is disabled");
    let revision = member.put("k", "").await;
    member.kill();
    member.start();
    let read = member.range(requests::get("k")).await;
    assert_eq!(read.kvs[0].mod_revision, revision);
}

/// Returns the field `name` of the member's `/proc/PID/status`, in KB.
pub(crate) fn proc_status_kb(process_id: u32, name: &str) -> u64 {
    let path = format!("/proc/{process_id}/status");
    let status = std::fs::read_to_string(path).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    let value = value.unwrap().trim_start_matches(':').trim();
    value.trim_end_matches(" kB").parse().unwrap()
}

#[tokio::test]
async fn mlock_locks_memory_or_fails_startup_if_not_permitted() {
    let mut member = Member::single().with_args(&["--memory-mlock"]);
    member.launch();
    if let Err(rejected) = quorate_server::background::memory::check() {
        let (status, log) = member.wait_exit();
        assert_eq!(status.code(), Some(1));
        assert_contains(&log, "cannot start");
        assert_contains(&log, &rejected);
        return;
    }
    member.wait_for_log(READY);
    for _ in 0..16 {
        member.put("k", vec![7; 1 << 20]).await;
    }
    // `VmLck` counts all locked address space, even if it is only reserved. Locking must not make
    // the unused pages resident, so `VmRSS` stays small.
    assert!(proc_status_kb(member.process_id().unwrap(), "VmLck") > 16 << 10);
    let resident_kb = proc_status_kb(member.process_id().unwrap(), "VmRSS");
    assert!(resident_kb < 400 << 10, "{resident_kb} KB");
}

#[tokio::test]
#[ignore = "needs CAP_IPC_LOCK or an unlimited memlock limit"]
async fn mlock_pins_neither_freed_memory_nor_mapped_files() {
    quorate_server::background::memory::check().unwrap();
    let flags = ["--memory-mlock", "--unsafe-no-fsync", "--max-txn-ops=1000"];
    let member = Member::single().with_args(&flags).started();
    for batch in 0..100 {
        let puts = (0..1000).map(|it| requests::put(&format!("k{batch}/{it}"), [7; 900]));
        let txn = requests::txn(puts.map(pb::request_op::Request::RequestPut));
        member.kv().txn(txn).await.unwrap();
    }
    let full_kb = proc_status_kb(member.process_id().unwrap(), "RssAnon");
    member
        .kv()
        .delete_range(requests::delete("k", "l"))
        .await
        .unwrap();
    compact(&member, member.put("k", "v").await).await;
    member.defragment().await;
    let has_shrunk =
        async || proc_status_kb(member.process_id().unwrap(), "RssAnon") < full_kb * 3 / 4;
    wait_until("freed memory is returned", has_shrunk).await;

    // Write enough large values that the member serves them from a mapped file.
    let mut incompressible = vec![0_u8; 1_000_000];
    SmallRng::seed_from_u64(1).fill(&mut incompressible[..]);
    for number in 0..50 {
        member.put(&number.to_string(), &incompressible).await;
    }
    member.defragment().await;
    let path = format!("/proc/{}/smaps", member.process_id().unwrap());
    wait_until("exactly the data files are unlocked", async || {
        let maps = std::fs::read_to_string(&path).unwrap();
        // Data files are the only shared mappings (`ms`), and the heap is writable (`wr`). Newer
        // C libraries have a droppable mapping (`dp`), which cannot be locked.
        let with = |flag| {
            maps.lines()
                .filter(move |it| it.starts_with("VmFlags") && it.contains(flag))
        };
        with(" ms ").count() > 0
            && with(" ms ").all(|it| !it.contains(" lo "))
            && with(" wr ").all(|it| it.contains(" lo ") || it.contains(" dp "))
    })
    .await;
}

/// Returns the name and nice value of each of the member's threads.
fn nice_values(member: &Member) -> Vec<(String, i32)> {
    let threads = format!("/proc/{}/task", member.process_id().unwrap());
    let threads = std::fs::read_dir(threads).unwrap();
    let nice_value = |thread: std::fs::DirEntry| {
        // Skip a thread that has exited since the directory was listed.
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
    let member = Member::single()
        .with_args(&["--auto-tls", &tls_url])
        .started();
    for number in 0..24 {
        member.put("k", vec![number; 1 << 20]).await;
    }
    let mut maintenance = member.maintenance();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    // Read only the first chunk, so that the `backup` thread, which sends the snapshot, stays
    // alive.
    stream.message().await.unwrap();
    // Scrape the metrics to start a thread in tokio's blocking pool. The priority of that pool
    // matters because it also hashes passwords and serves large reads.
    Metrics::of(&member);

    let process_nice = rustix::process::getpriority_process(None).unwrap();
    let threads = nice_values(&member);
    for expected in ["backup", "checkpoints", "eviction", "tls", "tokio"] {
        let exists = threads.iter().any(|(name, _)| name.starts_with(expected));
        assert!(exists, "no {expected} thread in {threads:?}");
    }
    assert!(
        threads.iter().all(|(_, nice)| *nice <= process_nice),
        "{threads:?}"
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn failed_wal_write_is_not_acknowledged_and_exits_the_binary() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let mut member = Member::single().with_shell_setup("trap '' XFSZ").started();
    member.put("key", vec![7; 1 << 20]).await;
    // Writes beyond this offset now fail.
    let (current, maximum) = (Some(1 << 20), Some(1 << 20));
    let process = Pid::from_raw(member.process_id().unwrap().cast_signed());
    prlimit(process, Resource::Fsize, Rlimit { current, maximum }).unwrap();
    member.try_put("later", "").await.unwrap_err();
    let (status, log) = member.wait_exit();
    assert_eq!(status.code(), Some(1));
    assert!(log.contains("cannot write the WAL; exiting"), "{log}");
}
