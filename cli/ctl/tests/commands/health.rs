//! Stages incidents on real members, and checks that `check health` names each cause.

use std::process::Command;

use quorate_net::client::{Client, Config, User};
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_net::member_report::MemberReportRequest;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::retry::wait_for;
use quorate_testkit::{
    CertificateAuthority, Cluster, Member, Process, assert_contains, free_address, http,
    initial_cluster, quorate, requests, wait_until,
};

use super::{background, run_at};

const ROOT: &str = "--user=root:password of root";
const ALICE: &str = "--user=alice:password of alice";

fn health(endpoints: &str, flags: &[&str]) -> String {
    run_at(endpoints, &[&["check", "health"], flags].concat(), b"", &[])
}

/// Repeats the check until its output contains `cause`, and returns that output.
async fn diagnosis(endpoints: &str, flags: &[&str], cause: &str) -> String {
    let attempt = async || {
        let text = health(endpoints, flags);
        println!("{text}");
        Some(text).filter(|it| it.contains(cause))
    };
    let text = wait_for(cause, attempt).await;
    assert!(!text.ends_with("exit 0\n"), "{text}");
    text
}

/// Repeats the check until it passes with `line` in its output, and returns that output.
async fn passing(endpoints: &str, line: &str) -> String {
    wait_for(line, async || {
        let text = health(endpoints, &[]);
        println!("{text}");
        Some(text).filter(|it| it.contains(line) && it.ends_with("exit 0\n"))
    })
    .await
}

async fn cluster_with_passwords() -> (Cluster, String) {
    let cluster = Cluster::temporary(3).with_args(&["--bcrypt-cost=4"]);
    let cluster = cluster.serving().await.unwrap();
    requests::enable_auth(cluster[0].channel()).await;
    let endpoints = cluster.client_urls().join(",");
    (cluster, endpoints)
}

#[tokio::test]
async fn a_check_that_the_user_may_not_make_is_named() {
    let (_cluster, endpoints) = cluster_with_passwords().await;
    wait_until("root can make every check", async || {
        let text = health(&endpoints, &[ROOT]);
        text.contains(", leader, ") && !text.contains("not checked")
    })
    .await;
    for (flags, reason) in [
        (
            &[ALICE, "--strict"][..],
            "data divergence (comparing hashes needs the root role",
        ),
        (&["--user=root:wrong"], "correct --user and its password"),
        (&[], "authentication is enabled: pass --user root"),
    ] {
        let text = diagnosis(&endpoints, flags, reason).await;
        assert!(!text.contains(": healthy"), "{text}");
    }
    assert_contains(
        &health(&endpoints, &[ALICE, "-w=json"]),
        r#"{"check":"data divergence""#,
    );
}

#[tokio::test]
async fn a_lost_quorum_is_diagnosed_without_a_login() {
    let (mut cluster, endpoints) = cluster_with_passwords().await;
    cluster[0].kill();
    cluster[1].kill();
    let flags = [ROOT, "--command-timeout=2s"];
    let text = diagnosis(&endpoints, &flags, "cause:  no leader").await;
    assert_contains(&text, "the login failed, and it needs a quorum");
    assert!(!text.contains("member remove"), "{text}");
    background(&endpoints, &[ROOT, "ui"]).wait_for_log("Open this URL");
}

#[tokio::test]
async fn a_member_that_cannot_verify_the_login_is_diagnosed_from_its_metrics() {
    let with_password = |it: Member| it.with_variable("QUORATE_INITIAL_ROOT_PASSWORD", "x");
    let mut cluster = Cluster::temporary(2).map(with_password).started();
    cluster[0].kill();
    // The token is from a login that this member has not applied, as on one that lags.
    let flags = [
        "--auth-jwt-token=abcdefghijklmnop.999999",
        "--command-timeout=2s",
    ];
    let text = diagnosis(&cluster[1].client_address(), &flags, "cause:  no leader").await;
    assert_contains(&text, "a member that lags cannot verify a login");
    assert!(!text.contains("unreachable"), "{text}");
}

#[tokio::test]
async fn a_split_brain_is_found_with_a_password() {
    let start = |number| Member::temporary(number).with_args(&["--bcrypt-cost=4"]);
    let members = [0, 1].map(|number| start(number).started());
    // The second member never reaches the index of a login at the first.
    for _ in 0..100 {
        members[0].put("key", "value").await;
    }
    for member in &members {
        requests::enable_auth(member.channel()).await;
    }
    let endpoints = members.each_ref().map(Member::client_address).join(",");
    diagnosis(&endpoints, &[ROOT], "split brain").await;
    diagnosis(&endpoints, &[], "possible split brain").await;
}

