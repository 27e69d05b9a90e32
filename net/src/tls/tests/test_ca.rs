//! A test CA that writes certificates, keys and revocation lists to a temporary directory.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD as BASE64, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256,
    RevokedCertParams, SerialNumber, SignatureAlgorithm, SigningKey as _,
};
use tempfile::TempDir;
use x509_parser::asn1_rs::{Any, FromDer as _, Sequence, ToDer as _};

use super::{TlsInfo, pem};

/// A certificate authority (CA) for tests, with a temporary directory for its files.
pub(super) struct TestCa {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
    /// Key algorithm of the CA and of every certificate that it issues.
    algorithm: &'static SignatureAlgorithm,
}

/// Parameters of a certificate to issue.
#[derive(Clone, Copy)]
pub(super) struct LeafParams<'a> {
    pub(super) common_name: &'a str,
    pub(super) hosts: &'a [&'a str],
    pub(super) serial: u64,
    /// Start and end of the validity period, in days from now.
    pub(super) days: (i64, i64),
    /// Whether the certificate has the CA basic constraint.
    pub(super) is_ca: bool,
    /// Extended key usages. An empty list allows every usage.
    pub(super) purposes: &'a [ExtendedKeyUsagePurpose],
}

impl Default for LeafParams<'_> {
    fn default() -> Self {
        Self {
            common_name: "",
            hosts: &["localhost", "127.0.0.1"],
            serial: 77,
            days: (-1, 1),
            is_ca: false,
            purposes: &[],
        }
    }
}

impl<'a> LeafParams<'a> {
    pub(super) fn named(common_name: &'a str) -> Self {
        Self {
            common_name,
            ..Self::default()
        }
    }

    pub(super) fn for_hosts(hosts: &'a [&'a str]) -> Self {
        Self {
            hosts,
            ..Self::default()
        }
    }

    pub(super) fn valid_for(days: (i64, i64)) -> Self {
        Self {
            days,
            ..Self::default()
        }
    }
}

fn in_days(days: i64) -> SystemTime {
    let distance = Duration::from_secs(days.unsigned_abs() * 24 * 3600);
    if days < 0 {
        SystemTime::now() - distance
    } else {
        SystemTime::now() + distance
    }
}

impl TestCa {
    pub(super) fn new() -> Self {
        Self::with(&PKCS_ECDSA_P256_SHA256)
    }

    pub(super) fn with(algorithm: &'static SignatureAlgorithm) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let key = KeyPair::generate_for(algorithm).unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        std::fs::write(directory.path().join("ca.pem"), certificate.pem()).unwrap();
        Self {
            directory,
            issuer: Issuer::new(parameters, key),
            algorithm,
        }
    }

    pub(super) fn path(&self, name: &str) -> String {
        let path = self.directory.path().join(name);
        path.to_str().unwrap().to_owned()
    }

    /// Issues a certificate. Writes the certificate to `<name>.pem`, and its private key to
    /// `<name>.key`.
    pub(super) fn issue(&self, name: &str, leaf: LeafParams<'_>) {
        let hosts: Vec<_> = leaf.hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut parameters = CertificateParams::new(hosts).unwrap();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        if !leaf.common_name.is_empty() {
            parameters
                .distinguished_name
                .push(DnType::CommonName, leaf.common_name);
        }
        if leaf.is_ca {
            parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        }
        parameters.extended_key_usages = leaf.purposes.to_vec();
        parameters.serial_number = Some(SerialNumber::from(leaf.serial));
        parameters.not_before = in_days(leaf.days.0).into();
        parameters.not_after = in_days(leaf.days.1).into();
        let key = KeyPair::generate_for(self.algorithm).unwrap();
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Rewrites a certificate as X.509 version 1, which has no version field and no extensions.
    pub(super) fn convert_to_v1(&self, name: &str) {
        let path = self.path(&format!("{name}.pem"));
        let pem = std::fs::read(&path).unwrap();
        let certificate = pem::chain(&pem).unwrap().remove(0);
        let [signed, algorithm, _] = &parts(&certificate)[..] else {
            panic!("a certificate has three parts");
        };
        let fields = parts(signed);
        let signed = sequence(&fields[1..fields.len() - 1].concat());
        let signature = self.issuer.key().sign(&signed).unwrap();
        let bits = [&[0x03, signature.len() as u8 + 1, 0][..], &signature].concat();
        let v1_der = sequence(&[&signed, *algorithm, &bits].concat());
        let text = BASE64.encode(v1_der);
        let text = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        std::fs::write(path, text).unwrap();
    }

    /// Writes a revocation list with these serial numbers to `crl.der`.
    pub(super) fn revoke(&self, serials: &[u64]) {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: in_days(-1).into(),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: in_days(-1).into(),
            next_update: in_days(1).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        std::fs::write(self.path("crl.der"), list.der()).unwrap();
    }

    /// Returns TLS settings that present the certificate called `name`. If `trusts_ca` is true, the
    /// settings also trust this CA.
    pub(super) fn settings(&self, name: &str, trusts_ca: bool) -> TlsInfo {
        TlsInfo {
            cert_file: self.path(&format!("{name}.pem")),
            key_file: self.path(&format!("{name}.key")),
            trusted_ca_file: if trusts_ca {
                self.path("ca.pem")
            } else {
                String::new()
            },
            ..TlsInfo::default()
        }
    }

    /// Returns the settings of a client that trusts this CA and has no certificate.
    pub(super) fn anonymous_client(&self) -> TlsInfo {
        TlsInfo {
            trusted_ca_file: self.path("ca.pem"),
            ..TlsInfo::default()
        }
    }
}

/// Splits a DER sequence into its elements, each including its header.
pub(super) fn parts(sequence: &[u8]) -> Vec<&[u8]> {
    let mut rest = Any::from_der(sequence).unwrap().1.data;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (more, _) = Any::from_der(rest).unwrap();
        parts.push(&rest[..rest.len() - more.len()]);
        rest = more;
    }
    parts
}

pub(super) fn sequence(contents: &[u8]) -> Vec<u8> {
    Sequence::new(contents.into()).to_der_vec().unwrap()
}
