//! Client TLS tests: certificate verification, revocation, reloading and authentication by common
//! name.

use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::tls::{TlsInfo, TlsVersion};
use quorate_testkit::requests::{enable_auth, with_metadata, with_token};
use quorate_testkit::{
    CertificateAuthority, Member, assert_contains, http, requests, tls_channel, tls_connect,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::tls_ports::with_separate_listeners;

/// Configures a member whose only client listener uses TLS, with a certificate named `server`
/// issued by `ca`.
pub(crate) fn tls_member(ca: &CertificateAuthority) -> Member {
    https_member().with_certificate(ca)
}

fn https_member() -> Member {
    let mut member = Member::single();
    member.client_url = member.client_url.replace("http:", "https:");
    member
}

/// Configures a TLS member that requires client certificates issued by `ca`.
fn mutual_tls_member(ca: &CertificateAuthority) -> Member {
    tls_member(ca).with_client_cert_auth(ca)
}

/// Connects to `address` and returns the server's certificate.
pub(crate) async fn served_certificate(address: &str, info: &TlsInfo) -> Vec<u8> {
    let stream = tls_connect(address, info).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

/// Asserts that the TLS port at `address` does not serve plaintext HTTP.
pub(crate) async fn assert_rejects_plaintext(address: &str) {
    let mut plain = TcpStream::connect(address).await.unwrap();
    let request = http::get_request("/health");
    plain.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let _ = plain.read_to_end(&mut response).await;
    assert!(!response.starts_with(b"HTTP"), "{response:?}");
}

async fn channel(member: &Member, info: &TlsInfo) -> Result<Channel, Status> {
    let channel = tls_channel(&member.client_address(), info).await;
    channel.map_err(Status::unavailable)
}

async fn put(member: &Member, info: &TlsInfo, key: &str) -> Result<(), Status> {
    let mut kv = KvClient::new(channel(member, info).await?);
    kv.put(requests::put(key, "v")).await.map(drop)
}

#[tokio::test]
async fn only_unexpired_certificates_from_the_trusted_ca_are_accepted() {
    let ca = CertificateAuthority::new();
    let member = mutual_tls_member(&ca).started();
    let put_as = async |name| put(&member, &ca.identity(name), "k").await;
    ca.issue("alice", "alice", &[]);
    put_as("alice").await.unwrap();

    put(&member, &ca.trust(), "k").await.unwrap_err();
    ca.issue_expired("old", "alice", &[]);
    put_as("old").await.unwrap_err();
    let other = CertificateAuthority::new();
    other.issue("alice", "alice", &[]);
    let foreign = TlsInfo {
        trusted_ca_file: ca.ca_file(),
        ..other.identity("alice")
    };
    put(&member, &foreign, "k").await.unwrap_err();
    member.wait_for_log("rejected connection on client endpoint");
    // A client that trusts a different CA rejects the server's certificate.
    let address = member.client_address();
    let rejected = tls_connect(&address, &other.identity("alice")).await;
    rejected.unwrap_err();
    assert_rejects_plaintext(&address).await;
}

#[tokio::test]
async fn revoked_certificates_and_unlisted_hostnames_are_rejected() {
    let ca = CertificateAuthority::new();
    ca.revoke(&[]);
    let member = mutual_tls_member(&ca)
        .with_flag("--client-crl-file", ca.path("crl.der"))
        .started();
    ca.issue_with_serial("alice", "alice", 4711);
    let alice = ca.identity("alice");
    put(&member, &alice, "k").await.unwrap();
    ca.revoke(&[1, 4711]);
    put(&member, &alice, "k").await.unwrap_err();

    let allowed = "--client-cert-allowed-hostname=a.example.com,b.example.com";
    let member = mutual_tls_member(&ca).with_args(&[allowed]).started();
    let put_as = async |name| put(&member, &ca.identity(name), "k").await;
    ca.issue("here", "", &["b.example.com"]);
    ca.issue("there", "", &["c.example.com"]);
    put_as("here").await.unwrap();
    put_as("there").await.unwrap_err();
}

#[tokio::test]
async fn server_certificate_is_reloaded_without_a_restart() {
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).started();
    let served = async || served_certificate(&member.client_address(), &ca.trust()).await;
    let before = served().await;
    assert_eq!(before, served().await);
    ca.issue("server", "renewed", &["127.0.0.1"]);
    assert_ne!(before, served().await);
}

#[tokio::test]
async fn one_port_serves_plain_text_and_tls() {
    let ca = CertificateAuthority::new();
    let member = Member::single().with_flag("--host-whitelist", "localhost");
    let address = member.client_address();
    let member = member.with_tls_listener(&address).with_certificate(&ca);
    let member = member.started();
    put(&member, &ca.trust(), "k").await.unwrap();
    member.put("k", "").await;

    let request = http::request("GET /version", &["host: elsewhere"], "");
    let response = http::send_tls(&address, &ca.trust(), &request).await;
    let response = response.unwrap();
    assert_eq!(response.status, 200);
    assert_contains(&response.text, r#""etcdserver":"3.7.5""#);
    // The same request is rejected without TLS, because `--host-whitelist` applies only to
    // plaintext connections.
    assert_eq!(http::send(&address, &request).unwrap().status, 421);
}

#[tokio::test]
async fn http_and_metrics_listeners_serve_tls() {
    let ca = CertificateAuthority::new();
    let (member, [_, http, metrics]) = with_separate_listeners(tls_member(&ca));
    let member = member.started();
    put(&member, &ca.trust(), "k").await.unwrap();
    for (address, path, status) in [
        (&http, "/version", 200),
        (&metrics, "/metrics", 200),
        (&metrics, "/version", 404),
    ] {
        let response = http::send_tls(address, &ca.trust(), &http::get_request(path)).await;
        assert_eq!(response.unwrap().status, status, "{path}");
    }
}

#[tokio::test]
async fn large_responses_arrive_intact_over_tls_1_2_and_1_3() {
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).started();
    for version in ["TLS1.2", "TLS1.3"] {
        let info = TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..ca.trust()
        };
        let mut kv = KvClient::new(channel(&member, &info).await.unwrap());
        kv = kv.max_decoding_message_size(64 << 20);
        let value: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
        for number in 0..8 {
            let put = requests::put(&format!("big{number}"), &value);
            kv.put(put).await.unwrap();
        }
        let range = requests::range("big", "bih");
        let response = kv.range(range).await.unwrap().into_inner();
        assert_eq!(response.kvs.len(), 8);
        assert!(response.kvs.iter().all(|kv| kv.value == value));
    }
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_clients() {
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).started();
    let mut stalled = Vec::new();
    for number in 0..200 {
        let mut stream = TcpStream::connect(member.client_address()).await.unwrap();
        if number % 2 == 0 {
            // Send the start of a TLS handshake record, but never the rest.
            stream.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
        }
        stalled.push(stream);
    }
    put(&member, &ca.trust(), "k").await.unwrap();
    // The member closes each stalled connection when its handshake times out.
    let mut byte = [0];
    for stream in &mut stalled {
        let read = stream.read(&mut byte).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
}

#[tokio::test]
async fn idle_connections_do_not_use_up_the_handshakes_of_their_address() {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let files = rustix::process::Rlimit {
        current: files.maximum,
        ..files
    };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, files).unwrap();
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).started();
    let connect = |_| std::net::TcpStream::connect(member.client_address()).unwrap();
    let idle: Vec<_> = (0..1_100).map(connect).collect();
    put(&member, &ca.trust(), "k").await.unwrap();
    // The put did not have to wait until the first handshakes timed out.
    idle[0].set_nonblocking(true).unwrap();
    let error = idle[0].peek(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn auto_tls_certificate_works_and_survives_a_restart() {
    let mut member = https_member().with_args(&["--auto-tls"]).started();
    let cert_path = member.data_dir.join("fixtures/client/cert.pem");
    let before = std::fs::read(&cert_path).unwrap();
    let info = TlsInfo {
        trusted_ca_file: cert_path.to_str().unwrap().to_owned(),
        ..TlsInfo::default()
    };
    put(&member, &info, "k").await.unwrap();
    member.kill();
    member.start();
    assert_eq!(before, std::fs::read(&cert_path).unwrap());
    put(&member, &info, "k").await.unwrap();
}

#[tokio::test]
async fn invalid_client_tls_configuration_fails_startup() {
    let fails = |flags: &[&str], reason| https_member().with_args(flags).assert_start_fails(reason);
    let missing =
        "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:";
    fails(&[], missing);
    let files = ["--cert-file=/none.pem", "--key-file=/none.key"];
    let no_key = "KeyFile and CertFile must both be present[key: , cert: /none.pem]";
    fails(&files[..1], no_key);
    fails(&files, "open /none.pem: no such file or directory");
    let no_suite = ["--cert-file=/c", "--key-file=/k", "--cipher-suites=NONE"];
    fails(&no_suite, "unexpected TLS cipher suite");
}

#[tokio::test]
async fn certificate_common_name_authenticates_a_user() {
    let ca = CertificateAuthority::new();
    let member = mutual_tls_member(&ca).started();
    for name in ["root", "alice", "unknown"] {
        ca.issue(name, name, &[]);
    }
    ca.issue("nameless", "", &["localhost"]);
    let tls_for = |name| ca.identity(name);
    let root = channel(&member, &tls_for("root")).await.unwrap();
    enable_auth(root).await;

    put(&member, &tls_for("root"), "x").await.unwrap();
    put(&member, &tls_for("alice"), "k").await.unwrap();
    let rejected = put(&member, &tls_for("alice"), "x").await.unwrap_err();
    assert_eq!(rejected.code(), Code::PermissionDenied, "{rejected:?}");
    let rejected = put(&member, &tls_for("unknown"), "k").await.unwrap_err();
    assert!(!rejected.message().is_empty());
    let rejected = put(&member, &tls_for("nameless"), "k").await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");
    for (name, sees_keys) in [("root", true), ("unknown", false)] {
        let channel = channel(&member, &tls_for(name)).await.unwrap();
        let report = crate::diagnostics::load(channel, "").await.unwrap();
        assert_eq!(!report.prefixes.is_empty(), sees_keys);
    }

    // The first put shows that a token takes precedence over the certificate: with root's token,
    // alice's connection is allowed to write `x`.
    //
    // The other two puts show that a certificate never authenticates a user on the JSON gateway.
    // The second put is a gRPC call whose metadata claims that it comes from the gateway. The third
    // put really goes through the gateway.
    let alice = channel(&member, &tls_for("alice")).await.unwrap();
    let login = requests::authenticate("root", &requests::password("root"));
    let token = AuthClient::new(alice.clone()).authenticate(login).await;
    let token = token.unwrap().into_inner().token;
    let mut kv = KvClient::new(alice);
    let request = with_token(&token, requests::put("x", ""));
    kv.put(request).await.unwrap();
    let request = requests::put("k", "");
    let request = with_metadata("grpcgateway-accept", "application/json", request);
    let rejected = kv.put(request).await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");

    let request = http::request("POST /v3/kv/put", &["host: x"], r#"{"key":"aw=="}"#);
    let response = http::send_tls(&member.client_address(), &tls_for("alice"), &request).await;
    let response = response.unwrap();
    assert_eq!(response.status, 400, "{response:?}");
    let expected_message = "CommonName of client sending a request against gateway will be ignored and not used as expected";
    assert_contains(&response.text, expected_message);
}