#[tokio::test]
async fn two_processes_with_one_id_are_a_split_brain_but_two_addresses_are_not() {
    let first = Member::temporary(0).started();
    let mut second =
        Member::temporary(0).with_flag("--initial-advertise-peer-urls", &first.peer_url);
    second.initial_cluster = Some(initial_cluster([&first]));
    second.start();
    assert_eq!(first.id().await, second.id().await);
    let with = |other: &str| format!("{},{other}", first.client_address());
    let cause = "split brain: different processes";
    diagnosis(&with(&second.client_address()), &[], cause).await;
    let text = health(&with(&first.client_url), &[]);
    assert!(
        text.contains(", leader, ") && !text.contains(cause),
        "{text}"
    );
}

/// Starts a load balancer that sends each connection to the next member, and returns its address.
fn gateway(cluster: &Cluster) -> (String, Process) {
    let (address, urls) = (free_address(), cluster.client_urls());
    let flags = ["--listen-addr", &address, "--endpoints", &urls.join(",")];
    let gateway = Process::spawn(
        Command::new(quorate())
            .args(["gateway", "start"])
            .args(flags),
    );
    gateway.wait_for_log("ready to proxy client requests");
    (address, gateway)
}

#[tokio::test]
async fn members_behind_a_load_balancer_are_not_mixed_up() {
    let cluster = Cluster::temporary(3).serving().await.unwrap();
    let ((address, _gateway), urls) = (gateway(&cluster), cluster.client_urls());
    let has_own_addresses = async || {
        let text = health(&address, &[]);
        urls.iter().all(|url| text.contains(url)) && !text.contains("unreachable")
    };
    wait_until(
        "each member is checked at its own address",
        has_own_addresses,
    )
    .await;
}

/// Starts a gRPC proxy that advertises a closed port.
fn grpc_proxy(urls: &str) -> (String, Process) {
    let address = free_address();
    let proxy = Process::spawn(
        Command::new(quorate())
            .args(["grpc-proxy", "start", "--listen-addr", &address])
            .args(["--advertise-client-url", &free_address()])
            .args(["--endpoints", urls]),
    );
    proxy.wait_for_log("started gRPC proxy");
    (address, proxy)
}

#[tokio::test]
async fn only_the_given_proxies_are_examined() {
    let flags = ["--bcrypt-cost=4"];
    let mut member = Member::temporary(0).with_args(&flags).started();
    requests::enable_auth(member.channel()).await;
    let (address, _proxy) = grpc_proxy(&member.client_address());
    let heading = format!("proxy (ID unknown, unknown, {address})");
    let stopped = free_address();
    let text = diagnosis(&format!("{address},{stopped}"), &[ROOT], &heading).await;
    assert_contains(&text, &format!("{stopped}): NOT HEALTHY"));
    // Now the proxy yields no member ID.
    member.kill();
    let text = diagnosis(&address, &["--command-timeout=1s"], &address).await;
    assert_eq!(text.matches("(ID unknown").count(), 1, "{text}");
}

#[tokio::test]
async fn members_behind_a_grpc_proxy_are_unchecked_but_not_unreachable() {
    let cluster = Cluster::temporary(3).serving().await.unwrap();
    let urls = cluster.client_urls().join(",");
    let (address, _proxy) = grpc_proxy(&urls);
    let text = diagnosis(&address, &["--strict"], "several members respond").await;
    assert!(!text.contains("unreachable"), "{text}");
    assert_eq!(text.matches(&address).count(), 1, "{text}");
    // The members' own addresses replace the proxy.
    let text = health(&format!("{address},{urls}"), &[]);
    assert!(urls.split(',').all(|url| text.contains(url)), "{text}");
    assert!(
        !text.contains("membership") && !text.contains("unlisted"),
        "{text}"
    );
    // A proxy to another cluster is examined, also if it has more entries and is listed first.
    let other = Member::temporary(3).started();
    for _ in 0..20 {
        cluster[0].put("key", "value").await;
    }
    let endpoints = format!("{address},{}", other.client_address());
    diagnosis(&endpoints, &[], "split brain").await;
}

