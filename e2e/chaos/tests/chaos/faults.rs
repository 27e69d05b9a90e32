//! Each fault, triggered through the HTTP API of `serve` and observed by a client.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;

use futures_util::{SinkExt as _, StreamExt as _};
use quorate_net::client::{Client, Config};
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::tls::TlsInfo;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::retry::wait_for;
use quorate_testkit::{
    Process, Signal, TIMEOUT, assert_contains, http, requests, tls_channel, wait_until,
};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::transport::Channel;

struct Served {
    process: Process,
    variables: Value,
    _directory: tempfile::TempDir,
}

impl Served {
    fn start(arguments: &[&str]) -> Self {
        Self::start_binary(crate::BINARY.as_ref(), arguments)
    }

    fn start_binary(binary: &Path, arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut command = crate::command_in(&directory, binary);
        command.args(["serve", "--json"]);
        let process = Process::spawn(command.args(arguments));
        process.wait_for_log("}\n");
        Self {
            variables: serde_json::from_str(&process.log().text()).unwrap(),
            process,
            _directory: directory,
        }
    }

    fn variable(&self, name: &str) -> String {
        self.variables[name].as_str().unwrap().to_owned()
    }

    fn address(&self, member: usize) -> String {
        let endpoints = self.variable("ETCD_ENDPOINTS");
        let url = endpoints.split(',').nth(member).unwrap();
        url.split_once("://").unwrap().1.to_owned()
    }

    fn kv(&self, member: usize) -> KvClient<Channel> {
        KvClient::new(requests::channel(&self.address(member)))
    }

    fn client(&self, member: usize) -> Client {
        let config = Config {
            endpoints: vec![self.address(member).parse().unwrap()],
            call_timeout: None,
            ..Config::default()
        };
        Client::new(config).unwrap()
    }

    fn api(&self, method: &str, headers: &[&str], body: &str) -> (u16, Value) {
        let request = http::request(&format!("{method} /faults"), headers, body);
        let address = self.variable("QUORATE_CHAOS_API").replace("http://", "");
        let response = http::send(&address, &request).unwrap();
        (
            response.status,
            serde_json::from_str(&response.text).unwrap(),
        )
    }

    fn inject(&self, fault: Value) {
        let (status, body) = self.api("POST", &[], &fault.to_string());
        assert_eq!(status, 200, "{body}");
    }

    fn status(&self) -> Value {
        self.api("GET", &[], "").1
    }

    fn heal(&self) {
        assert_eq!(self.api("DELETE", &[], "").0, 200);
    }

    /// Writes `key`, and retries during elections, which a loaded machine can cause at any time.
    async fn put(&self, member: usize, key: &str) -> i64 {
        let put = async || self.kv(member).put(requests::put(key, "v")).await.ok();
        let response = wait_for("a put succeeds", put).await;
        response.into_inner().header.unwrap().revision
    }

    async fn has_key(&self, member: usize, key: &str) -> bool {
        let get = async || self.kv(member).range(requests::get(key)).await.ok();
        wait_for("a read succeeds", get).await.into_inner().count > 0
    }

    /// Waits until a put to `member` fails with `error`.
    async fn wait_for_rejection(&self, member: usize, error: &str) {
        wait_until(error, async || {
            let put = requests::with_metadata("hasleader", "true", requests::put("k", "v"));
            let response = self.kv(member).put(put).await;
            response.is_err_and(|status| status.message().contains(error))
        })
        .await;
    }
}

#[tokio::test]
async fn a_lost_response_commits_and_a_lost_request_does_not() {
    let served = Served::start(&[]);
    for (kind, commits) in [("lost-response", true), ("lost-request", false)] {
        served.inject(json!({"do": kind, "from": {"after": "put", "prefix": kind}}));
        served.put(0, "other").await;
        while served.status()["armed"] != json!([]) {
            assert!(served.kv(0).put(requests::put(kind, "v")).await.is_err());
        }
        assert_eq!(served.has_key(1, kind).await, commits, "{kind}");
    }
}

#[tokio::test]
async fn the_member_list_leads_to_the_proxies() {
    let served = Served::start(&[]);
    let mut members = served.client(0).member_list(true).await.unwrap().members;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let urls: Vec<_> = members.into_iter().flat_map(|it| it.client_urls).collect();
    assert_eq!(urls.join(","), served.variable("ETCD_ENDPOINTS"));
}

#[tokio::test]
async fn a_watch_that_resumes_from_now_after_a_reset_is_caught() {
    let mut served = Served::start(&["--deny", "warnings"]);
    let channel = || requests::channel(&served.address(0));
    let start = served.put(1, "other").await + 1;
    let mut watch = requests::open_watch(channel(), "k", start).await;
    served.inject(json!({"do": "watch-reset", "compact": true, "for": "1h"}));
    served.put(1, "k").await;
    served.put(1, "k").await;
    wait_until("the fault starts", async || {
        served.status()["armed"] == json!([])
    })
    .await;
    served.heal();
    while let Ok(Some(response)) = watch.message().await {
        assert_eq!(response.events, []);
    }
    let old = pb::RangeRequest {
        revision: start - 1,
        ..requests::get("other")
    };
    let compacted = async || served.kv(1).range(old.clone()).await.err();
    assert_contains(
        wait_for("compaction", compacted).await.message(),
        "compacted",
    );

    let _watch = requests::open_watch(channel(), "k", 0).await;
    wait_until("the verdict", async || {
        served.status()["findings"] != json!([])
    })
    .await;
    served.process.signal(Signal::INT);
    let (status, output) = served.process.wait_exit();
    assert_eq!(status.code(), Some(1));
    assert_contains(&output, "the client resumed its watch on k");
}

