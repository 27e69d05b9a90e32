//! Compares the HTTP endpoints with the responses of etcd 3.7.5 to the same requests.

use std::cell::Cell;

use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use quorate_core::primitives::types::MemberId;

use super::*;
use crate::config::testing::{arguments, config};

/// A fake `Member` that returns preset gauges and a preset result for linearizable reads. It counts
/// how many of these reads it serves.
struct FakeMember {
    gauges: Gauges,
    read: Result<(), String>,
    reads: Cell<u32>,
}

impl Member for FakeMember {
    fn gauges(&self) -> Gauges {
        self.gauges.clone()
    }

    async fn linearizable_read(&self) -> Result<(), String> {
        self.reads.set(self.reads.get() + 1);
        self.read.clone()
    }
}

/// Returns a healthy member that has a leader.
fn healthy() -> FakeMember {
    let gauges = Gauges {
        has_leader: true,
        cluster_version: Some("3.7.0".to_owned()),
        storage_version: Some("3.6.0".to_owned()),
        ..Gauges::default()
    };
    FakeMember {
        gauges,
        read: Ok(()),
        reads: Cell::new(0),
    }
}

fn without_leader() -> FakeMember {
    let mut member = healthy();
    member.gauges.has_leader = false;
    member.read = Err("etcdserver: request timed out".to_owned());
    member
}

fn with_alarm(alarm: &'static str) -> FakeMember {
    let mut member = healthy();
    member.gauges.alarms.push((MemberId(1), alarm));
    member
}

fn endpoints_with(flags: &str) -> HttpEndpoints {
    let metrics = Arc::new(Metrics::for_test());
    HttpEndpoints::new(&config(flags), metrics, arguments("quorate --name"))
}

/// Builds a request from a line such as `GET /health`, followed by one line per header.
fn request(text: &str) -> Request<()> {
    let mut lines = text.lines();
    let (method, path) = lines.next().unwrap().split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(path);
    for header in lines {
        let (name, value) = header.split_once(": ").unwrap();
        request = request.header(name, value);
    }
    request.body(()).unwrap()
}

fn body(response: HttpResponse) -> Bytes {
    let collected = response.into_body().collect().now_or_never().unwrap();
    collected.unwrap().to_bytes()
}

/// Sends a request and formats the response like curl, without the date: status code, sorted
/// headers, an empty line and the body.
fn send(to: &HttpEndpoints, listener: ListenerKind, text: &str, member: &FakeMember) -> String {
    let response = to.handle(listener, &request(text), member).now_or_never();
    let response = response.unwrap();
    let mut headers: Vec<_> = response
        .headers()
        .iter()
        .map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()))
        .collect();
    headers.sort();
    let (code, headers) = (response.status().as_u16(), headers.concat());
    let body = body(response);
    format!("{code}\n{headers}\n{}", str::from_utf8(&body).unwrap())
}

/// Sends a request to the client listener of a healthy member that was started with `flags`.
fn fetch(flags: &str, text: &str) -> String {
    let endpoints = endpoints_with(flags);
    send(&endpoints, ListenerKind::Client, text, &healthy())
}

fn get(path: &str, member: &FakeMember) -> String {
    let text = format!("GET {path}\nhost: localhost:2379");
    send(&endpoints_with(""), ListenerKind::Client, &text, member)
}

const CORS: &str = "access-control-allow-headers: accept, content-type, authorization\n\
                    access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE\n\
                    access-control-allow-origin: *\n";
const PLAIN: &str = "content-type: text/plain; charset=utf-8\n";
const NOSNIFF: &str = "x-content-type-options: nosniff\n";

#[test]
fn health_matches_etcd() {
    let good = format!("200\n{CORS}{PLAIN}\n{{\"health\":\"true\",\"reason\":\"\"}}");
    for (query, member) in [
        ("", healthy()),
        ("?serializable=true", without_leader()),
        ("?serializable=true&serializable=false", without_leader()),
        ("?exclude=NOSPACE", with_alarm("NOSPACE")),
    ] {
        assert_eq!(get(&format!("/health{query}"), &member), good, "{query}");
    }
    let mut slow = healthy();
    slow.read = Err("etcdserver: request timed out".to_owned());
    for (query, member, reason) in [
        ("", without_leader(), "RAFT NO LEADER"),
        ("?serializable=1", without_leader(), "RAFT NO LEADER"),
        ("", with_alarm("NOSPACE"), "ALARM NOSPACE"),
        ("?exclude=NOSPACE", with_alarm("CORRUPT"), "ALARM CORRUPT"),
        ("?serializable=true", with_alarm("?"), "ALARM UNKNOWN"),
        ("", slow, "RANGE ERROR:etcdserver: request timed out"),
    ] {
        let body = format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n");
        let bad = format!("503\n{CORS}{PLAIN}{NOSNIFF}\n{body}");
        assert_eq!(get(&format!("/health{query}"), &member), bad);
    }
}