#[tokio::test]
async fn a_quorum_behind_a_load_balancer_rules_out_disaster_recovery() {
    let mut cluster = Cluster::temporary(3);
    for member in cluster.iter_mut() {
        let closed = format!("--advertise-client-urls=http://{}", free_address());
        member.args.push(closed);
    }
    let mut cluster = cluster.serving().await.unwrap();
    let (address, _gateway) = gateway(&cluster);
    diagnosis(&address, &[], "only its peers reach it").await;
    cluster[2].kill();
    wait_until("the other two have a leader", async || {
        let text = diagnosis(&address, &[], "cause:  unreachable").await;
        text.contains("member remove") && !text.contains("quorateutl recover")
    })
    .await;
}

#[tokio::test]
async fn a_stopped_member_is_not_healthy_because_a_peer_responds_at_its_second_url() {
    let mut cluster = Cluster::temporary(3);
    let urls = format!("{},{}", cluster[2].client_url, cluster[0].client_url);
    cluster[2]
        .args
        .push(format!("--advertise-client-urls={urls}"));
    let mut cluster = cluster.serving().await.unwrap();
    cluster[2].kill();
    let cause = format!(
        "member {:x} responded at its address",
        cluster[0].id().await
    );
    diagnosis(&cluster[0].client_address(), &[], &cause).await;
}

#[tokio::test]
async fn a_member_that_waits_for_a_quorum_is_not_taken_for_a_lost_host() {
    let metrics = format!("http://{}", free_address());
    let mut cluster =
        Cluster::temporary(3).map(|it| it.with_flag("--listen-metrics-urls", &metrics));
    cluster[0].launch();
    let (endpoint, timeout) = (cluster[0].client_address(), "--command-timeout=2s");
    diagnosis(&endpoint, &[timeout], "starting or frozen").await;
    let flags = [timeout, "--metrics-endpoints", &metrics];
    diagnosis(&endpoint, &flags, "it has been waiting for a quorum").await;
}

#[tokio::test]
async fn every_certificate_in_use_is_checked() {
    let (ca, address) = (CertificateAuthority::new(), free_address());
    ca.issue("client", "client", &[]);
    ca.issue_expired("old", "old", &[]);
    let read = |name| std::fs::read_to_string(ca.path(name)).unwrap();
    let bundle = ca.path("bundle.pem");
    std::fs::write(&bundle, read("ca.pem")).unwrap();
    let mut member = Member::temporary(0)
        .with_certificate(&ca)
        .with_tls_listener(&address)
        .with_flag("--trusted-ca-file", &bundle)
        .with_flag("--peer-trusted-ca-file", &bundle)
        .with_flag("--peer-cert-file", ca.path("server.pem"))
        .with_flag("--peer-key-file", ca.path("server.key"));
    member.peer_url = member.peer_url.replace("http:", "https:");
    member.start();
    diagnosis(&address, &["--command-timeout=2s"], "may require TLS").await;
    let endpoint = format!("https://{address}");
    let check = async |name: &str, cause| {
        let cacert = format!("--cacert={bundle}");
        let cert = format!("--cert={}.pem", ca.path(name));
        let key = format!("--key={}.key", ca.path(name));
        diagnosis(
            &endpoint,
            &[&cacert, &cert, &key, "--command-timeout=2s", "--strict"],
            cause,
        )
        .await
    };
    let text = check("old", "the certificate in --cert, or its CA, has expired").await;
    assert_contains(&text, "old.pem has expired");
    let text = check("client", "expired client certificate").await;
    assert!(!text.contains("a CA certificate"), "{text}");

    std::fs::write(&bundle, read("ca.pem") + &read("old.pem")).unwrap();
    let text = check("client", "--peer-trusted-ca-file has expired").await;
    assert_contains(&text, "in --trusted-ca-file has expired");
    assert_contains(&text, "this command's --cacert file");

    std::fs::write(ca.path("server.key"), read("client.key")).unwrap();
    check("client", "unusable TLS files").await;
    member.wait_for_log("cannot use the changed TLS files");
}

