//! Tests members on small volumes, each of which is a tmpfs in a private mount namespace.

use std::path::Path;
use std::process::Command;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::{
    Cluster, Member, Signal, http, in_network_namespace, quorate, requests, retry, wait_until,
};

use crate::compact;
use crate::quota::NO_SPACE;

const VALUE_BYTES: usize = 200_000;

pub(crate) fn mount_tmpfs(path: &Path, options: &str) {
    std::fs::create_dir_all(path).unwrap();
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]);
    assert!(mount.arg(path).status().unwrap().success());
}

/// Puts the member's data on a new tmpfs.
pub(crate) fn on_tmpfs(mut member: Member, options: &str) -> Member {
    // A mount inside the member's temporary directory would keep that from being deleted.
    member.data_dir = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join("mount")
        .join(&member.name);
    mount_tmpfs(&member.data_dir, options);
    member
}

async fn put(member: &Member, number: u8) -> Result<i64, tonic::Status> {
    member
        .try_put(&format!("k{number:03}"), vec![number; VALUE_BYTES])
        .await
}

/// Deletes the keys from `first` on, and compacts.
async fn free(member: &Member, first: u8) {
    let delete = Request::RequestDeleteRange(requests::delete(&format!("k{first:03}"), "l"));
    let deleted = member.kv().txn(requests::txn([delete])).await.unwrap();
    let revision = deleted.into_inner().header.unwrap().revision;
    compact(member, revision).await;
}

