//! Tests of a member's effects on its host. Each runs in a process and namespaces of its own.

use quorate_proto::etcdserverpb as pb;
use quorate_server::embed::ErrorKind;
use quorate_testkit::{Member, free_address, in_network_namespace, wait_until};

use crate::disk_space::{mount_tmpfs, on_tmpfs};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::{builder, metrics, mixed_cluster, start_error, started};

/// The threads, descriptors and mapped data files of this process.
fn resources() -> Vec<String> {
    let entries = |path| std::fs::read_dir(path).unwrap().flatten();
    let threads = entries("/proc/self/task")
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    let descriptors = entries("/proc/self/fd")
        .filter_map(|it| Some(it.path().read_link().ok()?.display().to_string()));
    let maps = lines_with("/proc/self/maps", "/member/");
    let mut all: Vec<_> = threads.chain(descriptors).chain(maps).collect();
    all.sort();
    all
}

fn lines_with(path: &str, part: &str) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap();
    let lines = text.lines().filter(|line| line.contains(part));
    lines.map(String::from).collect()
}

/// The test's own clients close their sockets in the background, so this must wait.
async fn assert_released(before: &[String]) {
    let mut reported = Vec::new();
    wait_until("all resources are released", async || {
        let now = resources();
        if now != reported {
            println!("{now:?}");
            reported = now;
        }
        reported == before
    })
    .await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn two_hundred_starts_and_stops_leak_nothing() {
    if !in_network_namespace() {
        return;
    }
    let (member, before) = (on_tmpfs(Member::single(), "size=200m"), resources());
    let directory = member.data_dir.to_str().unwrap();
    for round in 0..200 {
        let handle = started(builder(&member)).await;
        let client = handle.client();
        client.put("key", "value", None).await.unwrap();
        assert_eq!(member.put("key", "value").await, 2 * round + 3);
        handle.shutdown().await.unwrap();
        let left = resources();
        assert!(!left.iter().any(|it| it.contains(directory)), "{left:?}");
    }
    assert_released(&before).await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn optional_features_open_streams_failed_starts_and_clusters_leak_nothing() {
    if !in_network_namespace() {
        return;
    }
    let (member, before) = (Member::single(), resources());
    let backups = member.data_dir.with_extension("backups");
    let featured = builder(&member)
        .flag("auto-tls", true)
        .flag("listen-metrics-urls", format!("https://{}", free_address()))
        .flag("backup-dir", backups.display())
        .flag("enable-distributed-tracing", true)
        .flag("distributed-tracing-address", free_address());
    let handle = started(featured.clone()).await;
    for _ in 0..12 {
        let value: Vec<u8> = std::iter::repeat_with(rand::random::<[u8; 32]>)
            .take(1 << 15)
            .flatten()
            .collect();
        member.put("key", value).await;
    }
    metrics(&member);
    let snapshot = member.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut unread = snapshot.unwrap().into_inner();
    unread.message().await.unwrap();
    handle.shutdown().await.unwrap();
    drop(unread);
    assert_released(&before).await;

    // bcrypt rejects this password, after all threads have started.
    let invalid = featured.root_password("x".repeat(100));
    assert_eq!(start_error(invalid).await, ErrorKind::Other);
    assert_released(&before).await;

    let (members, handles) = mixed_cluster().await;
    drop((handles, members));
    assert_released(&before).await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn member_changes_no_process_wide_state_and_opens_no_port_by_default() {
    if !in_network_namespace() {
        return;
    }
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(512);
    setrlimit(Resource::Nofile, limit).unwrap();
    let handlers = lines_with("/proc/self/status", "SigCgt");
    let directory = tempfile::tempdir().unwrap();
    let _member = started(quorate_server::embed::Member::builder(directory.path())).await;
    assert_eq!(getrlimit(Resource::Nofile), limit);
    assert_eq!(lines_with("/proc/self/status", "SigCgt"), handlers);
    assert!(lines_with("/proc/self/net/tcp", ": ").is_empty());
    assert!(!tracing::dispatcher::has_been_set());
    // The binary's panic hook would abort.
    assert!(std::panic::catch_unwind(|| panic!("in the host")).is_err());
    // The binary replaces `madvise`.
    let address = (libc::madvise as *const ()).addr();
    let is_in_libc = lines_with("/proc/self/maps", "/libc").iter().any(|line| {
        let mut bounds = line.split(['-', ' ']);
        let mut next = || usize::from_str_radix(bounds.next().unwrap(), 16).unwrap();
        (next()..next()).contains(&address)
    });
    assert!(is_in_libc);
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn a_full_disk_fails_the_start_but_not_a_running_member() {
    if !in_network_namespace() {
        return;
    }
    let (member, before) = (on_tmpfs(Member::single(), "size=64k"), resources());
    assert_eq!(start_error(builder(&member)).await, ErrorKind::DiskFull);

    mount_tmpfs(&member.data_dir, "remount,size=30m");
    let handle = started(builder(&member)).await;
    while member.try_put("key", vec![7; 1 << 19]).await.is_ok() {}
    mount_tmpfs(&member.data_dir, "remount,size=400m");
    wait_until("a write succeeds", async || {
        member.try_put("later", "").await.is_ok()
    })
    .await;
    handle.shutdown().await.unwrap();
    assert_released(&before).await;
}