#[tokio::test]
async fn a_lease_expires_although_the_client_sends_keep_alives() {
    let served = Served::start(&[]);
    let client = served.client(0);
    for (id, kind, ttl) in [(1, "lease-expiry", 1), (2, "lease-revoke", 600)] {
        served.inject(json!({"do": kind}));
        client
            .lease_grant(pb::LeaseGrantRequest { id, ttl })
            .await
            .unwrap();
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
        let mut responses = client.lease_keep_alive(receiver).await.unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap().ttl, 0, "{kind}");
    }
    let slow_grant = &served.status()["faults"][1]["description"];
    assert_eq!(slow_grant, "delay at lease-grant 2 for 600ms");
}

#[tokio::test]
async fn a_partitioned_member_is_reachable_but_stale() {
    let served = Served::start(&[]);
    served.inject(json!({"do": "partition", "node": "m3", "for": "1h"}));
    served.put(0, "new").await;
    served.wait_for_rejection(2, "no leader").await;
    let local = pb::RangeRequest {
        serializable: true,
        ..requests::get("new")
    };
    assert_eq!(served.kv(2).range(local).await.unwrap().get_ref().count, 0);
    served.heal();
    assert!(served.has_key(2, "new").await);
}

/// Members pool their connections, and a probe does not name its sender. If its connection stayed
/// open, a partitioned member could use it for Raft messages.
#[tokio::test]
async fn a_connection_from_a_probe_cannot_bypass_a_partition() {
    let served = Served::start(&[]);
    let members = served.client(0).member_list(false).await.unwrap().members;
    let address = members[0].peer_urls[0].replace("http://", "");
    let probe = "GET /raft/probing HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let response = http::send(&address, probe).unwrap();
    assert_eq!(response.status, 200);
    assert_contains(&response.head, "connection: close");
}

#[tokio::test]
async fn a_crashed_member_refuses_connections_until_it_restarts() {
    let served = Served::start(&[]);
    served.inject(json!({"do": "crash", "node": "m1", "for": "1h"}));
    let connect = || TcpStream::connect(served.address(0)).map_err(|error| error.kind());
    let is_refused = async || matches!(connect(), Err(ErrorKind::ConnectionRefused));
    wait_until("the port is closed", is_refused).await;
    served.put(1, "new").await;
    served.heal();
    assert!(served.has_key(0, "new").await);
}

#[tokio::test]
async fn a_websocket_is_forwarded_until_its_member_crashes() {
    let served = Served::start(&[]);
    let stream = tokio::net::TcpStream::connect(served.address(0)).await;
    let url = "ws://localhost/v3/watch";
    let opened = tokio_tungstenite::client_async(url, stream.unwrap()).await;
    let (mut socket, _) = opened.unwrap();
    let watch = json!({"create_request": {"key": "aw==", "start_revision": 1}});
    socket.send(watch.to_string().into()).await.unwrap();
    served.put(1, "k").await;
    let mut receive = async || timeout(TIMEOUT, socket.next()).await.unwrap()?.ok();
    for expected in ["created", "events"] {
        assert_contains(receive().await.unwrap().to_text().unwrap(), expected);
    }
    served.inject(json!({"do": "crash", "node": "m1", "for": "1h"}));
    // A put that was retried can cause a second event before the connection closes.
    while let Some(message) = receive().await {
        assert_contains(message.to_text().unwrap(), "events");
    }
}

#[tokio::test]
async fn a_blackhole_holds_a_request_until_it_ends() {
    let served = Served::start(&[]);
    served.inject(json!({"do": "blackhole", "from": {"after": "put"}, "for": "1h"}));
    let mut kv = served.kv(0);
    let put = tokio::spawn(async move { kv.put(requests::put("held", "v")).await });
    wait_until("the put arrives", async || served.status()["requests"] == 1).await;
    assert!(!served.has_key(1, "held").await && !put.is_finished());
    served.heal();
    // The response is an error if an election happens at this moment.
    assert!(put.await.unwrap().is_err() || served.has_key(1, "held").await);
}

#[tokio::test]
async fn members_reject_writes_during_no_space_and_overload() {
    let served = Served::start(&[]);
    for (fault, error) in [
        (
            json!({"do": "no-space", "for": "1h"}),
            "database space exceeded",
        ),
        (
            json!({"do": "overload", "node": "m2", "for": "1h"}),
            "too many requests",
        ),
    ] {
        served.inject(fault);
        wait_until(error, async || {
            let response = served.kv(1).put(requests::put("k", "v")).await;
            response.is_err_and(|status| status.message().contains(error))
        })
        .await;
        served.heal();
        served.put(1, "k").await;
    }
}