#[tokio::test]
async fn a_full_prefix_is_named_only_to_users_who_may_read_it() {
    let flags = ["--prefix-quota-bytes=/jobs/=10000", "--bcrypt-cost=4"];
    let member = Member::temporary(0).with_args(&flags).started();
    let endpoint = member.client_address();
    member.put("/jobs/secret", [7; 20_000]).await;
    requests::enable_auth(member.channel()).await;
    diagnosis(&endpoint, &[ROOT], "prefix quota exceeded: /jobs/ uses").await;
    assert_contains(&run_at(&endpoint, &["top", ROOT], b"", &[]), "/jobs/secret");
    for text in [
        diagnosis(
            &endpoint,
            &[ALICE],
            "exceeded: a prefix that this user may not read",
        )
        .await,
        diagnosis(&endpoint, &[], "exceeded: a prefix (log in").await,
        run_at(&endpoint, &["top", ALICE], b"", &[]),
        http::get(&endpoint, "/metrics").text,
    ] {
        assert!(!text.contains("/jobs/"), "{text}");
    }
}

#[tokio::test]
async fn settings_that_must_match_are_compared() {
    let target = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::temporary(3).with_args(&["--bcrypt-cost=4"]);
    for at in [0, 1] {
        cluster[at]
            .args
            .push(format!("--backup-dir={}", target.path().display()));
    }
    cluster[2]
        .args
        .push("--prefix-quota-bytes=/jobs/=1000".to_owned());
    let cluster = cluster.serving().await.unwrap();
    let endpoints = cluster.client_urls().join(",");
    requests::enable_auth(cluster[0].channel()).await;
    let cause = "--prefix-quota-bytes is /jobs/=1000 here, but unset on another member";
    let text = diagnosis(&endpoints, &[ROOT], cause).await;
    assert_eq!(text.matches("mismatched").count(), 1, "{text}");
    assert_eq!(text.matches("no --backup-dir").count(), 1, "{text}");
    let text = diagnosis(&endpoints, &[ALICE], "--prefix-quota-bytes is (hidden").await;
    assert!(!text.contains("/jobs/"), "{text}");
    diagnosis(&endpoints, &[], "mismatched settings").await;
}

#[tokio::test]
async fn jwt_keys_are_compared_by_content() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::temporary(3).with_args(&["--bcrypt-cost=4"]);
    for (at, secret) in ["old", "old", "new"].into_iter().enumerate() {
        let path = directory.path().join(at.to_string());
        std::fs::write(&path, secret).unwrap();
        let flag = format!(
            "--auth-token=jwt,sign-method=HS256,priv-key={}",
            path.display()
        );
        cluster[at].args.push(flag);
    }
    let cluster = cluster.serving().await.unwrap();
    requests::enable_auth(cluster[0].channel()).await;
    let endpoints = cluster.client_urls().join(",");
    wait_until("only one member is blamed", async || {
        let text = diagnosis(&endpoints, &[ROOT], "hash of the JWT secret").await;
        text.matches("mismatched").count() == 1
    })
    .await;
}

#[tokio::test]
async fn a_member_that_keeps_pausing_is_not_healthy() {
    let mut member = Member::temporary(0).started();
    let endpoint = member.client_address();
    for _ in 0..3 {
        member.pause(true);
        let flags = ["--dial-timeout=500ms", "--command-timeout=500ms"];
        diagnosis(&endpoint, &flags, "starting or frozen").await;
        member.pause(false);
        member.put("key", "value").await;
    }
    diagnosis(&endpoint, &[], "repeated pauses").await;
}

#[tokio::test]
async fn a_single_member_in_a_crash_loop_is_not_healthy_until_it_restarts_cleanly() {
    let mut member = Member::temporary(0).started();
    let endpoint = member.client_address();
    for _ in 0..3 {
        // A checkpoint must not erase the evidence.
        member.defragment().await;
        member.kill();
        member.start();
    }
    let cause = "cause:  repeated crashes: it restarted 3 times";
    diagnosis(&endpoint, &[], cause).await;
    member.terminate();
    member.start();
    assert!(!health(&endpoint, &[]).contains("repeated crashes"));
}

#[tokio::test]
async fn only_the_follower_in_a_crash_loop_is_blamed() {
    let mut cluster = Cluster::temporary(3).serving().await.unwrap();
    let follower = (cluster.leader().await + 1) % 3;
    for _ in 0..3 {
        cluster[follower].kill();
        cluster[follower].start();
    }
    let endpoints = cluster.client_urls().join(",");
    let text = diagnosis(&endpoints, &[], "cause:  repeated crashes").await;
    assert_eq!(text.matches("repeated crashes").count(), 1, "{text}");
    assert!(!text.contains("all of these members:\n  cause:  repeated crashes"));
}

