//! Startup and shutdown tests of a single member: the log lines that tools wait for, and exact HTTP
//! responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::{Duration, Instant};

#[path = "members/ports.rs"]
mod ports;

use ports::free_port;

/// A running single-member cluster with its own temporary directory.
struct RunningMember {
    process: Child,
    log: BufReader<ChildStderr>,
    lines: Vec<serde_json::Value>,
    client_port: u16,
    http_port: u16,
    metrics_port: u16,
    directory: tempfile::TempDir,
}

impl RunningMember {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (client, http, metrics, peer) = (free_port(), free_port(), free_port(), free_port());
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let mut process = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["--name", "m1", "--data-dir"])
            .arg(directory.path().join("data"))
            .args([
                "--listen-client-urls",
                &url(client),
                "--advertise-client-urls",
                &url(client),
            ])
            .args([
                "--listen-client-http-urls",
                &url(http),
                "--listen-metrics-urls",
                &url(metrics),
            ])
            .args([
                "--listen-peer-urls",
                &url(peer),
                "--initial-advertise-peer-urls",
                &url(peer),
            ])
            .args(flags)
            .env_clear()
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(process.stderr.take().unwrap());
        let mut running = Self {
            process,
            log,
            lines: Vec::new(),
            client_port: client,
            http_port: http,
            metrics_port: metrics,
            directory,
        };
        running.wait_for("now serving peer/client/metrics");
        running
    }

    /// Reads the member's log until a line has `message` in its `msg` field.
    fn wait_for(&mut self, message: &str) {
        while self.lines.last().is_none_or(|line| line["msg"] != message) {
            let mut line = String::new();
            let read = self.log.read_line(&mut line).unwrap();
            assert_ne!(
                read, 0,
                "the log ended before {message:?}: {:#?}",
                self.lines
            );
            self.lines.push(serde_json::from_str(&line).unwrap());
        }
    }

    fn signal(&self, name: &str) {
        let id = self.process.id().to_string();
        let sent = Command::new("kill").args([name, &id]).status();
        assert!(sent.unwrap().success());
    }

    /// Sends SIGTERM, waits for the member to exit and returns its exit code.
    fn stop(&mut self) -> Option<i32> {
        self.signal("-TERM");
        self.wait_for("closed etcd server");
        self.process.wait().unwrap().code()
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        // The process has already exited unless the test failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends a GET request and returns the response without its `date` and `connection` headers.
fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let head = head
        .lines()
        .filter(|line| !line.starts_with("date: ") && !line.starts_with("connection: "));
    format!("{}\n\n{body}", head.collect::<Vec<_>>().join("\n"))
}

fn body(port: u16, path: &str) -> String {
    get(port, path).split_once("\n\n").unwrap().1.to_owned()
}

#[test]
fn http_endpoints_are_served_on_their_configured_ports() {
    let mut member = RunningMember::start();
    let health = "HTTP/1.1 200 OK\ncontent-type: text/plain; charset=utf-8\n";
    let cors = "access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE\naccess-control-allow-origin: *\n\
                access-control-allow-headers: accept, content-type, authorization\n";
    let healthy_body = "content-length: 29\n\n{\"health\":\"true\",\"reason\":\"\"}";
    assert_eq!(
        get(member.http_port, "/health"),
        format!("{health}{cors}{healthy_body}")
    );
    assert_eq!(
        get(member.metrics_port, "/health"),
        format!("{health}{healthy_body}")
    );
    assert_eq!(
        body(member.http_port, "/readyz?verbose"),
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    );
    assert!(
        body(member.http_port, "/version")
            .starts_with("{\"etcdserver\":\"3.7.4\",\"etcdcluster\":\"")
    );
    assert_eq!(
        body(member.metrics_port, "/version"),
        "404 page not found\n"
    );
    assert_eq!(
        body(member.client_port, "/health"),
        "404 page not found\n",
        "the client port serves only gRPC when HTTP has its own port"
    );

    let metrics = body(member.metrics_port, "/metrics");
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

    assert_eq!(member.stop(), Some(0));
    let messages: Vec<_> = member
        .lines
        .iter()
        .filter_map(|line| line["msg"].as_str())
        .collect();
    let order = [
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
    for expected in order {
        assert!(
            rest.any(|message| *message == expected),
            "{expected:?} is missing or out of order: {messages:#?}"
        );
    }
}

#[test]
fn single_member_becomes_leader_without_waiting_for_a_tick() {
    let started_at = Instant::now();
    let _member =
        RunningMember::start_with(&["--heartbeat-interval=9000", "--election-timeout=45000"]);
    let elapsed = started_at.elapsed();
    assert!(elapsed < Duration::from_secs(9), "{elapsed:?}");
}

/// GNU `timeout` signals both the process and its process group, so a member can receive two
/// signals.
#[test]
fn second_signal_does_not_interrupt_graceful_shutdown() {
    let mut member = RunningMember::start();
    // SIGTERM and SIGINT are both pending when the process resumes. One starts the shutdown, and
    // the other arrives during it.
    for name in ["-STOP", "-TERM", "-INT", "-CONT"] {
        member.signal(name);
    }
    member.wait_for("received signal; shutting down");
    member.signal("-TERM");
    member.wait_for("closed etcd server");
    assert_eq!(member.process.wait().unwrap().code(), Some(0));
    let checkpoint = member.directory.path().join("data/member/snap/db");
    assert!(checkpoint.exists(), "no checkpoint was written on shutdown");
}
