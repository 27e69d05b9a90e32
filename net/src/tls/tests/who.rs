//! Whose certificates are accepted.

use std::sync::Arc;

use rcgen::PKCS_ECDSA_P521_SHA512;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::sign::SingleCertAndKey;

use super::*;

#[tokio::test]
async fn a_client_needs_the_authority_of_the_server_but_no_certificate() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let server = authority.settings("server", false);
    let seen = meet_by(&server, &authority.stranger()).await;
    assert_eq!(seen.expect("they meet").certificate, None);
    meet_by(&server, &Authority::new().stranger())
        .await
        .expect_err("another authority");
    let careless = TlsInfo {
        insecure_skip_verify: true,
        ..Authority::new().stranger()
    };
    meet_by(&server, &careless).await.expect("anybody will do");
}

#[tokio::test]
async fn who_trusts_an_authority_demands_its_certificates() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let leaf = Leaf {
        common_name: "alice",
        ..Leaf::default()
    };
    authority.issue("client", leaf);
    let server = authority.settings("server", true);
    let client = authority.settings("client", true);
    let seen = meet_by(&server, &client).await.expect("they meet");
    let shown = seen.certificate.expect("it was demanded");
    assert_eq!(shown.common_name, "alice");
    assert_eq!(shown.dns_names, ["localhost"]);
    assert_eq!(shown.addresses, [LOOPBACK]);

    meet_by(&server, &authority.stranger())
        .await
        .expect_err("no certificate");
    let other = Authority::new();
    other.issue("client", leaf);
    let client = TlsInfo {
        trusted_ca_file: authority.path("ca.pem"),
        ..other.settings("client", false)
    };
    meet_by(&server, &client)
        .await
        .expect_err("a certificate of another authority");
}

#[tokio::test]
async fn a_valid_certificate_is_rejected_without_its_private_key() {
    let authority = Authority::new();
    let provider = suites::provider(&TlsInfo::default()).unwrap();
    let [mut stolen, own] = ["victim", "thief"].map(|name| {
        authority.issue(name, Leaf::default());
        let pair = ["pem", "key"].map(|kind| authority.path(&format!("{name}.{kind}")).into());
        files::read_pair(&pair, &provider).unwrap()
    });
    stolen.key = own.key;
    let genuine = ServerTls::new(&authority.settings("victim", false)).unwrap();
    let mut config = ServerConfig::clone(&genuine.config());
    config.cert_resolver = Arc::new(SingleCertAndKey::from(stolen));
    let acceptor = TlsAcceptor::from(Arc::new(config));
    for version in ["TLS1.2", "TLS1.3"] {
        let client = ClientTls::new(&TlsInfo {
            max_version: TlsVersion::parse(version).unwrap(),
            ..authority.stranger()
        });
        let (client, (near, far)) = (client.unwrap(), tokio::io::duplex(64 * 1024));
        let (connected, _) = tokio::join!(client.connect("localhost", near), acceptor.accept(far));
        let error = connected.expect_err(version).to_string();
        assert!(error.contains("BadSignature"), "{version}: {error}");
    }
}

/// Those that etcd makes for itself are on this curve.
#[tokio::test]
async fn authority_server_and_client_may_have_keys_on_p521() {
    let authority = Authority::with(&PKCS_ECDSA_P521_SHA512);
    authority.issue("server", Leaf::default());
    authority.issue("client", Leaf::default());
    for version in ["TLS1.2", "TLS1.3"] {
        let client = TlsInfo {
            max_version: TlsVersion::parse(version).expect("there is"),
            ..authority.settings("client", true)
        };
        let seen = meet_by(&authority.settings("server", true), &client).await;
        let shown = seen.expect("they meet").certificate;
        assert_eq!(shown.expect("it was demanded").dns_names, ["localhost"]);
    }
}

#[tokio::test]
async fn clients_may_have_certificates_of_the_first_version() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let server = authority.settings("server", true);
    let alice = Leaf {
        common_name: "alice",
        hosts: &["unseen"],
        ..Leaf::default()
    };
    authority.issue("client", alice);
    authority.age("client");
    let client = authority.settings("client", true);
    for version in ["TLS1.2", "TLS1.3"] {
        let client = TlsInfo {
            max_version: TlsVersion::parse(version).expect("there is"),
            ..client.clone()
        };
        let seen = meet_by(&server, &client).await.expect("they meet");
        let shown = seen.certificate.expect("it was demanded");
        assert_eq!(shown.common_name, "alice");
        assert!(shown.dns_names.is_empty());
    }

    let other = Authority::new();
    other.issue("client", alice);
    other.age("client");
    let client = TlsInfo {
        trusted_ca_file: authority.path("ca.pem"),
        ..other.settings("client", false)
    };
    let refused = meet_by(&server, &client).await;
    refused.expect_err("an authority of the same name");
    for days in [(-3, -1), (1, 3)] {
        authority.issue("client", Leaf { days, ..alice });
        authority.age("client");
        let refused = meet_by(&server, &authority.settings("client", true)).await;
        refused.expect_err("out of its time");
    }
}

#[tokio::test]
async fn a_certificate_out_of_its_time_is_refused() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let server = authority.settings("server", true);
    for days in [(-3, -1), (1, 3)] {
        let leaf = Leaf {
            days,
            ..Leaf::default()
        };
        authority.issue("client", leaf);
        let refused = meet_by(&server, &authority.settings("client", true)).await;
        refused.expect_err("out of its time");
        authority.issue("late", leaf);
        let late = authority.settings("late", false);
        let refused = meet_by(&late, &authority.stranger()).await;
        refused.expect_err("the server's is out of its time");
    }
}

