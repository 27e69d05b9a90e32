//! Decodes a certificate. Also rejects malformed certificates that x509-parser accepts but Go's
//! parser rejects.

use std::collections::BTreeSet;
use std::fmt;

use tokio_rustls::rustls::CertificateError;
use x509_parser::asn1_rs::{Any, Oid, Tag};
use x509_parser::extensions::{
    ExtendedKeyUsage, GeneralName, NameConstraints, ParsedExtension, X509Extension,
};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name, X509Version};

use super::policies::Policies;
use super::{Usage, constraints, invalid, schema};

/// A well-formed certificate, with the extensions that path validation needs.
pub(in crate::tls) struct Certificate<'a> {
    pub(in crate::tls) x509: X509Certificate<'a>,
    pub(super) is_ca: bool,
    pub(super) path_length_max: Option<u32>,
    pub(super) forbids_certificate_signing: bool,
    extended_key_usage: Option<ExtendedKeyUsage<'a>>,
    /// The subject alternative names.
    pub(in crate::tls) names: Vec<GeneralName<'a>>,
    pub(super) name_constraints: Option<NameConstraints<'a>>,
    pub(super) policies: Policies,
    /// The OID of a critical extension that this module does not support, if the certificate has
    /// one. The certificate still parses, but any chain that includes it is invalid.
    pub(super) unhandled_critical: Option<Oid<'a>>,
}

impl<'a> Certificate<'a> {
    pub(in crate::tls) fn parse(der: &'a [u8]) -> Result<Self, CertificateError> {
        if !schema::CERTIFICATE.matches(der) {
            return Err(CertificateError::BadEncoding);
        }
        let Ok(([], x509)) = X509Certificate::from_der(der) else {
            return Err(CertificateError::BadEncoding);
        };
        let mut certificate = Self {
            x509,
            is_ca: false,
            path_length_max: None,
            forbids_certificate_signing: false,
            extended_key_usage: None,
            names: Vec::new(),
            name_constraints: None,
            policies: Policies::default(),
            unhandled_critical: None,
        };
        let checked = certificate.check_fields();
        match checked.and_then(|()| certificate.read_extensions()) {
            Ok(()) => Ok(certificate),
            Err(problem) => Err(invalid(format!("{problem} in {certificate}"))),
        }
    }

    /// The subject's name in DER. Names are compared byte by byte.
    pub(super) fn subject(&self) -> &[u8] {
        self.x509.subject().as_raw()
    }

    /// The issuer's name in DER.
    pub(super) fn issuer(&self) -> &[u8] {
        self.x509.issuer().as_raw()
    }

    pub(super) fn is_version3(&self) -> bool {
        self.x509.version() == X509Version::V3
    }

    /// Returns whether `self` and `other` have the same subject, public key and alternative names.
    /// A chain that contains two such certificates has a loop.
    pub(super) fn is_same_entity(&self, other: &Self) -> bool {
        self.subject() == other.subject()
            && self.x509.public_key().raw == other.x509.public_key().raw
            && self.names == other.names
    }

    /// Returns whether the extended key usage extension permits `usage`. If the extension is absent
    /// or empty, every usage is permitted.
    pub(super) fn allows(&self, usage: Usage) -> bool {
        let Some(listed) = &self.extended_key_usage else {
            return true;
        };
        listed.any
            || match usage {
                Usage::Client => listed.client_auth,
                Usage::Server => listed.server_auth,
            }
    }

