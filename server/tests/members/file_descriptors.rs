//! Tests that connections cannot exhaust the file descriptors of a member or a proxy.

use std::net::TcpStream;

use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{leader, start};
use crate::http_endpoints::get;
use crate::process::Process;
use crate::support::{Member, free_port, quorate_after};

const OK: &str = "HTTP/1.1 200 OK";
const FILE_LIMIT: &str = "ulimit -n 200";

/// Opens more idle connections than [`FILE_LIMIT`] allows.
fn flood(address: &str) -> Vec<TcpStream> {
    quorate_daemon::open_files::raise_limit();
    let connect = |_| TcpStream::connect(address).unwrap();
    (0..220).map(connect).collect()
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// A proxy process and its listen address. The process is killed on drop.
struct Proxy(Process, String);

impl Proxy {
    fn start(command: &str, setup: &str, member: &Member) -> Self {
        let (address, endpoint) = (free_address(), member.client_address());
        let arguments = [
            command,
            "start",
            "--listen-addr",
            &address,
            "--endpoints",
            &endpoint,
        ];
        let proxy = Self(
            Process::spawn(quorate_after(setup).args(arguments)),
            address,
        );
        proxy.wait_for_log(match command {
            "gateway" => "ready to proxy client requests",
            _ => "started gRPC proxy",
        });
        proxy
    }

    fn wait_for_log(&self, text: &str) {
        assert!(self.0.log.wait_for(text), "{}", self.0.log.text());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.child.kill();
        let _ = self.0.child.wait();
    }
}

#[test]
fn the_member_and_both_proxies_raise_their_soft_limit() {
    let setup = "ulimit -Sn 100; ulimit -Hn 500";
    let mut member = Member::cluster(1).remove(0).after_shell(setup);
    member.start();
    let proxies = ["gateway", "grpc-proxy"].map(|command| Proxy::start(command, setup, &member));
    let ids = proxies.iter().map(|proxy| proxy.0.child.id());
    for id in ids.chain([member.process_id()]) {
        let limits = std::fs::read_to_string(format!("/proc/{id}/limits")).unwrap();
        let line = limits.lines().find(|line| line.contains("open files"));
        assert_eq!(line.unwrap().matches(" 500 ").count(), 2, "{limits}");
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_other_listeners_or_checkpoints() {
    for scheme in ["http", "https"] {
        let (flooded, metrics) = (free_address(), free_address());
        let mut member = Member::cluster(1).remove(0).after_shell(FILE_LIMIT).with(&[
            "--auto-tls",
            &format!("--listen-client-http-urls={scheme}://{flooded}"),
            &format!("--listen-metrics-urls=http://{metrics}"),
        ]);
        member.start();
        let peer = member.peer_url.trim_start_matches("http://");
        let mut maintenance = member.maintenance().await;
        maintenance.status(pb::StatusRequest {}).await.unwrap();

        let clients = flood(&flooded);
        member.wait_for_log("reached the limit on client connections");
        assert_eq!(get(peer, "/version").0, OK);
        assert_eq!(get(&metrics, "/livez").0, OK);
        let others = [flood(peer), flood(&metrics)];
        member.wait_for_log("reached the limit on peer connections");
        member.wait_for_log("reached the limit on metrics connections");
        let checkpoint = maintenance.defragment(pb::DefragmentRequest {}).await;
        checkpoint.unwrap();

        drop((clients, others));
        assert_eq!(get(&metrics, "/livez").0, OK);
        let mut later = member.maintenance().await;
        later.status(pb::StatusRequest {}).await.unwrap();
        assert!(!member.has_logged("Too many open files"));
    }
}

#[test]
fn idle_connections_do_not_cut_a_proxy_off_from_its_members() {
    let member = Member::alone();
    for command in ["gateway", "grpc-proxy"] {
        let proxy = Proxy::start(command, FILE_LIMIT, &member);
        let clients = flood(&proxy.1);
        proxy.wait_for_log("reached the limit on client connections");
        drop(clients);
        assert_eq!(get(&proxy.1, "/health").0, OK);
        assert!(!proxy.0.log.text().contains("Too many open files"));
    }
}

#[tokio::test]
async fn forwarded_requests_do_not_fill_the_peer_port_of_the_leader() {
    let members = Member::cluster(2).into_iter();
    let mut members: Vec<_> = members.map(|it| it.after_shell("ulimit -n 512")).collect();
    start(&mut members);
    let follower = members[1 - leader(&members).await].lease().await;
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
    let requests = (0..600).map(|_| async { follower.clone().lease_time_to_live(request).await });
    try_join_all(requests).await.unwrap();
    for member in &members {
        assert!(!member.has_logged("reached the limit on peer connections"));
    }
}
