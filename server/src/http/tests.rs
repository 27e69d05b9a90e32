//! Compares the HTTP endpoints with the responses of etcd 3.7.4 to the same requests.

use std::cell::Cell;

use http_body_util::BodyExt as _;
use quorate_core::types::MemberId;

use super::*;
use crate::config::{FeatureGates, Outcome, parse};
use crate::metrics::Identity;

/// A `Member` with preset gauges and read result, which counts its linearizable reads.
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
    let arguments: Vec<_> = flags.split_whitespace().map(str::to_owned).collect();
    let Outcome::Run(config) = parse(&arguments, &[]) else {
        panic!("{flags}")
    };
    let identity = Identity {
        member: MemberId(1),
        gates: FeatureGates::default(),
        extensive: false,
    };
    HttpEndpoints::new(
        &config,
        Arc::new(Metrics::new(identity)),
        vec!["quorate".to_owned(), "--name".to_owned()],
    )
}

/// Sends a request and formats the response like curl, without the date: status code, sorted
/// headers, an empty line and the body.
fn send(
    endpoints: &HttpEndpoints,
    listener: ListenerKind,
    request: Request<()>,
    member: &FakeMember,
) -> String {
    let response =
        futures_util::FutureExt::now_or_never(endpoints.handle(listener, &request, member))
            .unwrap();
    let mut headers: Vec<_> = response
        .headers()
        .iter()
        .map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()))
        .collect();
    headers.sort();
    let code = response.status().as_u16();
    let body = futures_util::FutureExt::now_or_never(response.into_body().collect())
        .unwrap()
        .unwrap()
        .to_bytes();
    format!(
        "{code}\n{}\n{}",
        headers.concat(),
        std::str::from_utf8(&body).unwrap()
    )
}

fn get(path: &str, member: &FakeMember) -> String {
    let request = Request::get(path)
        .header("host", "localhost:2379")
        .body(())
        .unwrap();
    send(&endpoints_with(""), ListenerKind::Client, request, member)
}

const CORS: &str = "access-control-allow-headers: accept, content-type, authorization\n\
                    access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE\n\
                    access-control-allow-origin: *\n";
const PLAIN: &str = "content-type: text/plain; charset=utf-8\n";
const NOSNIFF: &str = "x-content-type-options: nosniff\n";

#[test]
fn health_matches_etcd() {
    let good = format!("200\n{CORS}{PLAIN}\n{{\"health\":\"true\",\"reason\":\"\"}}");
    let bad = |reason: &str| {
        format!("503\n{CORS}{PLAIN}{NOSNIFF}\n{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n")
    };
    assert_eq!(get("/health", &healthy()), good);
    assert_eq!(get("/health?serializable=true", &without_leader()), good);
    assert_eq!(
        get(
            "/health?serializable=true&serializable=false",
            &without_leader()
        ),
        good
    );
    assert_eq!(get("/health?exclude=NOSPACE", &with_alarm("NOSPACE")), good);
    assert_eq!(get("/health", &without_leader()), bad("RAFT NO LEADER"));
    assert_eq!(
        get("/health?serializable=1", &without_leader()),
        bad("RAFT NO LEADER")
    );
    assert_eq!(get("/health", &with_alarm("NOSPACE")), bad("ALARM NOSPACE"));
    assert_eq!(
        get("/health?exclude=NOSPACE", &with_alarm("CORRUPT")),
        bad("ALARM CORRUPT")
    );
    assert_eq!(
        get("/health?serializable=true", &with_alarm("?")),
        bad("ALARM UNKNOWN")
    );
    let mut slow = healthy();
    slow.read = Err("etcdserver: request timed out".to_owned());
    assert_eq!(
        get("/health", &slow),
        bad("RANGE ERROR:etcdserver: request timed out")
    );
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
    assert_eq!(
        get("/livez?verbose", &member),
        good("[+]serializable_read ok\nok\n")
    );
    assert_eq!(
        get("/livez/serializable_read?verbose=0", &member),
        good("[+]serializable_read ok\nok\n")
    );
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
    assert_eq!(get("/livez", &leaderless), good("ok\n"));
    assert_eq!(
        get("/readyz?exclude=linearizable_read", &leaderless),
        good("ok\n")
    );
    assert_eq!(get("/readyz/serializable_read", &leaderless), good("ok\n"));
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
fn version_reports_the_cluster_version() {
    let json = "content-type: application/json\n";
    let body = r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    assert_eq!(
        get("/version", &healthy()),
        format!("200\n{CORS}{json}\n{body}")
    );
    let mut undecided = healthy();
    undecided.gauges.cluster_version = None;
    let body = r#"{"etcdserver":"3.7.4","etcdcluster":"not_decided","storage":"unknown"}"#;
    assert_eq!(
        get("/version", &undecided),
        format!("200\n{CORS}{json}\n{body}")
    );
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
    let (endpoints, member) = (endpoints_with(""), healthy());
    let fetch = |method: &str, path: &str| {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "a")
            .body(())
            .unwrap();
        send(&endpoints, ListenerKind::Client, request, &member)
    };
    for path in [
        "/health",
        "/version",
        "/livez",
        "/readyz/non_learner",
        "/debug/vars",
    ] {
        for method in ["POST", "PUT", "HEAD", "DELETE"] {
            let cors = CORS;
            assert_eq!(
                fetch(method, path),
                format!("405\n{cors}allow: GET\n{PLAIN}{NOSNIFF}\nMethod Not Allowed\n"),
                "{method} {path}"
            );
        }
    }
    for path in ["/health", "/nosuch", "/metrics"] {
        assert_eq!(fetch("OPTIONS", path), format!("200\n{CORS}\n"));
    }
    assert!(fetch("POST", "/metrics").starts_with("200\n"));
}