    fn check_fields(&self) -> Result<(), String> {
        let x509 = &self.x509;
        let names = [x509.subject(), x509.issuer()];
        let mut attributes = names.into_iter().flat_map(X509Name::iter_attributes);
        let problem = match x509.raw_serial() {
            [0x80..=0xff, ..] => "negative serial number",
            _ if x509.version().0 > X509Version::V3.0 => "invalid version",
            _ if x509.signature_algorithm != x509.signature => {
                "mismatched inner and outer signature algorithms"
            }
            _ if attributes.any(|it| decode_string(it.attr_value()).is_none()) => {
                "invalid character in the subject or issuer"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    fn read_extensions(&mut self) -> Result<(), String> {
        if !self.is_version3() {
            return Ok(());
        }
        let extensions = self.x509.extensions().to_vec();
        let mut seen = BTreeSet::new();
        for extension in &extensions {
            let oid = extension.oid.to_id_string();
            let is_handled = match schema::extension(&oid) {
                Some(schema) if schema.matches(extension.value) => self.read_extension(extension),
                Some(_) => None,
                None => Some(false),
            };
            let is_handled = is_handled.ok_or_else(|| format!("invalid extension {oid}"))?;
            if extension.critical && !is_handled {
                self.unhandled_critical = Some(extension.oid.clone());
            }
            if let Some(oid) = seen.replace(oid) {
                return Err(format!("duplicate extension {oid}"));
            }
        }
        Ok(())
    }

    /// Stores the contents of `extension` in `self`. Returns `None` if the extension is invalid,
    /// and `Some(false)` if it is valid but unsupported, which matters only if it is marked
    /// critical.
    fn read_extension(&mut self, extension: &X509Extension<'a>) -> Option<bool> {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                self.is_ca = basic.ca;
                self.path_length_max = basic.path_len_constraint;
            }
            ParsedExtension::KeyUsage(usage) => {
                self.forbids_certificate_signing = usage.flags != 0 && !usage.key_cert_sign();
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let is_empty = extension.value == [0x30, 0];
                self.extended_key_usage = (!is_empty).then(|| usage.clone());
            }
            ParsedExtension::SubjectAlternativeName(alternatives) => {
                self.names.clone_from(&alternatives.general_names);
                let is_valid = self.names.iter().all(is_valid_name);
                return is_valid.then(|| self.names.iter().any(constraints::is_supported));
            }
            ParsedExtension::NameConstraints(subtrees) => {
                self.name_constraints = Some(subtrees.clone());
                return constraints::validate(subtrees);
            }
            ParsedExtension::SubjectKeyIdentifier(_)
            | ParsedExtension::AuthorityKeyIdentifier(_)
            | ParsedExtension::AuthorityInfoAccess(_) => {
                // RFC 5280 forbids marking these three extensions critical.
                return (!extension.critical).then_some(true);
            }
            ParsedExtension::CRLDistributionPoints(_) => {}
            other => self.policies.read(other)?,
        }
        Some(true)
    }
}

impl fmt::Display for Certificate<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "certificate {:?}", common_name(self.x509.subject()))
    }
}

fn is_valid_name(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) => text.is_ascii(),
        GeneralName::URI(uri) => is_valid_uri(uri),
        GeneralName::IPAddress(bytes) => matches!(bytes.len(), 4 | 16),
        // x509-parser failed to decode this name. The name is rejected only if it is an email
        // address (tag 1), a DNS name (tag 2) or a URI (tag 6). For these types, a decoding failure
        // means invalid UTF-8.
        GeneralName::Invalid(tag, _) => !matches!(tag.0, 1 | 2 | 6),
        _ => true,
    }
}

/// Checks the parts of a URI that decide which host the name constraints apply to.
fn is_valid_uri(uri: &str) -> bool {
    let is_scheme = |text: &str| {
        text.starts_with(|it: char| it.is_ascii_alphabetic())
            && text
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))
    };
    let first_segment = uri.split(['/', '?', '#']).next().unwrap_or_default();
    let host = constraints::uri_host(uri);
    uri.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        && first_segment
            .split_once(':')
            .is_none_or(|it| is_scheme(it.0))
        && !host.contains(['%', '\\', '^', '`', '{', '|', '}'])
        && constraints::is_valid_domain(host)
}

/// Returns the common name in `name`, or an empty string if there is none. If there are several,
/// the last one is used, as in Go.
pub(in crate::tls) fn common_name(name: &X509Name<'_>) -> String {
    let last = name.iter_common_name().last();
    last.and_then(|it| decode_string(it.attr_value()))
        .unwrap_or_default()
}

/// Decodes the text of a subject or issuer attribute. Returns `None` if its ASN.1 string type is
/// unsupported, or if it contains a character that the type forbids.
fn decode_string(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let latin1 = || bytes.iter().copied().map(char::from).collect();
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::T61String => Some(latin1()),
        Tag::Ia5String => bytes.is_ascii().then(latin1),
        Tag::NumericString => {
            let is_numeric = |byte: &u8| byte.is_ascii_digit() || *byte == b' ';
            bytes.iter().all(is_numeric).then(latin1)
        }
        Tag::PrintableString => {
            // The standard allows neither `*` nor `&` in a PrintableString, but CAs use them.
            let is_printable =
                |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
            bytes.iter().all(is_printable).then(latin1)
        }
        Tag::BmpString => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            let decode = |unit: &[u8; 2]| char::from_u32(u16::from_be_bytes(*unit).into());
            units.iter().map(decode).collect()
        }
        _ => None,
    }
}
