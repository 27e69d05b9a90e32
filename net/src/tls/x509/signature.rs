//! Selects the crypto provider's algorithm for a signature on a certificate or in a handshake.

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::asn1_rs::Tag;
use x509_parser::oid_registry::{OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;

use super::{Certificate, invalid};

/// The RSA modulus sizes that the crypto provider supports.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Checks that `issuer` signed `certificate`.
pub(super) fn check_certificate(
    certificate: &Certificate<'_>,
    issuer: &Certificate<'_>,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), CertificateError> {
    let x509 = &certificate.x509;
    let id = signature_id(certificate).ok_or_else(|| {
        invalid(format!(
            "{certificate} has the insecure or unsupported signature algorithm {}; reissue it \
             with SHA-256",
            x509.signature_algorithm.algorithm
        ))
    })?;
    let candidates = algorithms.all.iter().copied();
    let candidates = candidates.filter(|algorithm| algorithm.signature_alg_id() == id);
    let (message, signature) = (x509.tbs_certificate.as_ref(), &x509.signature_value.data);
    // Report a wrong signature as an unknown issuer, because it usually means that a different CA
    // with the same name signed the certificate.
    verifies(issuer, candidates, message, signature)?
        .then_some(())
        .ok_or(CertificateError::UnknownIssuer)
}

/// Verifies a TLS 1.2 handshake signature, which proves that the remote side holds the private key
/// of `certificate`.
pub(in crate::tls) fn check_tls12(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse(certificate)?;
    let schemes = algorithms.mapping.iter();
    let candidates = schemes
        .filter(|(scheme, _)| *scheme == signed.scheme)
        .flat_map(|(_, algorithms)| algorithms.iter().copied());
    verifies(&certificate, candidates, message, signed.signature())?
        .then(HandshakeSignatureValid::assertion)
        .ok_or(CertificateError::BadSignature.into())
}

/// Verifies a TLS 1.3 handshake signature, which proves that the remote side holds the private key
/// of `certificate`.
pub(in crate::tls) fn check_tls13(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::parse(certificate)?;
    let key = SubjectPublicKeyInfoDer::from(certificate.x509.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

/// Identifies the certificate's public key algorithm, or fails if the key is not supported.
pub(super) fn check_key(
    certificate: &Certificate<'_>,
) -> Result<AlgorithmIdentifier, CertificateError> {
    key_id(certificate).ok_or_else(|| {
        invalid(format!(
            "{certificate} has an unsupported key; use RSA with 2048 to 8192 bits, ECDSA with \
             P-256, P-384 or P-521, or Ed25519"
        ))
    })
}

/// Returns whether the signature is valid, using the algorithm in `candidates` that matches the
/// signer's key.
fn verifies(
    signer: &Certificate<'_>,
    mut candidates: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> Result<bool, CertificateError> {
    let id = check_key(signer)?;
    let key = &signer.x509.public_key().subject_public_key.data;
    let algorithm = candidates.find(|algorithm| algorithm.public_key_alg_id() == id);
    Ok(algorithm.is_some_and(|it| it.verify_signature(key, message, signature).is_ok()))
}

fn key_id(certificate: &Certificate<'_>) -> Option<AlgorithmIdentifier> {
    let key = certificate.x509.public_key();
    let parameters = key.algorithm.parameters.as_ref();
    match key.algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.1" if parameters?.tag() == Tag::Null => {
            let PublicKey::RSA(rsa) = key.parsed().ok()? else {
                return None;
            };
            let bytes = rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            RSA_BITS
                .contains(&(bytes * 8))
                .then_some(alg_id::RSA_ENCRYPTION)
        }
        "1.2.840.10045.2.1" => match parameters?.as_oid().ok()?.to_id_string().as_str() {
            "1.2.840.10045.3.1.7" => Some(alg_id::ECDSA_P256),
            "1.3.132.0.34" => Some(alg_id::ECDSA_P384),
            "1.3.132.0.35" => Some(alg_id::ECDSA_P521),
            _ => None,
        },
        "1.3.101.112" if parameters.is_none() => Some(alg_id::ED25519),
        _ => None,
    }
}

fn signature_id(certificate: &Certificate<'_>) -> Option<AlgorithmIdentifier> {
    let algorithm = &certificate.x509.signature_algorithm;
    let parameters = algorithm.parameters.as_ref();
    Some(match algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.10" => pss_id(&RsaSsaPssParams::try_from(parameters?).ok()?)?,
        "1.2.840.113549.1.1.11" => alg_id::RSA_PKCS1_SHA256,
        "1.2.840.113549.1.1.12" => alg_id::RSA_PKCS1_SHA384,
        "1.2.840.113549.1.1.13" => alg_id::RSA_PKCS1_SHA512,
        "1.2.840.10045.4.3.2" => alg_id::ECDSA_SHA256,
        "1.2.840.10045.4.3.3" => alg_id::ECDSA_SHA384,
        "1.2.840.10045.4.3.4" => alg_id::ECDSA_SHA512,
        "1.3.101.112" if parameters.is_none() => alg_id::ED25519,
        _ => return None,
    })
}

/// Returns the algorithm for these RSA-PSS parameters. They are supported only if the message and
/// the mask generation function use the same hash, and the salt is as long as that hash.
fn pss_id(parameters: &RsaSsaPssParams<'_>) -> Option<AlgorithmIdentifier> {
    let (hash, id) = match parameters.salt_length() {
        32 => (OID_NIST_HASH_SHA256, alg_id::RSA_PSS_SHA256),
        48 => (OID_NIST_HASH_SHA384, alg_id::RSA_PSS_SHA384),
        64 => (OID_NIST_HASH_SHA512, alg_id::RSA_PSS_SHA512),
        _ => return None,
    };
    let is_standard = parameters.hash_algorithm()?.algorithm == hash
        && parameters.mask_gen_algorithm().ok()?.hash == hash
        && parameters.trailer_field() == 1;
    is_standard.then_some(id)
}
