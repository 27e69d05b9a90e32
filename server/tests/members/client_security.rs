//! Client TLS tests: certificate verification, revocation, reloading and authentication by common
//! name.

use std::io;

use hyper_util::rt::TokioIo;
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::tls::{ClientStream, ClientTls, TlsInfo, TlsVersion};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::authority::Authority;
use crate::support::Member;

const LOCAL_HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// Configures a member whose only client listener uses TLS, with a certificate named `server`
/// issued by `ca`.
pub(crate) fn tls_member(ca: &Authority, flags: &[&str]) -> Member {
    ca.issue("server", "", LOCAL_HOSTS);
    let member = Member::cluster(1).remove(0);
    let url = format!("https://{}", member.client_address());
    let (certificate, key) = (ca.path("server.pem"), ca.path("server.key"));
    let listening = [
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ];
    member
        .with(&listening)
        .with(&["--cert-file", &certificate, "--key-file", &key])
        .with(flags)
}

/// Configures a TLS member that requires client certificates issued by `ca`.
fn mutual_tls_member(ca: &Authority, flags: &[&str]) -> Member {
    let member = tls_member(ca, &["--client-cert-auth"]);
    member
        .with(&["--trusted-ca-file", &ca.certificate()])
        .with(flags)
}

/// Returns client TLS settings that trust `ca` and present the certificate `name`, if given.
fn client_tls(ca: &Authority, name: Option<&str>) -> TlsInfo {
    let file = |extension: &str| name.map(|name| ca.path(&format!("{name}.{extension}")));
    TlsInfo {
        trusted_ca_file: ca.certificate(),
        cert_file: file("pem").unwrap_or_default(),
        key_file: file("key").unwrap_or_default(),
        ..TlsInfo::default()
    }
}

async fn connect(member: &Member, info: &TlsInfo) -> io::Result<ClientStream<TcpStream>> {
    let tls = ClientTls::new(info).unwrap();
    let stream = TcpStream::connect(member.client_address()).await?;
    tls.connect("127.0.0.1", stream).await
}

