//! Loads JWT signing and verification keys from PEM files, and maps JWT algorithm names to
//! aws-lc-rs algorithms.
//!
//! A private key contains its public key, so it can both sign and verify. A public key alone can
//! only verify. RSA keys shorter than 2048 bits are rejected.

use std::fmt;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding,
    RsaKeyPair, RsaParameters, UnparsedPublicKey, VerificationAlgorithm,
};
use quorate_net::text;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};

use super::IssueError;

/// A JWT signing algorithm, such as `RS256`.
pub(super) struct Method {
    name: String,
    family: Family,
}

#[derive(Clone, Copy)]
enum Family {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

/// An error in loading the JWT keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    /// The key that the signing method requires was not given.
    #[error("auth: missing key data")]
    Missing,
    /// The public key does not belong to the private key.
    #[error("auth: public and private keys don't match")]
    Mismatch,
    /// A file does not contain a valid key for the signing method. Holds `"public"` or `"private"`,
    /// and the reason.
    #[error("auth: cannot read the {0} key: {1}")]
    Unreadable(&'static str, String),
}

/// The signing and verification keys for one JWT signing method.
pub(super) struct Keys {
    method: Method,
    private: Option<PrivateKey>,
    /// The raw public key, without its algorithm identifier. Empty for HMAC.
    public: Vec<u8>,
}

/// Identifies a verification key, whatever the format of its file.
#[derive(PartialEq, Eq)]
pub(crate) enum KeyId {
    Public(Vec<u8>),
    /// Derived from an HMAC secret, so it can confirm a guess.
    Secret(Vec<u8>),
}

enum PrivateKey {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Method {
    /// Returns the signing method with the given JWT algorithm name.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        use Family::{Ecdsa, Ed25519, Hmac, Rsa};
        use signature::*;
        let family = match name {
            "HS256" => Hmac(hmac::HMAC_SHA256),
            "HS384" => Hmac(hmac::HMAC_SHA384),
            "HS512" => Hmac(hmac::HMAC_SHA512),
            "RS256" => Rsa(&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Rsa(&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Rsa(&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Rsa(&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
            "PS384" => Rsa(&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
            "PS512" => Rsa(&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
            "ES256" => Ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => Ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING),
            "ES512" => Ecdsa(&ECDSA_P521_SHA512_FIXED_SIGNING),
            "EdDSA" => Ed25519,
            _ => return None,
        };
        let name = name.to_owned();
        Some(Self { name, family })
    }
}

impl Keys {
    /// Parses the contents of the key files. For HMAC, `private` is the raw shared secret.
    pub(super) fn load(
        method: Method,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<Self, KeyError> {
        let private = private.filter(|pem| !pem.is_empty());
        let private = private
            .map(|pem| load_private(method.family, pem))
            .transpose()?;
        let public = public.filter(|pem| !pem.is_empty());
        let public = public
            .map(|pem| load_public(method.family, pem))
            .transpose()?;
        let derived = private.as_ref().map(PrivateKey::public);
        let public = match (public, derived) {
            (Some(public), Some(derived)) if public != derived && !derived.is_empty() => {
                return Err(KeyError::Mismatch);
            }
            (_, Some(derived)) => derived,
            (Some(public), None) => public,
            (None, None) => return Err(KeyError::Missing),
        };
        if private.is_none() && matches!(method.family, Family::Hmac(_)) {
            return Err(KeyError::Missing);
        }
        Ok(Self {
            method,
            private,
            public,
        })
    }

    /// Returns the name used in a token's `alg` header.
    pub(super) fn algorithm(&self) -> &str {
        &self.method.name
    }

    pub(super) fn id(&self) -> KeyId {
        match &self.private {
            // This text has no dot, so its signature is not that of any token.
            Some(PrivateKey::Hmac(key)) => KeyId::Secret(hmac::sign(key, b"id").as_ref().to_vec()),
            _ => KeyId::Public(self.public.clone()),
        }
    }

    pub(super) fn sign(&self, text: &[u8]) -> Result<Vec<u8>, IssueError> {
        let private = self.private.as_ref().ok_or(IssueError::VerifyOnly)?;
        let random = SystemRandom::new();
        match (private, self.method.family) {
            (PrivateKey::Hmac(key), _) => Ok(hmac::sign(key, text).as_ref().to_vec()),
            (PrivateKey::Rsa(pair), Family::Rsa(encoding, _)) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(encoding, &random, text, &mut signature)
                    .map_err(|_| IssueError::SigningFailed)?;
                Ok(signature)
            }
            (PrivateKey::Ecdsa(pair), _) => pair
                .sign(&random, text)
                .map(|signature| signature.as_ref().to_vec())
                .map_err(|_| IssueError::SigningFailed),
            (PrivateKey::Ed25519(pair), _) => Ok(pair.sign(text).as_ref().to_vec()),
            (PrivateKey::Rsa(_), _) => unreachable!("an RSA key is loaded only for an RSA method"),
        }
    }

    pub(super) fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        let algorithm: &'static dyn VerificationAlgorithm =
            match (self.method.family, &self.private) {
                (Family::Hmac(_), Some(PrivateKey::Hmac(key))) => {
                    return hmac::verify(key, text, signature).is_ok();
                }
                (Family::Hmac(_), _) => unreachable!("loading HMAC keys requires a secret"),
                (Family::Rsa(_, parameters), _) => parameters,
                // In aws-lc-rs, an ECDSA signing algorithm implements `Deref` to the matching
                // verification algorithm.
                (Family::Ecdsa(algorithm), _) => &**algorithm,
                (Family::Ed25519, _) => &signature::ED25519,
            };
        UnparsedPublicKey::new(algorithm, &self.public)
            .verify(text, signature)
            .is_ok()
    }
}

impl PrivateKey {
    fn public(&self) -> Vec<u8> {
        match self {
            Self::Hmac(_) => Vec::new(),
            Self::Rsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }
}

fn load_private(family: Family, pem: &[u8]) -> Result<PrivateKey, KeyError> {
    let unreadable =
        |reason: &dyn fmt::Display| KeyError::Unreadable("private", reason.to_string());
    if let Family::Hmac(algorithm) = family {
        return Ok(PrivateKey::Hmac(hmac::Key::new(algorithm, pem)));
    }
    let key = PrivateKeyDer::from_pem_slice(text::decode_lossy(pem).as_bytes())
        .map_err(|error| unreadable(&error))?;
    let der = key.secret_der();
    match family {
        Family::Rsa(..) => match &key {
            PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der),
            _ => RsaKeyPair::from_pkcs8(der),
        }
        .map(PrivateKey::Rsa),
        Family::Ecdsa(algorithm) => {
            EcdsaKeyPair::from_private_key_der(algorithm, der).map(PrivateKey::Ecdsa)
        }
        Family::Ed25519 => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(PrivateKey::Ed25519),
        Family::Hmac(_) => unreachable!("HMAC keys were handled before parsing PEM"),
    }
    .map_err(|error| unreadable(&error))
}

fn load_public(family: Family, pem: &[u8]) -> Result<Vec<u8>, KeyError> {
    if matches!(family, Family::Hmac(_)) {
        return Ok(Vec::new());
    }
    let unreadable = |reason: String| KeyError::Unreadable("public", reason);
    let pem = text::decode_lossy(pem);
    let pem = pem.as_bytes();
    let info =
        SubjectPublicKeyInfoDer::from_pem_slice(pem).map_err(|error| unreadable(error.to_string()));
    let info = match info {
        // As in etcd, an RSA or ECDSA public key may also be given as a certificate.
        Err(no_key) if matches!(family, Family::Rsa(..) | Family::Ecdsa(..)) => {
            let certificate = CertificateDer::from_pem_slice(pem).map_err(|_| no_key)?;
            let info = key_in_certificate(&certificate).map(<[u8]>::to_vec);
            info.ok_or_else(|| unreadable("the file is not a valid certificate".into()))?
        }
        info => info?.to_vec(),
    };
    subject_public_key(&info).ok_or_else(|| unreadable("the file is not a valid public key".into()))
}

/// Skips the fields of an X.509 certificate up to and including the subject, and returns the
/// remaining bytes. The result starts with the SubjectPublicKeyInfo.
fn key_in_certificate(certificate: &[u8]) -> Option<&[u8]> {
    let (certificate, _) = read_der(0x30, certificate)?;
    let (mut rest, _) = read_der(0x30, certificate)?;
    const VERSION: u8 = 0xa0;
    if let Some((_version, after)) = read_der(VERSION, rest) {
        rest = after;
    }
    let (_serial, rest) = read_der(0x02, rest)?;
    let (_algorithm, rest) = read_der(0x30, rest)?;
    let (_issuer, rest) = read_der(0x30, rest)?;
    let (_validity, rest) = read_der(0x30, rest)?;
    let (_subject, rest) = read_der(0x30, rest)?;
    Some(rest)
}

/// Extracts the raw key from a SubjectPublicKeyInfo, which is a DER sequence of an algorithm
/// identifier and a bit string.
fn subject_public_key(info: &[u8]) -> Option<Vec<u8>> {
    let (sequence, _) = read_der(0x30, info)?;
    let (_algorithm, rest) = read_der(0x30, sequence)?;
    let (bits, _) = read_der(0x03, rest)?;
    // The first byte of a DER bit string is the number of unused bits, which must be 0.
    bits.strip_prefix(&[0]).map(<[u8]>::to_vec)
}

/// Parses one DER value with the given tag. Returns its contents and the remaining input.
fn read_der(tag: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = bytes.strip_prefix(&[tag])?;
    let (first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0x00..=0x7f => (usize::from(*first), rest),
        0x81 => (usize::from(*rest.first()?), &rest[1..]),
        0x82 => {
            let (length, rest) = rest.split_first_chunk()?;
            (usize::from(u16::from_be_bytes(*length)), rest)
        }
        _ => return None,
    };
    rest.split_at_checked(length)
}

/// Omits the key material, so that it never reaches logs.
impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Keys")
            .field("method", &format_args!("{}", self.algorithm()))
            .field("signs", &self.private.is_some())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
