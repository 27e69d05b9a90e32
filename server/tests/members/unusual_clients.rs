//! Clients that break the rules of HTTP or TLS: those that etcd serves are served, and the others
//! appear in the log.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use prost::Message as _;
use quorate_testkit::{CertificateAuthority, Member, TIMEOUT, assert_contains, http, requests};

use crate::client_security::tls_member;
use crate::grpc_proxy::proxy;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// An HTTP/2 connection that sends any header.
struct RawClient {
    socket: TcpStream,
    stream: u32,
}

impl RawClient {
    fn connect(address: &str) -> Self {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        socket.write_all(preface).unwrap();
        let mut client = Self { socket, stream: 0 };
        client.send(SETTINGS, 0, &[]);
        client.stream = 1;
        client
    }

    fn send(&mut self, kind: u8, flags: u8, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        let stream = self.stream.to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream, payload].concat();
        self.socket.write_all(&frame).unwrap();
    }

    /// Sends a put, and returns whether it got a response message.
    fn put(&mut self, authority: &str, extra: (&str, &str)) -> bool {
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/etcdserverpb.KV/Put"),
            (":authority", authority),
            ("content-type", "application/grpc"),
            extra,
        ] {
            block.extend([0x40, name.len() as u8].into_iter().chain(name.bytes()));
            block.extend([value.len() as u8].into_iter().chain(value.bytes()));
        }
        self.send(HEADERS, END_HEADERS, &block);
        let message = requests::put("k", "v").encode_to_vec();
        let framed = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
        self.send(DATA, END_STREAM, &framed);
        let stream = self.stream.to_be_bytes();
        self.stream += 2;
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            self.socket.read_exact(&mut payload).unwrap();
            if head[5..] == stream && matches!(head[3], DATA | RST_STREAM) {
                return head[3] == DATA;
            }
        }
    }
}

#[test]
fn headers_that_etcd_ignores_are_ignored_by_members_and_proxies() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    for address in [&member.client_address(), &proxy.address] {
        let mut client = RawClient::connect(address);
        for (authority, extra) in [
            ("localhost:2379", ("te", "trailers")),
            ("#initially=[http://127.0.0.1:2379]", ("te", "trailers")),
            ("127.0.0.1:2379,127.0.0.2:2379", ("te", "trailers")),
            ("", ("te", "trailers, gzip")),
            ("localhost:2379", ("keep-alive", "300")),
        ] {
            assert!(client.put(authority, extra), "{authority} {extra:?}");
        }
    }
}

#[test]
fn rejections_are_logged_with_their_address_at_a_limited_rate() {
    const FLOOD: usize = 500;
    let mut member = Member::single().started();
    for (address, endpoint) in [
        (member.client_address(), "client"),
        (member.peer_address(), "peer"),
    ] {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(b"\x16\x03\x01\x02\x00\x01\x00").unwrap();
        let from = socket.local_addr().unwrap();
        member.wait_for_log(&format!(
            r#"rejected connection on {endpoint} endpoint","remote-addr":"{from}","error":"invalid HTTP"#
        ));
    }
    let mut client = RawClient::connect(&member.client_address());
    for _ in 0..FLOOD {
        assert!(!client.put("localhost", ("connection", "close")));
    }
    let from = client.socket.local_addr().unwrap();
    let line = format!(r#"on client endpoint","remote-addr":"{from}","error":"PROTOCOL_ERROR"#);
    member.wait_for_log(&line);
    drop(client);
    member.terminate();
    assert!(member.times_logged(&line) < FLOOD / 5);
}

#[test]
fn an_http1_request_can_have_hundreds_of_headers() {
    let member = Member::single().started();
    let headers = Vec::from_iter((0..500).map(|number| format!("x-{number}: 1")));
    let headers = Vec::from_iter(headers.iter().map(String::as_str));
    let request = http::request("GET /version", &headers, "");
    for address in [
        &member.client_address(),
        &member.peer_address(),
        &proxy(&member, &[]).address,
    ] {
        assert_ne!(http::send(address, &request).unwrap().status, 431);
    }
}

#[test]
#[ignore = "needs openssl"]
fn any_server_name_is_accepted_in_every_kind_of_handshake() {
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).with_client_cert_auth(&ca).started();
    ca.issue("alice", "alice", &[]);
    let long_protocols = format!("{0},{0},{0},http/1.1", "p".repeat(250));
    for name in ["db.test:2379", "[::1]:2379", "10.0.0.1:2379", "db.test"] {
        for handshake in [
            &["-tls1_3"][..],
            &["-tls1_2"],
            // The server lacks the first group, and sends a HelloRetryRequest.
            &["-tls1_3", "-groups", "X448:P-256"],
            // The ClientHello takes several records.
            &["-max_send_frag", "512", "-alpn", &long_protocols],
        ] {
            let mut client = Command::new("openssl")
                .args(["s_client", "-quiet", "-connect", &member.client_address()])
                .args(["-CAfile", &ca.ca_file(), "-servername", name])
                .args(["-cert", &ca.path("alice.pem")])
                .args(["-key", &ca.path("alice.key")])
                .args(handshake)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let stdin = client.stdin.as_mut().unwrap();
            stdin.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
            let output = client.wait_with_output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert_contains(&format!("{name} {handshake:?}: {text}"), "200 OK");
        }
    }
}
