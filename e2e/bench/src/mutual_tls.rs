//! Mutual TLS between members on loopback, and between them and the Go client.

use quorate_testkit::{CertificateAuthority, Member};

const CLIENT_CERTIFICATE: &str = "client";
const MEMBER_CERTIFICATE: &str = "member";

/// A CA with one certificate for all members and one for all clients.
pub(crate) struct MutualTls(CertificateAuthority);

impl MutualTls {
    pub(crate) fn new() -> Self {
        let ca = CertificateAuthority::new();
        ca.issue(CLIENT_CERTIFICATE, "client", &[]);
        ca.issue(MEMBER_CERTIFICATE, "", &["127.0.0.1"]);
        Self(ca)
    }

    /// Secures the member's peer port, and a second client port on `address`. The first client port
    /// stays in plaintext, for administrative requests.
    pub(crate) fn secure(&self, mut member: Member, address: &str) -> Member {
        let identity = self.0.identity(MEMBER_CERTIFICATE);
        member.peer_url = member.peer_url.replace("http:", "https:");
        member
            .with_tls_listener(address)
            .with_client_cert_auth(&self.0)
            .with_flag("--cert-file", &identity.cert_file)
            .with_flag("--key-file", &identity.key_file)
            .with_flag("--peer-cert-file", &identity.cert_file)
            .with_flag("--peer-key-file", &identity.key_file)
            .with_flag("--peer-trusted-ca-file", self.0.ca_file())
            .with_args(&["--peer-client-cert-auth"])
    }

    pub(crate) fn go_client_flags(&self) -> [String; 3] {
        let identity = self.0.identity(CLIENT_CERTIFICATE);
        [
            format!("-cacert={}", identity.trusted_ca_file),
            format!("-cert={}", identity.cert_file),
            format!("-key={}", identity.key_file),
        ]
    }
}