#[tokio::test]
async fn only_listed_names_are_let_in() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    authority.issue(
        "client",
        Leaf {
            common_name: "alice",
            hosts: &["*.example.com", "10.0.0.7"],
            ..Leaf::default()
        },
    );
    let client = authority.settings("client", true);
    for (cns, hosts, is_let_in) in [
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
            ..authority.settings("server", true)
        };
        let met = meet_by(&server, &client).await;
        assert_eq!(met.is_ok(), is_let_in, "{cns:?} {hosts:?}: {met:?}");
        if let Err(refused) = met {
            assert_eq!(reason(&refused), "remote error: tls: bad certificate");
        }
    }
}

#[tokio::test]
async fn a_revoked_number_is_refused_as_soon_as_the_list_names_it() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let leaf = Leaf {
        serial: 0x80_12_34,
        ..Leaf::default()
    };
    authority.issue("client", leaf);
    authority.revoke(&[1, 0x12_34]);
    let server = ServerTls::new(&TlsInfo {
        crl_file: authority.path("crl.der"),
        ..authority.settings("server", true)
    });
    let server = server.expect("the settings are good");
    let client = ClientTls::new(&authority.settings("client", true)).expect("good, too");
    meet(&server, &client, LOOPBACK).await.expect("not revoked");
    authority.revoke(&[1, 0x12_34, 0x80_12_34]);
    let refused = meet(&server, &client, LOOPBACK).await;
    refused.expect_err("revoked");
    std::fs::write(authority.path("crl.der"), b"no list").expect("written");
    let refused = meet(&server, &client, LOOPBACK).await;
    refused.expect_err("nobody knows what is revoked");
    authority.revoke(&[]);
    meet(&server, &client, LOOPBACK).await.expect("pardoned");
}

#[tokio::test]
async fn a_client_must_come_from_where_its_certificate_says() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    for (hosts, from, is_let_in) in [
        (&["10.0.0.7"][..], "10.0.0.7", true),
        (&["10.0.0.7"], "::ffff:10.0.0.7", true),
        (&["10.0.0.7"], "10.0.0.8", false),
        (&["10.0.0.7", "localhost"], "127.0.0.1", true),
        (&["localhost"], "10.0.0.8", false),
        (&[], "10.0.0.8", true),
    ] {
        let leaf = Leaf {
            hosts,
            ..Leaf::default()
        };
        authority.issue("client", leaf);
        let client = ClientTls::new(&authority.settings("client", true)).expect("good");
        let from = from.parse().expect("an address");
        let info = authority.settings("server", true);
        let server = ServerTls::new(&info).expect("good");
        let met = meet(&server, &client, from).await;
        met.expect("nobody compares");
        let comparing = server.clone().comparing_addresses(&info);
        let met = meet(&comparing, &client, from).await;
        assert_eq!(met.is_ok(), is_let_in, "{hosts:?} from {from}: {met:?}");
        let skipping = TlsInfo {
            skip_client_san_verify: true,
            ..info
        };
        let skipping = server.comparing_addresses(&skipping);
        let met = meet(&skipping, &client, from).await;
        met.expect("the check is left out");
    }
}

#[tokio::test]
async fn another_authority_is_trusted_without_a_restart_and_open_connections_go_on() {
    let (old, new) = (Authority::new(), Authority::new());
    for authority in [&old, &new] {
        authority.issue("client", Leaf::default());
    }
    old.issue("server", Leaf::default());
    let server = ServerTls::new(&old.settings("server", true)).expect("good");
    let client_of = |authority: &Authority| {
        let info = TlsInfo {
            trusted_ca_file: old.path("ca.pem"),
            ..authority.settings("client", false)
        };
        ClientTls::new(&info).expect("good")
    };
    let (old_client, new_client) = (client_of(&old), client_of(&new));
    let refused = meet(&server, &new_client, LOOPBACK).await;
    refused.expect_err("it is not trusted yet");
    let (near, far) = tokio::io::duplex(1024);
    let (begun, accepted) = tokio::join!(
        old_client.connect("localhost", near),
        server.accept(far, Some(LOOPBACK))
    );
    let (mut near, mut far) = (begun.expect("trusted"), accepted.expect("trusted").stream);

    let [mut both, added] = [&old, &new]
        .map(|authority| std::fs::read_to_string(authority.path("ca.pem")).expect("it is there"));
    both += &added;
    std::fs::write(old.path("ca.pem"), both).expect("written");
    for client in [&old_client, &new_client] {
        meet(&server, client, LOOPBACK)
            .await
            .expect("both are trusted");
    }
    std::fs::write(old.path("ca.pem"), "no certificate").expect("written");
    meet(&server, &new_client, LOOPBACK)
        .await
        .expect("the last good ones stay");
    std::fs::write(old.path("ca.pem"), added).expect("written");
    let refused = meet(&server, &old_client, LOOPBACK).await;
    refused.expect_err("neither side trusts the old one any more");

    near.write_all(b"still here").await.expect("it is open");
    near.flush().await.expect("it is open");
    let mut heard = [0; 10];
    far.read_exact(&mut heard).await.expect("it is open");
    assert_eq!(&heard, b"still here");
}
