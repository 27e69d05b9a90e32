//! Tests for which client and server certificates are accepted.

use std::sync::Arc;

use rcgen::PKCS_ECDSA_P521_SHA512;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::sign::SingleCertAndKey;

use super::*;

#[tokio::test]
async fn client_needs_server_ca_but_no_certificate() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let server = ca.settings("server", false);
    let negotiated = connect(&server, &ca.anonymous_client()).await;
    assert_eq!(negotiated.unwrap().certificate, None);
    connect(&server, &TestCa::new().anonymous_client())
        .await
        .unwrap_err();
    let insecure = TlsInfo {
        insecure_skip_verify: true,
        ..TestCa::new().anonymous_client()
    };
    connect(&server, &insecure).await.unwrap();
}

#[tokio::test]
async fn trusted_ca_file_requires_client_certificates() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let leaf = LeafParams::named("alice");
    ca.issue("client", leaf);
    let server = ca.settings("server", true);
    let client = ca.settings("client", true);
    let negotiated = connect(&server, &client).await.unwrap();
    let presented = negotiated.certificate.unwrap();
    assert_eq!(presented.common_name, "alice");
    assert_eq!(presented.dns_names, ["localhost"]);
    assert_eq!(presented.addresses, [LOOPBACK]);

    connect(&server, &ca.anonymous_client()).await.unwrap_err();
    let other = TestCa::new();
    other.issue("client", leaf);
    let client = TlsInfo {
        trusted_ca_file: ca.path("ca.pem"),
        ..other.settings("client", false)
    };
    connect(&server, &client).await.unwrap_err();
}

#[tokio::test]
async fn a_valid_certificate_is_rejected_without_its_private_key() {
    let ca = TestCa::new();
    let provider = suites::provider(&TlsInfo::default()).unwrap();
    let [mut stolen, thief] = ["victim", "thief"].map(|name| {
        ca.issue(name, LeafParams::default());
        let pair = ["pem", "key"].map(|kind| ca.path(&format!("{name}.{kind}")).into());
        files::read_pair(&pair, &provider).unwrap()
    });
    stolen.key = thief.key;
    let genuine = ServerTls::new(&ca.settings("victim", false)).unwrap();
    let mut config = ServerConfig::clone(&genuine.config());
    config.cert_resolver = Arc::new(SingleCertAndKey::from(stolen));
    let acceptor = TlsAcceptor::from(Arc::new(config));
    for version in ["TLS1.2", "TLS1.3"] {
        let client = ClientTls::new(&TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..ca.anonymous_client()
        });
        let (client, (client_io, server_io)) = (client.unwrap(), tokio::io::duplex(64 * 1024));
        let (connected, _) = tokio::join!(
            client.connect("localhost", client_io),
            acceptor.accept(server_io)
        );
        let error = connected.expect_err(version).to_string();
        assert!(error.contains("BadSignature"), "{version}: {error}");
    }
}

/// etcd's self-signed certificates use the P-521 curve.
#[tokio::test]
async fn p521_keys_are_supported() {
    let ca = TestCa::with(&PKCS_ECDSA_P521_SHA512);
    ca.issue("server", LeafParams::default());
    ca.issue("client", LeafParams::default());
    for version in ["TLS1.2", "TLS1.3"] {
        let client = TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..ca.settings("client", true)
        };
        let negotiated = connect(&ca.settings("server", true), &client).await;
        let presented = negotiated.unwrap().certificate;
        assert_eq!(presented.unwrap().dns_names, ["localhost"]);
    }
}

#[tokio::test]
async fn x509_v1_client_certificates_are_supported() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let server = ca.settings("server", true);
    let alice = LeafParams {
        common_name: "alice",
        hosts: &["unseen"],
        ..LeafParams::default()
    };
    ca.issue("client", alice);
    ca.convert_to_v1("client");
    let client = ca.settings("client", true);
    for version in ["TLS1.2", "TLS1.3"] {
        let client = TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..client.clone()
        };
        let negotiated = connect(&server, &client).await.unwrap();
        let presented = negotiated.certificate.unwrap();
        assert_eq!(presented.common_name, "alice");
        assert!(presented.dns_names.is_empty());
    }

    let other = TestCa::new();
    other.issue("client", alice);
    other.convert_to_v1("client");
    let client = TlsInfo {
        trusted_ca_file: ca.path("ca.pem"),
        ..other.settings("client", false)
    };
    let result = connect(&server, &client).await;
    result.unwrap_err();
    for days in [(-3, -1), (1, 3)] {
        ca.issue("client", LeafParams { days, ..alice });
        ca.convert_to_v1("client");
        let result = connect(&server, &ca.settings("client", true)).await;
        result.unwrap_err();
    }
}

#[tokio::test]
async fn certificate_outside_validity_period_is_rejected() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let server = ca.settings("server", true);
    for days in [(-3, -1), (1, 3)] {
        let leaf = LeafParams::valid_for(days);
        ca.issue("client", leaf);
        let result = connect(&server, &ca.settings("client", true)).await;
        result.unwrap_err();
        ca.issue("late", leaf);
        let late = ca.settings("late", false);
        let result = connect(&late, &ca.anonymous_client()).await;
        result.unwrap_err();
    }
}