/// Opens a gRPC channel over TLS.
async fn channel(member: &Member, info: &TlsInfo) -> Result<Channel, Status> {
    let tls = ClientTls::new(info).unwrap();
    let tls = tls.with_alpn_protocols(&["h2"]);
    let address = member.client_address();
    let connector = tower::service_fn(move |_| {
        let (tls, address) = (tls.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            let stream = tls.connect("127.0.0.1", stream).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    let endpoint = Endpoint::from_static("http://member");
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| Status::unavailable(format!("{error:?}")))
}

fn put_request(key: &str, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..pb::PutRequest::default()
    }
}

async fn put(member: &Member, info: &TlsInfo, key: &str) -> Result<(), Status> {
    let mut kv = KvClient::new(channel(member, info).await?);
    kv.put(put_request(key, b"v".to_vec())).await.map(drop)
}

/// Sends an HTTP/1.1 request and returns the raw response. Panics if the server closes the
/// connection without a TLS `close_notify`.
async fn http_request(
    stream: &mut (impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin),
    head: &str,
    body: &str,
) -> String {
    let request = format!(
        "{head} HTTP/1.1\r\nHost: elsewhere\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn only_unexpired_certificates_from_the_trusted_ca_are_accepted() {
    let ca = Authority::new();
    let mut member = mutual_tls_member(&ca, &[]);
    member.start();
    ca.issue("alice", "alice", &[]);
    put(&member, &client_tls(&ca, Some("alice")), "k")
        .await
        .unwrap();

    put(&member, &client_tls(&ca, None), "k").await.unwrap_err();
    ca.issue_expired("old", "alice", &[]);
    put(&member, &client_tls(&ca, Some("old")), "k")
        .await
        .unwrap_err();
    let other = Authority::new();
    other.issue("alice", "alice", &[]);
    let foreign = TlsInfo {
        trusted_ca_file: ca.certificate(),
        ..client_tls(&other, Some("alice"))
    };
    put(&member, &foreign, "k").await.unwrap_err();
    member.wait_for_log("rejected connection on client endpoint");
    // A client that trusts a different CA rejects the server's certificate.
    let distrusting = client_tls(&other, Some("alice"));
    let rejected = connect(&member, &distrusting).await;
    rejected.unwrap_err();
    // The TLS port does not serve plaintext HTTP.
    let mut plain = TcpStream::connect(member.client_address()).await.unwrap();
    plain
        .write_all(b"GET /version HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    let mut response = Vec::new();
    let _ = plain.read_to_end(&mut response).await;
    assert!(!response.starts_with(b"HTTP"), "{response:?}");
}

#[tokio::test]
async fn revoked_certificates_and_unlisted_hostnames_are_rejected() {
    let ca = Authority::new();
    ca.revoke(&[]);
    let mut member = mutual_tls_member(&ca, &["--client-crl-file", &ca.path("crl.der")]);
    member.start();
    ca.issue_numbered("alice", "alice", 4711);
    let alice = client_tls(&ca, Some("alice"));
    put(&member, &alice, "k").await.unwrap();
    ca.revoke(&[1, 4711]);
    put(&member, &alice, "k").await.unwrap_err();

    let mut member = mutual_tls_member(
        &ca,
        &[
            "--client-cert-allowed-hostname",
            "a.example.com,b.example.com",
        ],
    );
    member.start();
    ca.issue("here", "", &["b.example.com"]);
    ca.issue("there", "", &["c.example.com"]);
    put(&member, &client_tls(&ca, Some("here")), "k")
        .await
        .unwrap();
    put(&member, &client_tls(&ca, Some("there")), "k")
        .await
        .unwrap_err();
}

#[tokio::test]
async fn server_certificate_is_reloaded_without_a_restart() {
    let ca = Authority::new();
    let mut member = tls_member(&ca, &[]);
    member.start();
    let served_certificate = async || {
        let stream = connect(&member, &client_tls(&ca, None)).await;
        let stream = stream.unwrap();
        let certificates = stream.get_ref().1.peer_certificates();
        certificates.unwrap()[0].to_vec()
    };
    let before = served_certificate().await;
    assert_eq!(before, served_certificate().await);
    ca.issue("server", "anew", LOCAL_HOSTS);
    assert_ne!(before, served_certificate().await);
}

#[tokio::test]
async fn one_port_serves_plain_text_and_tls() {
    let ca = Authority::new();
    let member = tls_member(&ca, &["--host-whitelist", "localhost"]);
    let both = format!("http://{0},https://{0}", member.client_address());
    let mut member = member.with(&["--listen-client-urls", &both]);
    member.start();
    let info = client_tls(&ca, None);
    put(&member, &info, "k").await.unwrap();
    let plain = member.kv().await.put(put_request("k", Vec::new())).await;
    plain.unwrap();

    let mut stream = connect(&member, &info).await.unwrap();
    let response = http_request(&mut stream, "GET /version", "").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.contains("\"etcdserver\":\"3.7.4\""), "{response}");
    // `--host-whitelist` applies only to plaintext connections.
    let mut stream = TcpStream::connect(member.client_address()).await.unwrap();
    let response = http_request(&mut stream, "GET /version", "").await;
    assert!(response.starts_with("HTTP/1.1 421"), "{response}");
}

#[tokio::test]
async fn http_and_metrics_listeners_serve_tls() {
    let ca = Authority::new();
    let port = || format!("https://127.0.0.1:{}", crate::support::free_port());
    let (http, metrics) = (port(), port());
    let mut member = tls_member(
        &ca,
        &[
            "--listen-client-http-urls",
            &http,
            "--listen-metrics-urls",
            &metrics,
        ],
    );
    member.start();
    let info = client_tls(&ca, None);
    put(&member, &info, "k").await.unwrap();
    let tls = ClientTls::new(&info).unwrap();
    for (url, path, exists) in [
        (&http, "/version", true),
        (&metrics, "/metrics", true),
        (&metrics, "/version", false),
    ] {
        let address = url.trim_start_matches("https://");
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = tls.connect("127.0.0.1", stream).await.unwrap();
        let response = http_request(&mut stream, &format!("GET {path}"), "").await;
        let code = if exists {
            "HTTP/1.1 200"
        } else {
            "HTTP/1.1 404"
        };
        assert!(response.starts_with(code), "{path}: {response}");
    }
}

#[tokio::test]
async fn large_responses_arrive_intact_over_tls_1_2_and_1_3() {
    let ca = Authority::new();
    let mut member = tls_member(&ca, &[]);
    member.start();
    for version in ["TLS1.2", "TLS1.3"] {
        let info = TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..client_tls(&ca, None)
        };
        let mut kv = KvClient::new(channel(&member, &info).await.unwrap());
        kv = kv.max_decoding_message_size(64 << 20);
        let value: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
        for number in 0..8 {
            let put = put_request(&format!("big{number}"), value.clone());
            kv.put(put).await.unwrap();
        }
        let range = pb::RangeRequest {
            key: "big".into(),
            range_end: "bih".into(),
            ..pb::RangeRequest::default()
        };
        let response = kv.range(range).await.unwrap().into_inner();
        assert_eq!(response.kvs.len(), 8);
        assert!(response.kvs.iter().all(|kv| kv.value == value));
    }
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_clients() {
    let ca = Authority::new();
    let mut member = tls_member(&ca, &[]);
    member.start();
    let mut stalled = Vec::new();
    for number in 0..200 {
        let mut stream = TcpStream::connect(member.client_address()).await.unwrap();
        if number % 2 == 0 {
            // Send the start of a TLS handshake record, but never the rest.
            stream.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
        }
        stalled.push(stream);
    }
    put(&member, &client_tls(&ca, None), "k").await.unwrap();
    // The member eventually closes the stalled connections.
    let mut byte = [0];
    for stream in &mut stalled {
        let read = stream.read(&mut byte).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
}

#[tokio::test]
async fn auto_tls_certificate_works_and_survives_a_restart() {
    let mut member = Member::cluster(1).remove(0);
    let url = format!("https://{}", member.client_address());
    member = member.with(&["--listen-client-urls", &url, "--auto-tls"]);
    member = member.with(&["--advertise-client-urls", &url]);
    member.start();
    let cert_path = member.data_dir().join("fixtures/client/cert.pem");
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
    let failed_start_log = |flags: &[&str]| {
        let member = Member::cluster(1).remove(0);
        let url = format!("https://{}", member.client_address());
        let mut member = member.with(&["--listen-client-urls", &url]).with(flags);
        member.launch();
        let (status, log) = member.wait_exit();
        assert!(!status.success());
        log
    };
    let log = failed_start_log(&[]);
    assert!(log.contains("TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:"), "{log}");
    let log = failed_start_log(&["--cert-file=/none.pem"]);
    assert!(
        log.contains("KeyFile and CertFile must both be present[key: , cert: /none.pem]"),
        "{log}"
    );
    let log = failed_start_log(&["--cert-file=/none.pem", "--key-file=/none.key"]);
    assert!(
        log.contains("open /none.pem: no such file or directory"),
        "{log}"
    );
    let log = failed_start_log(&["--cert-file=/c", "--key-file=/k", "--cipher-suites=NONE"]);
    assert!(log.contains("unexpected TLS cipher suite"), "{log}");
}

async fn set_up_users(channel: Channel) -> Result<(), Status> {
    let mut auth = AuthClient::new(channel);
    for name in ["root", "alice"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: "p".into(),
            ..pb::AuthUserAddRequest::default()
        };
        auth.user_add(user).await?;
    }
    let role = "keeper".to_owned();
    auth.role_add(pb::AuthRoleAddRequest { name: role.clone() })
        .await?;
    let perm = Permission {
        perm_type: Type::Readwrite as i32,
        key: "k".into(),
        ..Permission::default()
    };
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest {
        name: role,
        perm: Some(perm),
    })
    .await?;
    for (user, role) in [("root", "root"), ("alice", "keeper")] {
        auth.user_grant_role(pb::AuthUserGrantRoleRequest {
            user: user.into(),
            role: role.into(),
        })
        .await?;
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

#[tokio::test]
async fn certificate_common_name_authenticates_a_user() {
    let ca = Authority::new();
    let mut member = mutual_tls_member(&ca, &[]);
    member.start();
    for name in ["root", "alice", "nobody"] {
        ca.issue(name, name, &[]);
    }
    ca.issue("nameless", "", &["localhost"]);
    let tls_for = |name| client_tls(&ca, Some(name));
    let root = channel(&member, &tls_for("root")).await.unwrap();
    set_up_users(root).await.unwrap();

    put(&member, &tls_for("root"), "x").await.unwrap();
    put(&member, &tls_for("alice"), "k").await.unwrap();
    let rejected = put(&member, &tls_for("alice"), "x").await.unwrap_err();
    assert_eq!(rejected.code(), Code::PermissionDenied, "{rejected:?}");
    let rejected = put(&member, &tls_for("nobody"), "k").await.unwrap_err();
    assert!(!rejected.message().is_empty());
    let rejected = put(&member, &tls_for("nameless"), "k").await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");

    // A token takes precedence over the certificate. Requests that come through the JSON gateway
    // are never authenticated by certificate.
    let alice = channel(&member, &tls_for("alice")).await.unwrap();
    let login = pb::AuthenticateRequest {
        name: "root".into(),
        password: "p".into(),
    };
    let mut auth = AuthClient::new(alice.clone());
    let token = auth.authenticate(login).await.unwrap();
    let mut kv = KvClient::new(alice);
    let mut request = Request::new(put_request("x", Vec::new()));
    let token = token.into_inner().token.parse().unwrap();
    request.metadata_mut().insert("token", token);
    kv.put(request).await.unwrap();
    let mut request = Request::new(put_request("k", Vec::new()));
    let accept = "application/json".parse().unwrap();
    request.metadata_mut().insert("grpcgateway-accept", accept);
    let rejected = kv.put(request).await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");

    let mut stream = connect(&member, &tls_for("alice")).await.unwrap();
    let response = http_request(&mut stream, "POST /v3/kv/put", r#"{"key":"aw=="}"#).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    let expected_message = "CommonName of client sending a request against gateway will be ignored and not used as expected";
    assert!(response.contains(expected_message), "{response}");
}