#[test]
fn serializable_health_check_skips_read_index() {
    let member = healthy();
    get("/health?serializable=true", &member);
    get("/livez", &member);
    assert_eq!(member.reads.get(), 0);
    get("/health", &member);
    assert_eq!(member.reads.get(), 1);
}

#[test]
fn livez_and_readyz_match_etcd() {
    let good = |body: &str| format!("200\n{CORS}{PLAIN}{NOSNIFF}\n{body}");
    let bad = |body: &str| format!("503\n{CORS}{PLAIN}{NOSNIFF}\n{body}");
    let member = healthy();
    for path in [
        "/livez",
        "/readyz",
        "/readyz/linearizable_read",
        "/livez/serializable_read",
        "/readyz?exclude=foo",
    ] {
        assert_eq!(get(path, &member), good("ok\n"), "{path}");
    }
    for path in ["/livez?verbose", "/livez/serializable_read?verbose=0"] {
        assert_eq!(get(path, &member), good("[+]serializable_read ok\nok\n"));
    }
    assert_eq!(
        get("/readyz?verbose", &member),
        good(
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
        )
    );
    assert_eq!(
        get(
            "/readyz?exclude=data_corruption&verbose&exclude=foo",
            &member
        ),
        good("[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n")
    );

    let leaderless = without_leader();
    for path in [
        "/livez",
        "/readyz?exclude=linearizable_read",
        "/readyz/serializable_read",
    ] {
        assert_eq!(get(path, &leaderless), good("ok\n"), "{path}");
    }
    assert_eq!(
        get("/readyz", &leaderless),
        bad("[+]data_corruption ok\n[+]serializable_read ok\n\
             [-]linearizable_read failed: etcdserver: request timed out\n[+]non_learner ok\n\n")
    );
    assert_eq!(
        get("/readyz/linearizable_read", &leaderless),
        bad("[-]linearizable_read failed: etcdserver: request timed out\n\n")
    );
    let mut learner = with_alarm("CORRUPT");
    learner.gauges.is_learner = true;
    assert_eq!(
        get("/readyz", &learner),
        bad(
            "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n\
             [+]linearizable_read ok\n[-]non_learner failed: not supported for learner\n\n"
        )
    );
    assert_eq!(get("/readyz", &with_alarm("NOSPACE")), good("ok\n"));
}

#[test]
fn version_reports_the_cluster_and_storage_versions() {
    let head = format!("200\n{CORS}content-type: application/json\n");
    let mut member = healthy();
    let body = r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.6.0"}"#;
    assert_eq!(get("/version", &member), format!("{head}\n{body}"));
    member.gauges.cluster_version = None;
    member.gauges.storage_version = None;
    let body = r#"{"etcdserver":"3.7.5","etcdcluster":"not_decided","storage":"unknown"}"#;
    assert_eq!(get("/version", &member), format!("{head}\n{body}"));
}

#[test]
fn unknown_paths_are_not_found() {
    let expected = format!("404\n{CORS}{PLAIN}{NOSNIFF}\n404 page not found\n");
    for path in [
        "/",
        "/nosuch",
        "/version/",
        "/health/",
        "/readyz/nosuch",
        "/readyz/",
        "/livez/non_learner",
        "/v3/kv/range",
    ] {
        assert_eq!(get(path, &healthy()), expected, "{path}");
    }
}

