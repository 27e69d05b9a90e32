//! Tests for extended key usage, and for CA certificates used as leaf certificates.

use rcgen::ExtendedKeyUsagePurpose as Purpose;

use super::*;

/// A leaf certificate with the CA flag set, which is common in manually created certificates.
const CA_LEAF: LeafParams<'_> = LeafParams {
    common_name: "home",
    hosts: &["localhost", "127.0.0.1"],
    serial: 77,
    days: (-1, 1),
    is_ca: true,
    purposes: &[],
};

/// Performs a mutual TLS handshake in which both sides present a certificate with these parameters.
async fn mutual_handshake(leaf: LeafParams<'_>) -> io::Result<Negotiated> {
    let ca = TestCa::new();
    ca.issue("both", leaf);
    let both = ca.settings("both", true);
    connect(&both, &both).await
}

#[tokio::test]
async fn ca_certificate_is_accepted_as_leaf() {
    let negotiated = mutual_handshake(CA_LEAF).await.unwrap();
    assert_eq!(negotiated.certificate.unwrap().common_name, "home");
}

#[tokio::test]
async fn any_key_usage_allows_client_and_server() {
    for is_ca in [false, true] {
        let leaf = LeafParams {
            purposes: &[Purpose::CodeSigning, Purpose::Any],
            is_ca,
            ..CA_LEAF
        };
        mutual_handshake(leaf).await.unwrap();
    }
}

#[tokio::test]
async fn ca_leaf_is_checked_for_expiry_host_and_usage() {
    let changed = |change: fn(&mut LeafParams<'static>)| {
        let mut leaf = CA_LEAF;
        change(&mut leaf);
        leaf
    };
    let wrong_usage = "incompatible key usage";
    for (expected, leaf) in [
        ("expired", changed(|leaf| leaf.days = (-2, -1))),
        (
            "not valid for name",
            changed(|leaf| leaf.hosts = &["other"]),
        ),
        (
            wrong_usage,
            changed(|leaf| leaf.purposes = &[Purpose::ClientAuth]),
        ),
        (
            wrong_usage,
            changed(|leaf| leaf.purposes = &[Purpose::CodeSigning]),
        ),
    ] {
        let result = mutual_handshake(leaf).await.expect_err(expected);
        let message = reason(&result);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[tokio::test]
async fn ca_leaf_from_untrusted_issuer_is_rejected() {
    let (ca, other) = (TestCa::new(), TestCa::new());
    other.issue("server", CA_LEAF);
    let server = other.settings("server", false);
    let result = connect(&server, &ca.anonymous_client()).await;
    let message = reason(&result.unwrap_err());
    assert!(message.contains("signed by unknown authority"), "{message}");
}
