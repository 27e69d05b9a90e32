//! Tests for version, cipher suite and ALPN negotiation, and for invalid settings.

use super::*;

#[tokio::test]
async fn handshake_uses_configured_version_suite_and_alpn() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let suite = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    let old = TlsInfo {
        max_version: TlsVersion::parse("TLS1.2").unwrap(),
        cipher_suites: vec!["TLS_RSA_WITH_AES_128_CBC_SHA".to_owned(), suite.to_owned()],
        ..ca.settings("server", false)
    };
    let negotiated = connect(&old, &ca.anonymous_client()).await.unwrap();
    assert_eq!(negotiated.version, Some(ProtocolVersion::TLSv1_2));
    assert_eq!(
        negotiated.suite,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
    );
    assert_eq!(negotiated.protocol, None);
    let new = TlsInfo {
        min_version: TlsVersion::parse("TLS1.3").unwrap(),
        ..ca.anonymous_client()
    };
    connect(&old, &new).await.unwrap_err();

    let server = ServerTls::new(&ca.settings("server", false)).unwrap();
    let client = ClientTls::new(&ca.anonymous_client()).unwrap();
    for (offered, agreed) in [(&["h2"][..], "h2"), (&["http/1.1"], "http/1.1")] {
        let client = client.clone().with_alpn_protocols(offered);
        let negotiated = handshake(&server, &client, LOOPBACK).await.unwrap();
        assert_eq!(negotiated.version, Some(ProtocolVersion::TLSv1_3));
        assert_eq!(negotiated.key_exchange, NamedGroup::X25519MLKEM768);
        assert_eq!(negotiated.suite, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(negotiated.protocol.as_deref(), Some(agreed.as_bytes()));
    }
}

#[test]
fn every_post_quantum_key_exchange_of_go_is_offered() {
    let provider = suites::provider(&TlsInfo::default()).unwrap();
    let offered = provider.kx_groups.iter().map(|it| u16::from(it.name()));
    // X25519MLKEM768, SecP256r1MLKEM768 and SecP384r1MLKEM1024.
    assert_eq!(Vec::from_iter(offered.take(3)), [4588, 4587, 4589]);
}

#[test]
fn invalid_settings_fail_with_etcd_messages() {
    let error = |change: fn(&mut TlsInfo)| {
        let mut info = TlsInfo {
            cert_file: "c".to_owned(),
            key_file: "k".to_owned(),
            ..TlsInfo::default()
        };
        change(&mut info);
        ServerTls::new(&info).unwrap_err().to_string()
    };
    assert_eq!(
        error(|info| info.key_file.clear()),
        "KeyFile and CertFile must both be present[key: , cert: c]"
    );
    assert_eq!(
        error(|info| info.client_cert_file = "d".into()),
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: d]"
    );
    assert_eq!(
        error(|info| {
            info.allowed_cns = vec!["a".into(), "b".into()];
            info.allowed_hostnames = vec!["h".into()];
        }),
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"h\"])"
    );
    assert_eq!(
        error(|info| info.cipher_suites = vec!["NO_SUCH".into()]),
        "unexpected TLS cipher suite \"NO_SUCH\""
    );
    assert_eq!(
        error(|info| info.cipher_suites = vec!["TLS_RSA_WITH_RC4_128_SHA".into()]),
        "none of the TLS cipher suites [\"TLS_RSA_WITH_RC4_128_SHA\"] is supported"
    );
    assert_eq!(error(|_| ()), "open c: no such file or directory");
    assert_eq!(
        TlsVersion::parse("TLS1.1").unwrap_err().to_string(),
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
    );
}