#[tokio::test]
async fn repeated_elections_without_restarts_are_not_healthy() {
    let mut cluster = Cluster::temporary(3).serving().await.unwrap();
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let (id, witness) = (cluster[leader].id().await, (leader + 1) % 3);
        cluster[leader].pause(true);
        wait_until("another member leads", async || {
            ![0, id].contains(&cluster[witness].status().await.leader)
        })
        .await;
        cluster[leader].pause(false);
        wait_until("the old leader follows", async || {
            ![0, id].contains(&cluster[leader].status().await.leader)
        })
        .await;
    }
    let endpoints = cluster.client_urls().join(",");
    diagnosis(&endpoints, &[], "cause:  repeated elections").await;
}

#[tokio::test]
async fn rolling_restarts_one_crash_and_leadership_transfers_are_not_reported() {
    let mut cluster = Cluster::temporary(3).serving().await.unwrap();
    for at in [0, 1, 2, 0, 1, 2] {
        cluster[at].terminate();
        cluster[at].start();
    }
    let leader = cluster.leader().await;
    cluster[leader].kill();
    cluster[leader].start();
    for at in [0, 1, 2, 0, 1, 2] {
        let target_id = cluster[at].id().await;
        wait_until("leadership moves", async || {
            let mut leader = cluster[cluster.leader().await].maintenance();
            let moved = leader.move_leader(pb::MoveLeaderRequest { target_id });
            moved.await.is_ok()
        })
        .await;
    }
    let text = health(&cluster.client_urls().join(","), &[]);
    assert_contains(&text, ", leader, ");
    assert!(
        !text.contains("repeated crashes") && !text.contains("repeated elections"),
        "{text}"
    );
}

#[tokio::test]
async fn force_new_cluster_gets_a_warning_until_a_restart_without_it() {
    let mut member = Member::temporary(0).with_args(&["--force-new-cluster"]);
    member.start();
    let endpoint = member.client_address();
    let warning = "warning: started with --force-new-cluster";
    diagnosis(&endpoint, &["--strict"], warning).await;
    member.terminate();
    member.args.clear();
    member.start();
    assert!(!health(&endpoint, &[]).contains(warning));
}

#[tokio::test]
async fn a_peer_url_that_leads_to_another_cluster_is_named_until_it_is_corrected() {
    let cluster = Cluster::temporary(3).serving().await.unwrap();
    let other = Member::temporary(3).started();
    let id = cluster[2].id().await;
    let set_urls = async |peer_urls| {
        let request = pb::MemberUpdateRequest { id, peer_urls };
        let mut membership = cluster[0].membership();
        membership.member_update(request).await.unwrap();
    };
    let (endpoint, own) = (cluster[0].client_address(), &cluster[2].peer_url);
    set_urls(vec![own.clone(), other.peer_url.clone()]).await;
    let cause = format!("{} leads to a member of another cluster", other.peer_url);
    diagnosis(&endpoint, &[], &cause).await;
    set_urls(vec![own.clone()]).await;
    wait_until("the finding ends", async || {
        !health(&endpoint, &[]).contains(&cause)
    })
    .await;
}

#[tokio::test]
async fn frequent_compaction_gets_a_warning() {
    let member = Member::temporary(0).started();
    let (endpoint, warning) = (member.client_address(), "warning: frequent compaction");
    for revision in 2..7 {
        assert!(!health(&endpoint, &[]).contains(warning));
        member.put("key", "value").await;
        let request = requests::physical_compaction(revision);
        member.kv().compact(request).await.unwrap();
    }
    diagnosis(&endpoint, &["--strict"], warning).await;
}

#[tokio::test]
async fn backup_keys_and_their_order_are_compared() {
    const OLD: &str = "AGE-SECRET-KEY-1J4FY42NWYPHV495RNJSJ42KV2679E76MSFYYADQNKZ76HRCUTG9Q5UAXH7";
    const NEW: &str = "AGE-SECRET-KEY-1CYHCLFT09SEHFY9A9YAU3VF7PZ60AT4NW9ZN0N60SWWD2K766UVQKTLH30";
    let directory = tempfile::tempdir().unwrap();
    let target = format!("--backup-dir={}/backups", directory.path().display());
    let mut cluster = Cluster::temporary(3).with_args(&[&target]);
    for (at, keys) in [[NEW, OLD], [NEW, OLD], [OLD, NEW]].iter().enumerate() {
        let path = directory.path().join(at.to_string());
        std::fs::write(&path, keys.join("\n")).unwrap();
        let flag = format!("--backup-key-file={}", path.display());
        cluster[at].args.push(flag);
    }
    let cluster = cluster.serving().await.unwrap();
    let endpoints = cluster.client_urls().join(",");
    let cause = "--backup-key-file is key tsu4nlje + key cs8skm6n here, but key cs8skm6n + key";
    wait_until("only one member is blamed", async || {
        let text = diagnosis(&endpoints, &[], cause).await;
        assert_contains(&text, "keep every key");
        text.matches("mismatched").count() == 1
    })
    .await;
}

