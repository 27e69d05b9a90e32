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
    let negotiated = handshake_from_settings(&old, &ca.anonymous_client())
        .await
        .unwrap();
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
    handshake_from_settings(&old, &new).await.unwrap_err();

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
fn invalid_settings_fail_with_etcd_messages() {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let pair = TlsInfo {
        cert_file: "c".to_owned(),
        key_file: "k".to_owned(),
        ..TlsInfo::default()
    };
    for (info, message) in [
        (
            TlsInfo {
                key_file: String::new(),
                ..pair.clone()
            },
            "KeyFile and CertFile must both be present[key: , cert: c]",
        ),
        (
            TlsInfo {
                client_cert_file: "d".to_owned(),
                ..pair.clone()
            },
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: d]",
        ),
        (
            TlsInfo {
                allowed_cns: texts(&["a", "b"]),
                allowed_hostnames: texts(&["h"]),
                ..pair.clone()
            },
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"h\"])",
        ),
        (
            TlsInfo {
                cipher_suites: texts(&["NO_SUCH"]),
                ..pair.clone()
            },
            "unexpected TLS cipher suite \"NO_SUCH\"",
        ),
        (
            TlsInfo {
                cipher_suites: texts(&["TLS_RSA_WITH_RC4_128_SHA"]),
                ..pair.clone()
            },
            "none of the TLS cipher suites [\"TLS_RSA_WITH_RC4_128_SHA\"] is supported",
        ),
        (pair.clone(), "open c: no such file or directory"),
    ] {
        let error = ServerTls::new(&info).expect_err(message);
        assert_eq!(error.to_string(), message);
    }
    assert_eq!(
        TlsVersion::parse("TLS1.1").unwrap_err().to_string(),
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
    );
}
