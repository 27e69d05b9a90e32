//! Certificate path validation by the rules of Go's `crypto/x509`, which etcd uses.
//!
//! The default verifier of rustls, webpki, follows the rules of the public web. It treats
//! certificates from private CAs differently than Go does:
//!
//! - webpki rejects the wildcard name `*.etcd`, X.509 version 1 certificates, and a CA certificate
//!   that is used as a leaf. Go accepts all three.
//! - webpki accepts an expired root certificate. Go rejects it.
//!
//! This module therefore implements Go's rules itself. It decodes certificates with x509-parser,
//! and checks signatures with the rustls crypto provider. `tests/go/verdicts.txt` records Go's
//! result for each test case.

mod constraints;
mod crl;
pub(super) mod fuzz;
mod parse;
mod policies;
mod schema;
pub(super) mod signature;

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{CertificateError, DistinguishedName, OtherError};
use x509_parser::time::ASN1Time;

pub(super) use self::crl::RevocationList;
pub(super) use self::parse::{Certificate, common_name};

/// Maximum number of candidate issuers tried in one handshake, as in Go. This bounds the CPU time
/// and the recursion depth that a crafted chain can cause.
const CANDIDATES_MAX: usize = 100;

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug)]
pub(super) enum Usage {
    Client,
    Server,
}

/// The trusted certificates.
#[derive(Debug, Default)]
pub(super) struct Roots(Vec<Root>);

#[derive(Debug)]
struct Root {
    /// The root's subject name in DER. It is stored separately so that a handshake needs to parse
    /// only the roots that the presented chain names as issuers.
    subject: Vec<u8>,
    der: CertificateDer<'static>,
}

impl Roots {
    /// Adds a trusted root certificate. Fails if Go's X.509 parser would reject the certificate.
    pub(super) fn add(&mut self, der: CertificateDer<'static>) -> Result<(), CertificateError> {
        let subject = Certificate::parse(&der)?.subject().to_vec();
        self.0.push(Root { subject, der });
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The CA names that a server announces when it requests a client certificate.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        let subjects = self.0.iter().map(|root| root.subject.clone());
        subjects.map(DistinguishedName::from).collect()
    }

    /// Checks that a certificate chain can be built from `leaf` to a trusted root. The chain must
    /// be valid for `usage` at the time `now`. `intermediates` can be in any order, and can include
    /// unrelated certificates. The caller must check the host name.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), CertificateError> {
        let is_trusted = self.0.iter().any(|root| root.der == *leaf);
        let leaf = Certificate::parse(leaf)?;
        let intermediates = intermediates.iter().map(|der| Certificate::parse(der));
        let intermediates = intermediates.collect::<Result<Vec<_>, _>>()?;
        signature::check_key(&leaf)?;
        check_single_certificate(&leaf, now)?;
        if is_trusted {
            return check_path(&[&leaf], usage);
        }
        let is_named = |root: &&Root| {
            let mut presented = intermediates.iter().chain([&leaf]);
            presented.any(|certificate| certificate.issuer() == root.subject)
        };
        let roots = self.0.iter().filter(is_named);
        let roots = roots.map(|root| Certificate::parse(&root.der));
        let search = Search {
            roots: &roots.collect::<Result<Vec<_>, _>>()?,
            intermediates: &intermediates,
            usage,
            now,
            algorithms,
        };
        search.extend(&[&leaf], &mut { CANDIDATES_MAX })
    }
}

/// A depth-first search for a valid certificate chain from a leaf to a trusted root.
struct Search<'a> {
    roots: &'a [Certificate<'a>],
    intermediates: &'a [Certificate<'a>],
    usage: Usage,
    now: UnixTime,
    algorithms: &'a WebPkiSupportedAlgorithms,
}

impl<'a> Search<'a> {
    /// Extends `path`, a certificate chain that starts at the leaf, until it reaches a trusted
    /// root. If no candidate issuer leads to a root, returns the first error other than
    /// `UnknownIssuer`, or `UnknownIssuer` if there was no other error.
    fn extend(
        &self,
        path: &[&'a Certificate<'a>],
        candidates_left: &mut usize,
    ) -> Result<(), CertificateError> {
        let child = path.last().expect("a path starts with its leaf");
        let roots = self.roots.iter().map(|root| (root, true));
        let candidates = roots.chain(self.intermediates.iter().map(|it| (it, false)));
        let mut failure = CertificateError::UnknownIssuer;
        for (issuer, is_root) in candidates.filter(|(it, _)| it.subject() == child.issuer()) {
            *candidates_left = candidates_left
                .checked_sub(1)
                .ok_or_else(|| invalid("certificate chain has too many candidate issuers"))?;
            if path.iter().any(|known| known.is_same_entity(issuer)) {
                continue;
            }
            let longer = [path, &[issuer]].concat();
            let completed = signature::check_certificate(child, issuer, self.algorithms)
                .and_then(|()| check_issuer(issuer, is_root, path.len() - 1))
                .and_then(|()| check_single_certificate(issuer, self.now))
                .and_then(|()| match is_root {
                    true => check_path(&longer, self.usage),
                    false => self.extend(&longer, candidates_left),
                });
            match completed {
                Ok(()) => return Ok(()),
                Err(error) if failure == CertificateError::UnknownIssuer => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }
}

/// Checks that `certificate` is within its validity period and has no unhandled critical extension.
/// This applies to every certificate of a chain, including the root.
fn check_single_certificate(
    certificate: &Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    if let Some(oid) = &certificate.unhandled_critical {
        return Err(invalid(format!(
            "unhandled critical extension {oid} in {certificate}"
        )));
    }
    let validity = certificate.x509.validity();
    let unix = |time: ASN1Time| {
        let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    };
    let (time, not_before, not_after) = (now, unix(validity.not_before), unix(validity.not_after));
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

/// Checks that `issuer` may sign certificates, and that its path length constraint allows
/// `intermediates_below` intermediates between it and the leaf.
fn check_issuer(
    issuer: &Certificate<'_>,
    is_root: bool,
    intermediates_below: usize,
) -> Result<(), CertificateError> {
    // Certificates before X.509 version 3 have no CA flag, so they count as CAs only if they are
    // trusted roots.
    let is_ca = issuer.is_ca || (is_root && !issuer.is_version3());
    if !is_ca || issuer.forbids_certificate_signing {
        return Err(invalid(format!(
            "certificate signed by unknown authority: {issuer} is not a CA; it needs the basic \
             constraint CA:TRUE and, if it has a key usage, keyCertSign"
        )));
    }
    match issuer.path_length_max {
        Some(max) if intermediates_below > max as usize => Err(invalid(format!(
            "too many intermediates for path length constraint of {issuer}"
        ))),
        _ => Ok(()),
    }
}

/// Checks the extended key usages, name constraints and policies of a complete certificate chain.
/// `path` leads from the leaf to the root.
fn check_path(path: &[&Certificate<'_>], usage: Usage) -> Result<(), CertificateError> {
    if !path.iter().all(|certificate| certificate.allows(usage)) {
        return Err(CertificateError::InvalidPurpose);
    }
    constraints::check(path)?;
    policies::check(path)
}

/// A certificate error for which rustls has no variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Invalid(String);

/// Returns a certificate error with a custom message.
pub(super) fn invalid(reason: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Invalid(reason.into()))))
}
