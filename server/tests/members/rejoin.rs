//! Tests of `--auto-rejoin`, and of the messages of a damaged member without that flag.
//! `quorate-bench repair` tests each kind of damage under load.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{
    CertificateAuthority, Cluster, Member, READY, Signal, assert_contains, http, requests, retry,
    wait_until,
};

use crate::corruption::corrupt_newest_value;
use crate::peer_security::{mutual_tls_cluster, with_mutual_tls};

const FLAG: &[&str] = &["--auto-rejoin"];
const REJOINED: &str = "finished rejoining";

/// Starts three members that all have the key `key`.
async fn cluster(flags: &[&str]) -> Cluster {
    let members = Cluster::temporary(3).with_args(flags).started();
    members[0].put("key", "value").await;
    for member in members.iter() {
        assert!(member.has_key("key").await);
    }
    members
}

fn lose_disk(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).unwrap();
}

/// Stops a member and flips a bit in its checkpoint. Returns the offset.
fn damage_checkpoint(member: &mut Member) -> u64 {
    member.terminate();
    let file = File::options()
        .read(true)
        .write(true)
        .open(checkpoint(member))
        .unwrap();
    let (offset, mut byte) = (file.metadata().unwrap().len() - 1234, [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
    offset
}

fn checkpoint(member: &Member) -> PathBuf {
    member.data_dir.join("member/snap/db")
}

/// Waits until `member` is one of three voters and has the data, and returns its ID.
async fn wait_for_rejoin(member: &Member) -> u64 {
    member.wait_for_log(REJOINED);
    assert_eq!(member.get("key").await.unwrap(), "value");
    let listed = member.member_list().await;
    assert_eq!(listed.iter().filter(|it| !it.is_learner).count(), 3);
    assert!(!member.has_logged("was copied"));
    member.id().await
}

#[tokio::test]
async fn damaged_member_names_the_offset_and_rejoins_once_it_has_the_flag() {
    let mut members = cluster(&[]).await;
    let old = members[2].id().await;
    let offset = damage_checkpoint(&mut members[2]);
    let damaged = std::fs::read(checkpoint(&members[2])).unwrap();
    let log = members[2].assert_start_fails(&format!("offset {offset}: checksum mismatch"));
    assert_contains(&log, "start this member with --auto-rejoin");

    members[2].args.push(FLAG[0].to_owned());
    members[2].launch();
    assert_ne!(wait_for_rejoin(&members[2]).await, old);
    let kept = checkpoint(&members[2]).with_extension("before-rejoin");
    assert!(std::fs::read(kept).unwrap() == damaged);
    members[2].terminate();
    members[2].start();
}

#[tokio::test]
async fn empty_member_without_the_flag_never_joins_under_its_old_id() {
    let mut members = cluster(&[]).await;
    members[2].initial_cluster_state = "existing";
    let old_copy = members[2].data_dir.with_extension("copy");
    members[2].terminate();
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .args([&members[2].data_dir, &old_copy])
        .status();
    assert!(copied.unwrap().success());
    members[2].start();
    let leader = members.leader().await;
    let target_id = members[0].id().await;
    members[leader]
        .maintenance()
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await
        .unwrap();
    members[2].put("later", "").await;
    // The leader remembers what the member acknowledged before this write.
    members[2].put("latest", "").await;

    lose_disk(&mut members[2]);
    members[2].assert_start_fails("its data directory is empty. If the other members");
    std::fs::remove_dir_all(&members[2].data_dir).unwrap();
    std::fs::rename(old_copy, &members[2].data_dir).unwrap();
    members[2].assert_start_fails("replaced with an old copy");

    members[2].args.push(FLAG[0].to_owned());
    members[2].launch();
    wait_for_rejoin(&members[2]).await;
}

#[tokio::test]
async fn rejoin_needs_no_password_but_the_peer_certificate() {
    let (ca, other_ca) = (CertificateAuthority::new(), CertificateAuthority::new());
    for ca in [&ca, &other_ca] {
        ca.issue("peer", "peer", &["localhost", "127.0.0.1"]);
    }
    let mut members = mutual_tls_cluster(&ca, &["peer"; 3])
        .with_args(FLAG)
        .started();
    requests::enable_auth(members[0].channel()).await;
    lose_disk(&mut members[2]);

    // This member trusts the cluster's CA, so only the cluster can reject it.
    let flags = std::mem::take(&mut members[2].args);
    let outsider = with_mutual_tls(members.remove(2), &other_ca, "peer");
    let mut outsider = outsider
        .with_flag("--peer-trusted-ca-file", ca.ca_file())
        .with_args(FLAG);
    outsider.launch();
    outsider.wait_for_log("did not respond and could hold the cluster's data");
    members[0].wait_for_log("rejected connection on peer endpoint");
    outsider.kill();
    assert!(members.iter().all(|it| !it.has_logged("waiting to rejoin")));

    outsider.args = flags;
    outsider.launch();
    outsider.wait_for_log(REJOINED);
    assert_contains(
        outsider.try_put("key", "").await.unwrap_err().message(),
        "user name is empty",
    );
}

#[tokio::test]
async fn second_process_does_not_evict_a_member_even_if_it_is_paused() {
    let mut members = cluster(FLAG).await;
    let original = (members.leader().await + 1) % 3;
    let id = members[original].id().await;
    let mut second = Member::temporary(original)
        .with_args(FLAG)
        .with_flag("--initial-advertise-peer-urls", &members[original].peer_url);
    second.initial_cluster = members[original].initial_cluster.clone();
    members[original].signal(Signal::STOP);
    second.launch();
    second.wait_for_log("If another process runs as");
    members[original].signal(Signal::CONT);
    assert_contains(&second.wait_exit().1, "This member cannot rejoin");
    assert!(
        members[original]
            .member_list()
            .await
            .iter()
            .any(|it| it.id == id)
    );
}

#[tokio::test]
async fn two_empty_members_wait_for_the_third_and_form_no_second_cluster() {
    let mut members = cluster(FLAG).await;
    members[0].terminate();
    let third = format!("\"{} did not respond", members[0].peer_url);
    for member in &mut members[1..] {
        lose_disk(member);
    }
    members[1..].iter_mut().for_each(Member::launch);
    members[1..].iter().for_each(|it| it.wait_for_log(&third));

    members[0].launch();
    wait_until("a member gives up", async || {
        members.exited_member().is_some()
    })
    .await;
    let stopped = members.exited_member().unwrap();
    let (_, log) = members[stopped].wait_exit();
    assert_contains(&log, "not a quorum; run `quorateutl recover`");
    assert!(members.iter().all(|it| !it.has_logged(READY)));
}

#[tokio::test]
async fn first_member_of_a_grown_cluster_rejoins_although_its_flags_list_no_peer() {
    let mut members = vec![Member::temporary(0).with_args(FLAG).started()];
    members[0].put("key", "value").await;
    for number in 1..3 {
        let joining = Member::temporary(number).with_args(FLAG).joining(&members);
        let id = members[0].add_member(&joining, false).await;
        members.push(joining.started());
        assert_eq!(members[number].id().await, id);
    }
    lose_disk(&mut members[0]);
    members[0].launch();
    wait_for_rejoin(&members[0]).await;
}

#[tokio::test]
async fn member_that_an_operator_removed_stays_out() {
    let mut members = cluster(FLAG).await;
    let request = pb::MemberRemoveRequest {
        id: members[2].id().await,
    };
    let remove = async || members[0].membership().member_remove(request).await;
    retry::until_accepted(retry::UNHEALTHY, remove).await;
    lose_disk(&mut members[2]);
    members[2].assert_start_fails("run `quoratectl member add m2");
    assert_eq!(members[0].member_list().await.len(), 2);
}

#[tokio::test]
async fn diverged_leader_rejoins_although_the_alarm_blames_a_follower() {
    let flags = ["--auto-rejoin", "--corrupt-check-time=500ms"];
    let mut members = cluster(&[]).await;
    let ids = [
        members[0].id().await,
        members[1].id().await,
        members[2].id().await,
    ];
    // Only the diverged member checks hashes, once it is the leader.
    for (member, flags) in members.iter_mut().zip([FLAG, FLAG, &flags]) {
        member.terminate();
        if flags.len() > 1 {
            corrupt_newest_value(member);
        }
        member.args = flags.iter().map(ToString::to_string).collect();
        member.start();
    }
    let leader = members.leader().await;
    let transfer = pb::MoveLeaderRequest { target_id: ids[2] };
    // The call fails if the diverged member is already the leader and has stopped.
    let _ = members[leader].maintenance().move_leader(transfer).await;
    assert_ne!(wait_for_rejoin(&members[2]).await, ids[2]);
    assert_eq!([members[0].id().await, members[1].id().await], ids[..2]);
    members[0].put("writable", "").await;
}

#[tokio::test]
async fn diverged_peer_does_not_keep_intact_members_from_starting() {
    let mut members = cluster(&["--auto-rejoin", "--feature-gates=InitialCorruptCheck=true"]).await;
    let ids = [members[0].id().await, members[1].id().await];
    for member in members.iter_mut() {
        member.terminate();
    }
    corrupt_newest_value(&members[0]);
    members[0].launch();
    members[0].wait_for_log("initial corruption checking passed");
    members[1].launch();
    members[1].wait_for_log("no quorum outvotes this member");
    members[2].start();
    assert_ne!(wait_for_rejoin(&members[0]).await, ids[0]);
    assert_eq!(members[1].id().await, ids[1]);
    members[1].put("writable", "").await;
}

#[tokio::test]
async fn scrubber_repairs_the_checkpoint_of_a_running_member() {
    let mut member = Member::single()
        .with_args(&["--scrub-interval=50ms"])
        .started();
    member.put("key", "value").await;
    member.defragment().await;
    let file = File::options()
        .write(true)
        .open(checkpoint(&member))
        .unwrap();
    file.write_all_at(b"?", 10_000).unwrap();
    member.wait_for_log("repaired a damaged file");
    assert!(member.has_logged("member/snap/db is damaged at offset 10000"));
    let metrics = http::get(&member.client_address(), "/metrics").text;
    assert_contains(&metrics, "quorate_repair_files_total 1\n");
    member.kill();
    member.start();
    assert!(member.has_key("key").await);
}

#[tokio::test]
async fn member_rejoins_once_more_when_its_old_volume_is_back() {
    let mut members = cluster(FLAG).await;
    let member = &mut members[2];
    let volume = member.data_dir.with_extension("volume");
    member.terminate();
    std::fs::rename(&member.data_dir, &volume).unwrap();
    member.launch();
    let interim = wait_for_rejoin(member).await;
    lose_disk(member);
    std::fs::rename(volume, &member.data_dir).unwrap();
    member.launch();
    assert_ne!(wait_for_rejoin(member).await, interim);
}

async fn assert_damaged_member_avoids_new_cluster(flags: &[&str]) {
    let mut members = cluster(&[]).await;
    members[2].put("marked", "some marker").await;
    members[2].terminate();
    let mut file = std::fs::read(checkpoint(&members[2])).unwrap();
    let offset = file.windows(6).position(|it| it == b"marker").unwrap();
    file[offset] ^= 1;
    std::fs::write(checkpoint(&members[2]), file).unwrap();
    members[..2].iter_mut().for_each(lose_disk);
    for member in &mut members[..2] {
        member.args.extend(flags.iter().map(ToString::to_string));
        member.launch();
    }
    members[2].args.push(FLAG[0].to_owned());
    members[2].launch();
    members[2].wait_for_log("its peers run another cluster");
    assert!(checkpoint(&members[2]).exists());
}

#[tokio::test]
async fn damaged_member_does_not_join_a_new_cluster_with_any_token() {
    assert_damaged_member_avoids_new_cluster(&[]).await;
    assert_damaged_member_avoids_new_cluster(&["--initial-cluster-token=other"]).await;
}
