//! Tests of members that run inside the test's process.
//!
//! A testkit `Member` that is never launched provides the directory, the URLs and the clients.

mod host;

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_server::embed::{self, Builder, ErrorKind};
use quorate_testkit::{Cluster, Member, assert_contains, http, retry, wait_until};

use crate::corruption::corrupt_newest_value;

fn builder(member: &Member) -> Builder {
    let builder = embed::Member::builder(&member.data_dir)
        .name(&member.name)
        .client_url(&member.client_url)
        .peer_url(&member.peer_url);
    match &member.initial_cluster {
        Some(members) => builder.flag("initial-cluster", members),
        None => builder,
    }
}

async fn started(builder: Builder) -> embed::Member {
    let member = builder.start().unwrap();
    member.ready().await.unwrap();
    member
}

async fn start_error(builder: Builder) -> ErrorKind {
    builder.start().unwrap().ready().await.unwrap_err().kind()
}

/// Starts two embedded members and a standalone one, which all have the key `key`.
async fn mixed_cluster() -> (Cluster, [embed::Member; 2]) {
    let mut members = Cluster::temporary(3);
    let embedded = [0, 1].map(|number| {
        let all = members.iter().map(|it| (&it.name, &it.peer_url));
        builder(&members[number])
            .initial_cluster(all)
            .start()
            .unwrap()
    });
    members[2].start();
    members[2].put("key", "value").await;
    for (handle, member) in embedded.iter().zip(members.iter()) {
        handle.ready().await.unwrap();
        assert!(member.has_key("key").await);
    }
    (members, embedded)
}

fn metrics(member: &Member) -> String {
    http::get(&member.client_address(), "/metrics").text
}

#[test]
fn invalid_configuration_is_rejected_before_anything_is_created() {
    let member = Member::single();
    let new = || embed::Member::builder(&member.data_dir);
    for (builder, message) in [
        (new().flag("no-such-flag", 1), "not defined: -no-such-flag"),
        (new().flag("election-timeout", 1), "--election-timeout[1ms]"),
        (new().flag("version", true), "not settings"),
        (new().flag("config-file", "file"), "would replace"),
        (new().flag("initial-root-password", "a"), "`root_password`"),
        (new().flag("backup-retention", 30), "with a unit"),
        (new().client_url("nonsense"), "nonsense"),
        (new().root_password(""), "must not be empty"),
        (new().initial_cluster([("a", &member.peer_url)]), "peer URL"),
        (embed::Member::builder(""), "is empty"),
    ] {
        let error = builder.start().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert_contains(&error.to_string(), message);
    }
    assert!(!member.data_dir.exists());
}

#[tokio::test]
async fn members_in_one_process_share_no_data_metrics_port_or_directory() {
    let (one, other) = (Member::single(), Member::single());
    let (first, second) = tokio::join!(started(builder(&one)), started(builder(&other)));
    one.put("key", "value").await;
    assert_contains(&metrics(&one), "etcd_mvcc_put_total 1\n");
    assert_contains(&metrics(&other), "etcd_mvcc_put_total 0\n");
    assert_eq!(start_error(builder(&one)).await, ErrorKind::Listen);
    let same_directory = embed::Member::builder(&one.data_dir);
    assert_eq!(start_error(same_directory).await, ErrorKind::DataDirectory);

    first.shutdown().await.unwrap();
    assert_eq!(first.ready().await.unwrap_err().kind(), ErrorKind::Stopped);
    assert!(!other.has_key("key").await);
    second.shutdown().await.unwrap();
}

#[tokio::test]
async fn in_process_client_needs_no_port_but_a_password() {
    let directory = tempfile::tempdir().unwrap();
    let builder = embed::Member::builder(directory.path()).flag("bcrypt-cost", 4);
    let member = started(builder.root_password("secret")).await;
    assert!(member.client_urls().await.unwrap().is_empty());
    let error = member.client().put("key", "", None).await.unwrap_err();
    assert_contains(&error.to_string(), "user name is empty");
    let options = ConnectOptions::new().with_user("root", "secret");
    let root = member.client_with(options).unwrap();
    root.put("key", "", None).await.unwrap();
    // Another task can own the handle.
    let shutdown = tokio::spawn(async move { member.ready().await.and(member.shutdown().await) });
    shutdown.await.unwrap().unwrap();
}

#[tokio::test]
async fn member_on_port_0_reports_and_advertises_its_port() {
    let directory = tempfile::tempdir().unwrap();
    let any_port = "http://127.0.0.1:0";
    let builder = embed::Member::builder(directory.path());
    let builder = builder.client_url(any_port).peer_url(any_port);
    // The second start must replace the URL that the first one published.
    for _ in 0..2 {
        let member = builder.clone().start().unwrap();
        let urls = member.client_urls().await.unwrap();
        let client = Client::connect(&urls, None).await.unwrap();
        let list = client.member_list().await.unwrap();
        assert_eq!(list.members()[0].client_urls(), urls);

        let peer_urls = member.peer_urls().await.unwrap();
        let address = peer_urls[0].strip_prefix("http://").unwrap();
        assert_contains(&http::get(address, "/members").text, "embedded");

        member.shutdown().await.unwrap();
        let error = member.client_urls().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Stopped);
    }
}

#[tokio::test]
async fn member_without_a_quorum_can_be_shut_down() {
    for auto_rejoin in [false, true] {
        let members = Cluster::temporary(3);
        let member = builder(&members[0]).auto_rejoin(auto_rejoin).start();
        let has_started = async || members[0].data_dir.join("member").exists();
        wait_until("the member opens its directory", has_started).await;
        member.unwrap().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn removed_member_reports_its_removal_and_the_others_keep_serving() {
    let (members, embedded) = mixed_cluster().await;
    let id = members[0].id().await;
    let request = pb::MemberRemoveRequest { id };
    let remove = async || members[2].membership().member_remove(request).await;
    retry::until_accepted(retry::UNHEALTHY, remove).await;
    let error = embedded[0].stopped().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Removed);
    let is_writable = async || members[1].try_put("later", "").await.is_ok();
    wait_until("the others accept writes", is_writable).await;
}

#[tokio::test]
async fn diverged_member_restarts_in_the_process_and_rejoins() {
    let (members, embedded) = mixed_cluster().await;
    let old = members[0].id().await;
    embedded[0].shutdown().await.unwrap();
    corrupt_newest_value(&members[0]);
    let checked = builder(&members[0]).flag("feature-gates", "InitialCorruptCheck=true");
    assert_eq!(start_error(checked.clone()).await, ErrorKind::Damaged);

    let member = checked.auto_rejoin(true).start().unwrap();
    let client = member.client();
    member.ready().await.unwrap();
    let is_voter = async || !members[0].status().await.is_learner;
    wait_until("the member is promoted", is_voter).await;
    assert_ne!(members[0].id().await, old);
    let response = client.get("key", None).await.unwrap();
    assert_eq!(response.kvs()[0].value(), b"value");
}

#[tokio::test]
async fn scrubber_repairs_the_checkpoint() {
    let member = Member::single();
    let _handle = started(builder(&member).flag("scrub-interval", "50ms")).await;
    member.put("key", "value").await;
    member.defragment().await;
    let path = member.data_dir.join("member/snap/db");
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"?", 10_000).unwrap();
    let is_repaired = async || metrics(&member).contains("quorate_repair_files_total 1\n");
    wait_until("the checkpoint is repaired", is_repaired).await;
}
