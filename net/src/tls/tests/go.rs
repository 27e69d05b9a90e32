//! Differential tests of certificate verification. Each recorded certificate chain must be accepted
//! or rejected just as Go's `crypto/tls` did.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD as BASE64, Engine as _};
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier as _;

use super::super::verify::{AccessRules, ClientVerifier, ServerVerifier};
use super::super::x509::Roots;
use super::*;

/// 2030-01-01T00:00:00Z. Go's results in `go/verdicts.txt` were recorded with the clock set to this
/// time.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_893_456_000));

/// Cases that Go accepts and Quorate rejects. `docs/reference/compatibility.md` lists them.
const STRICTER: [&str; 3] = [
    "P-224 CA signs with SHA-256",
    "RSA 1024 CA signs with SHA-256",
    "RSA 1024 leaf key",
];

/// Returns the test cases in `go/verdicts.txt`. Each case has six columns:
///
/// - Go's verification result when a server presents the chain.
/// - Go's verification result when a client presents the chain.
/// - The name of the case.
/// - The host.
/// - The trusted root certificates.
/// - The certificate chain.
fn rows() -> impl Iterator<Item = [&'static str; 6]> {
    let lines = include_str!("go/verdicts.txt").lines();
    lines.filter(|line| !line.starts_with('#')).map(|line| {
        let columns: Vec<_> = line.split(" | ").collect();
        columns.try_into().unwrap()
    })
}

fn certificates(line_numbers: &str) -> Vec<CertificateDer<'static>> {
    let read = |number: &str| {
        let number: usize = number.parse().unwrap();
        let line = include_str!("go/certificates.txt").lines().nth(number - 1);
        BASE64.decode(line.unwrap()).unwrap()
    };
    line_numbers.split(' ').map(read).map(Into::into).collect()
}

fn roots(line_numbers: &str) -> Roots {
    let mut roots = Roots::default();
    for certificate in certificates(line_numbers) {
        // Ignore errors: some test cases have a malformed root, which neither Go nor Quorate
        // trusts.
        let _ = roots.add(certificate);
    }
    roots
}

#[test]
fn chains_are_accepted_exactly_when_go_accepts_them() {
    let info = TlsInfo::default();
    let provider = suites::provider(&info).unwrap();
    let mut mismatches = Vec::new();
    for [go_server, go_client, case, host, bundle, chain] in rows() {
        let chain = certificates(chain);
        let (leaf, rest) = (&chain[0], &chain[1..]);
        let server = ServerVerifier::new(roots(bundle), AccessRules::new(&info, None), &provider)
            .for_host(host)
            .verify_server_cert(leaf, rest, &LOOPBACK.into(), &[], NOW)
            .map(drop)
            .map_err(|error| error.to_string());
        let client = ClientVerifier::new(roots(bundle), AccessRules::new(&info, None), &provider)
            .map_err(|error| error.to_string())
            .and_then(|verifier| {
                let verified = verifier.verify_client_cert(leaf, rest, NOW);
                verified.map(drop).map_err(|error| error.to_string())
            });
        for (role, go, ours) in [("server", go_server, server), ("client", go_client, client)] {
            if ours.is_ok() != (go == "accept" && !STRICTER.contains(&case)) {
                mismatches.push(format!("{case}, {role} {host}: Go: {go}, ours: {ours:?}"));
            }
        }
    }
    assert!(rows().count() > 250, "the table is truncated");
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// The common name must decode correctly, because it is the user name and is matched against
/// `--peer-cert-allowed-cn`.
#[test]
fn common_names_are_decoded_from_every_string_type() {
    for (wanted, name) in [("T61String subject", "jürg"), ("BMPString subject", "ab")] {
        let [.., chain] = rows().find(|row| row[2] == wanted).unwrap();
        let certificate = PeerCertificate::parse(&certificates(chain)[0]).unwrap();
        assert_eq!(certificate.common_name, name);
    }
}

#[test]
fn the_search_for_a_path_is_bounded() {
    let row = rows().find(|row| row[2] == "intermediates that sign each other");
    let [.., bundle, chain] = row.unwrap();
    let chain = certificates(chain);
    let copies: Vec<_> = chain[1..].iter().cycle().take(200).cloned().collect();
    let provider = suites::provider(&TlsInfo::default()).unwrap();
    let algorithms = &provider.signature_verification_algorithms;
    let verified = roots(bundle).verify(&chain[0], &copies, x509::Usage::Client, NOW, algorithms);
    let reason = go_errors::describe_certificate_error(&verified.unwrap_err());
    assert!(reason.contains("too many candidate issuers"), "{reason}");
}

#[tokio::test]
async fn a_handshake_verifies_hosts_that_are_not_public_dns_names() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::for_hosts(&["*.etcd", "etcd.1"]));
    let server = ca.settings("server", false);
    for (host, is_valid) in [
        ("a.etcd", true),
        ("a-.etcd", true),
        ("etcd.1", true),
        ("etcd.2", false),
        ("a.b.etcd", false),
    ] {
        let client = TlsInfo {
            server_name: host.to_owned(),
            ..ca.anonymous_client()
        };
        match connect(&server, &client).await {
            Ok(_) => assert!(is_valid, "{host}"),
            Err(error) => {
                let reason = reason(&error);
                let expected = format!("not valid for name {host:?}");
                assert!(!is_valid && reason.contains(&expected), "{host}: {reason}");
            }
        }
    }
}