#[tokio::test]
async fn a_connection_at_the_stream_limit_is_logged_and_reported_until_it_closes() {
    let member = Member::single()
        .with_flag("--max-concurrent-streams", 20)
        .started();
    let (endpoint, cause) = (member.client_address(), "too many streams");
    let (channel, mut watches) = (requests::channel(&endpoint), Vec::new());
    for _ in 0..19 {
        watches.push(requests::open_watch(channel.clone(), "k", 0).await);
    }
    assert!(!health(&endpoint, &[]).contains(cause));
    watches.push(requests::open_watch(channel, "k", 0).await);
    diagnosis(&endpoint, &["--strict"], cause).await;
    member.wait_for_log("reached stream limit on client endpoint");
    drop(watches);
    wait_until("the warning ends", async || {
        !health(&endpoint, &[]).contains(cause)
    })
    .await;
}

#[tokio::test]
async fn connections_are_reported_near_their_limit_and_at_it() {
    let mut cluster = Cluster::temporary(2).map(|it| it.with_shell_setup("ulimit -n 1024"));
    let metrics = format!("http://{}", free_address());
    cluster[0]
        .args
        .push(format!("--listen-metrics-urls={metrics}"));
    let cluster = cluster.serving().await.unwrap();
    let (endpoint, cause) = (cluster[0].client_address(), "too many connections: clients");
    assert!(!health(&endpoint, &[]).contains(cause));
    let mut clients = Vec::new();
    for _ in 0..450 {
        let mut client = MaintenanceClient::new(requests::channel(&endpoint));
        client.status(pb::StatusRequest {}).await.unwrap();
        clients.push(client);
    }
    diagnosis(&endpoint, &["--strict"], cause).await;
    for endpoints in [&endpoint, &cluster.client_urls().join(",")] {
        let connect = |_| std::net::TcpStream::connect(&endpoint).unwrap();
        let _waiting: Vec<_> = (0..100).map(connect).collect();
        let flags = ["--command-timeout=2s", "--metrics-endpoints", &metrics];
        // Only the member list can tie the silent endpoint to its metrics.
        wait_until("the member is not called frozen", async || {
            let text = diagnosis(endpoints, &flags, cause).await;
            endpoints == &endpoint || !text.contains("frozen")
        })
        .await;
    }
}

#[tokio::test]
async fn a_member_that_cannot_sign_tokens_is_not_healthy() {
    const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEAD1/SDOyYHOTvGzS4xhA1njlmUyjxmunsTnfBRD+WkaI=
-----END PUBLIC KEY-----
";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    std::fs::write(&path, PUBLIC_KEY).unwrap();
    let mut cluster = Cluster::temporary(3).with_args(&["--bcrypt-cost=4"]);
    cluster[2].args.push(format!(
        "--auth-token=jwt,sign-method=EdDSA,pub-key={}",
        path.display()
    ));
    let cluster = cluster.serving().await.unwrap();
    requests::enable_auth(cluster[0].channel()).await;
    let urls = cluster.client_urls();
    let text = diagnosis(&urls[0], &[ROOT], "cause:  rejected login").await;
    assert_eq!(text.matches("rejected login").count(), 1, "{text}");
    let text = diagnosis(&urls[2], &[ROOT], "needs a priv-key").await;
    assert!(!text.contains("password"), "{text}");
}

#[tokio::test]
async fn a_member_that_rejects_logins_is_named_in_any_order() {
    let mut cluster = Cluster::temporary(3).with_args(&["--bcrypt-cost=4"]);
    cluster[2].args.push("--auth-token=".to_owned());
    let cluster = cluster.serving().await.unwrap();
    requests::enable_auth(cluster[0].channel()).await;
    let mut urls = cluster.client_urls();
    for _ in 0..urls.len() {
        urls.rotate_left(1);
        let text = diagnosis(&urls.join(","), &[ROOT], "cause:  rejected login").await;
        assert_eq!(text.matches("rejected login").count(), 1, "{text}");
        assert!(!text.contains("unreachable"), "{text}");
    }
}

