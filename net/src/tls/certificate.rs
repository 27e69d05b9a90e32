//! Extracts the names and serial number from a verified peer certificate, and checks whether the
//! certificate is valid for a given host.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

use super::{names, x509};

/// The identifying fields of the remote side's verified certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The subject's common name, or an empty string if there is none.
    pub common_name: String,
    /// The DNS subject alternative names, which may start with `*.`.
    pub dns_names: Vec<String>,
    /// The IP address subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The serial number, in big-endian byte order.
    pub serial: Vec<u8>,
}

impl PeerCertificate {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let certificate = x509::Certificate::parse(der).ok()?;
        let mut dns_names = Vec::new();
        let mut addresses = Vec::new();
        for name in &certificate.names {
            match name {
                GeneralName::DNSName(name) => dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => addresses.push(address(bytes)?),
                _ => {}
            }
        }
        Some(Self {
            common_name: x509::common_name(certificate.x509.subject()),
            dns_names,
            addresses,
            serial: certificate.x509.raw_serial().to_vec(),
        })
    }

    /// Returns whether the certificate is valid for `host`. As in Go, only the subject alternative
    /// names are matched, never the common name.
    pub(crate) fn is_for_host(&self, host: &str) -> bool {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        match bare.unwrap_or(host).parse() {
            Ok(address) => self.is_for_address(address),
            Err(_) => self
                .dns_names
                .iter()
                .any(|pattern| names::matches(pattern, host)),
        }
    }

    /// Returns whether the certificate is valid for the IP address.
    pub(crate) fn is_for_address(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.addresses
            .iter()
            .any(|known| known.to_canonical() == address)
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}