#[tokio::test]
async fn a_restore_makes_revisions_go_backwards() {
    let served = Served::start(&[]);
    served.put(0, "old").await;
    served.inject(json!({"do": "restore", "for": "1h"}));
    served.put(0, "new").await;
    let lost = served.put(0, "new").await;
    served.heal();
    assert_eq!(served.status()["faults"][0]["error"], Value::Null);
    assert!(served.has_key(0, "old").await);
    assert!(!served.has_key(0, "new").await);
    assert!(served.put(0, "again").await < lost);
}

#[test]
fn the_api_rejects_a_restore_if_quorateutl_is_missing() {
    let installed = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for name in ["quorate", "quorate-sim-chaos"] {
        let built = Path::new(crate::BINARY).with_file_name(name);
        fs::hard_link(built, installed.path().join(name)).unwrap();
    }
    let served = Served::start_binary(&installed.path().join("quorate-sim-chaos"), &[]);
    let (status, body) = served.api("POST", &[], r#"{"do": "restore"}"#);
    assert_eq!(status, 409, "{body}");
    assert_contains(body["error"].as_str().unwrap(), "quorateutl: install");
}

#[tokio::test]
async fn a_token_expires_over_tls_with_a_client_certificate() {
    let served = Served::start(&["--auth", "--client-cert"]);
    let tls = TlsInfo {
        trusted_ca_file: served.variable("ETCD_CACERT"),
        cert_file: served.variable("ETCD_CERT"),
        key_file: served.variable("ETCD_KEY"),
        ..TlsInfo::default()
    };
    let channel = tls_channel(&served.address(0), &tls).await.unwrap();
    let (user, password) = (
        served.variable("ETCD_USERNAME"),
        served.variable("ETCD_PASSWORD"),
    );
    let login = async || {
        let request = requests::authenticate(&user, &password);
        AuthClient::new(channel.clone())
            .authenticate(request)
            .await
            .ok()
    };
    let token = wait_for("a login", login).await.into_inner().token;
    let read = async || {
        let request = requests::with_token(&token, requests::get("k"));
        KvClient::new(channel.clone()).range(request).await
    };
    wait_until("a read succeeds", async || read().await.is_ok()).await;
    served.inject(json!({"do": "token-expiry"}));
    let rejected = async || {
        read()
            .await
            .is_err_and(|it| it.message().contains("invalid auth token"))
    };
    wait_until("the token is rejected", rejected).await;
}

#[test]
fn the_api_rejects_invalid_faults_and_web_pages() {
    let served = Served::start(&[]);
    for (headers, body, status, error) in [
        (&[][..], r#"{"do": "rot"}"#, 400, "expected one of"),
        (&[], r#"{"do": "token-expiry"}"#, 400, "requires --auth"),
        (&["origin: null"], r#"{"do": "crash"}"#, 403, "web pages"),
    ] {
        let response = served.api("POST", headers, body);
        assert_eq!(response.0, status);
        assert_contains(response.1["error"].as_str().unwrap(), error);
    }
    assert_eq!(served.status()["faults"], json!([]));
}

#[tokio::test]
async fn only_leases_above_the_limit_are_shortened() {
    let served = Served::start(&["--max-lease-ttl=5s"]);
    let client = served.client(0);
    for (ttl, expected) in [(600, 5), (3, 3)] {
        let grant = async || {
            client
                .lease_grant(pb::LeaseGrantRequest { id: 0, ttl })
                .await
                .ok()
        };
        assert_eq!(wait_for("a grant", grant).await.ttl, expected);
    }
}

#[tokio::test]
async fn a_trigger_counts_messages_only_after_its_start_time() {
    let served = Served::start(&[]);
    for (kind, since) in [("reset", "1h"), ("delay", "1ms")] {
        served.inject(json!({"do": kind, "from": {"after": "put", "since": since}}));
    }
    while served.status()["faults"] == json!([]) {
        served.put(0, "k").await;
    }
    assert_eq!(served.status()["faults"][0]["kind"], "delay");
}

#[tokio::test]
async fn the_console_runs_with_the_cluster_and_the_suggested_fault_works() {
    let directory = tempfile::tempdir().unwrap();
    let process = Process::spawn(&mut crate::chaos(&directory, &["serve", "--console"]));
    let between = |start: &str, end: char| {
        let text = process.log().text();
        Some(text.split_once(start)?.1.split_once(end)?.0.to_owned())
    };
    let printed = async || between("console:\nhttp://", '/');
    let console = wait_for("the console prints its URL", printed).await;
    TcpStream::connect(&console).unwrap();

    let kill = http::request("POST /faults", &[], &between("-d '", '\'').unwrap());
    let response = http::send(&between("curl http://", '/').unwrap(), &kill).unwrap();
    assert_eq!(response.status, 200, "{}", response.text);

    process.terminate();
    wait_until("the console stops", async || {
        TcpStream::connect(&console).is_err()
    })
    .await;
}