#[tokio::test]
async fn a_user_without_a_password_is_not_blamed_on_a_member() {
    let (_cluster, endpoints) = cluster_with_passwords().await;
    let add = [ROOT, "user", "add", "robot", "--no-password"];
    assert_contains(&run_at(&endpoints, &add, b"", &[]), "exit 0");
    diagnosis(&endpoints, &["--user=robot:secret"], "correct --user").await;
}

#[tokio::test]
async fn a_lease_leak_is_blamed_on_its_client_and_not_on_keys() {
    let flags = ["--quota-backend-bytes=80000", "--unsafe-no-fsync"];
    let member = Member::temporary(0).with_args(&flags).started();
    let (endpoint, mut leases) = (member.client_address(), member.lease());
    member.put("/config/a", "v").await;
    let mut ids = Vec::new();
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 86_400 };
    while let Ok(granted) = leases.lease_grant(grant).await {
        ids.push(granted.into_inner().id);
    }
    let text = diagnosis(&endpoint, &[], &format!(") holds about {}", ids.len())).await;
    assert_contains(&text, "writes are rejected; leases take most of the space");
    assert!(
        !text.contains("/config/") && !text.contains("delete keys"),
        "{text}"
    );
    assert_contains(
        &run_at(&endpoint, &["check", "space"], b"", &[]),
        "Leases take another",
    );
    for id in ids.drain(3..) {
        leases
            .lease_revoke(pb::LeaseRevokeRequest { id })
            .await
            .unwrap();
    }
    wait_until("only the remaining leases count", async || {
        run_at(&endpoint, &["top"], b"", &[]).contains(" 3 leases")
    })
    .await;
}

#[tokio::test]
async fn a_watch_leak_names_its_user_until_the_stream_ends() {
    let member = Member::temporary(0)
        .with_args(&["--bcrypt-cost=4"])
        .started();
    let endpoint = member.client_address();
    requests::enable_auth(member.channel()).await;
    let login = requests::authenticate("alice", &requests::password("alice"));
    let token = member
        .auth()
        .authenticate(login)
        .await
        .unwrap()
        .into_inner()
        .token;
    let creations = tokio_stream::iter(vec![requests::watch("k", "", 0); 2_500]);
    let request = requests::with_token(&token, creations);
    let responses = WatchClient::new(member.channel()).watch(request).await;
    let mut responses = responses.unwrap().into_inner();
    for _ in 0..2_500 {
        responses.message().await.unwrap().unwrap();
    }
    diagnosis(
        &endpoint,
        &[ROOT, "--strict"],
        "warning: possible watch leak: user alice holds 2500 watches",
    )
    .await;
    wait_until("a warning alone passes", async || {
        let text = health(&endpoint, &[ROOT]);
        // A busy machine can add other causes.
        text.contains("cause:") || (text.contains(": WARNING") && text.ends_with("exit 0\n"))
    })
    .await;
    assert_contains(&run_at(&endpoint, &["top", ROOT], b"", &[]), "2500 watches");
    drop(responses);
    wait_until("the watches are released", async || {
        !health(&endpoint, &[ROOT]).contains("watch leak")
    })
    .await;
}

#[tokio::test]
async fn a_link_that_fails_in_one_direction_names_its_peer() {
    let mut cluster = Cluster::temporary(3);
    // The member can dial its peers, but nothing listens at the URL that they dial.
    cluster[2]
        .args
        .push(format!("--listen-peer-urls=http://{}", free_address()));
    let cluster = cluster.serving().await.unwrap();
    let cause = format!(
        "broken peer link: it cannot reach member {}",
        cluster[2].name
    );
    diagnosis(&cluster[0].client_address(), &[], &cause).await;
}

#[tokio::test]
async fn a_member_that_requires_authentication_says_how_to_enable_it() {
    let member = Member::temporary(0)
        .with_args(&["--require-auth"])
        .started();
    let cause = "cause:  authentication is not enabled";
    diagnosis(&member.client_address(), &[], cause).await;
}

