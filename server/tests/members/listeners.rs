//! Tests that every listener handles wildcard addresses and half-closed connections like etcd,
//! which uses Go's standard library.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use quorate_testkit::{Member, free_port, http};

use crate::proxy::Proxy;

fn has_ipv6() -> bool {
    TcpListener::bind("[::1]:0").is_ok()
}

/// Sends a request followed by EOF, as `nc -N` does, and expects a complete response.
fn probe(host: &str, port: u16, path: &str) {
    let mut stream = TcpStream::connect((host, port)).expect(host);
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(
        response.starts_with("HTTP/1.0 200 "),
        "{host} {port} {path}: {response}"
    );
}

#[test]
fn wildcard_listeners_serve_half_closed_probes_of_both_families() {
    let [client, peer, metrics, gateway, proxy, proxy_metrics] = [(); 6].map(|()| free_port());
    let _member = Member::single()
        .with_args(&[
            &format!("--listen-client-urls=http://0.0.0.0:{client}"),
            &format!("--listen-peer-urls=http://0.0.0.0:{peer}"),
            &format!("--listen-metrics-urls=http://[::]:{metrics}"),
        ])
        .started();
    let endpoints = format!("--endpoints=127.0.0.1:{client}");
    let listen = format!("--listen-addr=0.0.0.0:{gateway}");
    let _gateway = Proxy::start("gateway", &[&endpoints, &listen]);
    let listen = format!("--listen-addr=:{proxy}");
    let listen_metrics = format!("--metrics-addr=http://0.0.0.0:{proxy_metrics}");
    let flags = [endpoints.as_str(), &listen, &listen_metrics];
    let _proxy = Proxy::start("grpc-proxy", &flags);
    for host in ["127.0.0.1"].into_iter().chain(has_ipv6().then_some("::1")) {
        for port in [client, metrics, gateway, proxy, proxy_metrics] {
            probe(host, port, "/health");
            probe(host, port, "/metrics");
        }
        probe(host, peer, "/downgrade/enabled");
    }
}

#[test]
#[ignore = "needs IPv6: run ci/all.sh ipv6-tests"]
fn an_ipv4_wildcard_can_share_its_port_with_an_ipv6_address() {
    let port = free_port();
    let urls = format!("--listen-client-urls=http://0.0.0.0:{port},http://[::1]:{port}");
    let _member = Member::single().with_args(&[&urls]).started();
    for host in ["127.0.0.1", "[::1]"] {
        assert_eq!(http::get(&format!("{host}:{port}"), "/livez").status, 200);
    }
}
