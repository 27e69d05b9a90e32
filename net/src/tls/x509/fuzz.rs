//! The body of the `certificates` fuzz target. It is part of the library because it must call path
//! validation directly: a fuzzer cannot produce valid signatures.

use x509_parser::extensions::ParsedExtension;

use super::super::certificate::PeerCertificate;
use super::super::info::TlsInfo;
use super::super::{pem, suites};
use super::{Certificate, RevocationList, Usage, check_path, schema, signature};

/// Reads `input` as PEM, as revocation lists, and as a chain of concatenated DER certificates.
///
/// # Panics
/// If a parser accepts the input but drops a name, a constraint or a revoked serial number.
pub fn fuzz_certificates(input: &[u8]) {
    let _ = (pem::ca_bundle(input), pem::private_key(input));
    if let Ok(revoked) = RevocationList::parse(input) {
        for list in elements(input).filter(|it| schema::CRL.matches(it)) {
            // The entries are the third sequence, after the algorithm and the issuer.
            let fields = children(list).take(1).flat_map(children);
            for entry in fields.filter(|it| it[0] == 0x30).skip(2).flat_map(children) {
                assert!(revoked.contains(contents(contents(entry))), "lost serial");
            }
        }
    }
    let mut chain = Vec::new();
    for der in elements(input) {
        if let Ok(certificate) = Certificate::parse(der) {
            assert_complete(&certificate);
            let peer = PeerCertificate::parse(der).expect("the certificate is well-formed");
            peer.is_for_host("a.example.com");
            chain.push(certificate);
        }
    }
    let _ = check_path(&chain.iter().collect::<Vec<_>>(), Usage::Client);
    if let ([leaf, issuer, ..], Ok(provider)) = (&chain[..], suites::provider(&TlsInfo::default()))
    {
        let algorithms = &provider.signature_verification_algorithms;
        let _ = signature::check_certificate(leaf, issuer, algorithms);
    }
}

/// Compares the number of decoded entries with the number of DER elements.
fn assert_complete(certificate: &Certificate<'_>) {
    let x509 = &certificate.x509;
    let attributes = children(certificate.subject()).flat_map(children).count();
    assert_eq!(x509.subject().iter_attributes().count(), attributes);
    if !certificate.is_version3() {
        return;
    }
    for extension in x509.extensions() {
        let mut encoded: Vec<_> = children(extension.value).collect();
        let decoded = match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(it) => it.general_names.len(),
            ParsedExtension::CertificatePolicies(it) => it.len(),
            ParsedExtension::PolicyMappings(it) => it.mappings.len(),
            ParsedExtension::PolicyConstraints(it) => {
                let limits = [it.require_explicit_policy, it.inhibit_policy_mapping];
                limits.iter().flatten().count()
            }
            ParsedExtension::BasicConstraints(it) => {
                encoded.retain(|field| field[0] != 0x01); // the CA flag
                usize::from(it.path_len_constraint.is_some())
            }
            ParsedExtension::NameConstraints(it) => {
                encoded = encoded.into_iter().flat_map(children).collect();
                let lists = it.permitted_subtrees.iter().chain(&it.excluded_subtrees);
                lists.flatten().count()
            }
            _ => continue,
        };
        assert_eq!(decoded, encoded.len(), "lost entry in {}", extension.oid);
    }
}

fn elements(mut der: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (_, _, rest) = schema::split(der)?;
        der.split_off(..der.len() - rest.len())
    })
}

fn contents(element: &[u8]) -> &[u8] {
    schema::split(element).unwrap_or_default().1
}

fn children(element: &[u8]) -> impl Iterator<Item = &[u8]> {
    elements(contents(element))
}
