//! Tests that handshake timeouts and certificate revocation apply to all of a member's TLS
//! listeners.

use quorate_net::tls::{ClientTls, TlsInfo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::authority::Authority;
use crate::client_security::tls_member;
use crate::support::{Member, free_port};

/// Configures a member with separate TLS listeners for gRPC, HTTP and metrics. Returns the member
/// and those three addresses, in that order.
fn with_separate_listeners(ca: &Authority, flags: &[&str]) -> (Member, [String; 3]) {
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let [http, metrics] = addresses
        .each_ref()
        .map(|address| format!("https://{address}"));
    let member = tls_member(ca, flags);
    let member = member.with(&[
        "--listen-client-http-urls",
        &http,
        "--listen-metrics-urls",
        &metrics,
    ]);
    let grpc = member.client_address();
    let [http, metrics] = addresses;
    (member, [grpc, http, metrics])
}

#[tokio::test]
async fn stalled_handshake_times_out_on_every_port() {
    let ca = Authority::new();
    let (mut member, addresses) = with_separate_listeners(&ca, &[]);
    let peers = format!("127.0.0.1:{}", free_port());
    let url = format!("https://{peers}");
    let all = format!("{}={url}", member.name);
    member = member.with(&[
        "--listen-peer-urls",
        &url,
        "--initial-advertise-peer-urls",
        &url,
        "--initial-cluster",
        &all,
        "--peer-cert-file",
        &ca.path("server.pem"),
        "--peer-key-file",
        &ca.path("server.key"),
    ]);
    member.start();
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
    let ca = Authority::new();
    ca.revoke(&[4711]);
    let flags = [
        "--client-cert-auth",
        "--trusted-ca-file",
        &ca.certificate(),
        "--client-crl-file",
        &ca.path("crl.der"),
    ];
    let (mut member, addresses) = with_separate_listeners(&ca, &flags);
    member.start();
    ca.issue_numbered("alice", "alice", 4712);
    ca.issue_numbered("mallory", "mallory", 4711);
    for address in &addresses {
        for (name, is_accepted) in [("alice", true), ("mallory", false)] {
            let info = TlsInfo {
                trusted_ca_file: ca.certificate(),
                cert_file: ca.path(&format!("{name}.pem")),
                key_file: ca.path(&format!("{name}.key")),
                ..TlsInfo::default()
            };
            let tls = ClientTls::new(&info).unwrap();
            let result = async {
                let stream = TcpStream::connect(address).await?;
                let mut stream = tls.connect("127.0.0.1", stream).await?;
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
