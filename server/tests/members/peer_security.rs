//! Tests of mutual TLS between members.

use quorate_net::tls::{ClientTls, TlsInfo};
use quorate_proto::etcdserverpb as pb;

use crate::authority::Authority;
use crate::cluster::{has, start};
use crate::support::{Member, free_port};

const LOCAL_HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// Configures the members of a new cluster with `https` peer URLs.
fn tls_cluster(size: usize) -> Vec<Member> {
    let urls: Vec<_> = (0..size)
        .map(|_| format!("https://127.0.0.1:{}", free_port()))
        .collect();
    let all: Vec<_> = (0..size)
        .map(|number| format!("m{number}={}", urls[number]))
        .collect();
    let all = all.join(",");
    let members = Member::cluster(size).into_iter().zip(urls);
    members
        .map(|(mut member, url)| {
            member.peer_url.clone_from(&url);
            member.with(&[
                "--listen-peer-urls",
                &url,
                "--initial-advertise-peer-urls",
                &url,
                "--initial-cluster",
                &all,
            ])
        })
        .collect()
}

/// Configures mutual peer TLS on `member`, with the certificate `name` issued by `ca`.
fn with_mutual_tls(member: Member, ca: &Authority, name: &str) -> Member {
    member.with(&[
        "--peer-cert-file",
        &ca.path(&format!("{name}.pem")),
        "--peer-key-file",
        &ca.path(&format!("{name}.key")),
        "--peer-client-cert-auth",
        "--peer-trusted-ca-file",
        &ca.certificate(),
    ])
}

async fn put(member: &Member, key: &str) {
    let request = pb::PutRequest {
        key: key.to_owned().into(),
        ..pb::PutRequest::default()
    };
    let response = member.kv().await.put(request).await;
    response.unwrap();
}

/// Connects to the member's peer port with the client certificate `name`, and returns the server's
/// certificate.
async fn served_certificate(member: &Member, ca: &Authority, name: &str) -> Vec<u8> {
    let info = TlsInfo {
        cert_file: ca.path(&format!("{name}.pem")),
        key_file: ca.path(&format!("{name}.key")),
        trusted_ca_file: ca.certificate(),
        ..TlsInfo::default()
    };
    let tls = ClientTls::new(&info).unwrap();
    let address = member.peer_url.trim_start_matches("https://");
    let stream = tokio::net::TcpStream::connect(address).await;
    let stream = tls.connect("127.0.0.1", stream.unwrap()).await;
    let stream = stream.unwrap();
    let certificates = stream.get_ref().1.peer_certificates();
    certificates.unwrap()[0].to_vec()
}

#[tokio::test]
async fn peer_certificates_are_reloaded_without_a_restart() {
    let ca = Authority::new();
    let names = ["a", "b", "c"];
    for name in names {
        ca.issue(name, "peer", LOCAL_HOSTS);
    }
    let members = tls_cluster(3).into_iter().zip(names);
    let mut members: Vec<_> = members
        .map(|(member, name)| with_mutual_tls(member, &ca, name))
        .collect();
    start(&mut members);
    put(&members[0], "before").await;
    let old = served_certificate(&members[0], &ca, "a").await;
    for name in names {
        ca.issue(name, "peer", LOCAL_HOSTS);
    }
    let new = served_certificate(&members[0], &ca, "b").await;
    assert_ne!(old, new, "the new certificate is served immediately");
    // Restart one member to force new handshakes with the renewed certificates.
    members[2].kill();
    // The killed member may have been the leader. A read waits for a new leader, whereas a write
    // forwarded to the old leader would be lost.
    assert!(has(&members[0], "before", false).await);
    put(&members[0], "after").await;
    members[2].start();
    assert!(has(&members[2], "after", false).await);
}

#[tokio::test]
async fn peer_with_a_certificate_from_another_ca_is_rejected() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    ours.issue("a", "peer", LOCAL_HOSTS);
    theirs.issue("a", "peer", LOCAL_HOSTS);
    let mut members = tls_cluster(3).into_iter();
    let mut outsider = with_mutual_tls(members.next().unwrap(), &theirs, "a");
    let mut members: Vec<_> = members
        .map(|member| with_mutual_tls(member, &ours, "a"))
        .collect();
    outsider.launch();
    start(&mut members);
    members[0].wait_for_log("rejected connection on peer endpoint");
    put(&members[0], "k").await;
    assert!(has(&members[1], "k", false).await);
    assert!(!outsider.has_logged("ready to serve client requests"));
    assert!(!outsider.has_logged("became active"));
}

#[tokio::test]
async fn peer_with_a_disallowed_common_name_is_rejected() {
    let ca = Authority::new();
    ca.issue("peer", "peer", LOCAL_HOSTS);
    ca.issue("other", "other", LOCAL_HOSTS);
    let members = tls_cluster(3).into_iter().zip(["peer", "other", "peer"]);
    let mut members: Vec<_> = members
        .map(|(member, name)| {
            with_mutual_tls(member, &ca, name).with(&["--peer-cert-allowed-cn", "peer"])
        })
        .collect();
    let mut outsider = members.remove(1);
    outsider.launch();
    start(&mut members);
    members[0].wait_for_log("client certificate authentication failed");
    put(&members[0], "k").await;
    assert!(has(&members[1], "k", false).await);
    assert!(!outsider.has_logged("became active"));
}

#[tokio::test]
async fn peer_client_certificate_must_match_its_source_address() {
    let ca = Authority::new();
    ca.issue("server", "peer", LOCAL_HOSTS);
    ca.issue("elsewhere", "peer", &["10.1.2.3"]);
    let client = [
        "--peer-client-cert-file".to_owned(),
        ca.path("elsewhere.pem"),
        "--peer-client-key-file".to_owned(),
        ca.path("elsewhere.key"),
    ];
    let client: Vec<_> = client.iter().map(String::as_str).collect();
    let with_client = |member: Member| with_mutual_tls(member, &ca, "server").with(&client);
    let mut rejected: Vec<_> = tls_cluster(2).into_iter().map(with_client).collect();
    rejected.iter_mut().for_each(Member::launch);
    rejected[0].wait_for_log("x509: certificate is valid for 10.1.2.3, not 127.0.0.1");
    let mut accepted: Vec<_> = tls_cluster(2)
        .into_iter()
        .map(|member| with_client(member).with(&["--peer-skip-client-san-verification"]))
        .collect();
    start(&mut accepted);
    put(&accepted[0], "k").await;
    assert!(!rejected[0].has_logged("became active"));
}

#[tokio::test]
async fn peer_auto_tls_generates_persistent_certificates() {
    let mut members: Vec<_> = tls_cluster(2)
        .into_iter()
        .map(|member| member.with(&["--peer-auto-tls"]))
        .collect();
    start(&mut members);
    put(&members[0], "k").await;
    let cert_path = members[0].data_dir().join("fixtures/peer/cert.pem");
    let before = std::fs::read(&cert_path).unwrap();
    members[0].terminate();
    members[0].start();
    assert!(has(&members[0], "k", false).await);
    assert_eq!(std::fs::read(&cert_path).unwrap(), before);
}

#[test]
fn https_peer_url_without_a_certificate_fails_startup() {
    let mut member = tls_cluster(1).remove(0);
    member.launch();
    let (status, log) = member.wait_exit();
    assert!(!status.success());
    assert!(
        log.contains("KeyFile and CertFile are not presented"),
        "{log}"
    );
}