#[test]
fn endpoints_accept_only_get_and_options() {
    let fetch = |method: &str, path: &str| fetch("", &format!("{method} {path}\nhost: a"));
    let rejected = format!("405\n{CORS}allow: GET\n{PLAIN}{NOSNIFF}\nMethod Not Allowed\n");
    for path in [
        "/health",
        "/version",
        "/livez",
        "/readyz/non_learner",
        "/debug/vars",
    ] {
        for method in ["POST", "PUT", "HEAD", "DELETE"] {
            assert_eq!(fetch(method, path), rejected, "{method} {path}");
        }
    }
    for path in ["/health", "/nosuch", "/metrics"] {
        assert_eq!(fetch("OPTIONS", path), format!("200\n{CORS}\n"));
    }
    assert!(fetch("POST", "/metrics").starts_with("200\n"));
}

#[test]
fn hosts_outside_the_whitelist_are_misdirected() {
    let flags = "--host-whitelist=a.example,localhost";
    let fetch = |host: &str| fetch(flags, &format!("GET /version\nhost: {host}"));
    for host in ["a.example", "a.example:99", "localhost:1"] {
        assert!(fetch(host).starts_with("200\n"), "{host}");
    }
    for (host, name) in [
        ("127.0.0.1:23790", "127.0.0.1"),
        ("b.example", "b.example"),
        ("[::1]:3", "::1"),
        ("[::1]", "::1"),
    ] {
        let body = format!(
            "\netcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of the \
             following options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you want to \
             use to the whitelist in settings.\n  - e.g. etcd --host-whitelist \"{name}\"\n\nThis requirement has been \
             added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
        );
        assert_eq!(fetch(host), format!("421\n{PLAIN}{NOSNIFF}\n{body}"));
    }
}

#[test]
fn origins_are_echoed_only_when_listed() {
    let flags = "--cors=http://o.example:80,http://p.example:1";
    let fetch = |origin: &str| fetch(flags, &format!("GET /version\nhost: a\norigin: {origin}"));
    let allowed = "access-control-allow-origin: http://o.example:80\n";
    assert!(fetch("http://o.example:80").contains(allowed));
    assert!(!fetch("http://q.example:1").contains("access-control"));
}

#[test]
fn metrics_listener_serves_only_metrics_and_health() {
    let (endpoints, member) = (endpoints_with("--host-whitelist=a.example"), healthy());
    let fetch = |method: &str, path: &str| {
        let text = format!("{method} {path}\nhost: b");
        send(&endpoints, ListenerKind::Metrics, &text, &member)
    };
    let not_found = format!("404\n{PLAIN}{NOSNIFF}\n404 page not found\n");
    for path in ["/", "/version", "/debug/vars"] {
        assert_eq!(fetch("GET", path), not_found, "{path}");
    }
    assert_eq!(
        fetch("GET", "/health"),
        format!("200\n{PLAIN}\n{{\"health\":\"true\",\"reason\":\"\"}}")
    );
    assert_eq!(
        fetch("OPTIONS", "/health"),
        format!("405\nallow: GET\n{PLAIN}{NOSNIFF}\nMethod Not Allowed\n")
    );
    assert!(fetch("GET", "/readyz").ends_with("\nok\n"));
    assert!(fetch("GET", "/metrics").starts_with("200\ncontent-type: text/plain; version=0.0.4; charset=utf-8; escaping=underscores\n\n# HELP etcd_cluster_version "));
}

#[test]
fn health_checks_update_metrics() {
    let endpoints = endpoints_with("");
    let fetch = |path: &str, member: &FakeMember| {
        let text = format!("GET {path}\nhost: a");
        send(&endpoints, ListenerKind::Client, &text, member)
    };
    fetch("/health", &healthy());
    fetch("/health", &without_leader());
    fetch("/readyz", &without_leader());
    let text = fetch("/metrics", &healthy());
    for line in [
        "etcd_server_health_success 1",
        "etcd_server_health_failures 1",
        "etcd_server_healthcheck{name=\"linearizable_read\",type=\"readyz\"} 0",
        "etcd_server_healthchecks_total{name=\"linearizable_read\",status=\"error\",type=\"readyz\"} 1",
        "etcd_server_healthchecks_total{name=\"non_learner\",status=\"success\",type=\"readyz\"} 1",
        "etcd_cluster_version{cluster_version=\"3.7\"} 1",
    ] {
        assert!(text.lines().any(|rendered| rendered == line), "{line}");
    }
}

#[test]
fn debug_variables_are_json() {
    let response = get("/debug/vars", &healthy());
    let (head, body) = response.split_once("\n\n").unwrap();
    assert!(head.contains("content-type: application/json; charset=utf-8"));
    assert!(
        body.starts_with("{\n\"cmdline\": [\"quorate\",\"--name\"],\n\"file_descriptor_limit\": "),
        "{body}"
    );
    serde_json::from_str::<serde_json::Value>(body).unwrap();
}