fn is_full(member: &Member) -> bool {
    let metrics = http::get(&member.client_address(), "/metrics").text;
    metrics.contains("quorate_shortage{cause=\"disk\"} 1")
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn three_full_members_recover_after_a_restart_and_a_deletion() {
    if !in_network_namespace() {
        return;
    }
    let mut members = Cluster::temporary(3)
        .map(|it| on_tmpfs(it, "size=80m"))
        .started();
    let mut count = 0;
    let error = loop {
        match put(&members[0], count).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
    };
    assert!(
        error.message() == NO_SPACE && count > 100,
        "{count}: {error}"
    );
    members.check_alive().unwrap();
    members.kill();
    members.start();
    for number in 0..count {
        let value = members[1].get(&format!("k{number:03}")).await.unwrap();
        assert!(value == vec![number; VALUE_BYTES]);
    }
    free(&members[2], count / 2).await;
    for member in members.iter() {
        member.defragment().await;
    }
    retry::until_accepted(NO_SPACE, async || put(&members[0], 0).await).await;
    members.check_alive().unwrap();
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn a_member_keeps_the_reserve_that_sizing_reports() {
    if !in_network_namespace() {
        return;
    }
    let member = on_tmpfs(Member::single(), "size=80m").started();
    let room = || {
        let metrics = http::get(&member.client_address(), "/metrics").text;
        let mut lines = metrics.lines();
        let value = lines.find_map(|it| it.strip_prefix("quorate_disk_room_bytes "));
        value.map_or(0, |it| it.parse::<f64>().unwrap() as u64)
    };
    wait_until("the volume is measured", async || room() > 0).await;
    let needed = quorate_core::machine::node::space::plan::volume_bytes_min(room());
    assert_eq!((needed + (1 << 19)) >> 20, 80, "{needed}");
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn one_small_volume_stops_no_write_and_its_member_returns() {
    if !in_network_namespace() {
        return;
    }
    let mut sizes = ["size=40m", "size=400m", "size=400m"].into_iter();
    let members = Cluster::temporary(3).map(|it| on_tmpfs(it, sizes.next().unwrap()));
    let mut members = members.started();
    for number in 0..200 {
        put(&members[1], number).await.unwrap();
    }
    wait_until("the member is full", async || is_full(&members[0])).await;
    free(&members[1], 10).await;
    members[1].defragment().await;
    members[2].defragment().await;
    wait_until("the member has recovered", async || !is_full(&members[0])).await;
    let revision = members[1].put("after", "").await;
    wait_until("the member has caught up", async || {
        members[0].status().await.header.unwrap().revision == revision
    })
    .await;
    assert_eq!(
        members[0].hash_kv(revision).await,
        members[1].hash_kv(revision).await
    );
    members.check_alive().unwrap();
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn constant_data_survives_ten_times_its_size_in_updates() {
    if !in_network_namespace() {
        return;
    }
    // 20 MB of values, and a tenth of that as history.
    let member = on_tmpfs(Member::single(), "size=80m").started();
    for number in (0..100).cycle().take(1100) {
        let revision = put(&member, number).await.unwrap();
        if number % 10 == 0 {
            compact(&member, revision).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn a_member_outlasts_another_program_that_fills_its_volume() {
    if !in_network_namespace() {
        return;
    }
    let mut member = on_tmpfs(Member::single(), "size=80m").started();
    put(&member, 1).await.unwrap();
    let other = member.data_dir.join("other");
    std::fs::write(&other, vec![0; 80 << 20]).unwrap_err();
    wait_until("a write fails", async || put(&member, 2).await.is_err()).await;
    assert!(is_full(&member) && member.has_key("k001").await);
    let defragment = member
        .maintenance()
        .defragment(pb::DefragmentRequest {})
        .await;
    assert!(defragment.is_err() && !member.data_dir.join("member/snap/db.tmp").exists());
    member.kill();
    member.start();
    std::fs::remove_file(other).unwrap();
    retry::until_accepted(NO_SPACE, async || put(&member, 3).await).await;
}

#[tokio::test]
#[ignore = "needs strace and network namespaces"]
async fn a_quota_that_statfs_hides_leaves_space_for_deletes_and_can_be_raised() {
    if !in_network_namespace() {
        return;
    }
    let mut member = on_tmpfs(Member::single(), "size=120m");
    // The start of a `statfs` result for a tmpfs with 64 GiB free.
    let fields = [0x0102_1994_u64, 4096, 1 << 25, 1 << 24, 1 << 24];
    let report = fields.map(|it| format!("{:016x}", it.to_be())).concat();
    let trace = "strace -D -f --seccomp-bpf -o /dev/null -e trace=fstatfs";
    let wrapper = format!("{trace} -e inject=fstatfs:poke_exit=@arg2={report}");
    member.wrapper = wrapper.split(' ').map(str::to_owned).collect();
    member.start();
    let error = loop {
        if let Err(error) = put(&member, 1).await {
            break error;
        }
    };
    assert_eq!(error.message(), NO_SPACE);
    let ready = http::get(&member.client_address(), "/readyz?verbose").text;
    assert!(ready.contains("[!]space warning"), "{ready}");
    member
        .kv()
        .delete_range(requests::delete("k", "l"))
        .await
        .unwrap();
    mount_tmpfs(&member.data_dir, "remount,size=400m");
    retry::until_accepted(NO_SPACE, async || put(&member, 2).await).await;
}

/// Returns whether `check migration` accepts the member, whose volume it must have measured.
fn passes_migration_check(member: &Member) -> bool {
    let mut check = Command::new(quorate().with_file_name("quoratectl"));
    check.args(["--endpoints", &member.client_url, "check", "migration"]);
    let output = check.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.contains("1 member") && !text.contains("--volume-bytes"),
        "{text}"
    );
    !text.contains("but Quorate needs")
}

fn checksums(member: &Member) -> Vec<u8> {
    let mut find = Command::new("find");
    find.arg(&member.data_dir)
        .args(["-type", "f", "-exec", "cksum", "{}", "+"]);
    find.output().unwrap().stdout
}

#[tokio::test]
#[ignore = "needs etcd and network namespaces"]
async fn only_a_migration_that_fits_is_started() {
    if !in_network_namespace() {
        return;
    }
    let etcd = std::env::var("ETCD").unwrap();
    let mut member = on_tmpfs(Member::single(), "size=210m");
    // The check cannot resolve a relative path from the flags.
    member.working_directory = Some(member.data_dir.clone());
    member.args.push("--data-dir=.".to_owned());
    member.binary = etcd.clone().into();
    member.start();
    for number in 0..=255 {
        put(&member, number).await.unwrap();
    }
    // The second round follows a rollback.
    for _ in 0..2 {
        mount_tmpfs(&member.data_dir, "remount,size=190m");
        assert!(!passes_migration_check(&member));
        mount_tmpfs(&member.data_dir, "remount,size=240m");
        assert!(passes_migration_check(&member));
        member.signal(Signal::TERM);
        member.wait_exit();
        mount_tmpfs(&member.data_dir, "remount,size=190m");
        let before = checksums(&member);
        member.binary = quorate();
        member.assert_start_fails("not enough space to migrate");
        assert_eq!(checksums(&member), before);

        mount_tmpfs(&member.data_dir, "remount,size=240m");
        member.start();
        put(&member, 0).await.unwrap();
        member.kill();
        // A member that has migrated must start, although it still has etcd's file.
        mount_tmpfs(&member.data_dir, "remount,size=190m");
        member.start();
        member.kill();
        member.binary = etcd.clone().into();
        member.start();
        assert!(member.has_key("k255").await);
    }
}

#[tokio::test]
#[ignore = "needs etcd and network namespaces"]
async fn etcds_last_segment_does_not_limit_the_data_of_a_migrated_member() {
    if !in_network_namespace() {
        return;
    }
    let mut member = on_tmpfs(Member::single(), "size=160m");
    member.binary = std::env::var("ETCD").unwrap().into();
    member.start();
    member.kill();
    member.binary = quorate();
    member.start();
    for number in 0..230 {
        put(&member, number).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn a_volume_that_has_space_but_allows_no_new_file_counts_as_full() {
    if !in_network_namespace() {
        return;
    }
    let member = on_tmpfs(Member::single(), "size=400m,nr_inodes=64").started();
    // Under a btrfs quota, too, even the scratch file that measures the limit cannot be created.
    // The member frees a replaced checkpoint's inode in the background, so fill the volume again.
    wait_until("the shortage", async || {
        // Without a new write, `Defragment` needs no file. The put fails once the member is full.
        let _ = member.try_put("k", "").await;
        let mut files = (0..).map(|number| member.data_dir.join(format!("other{number}")));
        files.find(|it| std::fs::write(it, "").is_err());
        let request = pb::DefragmentRequest {};
        member.maintenance().defragment(request).await.is_err() && is_full(&member)
    })
    .await;
    mount_tmpfs(&member.data_dir, "remount,nr_inodes=128");
    retry::until_accepted(NO_SPACE, async || put(&member, 1).await).await;
}