#[test]
fn hosts_outside_the_whitelist_are_misdirected() {
    let (endpoints, member) = (
        endpoints_with("--host-whitelist=a.example,localhost"),
        healthy(),
    );
    let fetch = |host: &str| {
        let request = Request::get("/version")
            .header("host", host)
            .body(())
            .unwrap();
        send(&endpoints, ListenerKind::Client, request, &member)
    };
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
    let (endpoints, member) = (
        endpoints_with("--cors=http://o.example:80,http://p.example:1"),
        healthy(),
    );
    let fetch = |origin: &str| {
        let request = Request::get("/version")
            .header("host", "a")
            .header("origin", origin)
            .body(())
            .unwrap();
        send(&endpoints, ListenerKind::Client, request, &member)
    };
    assert!(
        fetch("http://o.example:80").contains("access-control-allow-origin: http://o.example:80\n")
    );
    assert!(!fetch("http://q.example:1").contains("access-control"));
}

#[test]
fn metrics_listener_serves_only_metrics_and_health() {
    let (endpoints, member) = (endpoints_with("--host-whitelist=a.example"), healthy());
    let fetch = |method: &str, path: &str| {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "b")
            .body(())
            .unwrap();
        send(&endpoints, ListenerKind::Metrics, request, &member)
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
        let request = Request::get(path).header("host", "a").body(()).unwrap();
        send(&endpoints, ListenerKind::Client, request, member)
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
fn pprof_uses_go_paths_and_rejects_go_runtime_profiles() {
    for flags in ["--enable-pprof", "--log-level=debug"] {
        let endpoints = endpoints_with(flags);
        let fetch = |path: &str| {
            let request = Request::get(path).body(()).unwrap();
            send(&endpoints, ListenerKind::Client, request, &healthy())
        };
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
        let request = Request::get("/debug/pprof/").body(()).unwrap();
        let response = send(&endpoints, ListenerKind::Metrics, request, &healthy());
        assert!(response.starts_with("404"), "{response}");
    }
    let request = Request::get("/debug/pprof/").body(()).unwrap();
    let response = send(
        &endpoints_with(""),
        ListenerKind::Client,
        request,
        &healthy(),
    );
    assert!(response.starts_with("404"), "{response}");
}

#[tokio::test]
async fn metrics_are_compressed_on_request() {
    let endpoints = endpoints_with("");
    let request = Request::builder()
        .uri("/metrics")
        .header("accept-encoding", "gzip")
        .body(())
        .unwrap();
    let response = endpoints
        .handle(ListenerKind::Metrics, &request, &healthy())
        .await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert!(
        body.starts_with(&[0x1f, 0x8b]),
        "the body starts with the gzip magic number"
    );
}

#[tokio::test]
async fn metrics_are_rendered_off_the_io_thread() {
    let (endpoints, member) = (endpoints_with(""), healthy());
    let request = Request::get("/metrics").body(()).unwrap();
    let mut response = std::pin::pin!(endpoints.handle(ListenerKind::Metrics, &request, &member));
    assert!(futures_util::FutureExt::now_or_never(response.as_mut()).is_none());
    let page = response
        .await
        .into_body()
        .collect()
        .await
        .unwrap()
        .to_bytes();
    assert!(String::from_utf8_lossy(&page).contains("\netcd_server_has_leader "));
}