#[tokio::test]
async fn a_renewed_peer_certificate_that_cannot_connect_is_found_before_a_reconnect() {
    let ca = CertificateAuthority::new();
    let members = (0..2).map(Member::temporary).map(|mut member| {
        let name = member.name.clone();
        ca.issue(&name, "peer", &["127.0.0.1"]);
        member.peer_url = member.peer_url.replace("http:", "https:");
        member
            .with_flag("--peer-trusted-ca-file", ca.ca_file())
            .with_flag("--peer-cert-file", ca.path(&format!("{name}.pem")))
            .with_flag("--peer-key-file", ca.path(&format!("{name}.key")))
    });
    let cluster = Cluster::from_members(members).serving().await.unwrap();
    let (endpoint, name) = (cluster[0].client_address(), &cluster[0].name);
    ca.issue_for_server_only(name, "peer", &["127.0.0.1"]);
    let cause = format!(
        "connections to member {} work, but new ones fail: ",
        cluster[1].name
    );
    let text = diagnosis(&endpoint, &[], &cause).await;
    assert_eq!(text.matches("cannot reconnect").count(), 1, "{text}");
    cluster[0].wait_for_log("failed to dial peer that is still connected");
    ca.issue(name, "peer", &["127.0.0.1"]);
    passing(&endpoint, ", leader, ").await;
    let metrics = http::get(&endpoint, "/metrics").text;
    assert_contains(&metrics, "\nquorate_peer_clock_offset_seconds{To=");
}

#[tokio::test]
async fn a_wrong_advertised_client_url_gets_a_warning() {
    let (mut cluster, closed) = (Cluster::temporary(3), free_address());
    let flag = format!("--advertise-client-urls=http://{closed}");
    cluster[2].args.push(flag);
    let cluster = cluster.serving().await.unwrap();
    let warning =
        format!("warning: wrong advertised client URL: this host cannot use http://{closed}");
    let text = passing(&cluster.client_urls().join(","), &warning).await;
    assert_eq!(text.matches("wrong advertised").count(), 1, "{text}");
    // Without its real address, the member cannot be checked.
    diagnosis(&cluster[0].client_address(), &[], &warning).await;
}

#[tokio::test]
async fn a_port_forward_tells_unchecked_members_from_stopped_ones() {
    let cluster = Cluster::temporary(3).map(|member| {
        member.with_flag(
            "--advertise-client-urls",
            format!("http://{}", free_address()),
        )
    });
    let mut cluster = cluster.serving().await.unwrap();
    let endpoint = cluster[0].client_address();
    let text = diagnosis(&endpoint, &[], "only its peers reach it").await;
    assert!(
        !text.contains(": healthy") && !text.contains("wrong advertised"),
        "{text}"
    );
    cluster[2].kill();
    wait_until("only the stopped member fails", async || {
        let text = diagnosis(&endpoint, &[], "cause:  unreachable").await;
        text.matches("cause:  unreachable").count() == 1 && text.contains("only its peers")
    })
    .await;
}

#[tokio::test]
async fn a_replaced_data_directory_is_not_called_a_hung_disk() {
    let cluster = Cluster::temporary(3).serving().await.unwrap();
    // Unlike a deletion, which the member repairs after a while, a replacement lasts.
    let [other, database] = ["other", "member/snap/db"].map(|it| cluster[2].data_dir.join(it));
    std::fs::write(&other, "other").unwrap();
    std::fs::rename(other, database).unwrap();
    let (endpoint, cause) = (
        cluster[0].client_address(),
        "cause:  data directory deleted or replaced",
    );
    let text = diagnosis(&endpoint, &[], cause).await;
    assert!(!text.contains("hung disk"), "{text}");
}

#[tokio::test]
async fn the_member_report_has_a_jwt_lifetime_only_with_authentication() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "secret").unwrap();
    let token = format!(
        "jwt,sign-method=HS256,ttl=1h,priv-key={}",
        secret.path().display()
    );
    let member = Member::temporary(0)
        .with_flag("--auth-token", token)
        .with_flag("--bcrypt-cost", 4)
        .started();
    let lifetime = async |user| {
        let endpoints = vec![member.client_url.parse().unwrap()];
        let config = Config {
            endpoints,
            user,
            ..Config::default()
        };
        let client = Client::new(config).unwrap().inner();
        let report = client.call(MemberReportRequest {}).await;
        report.unwrap().jwt_ttl_seconds
    };
    assert_eq!(lifetime(None).await, None);
    requests::enable_auth(member.channel()).await;
    let (name, password) = ("root".to_owned(), requests::password("root"));
    assert_eq!(lifetime(Some(User { name, password })).await, Some(3600));
}
