//! Tests for reloading the local certificate and for generating a self-signed one.

use std::path::Path;

use rcgen::PKCS_ECDSA_P521_SHA512;

use super::*;

#[tokio::test]
async fn certificate_reloads_without_restart_unless_invalid() {
    let ca = TestCa::new();
    let named = LeafParams::named;
    ca.issue("server", LeafParams::default());
    ca.issue("client", named("before"));
    let server = ServerTls::new(&ca.settings("server", true)).unwrap();
    let client = ClientTls::new(&ca.settings("client", true)).unwrap();
    let name = async || {
        let negotiated = handshake(&server, &client, LOOPBACK).await.unwrap();
        negotiated.certificate.unwrap().common_name
    };
    assert_eq!(name().await, "before");
    ca.issue("client", named("afterwards"));
    assert_eq!(name().await, "afterwards");
    std::fs::write(ca.path("client.key"), b"").unwrap();
    assert_eq!(name().await, "afterwards");

    let expired = LeafParams::valid_for((-3, -1));
    ca.issue("client", named("client"));
    ca.issue("server", expired);
    let result = handshake(&server, &client, LOOPBACK).await;
    result.unwrap_err();
    ca.issue("server", LeafParams::default());
    assert_eq!(name().await, "client");
}

#[tokio::test]
async fn self_signed_certificate_is_reused_and_works_as_a_ca() {
    let directory = tempfile::tempdir().unwrap();
    let fixtures = directory.path().join("fixtures/client");
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let generated = self_signed::certificate(&fixtures, &hosts, 1).unwrap();
    let reused = self_signed::certificate(&fixtures, &hosts, 1).unwrap();
    let read = |path: &str| std::fs::read(path).unwrap();
    let before = read(&generated.cert_file);
    assert_eq!(generated, reused);
    assert_eq!(before, read(&reused.cert_file));
    assert_eq!(mode_of(Path::new(&generated.key_file)), 0o600);

    let trusting_client = TlsInfo {
        trusted_ca_file: generated.cert_file.clone(),
        ..TlsInfo::default()
    };
    connect(&generated, &trusting_client).await.unwrap();
    connect(&generated, &generated).await.unwrap();
    connect(&generated, &TestCa::new().anonymous_client())
        .await
        .unwrap_err();

    // Replace the files with a P-521 certificate, the kind that etcd's `--auto-tls` generates. It
    // must be reused too, not regenerated.
    let etcd = TestCa::with(&PKCS_ECDSA_P521_SHA512);
    etcd.issue("made", LeafParams::default());
    let before = read(&etcd.path("made.pem"));
    std::fs::write(&generated.cert_file, &before).unwrap();
    std::fs::write(&generated.key_file, read(&etcd.path("made.key"))).unwrap();
    self_signed::certificate(&fixtures, &hosts, 1).unwrap();
    assert_eq!(before, read(&generated.cert_file));

    std::fs::write(&generated.key_file, b"another key").unwrap();
    self_signed::certificate(&fixtures, &hosts, 1).unwrap();
    assert_ne!(before, read(&generated.cert_file));
    let error = self_signed::certificate(&fixtures, &hosts, 0).unwrap_err();
    assert_eq!(
        error.to_string(),
        "selfSignedCertValidity is invalid,it should be greater than 0"
    );
}

fn mode_of(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    let metadata = std::fs::metadata(path).unwrap();
    metadata.permissions().mode() & 0o777
}
