//! The certificate that one shows: renewed, or made by oneself.

use std::path::Path;

use rcgen::PKCS_ECDSA_P521_SHA512;

use super::*;

#[tokio::test]
async fn certificate_reloads_without_restart_unless_invalid() {
    let ca = TestCa::new();
    let named = |common_name| LeafParams {
        common_name,
        ..LeafParams::default()
    };
    ca.issue("server", LeafParams::default());
    ca.issue("client", named("before"));
    let server = ServerTls::new(&ca.settings("server", true)).expect("good");
    let client = ClientTls::new(&ca.settings("client", true)).expect("good");
    let name = async || {
        let negotiated = handshake(&server, &client, LOOPBACK)
            .await
            .expect("they meet");
        negotiated.certificate.expect("demanded").common_name
    };
    assert_eq!(name().await, "before");
    ca.issue("client", named("afterwards"));
    assert_eq!(name().await, "afterwards");
    std::fs::write(ca.path("client.key"), b"").expect("written");
    assert_eq!(name().await, "afterwards");

    let expired = LeafParams {
        days: (-3, -1),
        ..LeafParams::default()
    };
    ca.issue("client", named("client"));
    ca.issue("server", expired);
    let result = handshake(&server, &client, LOOPBACK).await;
    result.expect_err("the server shows the expired one");
    ca.issue("server", LeafParams::default());
    assert_eq!(name().await, "client");
}

#[tokio::test]
async fn self_signed_certificate_is_reused_and_works_as_a_ca() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let fixtures = directory.path().join("fixtures/client");
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let generated = self_signed::certificate(&fixtures, &hosts, 1).expect("it is made");
    let reused = self_signed::certificate(&fixtures, &hosts, 1).expect("it is there");
    let read = |path: &str| std::fs::read(path).expect("it is there");
    let before = read(&generated.cert_file);
    assert_eq!(generated, reused);
    assert_eq!(before, read(&reused.cert_file));
    assert_eq!(mode_of(Path::new(&generated.key_file)), 0o600);

    let trusting_client = TlsInfo {
        trusted_ca_file: generated.cert_file.clone(),
        ..TlsInfo::default()
    };
    handshake_from_settings(&generated, &trusting_client)
        .await
        .expect("it is its own issuer");
    handshake_from_settings(&generated, &generated)
        .await
        .expect("members take any");
    handshake_from_settings(&generated, &TestCa::new().anonymous_client())
        .await
        .expect_err("others do not");

    // So is one that etcd has made.
    let etcd = TestCa::with(&PKCS_ECDSA_P521_SHA512);
    etcd.issue("made", LeafParams::default());
    let before = read(&etcd.path("made.pem"));
    std::fs::write(&generated.cert_file, &before).expect("written");
    std::fs::write(&generated.key_file, read(&etcd.path("made.key"))).expect("written");
    self_signed::certificate(&fixtures, &hosts, 1).expect("it is there");
    assert_eq!(before, read(&generated.cert_file));

    std::fs::write(&generated.key_file, b"another key").expect("written");
    self_signed::certificate(&fixtures, &hosts, 1).expect("made anew");
    assert_ne!(before, read(&generated.cert_file));
    let error = self_signed::certificate(&fixtures, &hosts, 0).expect_err("never valid");
    assert_eq!(
        error.to_string(),
        "selfSignedCertValidity is invalid,it should be greater than 0"
    );
}

fn mode_of(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    let metadata = std::fs::metadata(path).expect("it is there");
    metadata.permissions().mode() & 0o777
}