#[test]
fn command_line_reveals_no_key_prefix_or_backup_target() {
    let line = "quorate --prefix-quota-bytes /payroll/=9 -backup-dir=s3://vault/a --name a";
    let metrics = Arc::new(Metrics::for_test());
    let endpoints = HttpEndpoints::new(&config(""), metrics, arguments(line));
    let shown = endpoints.shared.arguments.join(" ");
    let expected = "quorate --prefix-quota-bytes *** -backup-dir=*** --name a";
    assert_eq!(shown, expected);
}

#[test]
fn pprof_uses_go_paths_and_rejects_go_runtime_profiles() {
    for flags in ["--enable-pprof", "--log-level=debug"] {
        let fetch = |path: &str| fetch(flags, &format!("GET {path}"));
        let index = fetch("/debug/pprof/");
        assert!(index.contains("<a href='profile'>profile</a>"), "{index}");
        assert!(fetch("/debug/pprof").contains("location: /debug/pprof/\n"));
        assert!(fetch("/debug/pprof/cmdline").ends_with("\n\nquorate\0--name"));
        let unknown = fetch("/debug/pprof/nosuch");
        assert!(
            unknown.starts_with("404") && unknown.ends_with("x-go-pprof: 1\n\nUnknown profile\n"),
            "{unknown}"
        );
        for name in [
            "heap",
            "allocs",
            "goroutine",
            "block",
            "mutex",
            "threadcreate",
            "trace",
        ] {
            let response = fetch(&format!("/debug/pprof/{name}"));
            assert!(
                response.starts_with("501") && response.contains("is not available"),
                "{response}"
            );
        }
        let (endpoints, text) = (endpoints_with(flags), "GET /debug/pprof/");
        let response = send(&endpoints, ListenerKind::Metrics, text, &healthy());
        assert!(response.starts_with("404"), "{response}");
    }
    let response = fetch("", "GET /debug/pprof/");
    assert!(response.starts_with("404"), "{response}");
}

#[tokio::test]
async fn metrics_are_compressed_on_request() {
    let (endpoints, member) = (endpoints_with(""), healthy());
    let request = request("GET /metrics\naccept-encoding: gzip");
    let response = endpoints.handle(ListenerKind::Metrics, &request, &member);
    let response = response.await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    assert_eq!(body(response)[..2], [0x1f, 0x8b], "the gzip magic number");
}

#[tokio::test]
async fn metrics_are_rendered_off_the_io_thread() {
    let (endpoints, member) = (endpoints_with(""), healthy());
    let request = request("GET /metrics");
    let mut response = std::pin::pin!(endpoints.handle(ListenerKind::Metrics, &request, &member));
    assert!(response.as_mut().now_or_never().is_none());
    let page = body(response.await);
    assert!(String::from_utf8_lossy(&page).contains("\netcd_server_has_leader "));
}

#[test]
fn history_is_served_to_clients_without_a_leader() {
    let state = crate::event_loop::tests::state(crate::state::Limits::default());
    state.pages.sample_history(&state.status(), None);
    let member = without_leader();
    let send = |listener, text: &str| send(&state.pages, listener, text, &member);
    let report = |query: &str| -> serde_json::Value {
        let response = send(ListenerKind::Client, &format!("GET /debug/history{query}"));
        serde_json::from_str(response.split_once("\n\n").unwrap().1).unwrap()
    };
    let all = report("");
    assert_eq!(all["member"], format!("{:x}", state.member.0));
    assert_eq!(all["samples"].as_array().unwrap().len(), 1);
    let newer = report(&format!("?after={}", all["samples"][0]["at"]));
    assert_eq!(newer["samples"], serde_json::json!([]));
    assert_eq!(member.reads.get(), 0);
    for (listener, text, code) in [
        (ListenerKind::Client, "GET /debug/history?after=noon", "400"),
        (ListenerKind::Client, "GET /debug/history?after=-1", "400"),
        (ListenerKind::Client, "POST /debug/history", "405"),
        (ListenerKind::Metrics, "GET /debug/history", "404"),
    ] {
        assert!(send(listener, text).starts_with(code), "{text}");
    }
}
