//! Tests that a certificate or a file of revocation lists is read completely or rejected.

use base64::prelude::{BASE64_STANDARD as BASE64, Engine as _};
use rcgen::{CertificateParams, CustomExtension, KeyPair};

use super::super::x509::{Certificate, RevocationList};
use super::test_ca::{parts, sequence};
use super::*;

/// Returns a certificate whose extension `2.5.29.<id>` is a sequence with these contents.
fn with_extension(id: u64, contents: &[u8]) -> Vec<u8> {
    let mut parameters = CertificateParams::default();
    let extension = CustomExtension::from_oid_content(&[2, 5, 29, id], sequence(contents));
    parameters.custom_extensions.push(extension);
    let certificate = parameters.self_signed(&KeyPair::generate().unwrap());
    certificate.unwrap().der().to_vec()
}

#[test]
fn one_malformed_entry_invalidates_an_extension() {
    let is_valid = |id, contents: &[u8]| Certificate::parse(&with_extension(id, contents)).is_ok();
    let excluding = |extra: &[u8]| {
        let (subtree, length) = (b"\x30\x03\x82\x01x", 5 + extra.len() as u8);
        [&[0xa0, 5][..], subtree, &[0xa1, length], subtree, extra].concat()
    };
    assert!(is_valid(30, &excluding(b"")));
    for extra in [&b"\x30\x00"[..], b"\x30", b"\x05\x00", b"\x30\x02\x05\x00"] {
        assert!(!is_valid(30, &excluding(extra)), "{extra:x?}");
    }
    // An escape in a host could evade an exclusion.
    assert!(is_valid(17, b"\x86\x07a://xyz"));
    for uri in [b"\x86\x07a://%78", b"\x86\x070://xyz", b"\x86\x07a://x/\0"] {
        assert!(!is_valid(17, uri), "{uri:x?}");
    }
    // A truncated distribution point.
    assert!(is_valid(31, b"\x30\x07\xa0\x05\xa0\x03\x86\x01x"));
    assert!(!is_valid(31, b"\x30\x07\xa0\x05\xa0\x03\x86\x02x"));
    // A truncated path length.
    assert!(is_valid(19, b"\x01\x01\xff\x02\x01\x00"));
    assert!(!is_valid(19, b"\x01\x01\xff\x02\x02\x00"));
    // A constructed element, which is not a DNS name to Go.
    assert!(is_valid(17, b"\x82\x01x"));
    assert!(!is_valid(17, b"\xa2\x01x"));
}

#[test]
fn a_malformed_subject_cannot_hide_its_last_common_name() {
    let original = with_extension(19, b"");
    let common_name = |separator: &[u8]| {
        let prefix = &b"\x31\x0a\x30\x08\x06\x03\x55\x04\x03\x0c\x01"[..];
        let subject = sequence(&[prefix, b"a", separator, prefix, b"b"].concat());
        let outer = parts(&original);
        let mut fields = parts(outer[0]);
        fields[5] = &subject;
        let der = sequence(&[&sequence(&fields.concat()), outer[1], outer[2]].concat());
        PeerCertificate::parse(&der).map(|it| it.common_name)
    };
    assert_eq!(common_name(b"").as_deref(), Some("b"));
    assert_eq!(common_name(b"\x31\x00"), None);
    assert_eq!(common_name(b"\x05\x00"), None);
}

/// Returns a list that revokes `serial`, in DER and in PEM.
fn crl(serial: u64) -> (Vec<u8>, String) {
    let ca = TestCa::new();
    ca.revoke(&[serial]);
    let der = std::fs::read(ca.path("crl.der")).unwrap();
    let text = BASE64.encode(&der);
    (
        der,
        format!("-----BEGIN X509 CRL-----\n{text}\n-----END X509 CRL-----\n"),
    )
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn every_list_in_a_file_is_enforced() {
    let ((der1, pem1), (der2, pem2)) = (crl(1), crl(2));
    for file in [
        [&der1[..], &der2, b"\n"].concat(),
        format!("{pem1}# the second CA\n{pem2}").into(),
        format!("\u{feff}{pem1}\u{feff}{pem2}").into(),
        utf16(&format!("\u{feff}{pem1}\u{feff}{pem2}")),
    ] {
        let revoked = RevocationList::parse(&file).unwrap();
        assert_eq!(
            [1, 2, 3].map(|it| revoked.contains(&[it])),
            [true, true, false]
        );
    }
}

#[test]
fn a_file_with_an_unreadable_list_is_rejected() {
    let ((der1, pem1), (der2, pem2)) = (crl(1), crl(2));
    let (pem1, damaged) = (pem1.as_bytes(), pem2.replace("\nM", "\n!"));
    for (case, first, second) in [
        ("empty", &b""[..], &b""[..]),
        ("truncated DER", &der1, &der2[..50]),
        ("no END line", pem1, &pem2.as_bytes()[..50]),
        ("no BEGIN line", pem1, &pem2.as_bytes()[50..]),
        ("invalid base64", pem1, damaged.as_bytes()),
        ("PEM, then DER", pem1, &der2),
        ("DER, then PEM", &der2, pem1),
        ("UTF-8, then UTF-16", pem1, &utf16(&pem2)),
        ("UTF-16, then UTF-8", &utf16(&pem2), pem1),
    ] {
        RevocationList::parse(&[first, second].concat()).expect_err(case);
    }
}