#[tokio::test]
async fn allowlists_restrict_common_names_and_hosts() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let leaf = LeafParams {
        hosts: &["*.example.com", "10.0.0.7"],
        ..LeafParams::named("alice")
    };
    ca.issue("client", leaf);
    let client = ca.settings("client", true);
    for (cns, hosts, is_accepted) in [
        (vec!["bob", "alice"], vec![], true),
        (vec!["bob"], vec![], false),
        (vec![], vec!["alice"], false),
        (vec![], vec!["a.example.com"], true),
        (vec![], vec!["a.b.example.com", "10.0.0.8"], false),
        (vec![], vec!["10.0.0.7"], true),
    ] {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let server = TlsInfo {
            allowed_cns: texts(&cns),
            allowed_hostnames: texts(&hosts),
            ..ca.settings("server", true)
        };
        let outcome = connect(&server, &client).await;
        assert_eq!(
            outcome.is_ok(),
            is_accepted,
            "{cns:?} {hosts:?}: {outcome:?}"
        );
        if let Err(result) = outcome {
            assert_eq!(reason(&result), "remote error: tls: bad certificate");
        }
    }
}

#[tokio::test]
async fn crl_changes_apply_without_restart() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let leaf = LeafParams {
        serial: 0x80_12_34,
        ..LeafParams::default()
    };
    ca.issue("client", leaf);
    ca.revoke(&[1, 0x12_34]);
    let server = ServerTls::new(&TlsInfo {
        crl_file: ca.path("crl.der"),
        ..ca.settings("server", true)
    });
    let server = server.unwrap();
    let client = ClientTls::new(&ca.settings("client", true)).unwrap();
    handshake(&server, &client, LOOPBACK).await.unwrap();
    ca.revoke(&[1, 0x12_34, 0x80_12_34]);
    let result = handshake(&server, &client, LOOPBACK).await;
    result.unwrap_err();
    std::fs::write(ca.path("crl.der"), b"no list").unwrap();
    let result = handshake(&server, &client, LOOPBACK).await;
    result.unwrap_err();
    ca.revoke(&[]);
    handshake(&server, &client, LOOPBACK).await.unwrap();
}

#[tokio::test]
async fn client_address_must_match_certificate() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    for (hosts, from, is_accepted) in [
        (&["10.0.0.7"][..], "10.0.0.7", true),
        (&["10.0.0.7"], "::ffff:10.0.0.7", true),
        (&["10.0.0.7"], "10.0.0.8", false),
        (&["10.0.0.7", "localhost"], "127.0.0.1", true),
        (&["localhost"], "10.0.0.8", false),
        (&[], "10.0.0.8", true),
    ] {
        ca.issue("client", LeafParams::for_hosts(hosts));
        let client = ClientTls::new(&ca.settings("client", true)).unwrap();
        let from = from.parse().unwrap();
        let info = ca.settings("server", true);
        let server = ServerTls::new(&info).unwrap();
        let outcome = handshake(&server, &client, from).await;
        outcome.unwrap();
        let checking = server.clone().with_client_address_check(&info);
        let outcome = handshake(&checking, &client, from).await;
        assert_eq!(
            outcome.is_ok(),
            is_accepted,
            "{hosts:?} from {from}: {outcome:?}"
        );
        let skipping = TlsInfo {
            skip_client_san_verify: true,
            ..info
        };
        let skipping = server.with_client_address_check(&skipping);
        let outcome = handshake(&skipping, &client, from).await;
        outcome.unwrap();
    }
}

#[tokio::test]
async fn ca_rotation_needs_no_restart_and_keeps_connections_open() {
    let (old, new) = (TestCa::new(), TestCa::new());
    for ca in [&old, &new] {
        ca.issue("client", LeafParams::default());
    }
    old.issue("server", LeafParams::default());
    let server = ServerTls::new(&old.settings("server", true)).unwrap();
    let client_of = |ca: &TestCa| {
        let info = TlsInfo {
            trusted_ca_file: old.path("ca.pem"),
            ..ca.settings("client", false)
        };
        ClientTls::new(&info).unwrap()
    };
    let (old_client, new_client) = (client_of(&old), client_of(&new));
    let result = handshake(&server, &new_client, LOOPBACK).await;
    result.unwrap_err();
    let (client_io, server_io) = tokio::io::duplex(1024);
    let (connected, accepted) = tokio::join!(
        old_client.connect("localhost", client_io),
        server.accept(server_io, Some(LOOPBACK))
    );
    let (mut client_io, mut server_io) = (connected.unwrap(), accepted.unwrap().stream);

    let [mut both, added] =
        [&old, &new].map(|ca| std::fs::read_to_string(ca.path("ca.pem")).unwrap());
    both += &added;
    std::fs::write(old.path("ca.pem"), both).unwrap();
    for client in [&old_client, &new_client] {
        handshake(&server, client, LOOPBACK).await.unwrap();
    }
    std::fs::write(old.path("ca.pem"), "no certificate").unwrap();
    handshake(&server, &new_client, LOOPBACK).await.unwrap();
    std::fs::write(old.path("ca.pem"), added).unwrap();
    let result = handshake(&server, &old_client, LOOPBACK).await;
    result.unwrap_err();

    client_io.write_all(b"still here").await.unwrap();
    client_io.flush().await.unwrap();
    let mut received = [0; 10];
    server_io.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"still here");
}
