//! Tests that commands keep working when a real member is frozen, restarted, leaderless or a
//! learner.

use quorate_testkit::{Cluster, Member, Process, Signal, assert_contains, requests, wait_until};

use super::concurrency::wait_for_queue;
use super::{background, run_at};

/// Disables HTTP/2 pings, which would eventually detect a frozen member too.
const NO_PINGS: &str = "--keepalive-time=0";

#[track_caller]
fn succeed(endpoints: &str, command_line: &str) -> String {
    let mut arguments = vec![NO_PINGS, "--command-timeout=60s", "--dial-timeout=60s"];
    arguments.extend(command_line.split(' '));
    let text = run_at(endpoints, &arguments, b"", &[]);
    assert!(text.ends_with("exit 0\n"), "{command_line}: {text}");
    text
}

fn assert_commands_succeed(endpoints: &str) {
    for command_line in ["put k v", "get k", "member list", "lock other true"] {
        succeed(endpoints, command_line);
    }
}

/// Grants a short lease, and starts `lease keep-alive` for it.
fn keep_alive(endpoints: &str, flag: &str) -> Process {
    let granted = succeed(endpoints, &format!("{flag} lease grant 12"));
    let id = granted.split(' ').nth(1).unwrap();
    let keeper = background(
        endpoints,
        &[flag, "--dial-timeout=60s", "lease", "keep-alive", id],
    );
    keeper.wait_for_log("keepalived");
    keeper
}

async fn wait_for_renewal(keeper: &Process) {
    let renewals = || keeper.log().text().matches("keepalived").count();
    let before = renewals();
    wait_until("the lease is renewed", async || renewals() > before).await;
}

async fn lose_quorum(cluster: &mut Cluster) {
    cluster[1].signal(Signal::STOP);
    let is_leaderless = async || cluster[0].status().await.leader == 0;
    wait_until("the member has no leader", is_leaderless).await;
}

#[tokio::test]
async fn commands_and_streams_leave_a_frozen_member() {
    let mut cluster = Cluster::temporary(3).started();
    let leader = cluster.leader().await;
    cluster.swap(leader, 2);
    let endpoints = cluster.client_urls().join(",");
    let watcher = background(&endpoints, &[NO_PINGS, "watch", "w", "--rev=1"]);
    let holder = background(&endpoints, &[NO_PINGS, "lock", "--ttl=600", "l"]);
    holder.wait_for_log("l/");
    let waiter = background(&endpoints, &[NO_PINGS, "lock", "--ttl=600", "l"]);
    wait_for_queue(&cluster[2], 2).await;
    cluster[2].put("w", "before").await;
    watcher.wait_for_log("before");
    let keeper = keep_alive(&endpoints, NO_PINGS);

    cluster[0].signal(Signal::STOP);
    cluster[2].put("w", "after").await;
    wait_for_renewal(&keeper).await;
    assert_commands_succeed(&endpoints);
    watcher.wait_for_log("after");
    assert_eq!(watcher.log().text(), "PUT\nw\nbefore\nPUT\nw\nafter\n");
    assert_eq!(waiter.log().text(), "");
    holder.terminate();
    waiter.wait_for_log("l/");
}

#[tokio::test]
async fn commands_skip_a_learner() {
    let cluster = Cluster::temporary(1).started();
    let mut learner = Member::temporary(1).joining(&cluster);
    cluster[0].add_member(&learner, true).await;
    learner.start();
    assert_commands_succeed(&format!("{},{}", learner.client_url, cluster[0].client_url));
    let alone = run_at(&learner.client_url, &["lease", "list"], b"", &[]);
    assert_contains(&alone, "rpc not supported for learner");
}

#[tokio::test]
async fn commands_skip_a_member_without_a_leader() {
    let mut minority = Cluster::temporary(2).started();
    let healthy = Member::single().started();
    lose_quorum(&mut minority).await;
    assert_commands_succeed(&format!(
        "{},{}",
        minority[0].client_url, healthy.client_url
    ));
}

#[tokio::test]
async fn renewal_logs_in_again_after_a_restart() {
    let mut member = Member::single().started();
    requests::enable_auth(member.channel()).await;
    let root = format!("--user=root:{}", requests::password("root"));
    let added = run_at(
        &member.client_url,
        &[&root, "--dial-timeout=60s", "user", "add", "u:p"],
        b"",
        &[],
    );
    assert_contains(&added, "exit 0");
    let keeper = keep_alive(&member.client_url, "--user=u:p");
    member.kill();
    member.start();
    wait_for_renewal(&keeper).await;
}

#[tokio::test]
async fn mirror_outlasts_outages_of_both_clusters() {
    let start = || Cluster::temporary(2).started();
    let (mut source, mut destination) = (start(), start());
    let (from, to) = (
        source[0].client_url.clone(),
        destination[0].client_url.clone(),
    );
    let _mirror = background(&from, &["make-mirror", &to]);
    source[0].put("a", "v").await;
    wait_until("a is copied", async || destination[0].has_key("a").await).await;

    lose_quorum(&mut destination).await;
    let watcher = background(&from, &["watch", "b", "--rev=1"]);
    source[0].put("b", "v").await;
    watcher.wait_for_log("PUT");
    lose_quorum(&mut source).await;
    // Wait until each outage is long enough to fail an ordinary command.
    assert_contains(&run_at(&to, &["role", "add", "r"], b"", &[]), "exit 1");
    assert_contains(&watcher.wait_exit().1, "etcdserver: no leader");

    source[1].signal(Signal::CONT);
    destination[1].signal(Signal::CONT);
    wait_until("c is written", async || {
        source[0].try_put("c", "v").await.is_ok()
    })
    .await;
    let is_copied = async || succeed(&to, "get b d") == "b\nv\nc\nv\nexit 0\n";
    wait_until("b and c are copied", is_copied).await;
}

#[tokio::test]
async fn response_may_exceed_4_mib() {
    let member = Member::single().started();
    member.grant_lease(7).await;
    for number in 0..5 {
        let mut put = requests::put(&format!("{number}{}", "#".repeat(1 << 20)), "");
        put.lease = 7;
        member.kv().put(put).await.unwrap();
    }
    assert!(succeed(&member.client_url, "lease timetolive 7 --keys").len() > 5 << 20);
}
