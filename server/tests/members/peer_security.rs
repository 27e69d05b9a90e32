//! Tests of mutual TLS between members.

use quorate_testkit::{CertificateAuthority, Cluster, Member};

use crate::client_security::served_certificate;

const LOCAL_HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// Configures the members of a new cluster with `https` peer URLs.
fn tls_cluster(size: usize) -> Cluster {
    Cluster::from_members((0..size).map(|number| {
        let mut member = Member::temporary(number);
        member.peer_url = member.peer_url.replace("http:", "https:");
        member
    }))
}

/// Configures mutual peer TLS on `member`, with the certificate `name` issued by `ca`.
pub(crate) fn with_mutual_tls(member: Member, ca: &CertificateAuthority, name: &str) -> Member {
    member
        .with_flag("--peer-cert-file", ca.path(&format!("{name}.pem")))
        .with_flag("--peer-key-file", ca.path(&format!("{name}.key")))
        .with_flag("--peer-trusted-ca-file", ca.ca_file())
        .with_args(&["--peer-client-cert-auth"])
}

/// Configures a cluster whose peers use mutual TLS. The cluster has one member for each certificate
/// name in `names`.
pub(crate) fn mutual_tls_cluster(ca: &CertificateAuthority, names: &[&str]) -> Cluster {
    let mut names = names.iter();
    tls_cluster(names.len()).map(|member| with_mutual_tls(member, ca, names.next().unwrap()))
}

#[tokio::test]
async fn peer_certificates_are_reloaded_without_a_restart() {
    let ca = CertificateAuthority::new();
    let names = ["a", "b", "c"];
    for name in names {
        ca.issue(name, "peer", LOCAL_HOSTS);
    }
    let mut members = mutual_tls_cluster(&ca, &names).started();
    members[0].put("before", "").await;
    let old = served_certificate(&members[0].peer_address(), &ca.identity("a")).await;
    for name in names {
        ca.issue(name, "peer", LOCAL_HOSTS);
    }
    let new = served_certificate(&members[0].peer_address(), &ca.identity("b")).await;
    assert_ne!(old, new, "the new certificate is served immediately");
    // Restart one member to force new handshakes with the renewed certificates.
    members[2].kill();
    // The killed member may have been the leader, so read before writing. A read waits for a new
    // leader, whereas a write forwarded to the old leader would be lost.
    assert!(members[0].has_key("before").await);
    members[0].put("after", "").await;
    members[2].start();
    assert!(members[2].has_key("after").await);
}

#[tokio::test]
async fn peer_with_a_certificate_from_another_ca_is_rejected() {
    let (ours, theirs) = (CertificateAuthority::new(), CertificateAuthority::new());
    ours.issue("a", "peer", LOCAL_HOSTS);
    theirs.issue("a", "peer", LOCAL_HOSTS);
    let mut members = tls_cluster(3);
    let mut outsider = with_mutual_tls(members.remove(0), &theirs, "a");
    let mut members = members.map(|member| with_mutual_tls(member, &ours, "a"));
    outsider.launch();
    members.start();
    members[0].wait_for_log("rejected connection on peer endpoint");
    members[0].put("k", "").await;
    assert!(members[1].has_key("k").await);
    assert!(!outsider.has_logged("ready to serve client requests"));
    assert!(!outsider.has_logged("became active"));
}

#[tokio::test]
async fn peer_with_a_disallowed_common_name_is_rejected() {
    let ca = CertificateAuthority::new();
    ca.issue("peer", "peer", LOCAL_HOSTS);
    ca.issue("other", "other", LOCAL_HOSTS);
    let members = mutual_tls_cluster(&ca, &["peer", "other", "peer"]);
    let mut members = members.with_args(&["--peer-cert-allowed-cn=peer"]);
    let mut outsider = members.remove(1);
    outsider.launch();
    members.start();
    members[0].wait_for_log("client certificate authentication failed");
    members[0].put("k", "").await;
    assert!(members[1].has_key("k").await);
    assert!(!outsider.has_logged("became active"));
}

#[tokio::test]
async fn peer_client_certificate_must_match_its_source_address() {
    let ca = CertificateAuthority::new();
    ca.issue("server", "peer", LOCAL_HOSTS);
    ca.issue("elsewhere", "peer", &["10.1.2.3"]);
    let client = ca.identity("elsewhere");
    let cluster = || {
        mutual_tls_cluster(&ca, &["server"; 2])
            .with_args(&["--peer-client-cert-file", &client.cert_file])
            .with_args(&["--peer-client-key-file", &client.key_file])
    };
    let mut rejected = cluster();
    rejected.launch();
    rejected[0].wait_for_log("x509: certificate is valid for 10.1.2.3, not 127.0.0.1");
    let accepted = cluster()
        .with_args(&["--peer-skip-client-san-verification"])
        .started();
    accepted[0].put("k", "").await;
    assert!(!rejected[0].has_logged("became active"));
}

#[tokio::test]
async fn peer_auto_tls_generates_persistent_certificates() {
    let mut members = tls_cluster(2).with_args(&["--peer-auto-tls"]).started();
    members[0].put("k", "").await;
    let cert_path = members[0].data_dir.join("fixtures/peer/cert.pem");
    let before = std::fs::read(&cert_path).unwrap();
    members[0].terminate();
    members[0].start();
    assert!(members[0].has_key("k").await);
    assert_eq!(std::fs::read(&cert_path).unwrap(), before);
}

#[test]
fn https_peer_url_without_a_certificate_fails_startup() {
    tls_cluster(1)[0].assert_start_fails("KeyFile and CertFile are not presented");
}
