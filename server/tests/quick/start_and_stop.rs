//! Startup and shutdown tests of a single member: the log lines that tools wait for, and exact HTTP
//! responses.

use std::time::{Duration, Instant};

use quorate_core::files::checkpoint::{self, Freshness};
use quorate_testkit::{Member, Signal, free_address, http};

/// The last message that a member logs during startup.
const SERVING: &str = "now serving peer/client/metrics";

fn start(member: Member) -> Member {
    let member = member.started();
    member.wait_for_log(SERVING);
    member
}

/// Sends a GET request and returns the response without its `date` and `connection` headers.
fn get(address: &str, path: &str) -> String {
    let response = http::get(address, path);
    let head = response
        .head
        .lines()
        .filter(|line| !line.starts_with("date: ") && !line.starts_with("connection: "));
    format!(
        "{}\n\n{}",
        head.collect::<Vec<_>>().join("\n"),
        response.text
    )
}

#[test]
fn http_endpoints_are_served_on_their_configured_ports() {
    let (http, metrics) = (free_address(), free_address());
    let member = Member::single()
        .with_flag("--listen-client-http-urls", format!("http://{http}"))
        .with_flag("--listen-metrics-urls", format!("http://{metrics}"));
    let mut member = start(member);
    let body = |address: &str, path| http::get(address, path).text;
    let health = "HTTP/1.1 200 OK\ncontent-type: text/plain; charset=utf-8\n";
    let cors = "access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE\naccess-control-allow-origin: *\n\
                access-control-allow-headers: accept, content-type, authorization\n";
    let healthy_body = "content-length: 29\n\n{\"health\":\"true\",\"reason\":\"\"}";
    assert_eq!(
        get(&http, "/health"),
        format!("{health}{cors}{healthy_body}")
    );
    assert_eq!(get(&metrics, "/health"), format!("{health}{healthy_body}"));
    assert_eq!(
        body(&http, "/readyz?verbose"),
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    );
    assert!(body(&http, "/version").starts_with("{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\""));
    assert_eq!(body(&metrics, "/version"), "404 page not found\n");
    assert_eq!(
        body(&member.client_address(), "/health"),
        "404 page not found\n",
        "the client port serves only gRPC when HTTP has its own port"
    );

    let metrics = body(&metrics, "/metrics");
    for line in [
        "etcd_server_has_leader 1",
        "etcd_server_is_leader 1",
        "etcd_server_health_success 2",
    ] {
        assert!(
            metrics.lines().any(|actual| actual == line),
            "{line}\n{metrics}"
        );
    }

    member.terminate();
    let message = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["msg"].take();
    let log = member.log().text();
    let messages: Vec<_> = log.lines().map(message).collect();
    let expected_order = [
        "Running: ",
        "starting an etcd server",
        "serving metrics",
        "published local member to cluster through raft",
        "ready to serve client requests",
        "serving client traffic insecurely; this is strongly discouraged!",
        "now serving peer/client/metrics",
        "received signal; shutting down",
        "closing etcd server",
        "closed etcd server",
    ];
    let mut rest = messages.iter();
    for expected in expected_order {
        assert!(
            rest.any(|message| *message == expected),
            "{expected:?} is missing or out of order: {messages:#?}"
        );
    }
}

#[test]
fn single_member_becomes_leader_without_waiting_for_a_tick() {
    let flags = ["--heartbeat-interval=9000", "--election-timeout=45000"];
    let started_at = Instant::now();
    let _member = start(Member::single().with_args(&flags));
    let elapsed = started_at.elapsed();
    assert!(elapsed < Duration::from_secs(9), "{elapsed:?}");
}

/// GNU `timeout` signals both the process and its process group, so a member can receive two
/// signals.
#[test]
fn second_signal_does_not_interrupt_graceful_shutdown() {
    let mut member = start(Member::single());
    // Pause the process while sending SIGTERM and SIGINT, so that both are pending when it resumes.
    // The first signal that it handles starts the shutdown, and the second arrives during the
    // shutdown.
    for signal in [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT] {
        member.signal(signal);
    }
    member.wait_for_log("received signal; shutting down");
    member.signal(Signal::TERM);
    member.wait_for_log("closed etcd server");
    assert_eq!(member.wait_exit().0.code(), Some(0));
    let file = std::fs::read(member.data_dir.join("member/snap/db")).unwrap();
    let freshness = checkpoint::freshness(file.into()).unwrap();
    assert!(matches!(freshness, Freshness::Complete { .. }));
}
