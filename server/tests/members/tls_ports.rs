//! Tests that handshake timeouts and certificate revocation apply to all of a member's TLS
//! listeners.

use quorate_testkit::{CertificateAuthority, Member, free_address, tls_connect};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::client_security::tls_member;

/// Gives `member` separate TLS listeners for HTTP and metrics. Returns the member and its gRPC,
/// HTTP and metrics addresses, in that order.
pub(crate) fn with_separate_listeners(member: Member) -> (Member, [String; 3]) {
    let [grpc, http, metrics] = [member.client_address(), free_address(), free_address()];
    let member = member
        .with_flag("--listen-client-http-urls", format!("https://{http}"))
        .with_flag("--listen-metrics-urls", format!("https://{metrics}"));
    (member, [grpc, http, metrics])
}

#[tokio::test]
async fn stalled_handshake_times_out_on_every_port() {
    let ca = CertificateAuthority::new();
    let (mut member, addresses) = with_separate_listeners(tls_member(&ca));
    let peers = member.peer_address();
    member.peer_url = format!("https://{peers}");
    let _member = member
        .with_flag("--peer-cert-file", ca.path("server.pem"))
        .with_flag("--peer-key-file", ca.path("server.key"))
        .started();
    let mut stalled = Vec::new();
    for address in addresses.iter().chain([&peers]) {
        // Send either nothing or only the start of a TLS handshake record.
        for prefix in [&[][..], &[22, 3, 1, 2, 0, 1]] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(prefix).await.unwrap();
            stalled.push(stream);
        }
    }
    for stream in &mut stalled {
        let read = stream.read(&mut [0]).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
}

#[tokio::test]
async fn revocation_applies_to_every_client_port() {
    let ca = CertificateAuthority::new();
    ca.revoke(&[4711]);
    let member = tls_member(&ca)
        .with_client_cert_auth(&ca)
        .with_flag("--client-crl-file", ca.path("crl.der"));
    let (mut member, addresses) = with_separate_listeners(member);
    member.start();
    ca.issue_with_serial("alice", "alice", 4712);
    ca.issue_with_serial("mallory", "mallory", 4711);
    for address in &addresses {
        for (name, is_accepted) in [("alice", true), ("mallory", false)] {
            let result = async {
                let mut stream = tls_connect(address, &ca.identity(name)).await?;
                let request = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
                stream.write_all(request).await?;
                // In TLS 1.3, a client learns that its certificate was rejected only when it reads.
                stream.read_u8().await
            };
            let result = result.await;
            assert_eq!(
                result.is_ok(),
                is_accepted,
                "{name} at {address}: {result:?}"
            );
        }
    }
}
