//! What is agreed on, and settings that cannot be.

use super::*;

#[tokio::test]
async fn versions_suites_and_protocols_are_those_asked_for() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let suite = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    let old = TlsInfo {
        max_version: TlsVersion::parse("TLS1.2").expect("there is"),
        cipher_suites: vec!["TLS_RSA_WITH_AES_128_CBC_SHA".to_owned(), suite.to_owned()],
        ..authority.settings("server", false)
    };
    let seen = meet_by(&old, &authority.stranger()).await.expect("met");
    assert_eq!(seen.version, Some(ProtocolVersion::TLSv1_2));
    assert_eq!(
        seen.suite,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
    );
    assert_eq!(seen.protocol, None);
    let new = TlsInfo {
        min_version: TlsVersion::parse("TLS1.3").expect("there is"),
        ..authority.stranger()
    };
    meet_by(&old, &new).await.expect_err("no common version");

    let server = ServerTls::new(&authority.settings("server", false)).expect("good");
    let client = ClientTls::new(&authority.stranger()).expect("good");
    for (offered, agreed) in [(&["h2"][..], "h2"), (&["http/1.1"], "http/1.1")] {
        let client = client.clone().offering(offered);
        let seen = meet(&server, &client, LOOPBACK).await.expect("met");
        assert_eq!(seen.version, Some(ProtocolVersion::TLSv1_3));
        assert_eq!(seen.key_exchange, NamedGroup::X25519MLKEM768);
        assert_eq!(seen.suite, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(seen.protocol.as_deref(), Some(agreed.as_bytes()));
    }
}

#[test]
fn settings_that_contradict_each_other_have_etcds_words() {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let pair = TlsInfo {
        cert_file: "c".to_owned(),
        key_file: "k".to_owned(),
        ..TlsInfo::default()
    };
    for (info, words) in [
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
        let error = ServerTls::new(&info).expect_err(words);
        assert_eq!(error.to_string(), words);
    }
    assert_eq!(
        TlsVersion::parse("TLS1.1")
            .expect_err("too old")
            .to_string(),
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
    );
}
