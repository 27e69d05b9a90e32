//! Certificate revocation lists (CRLs). A file is either read completely or rejected, because a
//! skipped list or entry would admit a revoked client.
//!
//! As in etcd, only the serial numbers count. The issuer, dates and signature are not checked.

use std::collections::BTreeSet;

use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use super::super::pem;
use super::schema;

/// The serial numbers that the lists in one file revoke.
#[derive(Debug, Default)]
pub(in crate::tls) struct RevocationList {
    /// Big-endian and without leading zeros.
    serials: BTreeSet<Vec<u8>>,
}

impl RevocationList {
    /// Parses one or more concatenated lists, either all in DER or all in PEM.
    pub(in crate::tls) fn parse(file: &[u8]) -> Result<Self, &'static str> {
        let mut revoked = Self::default();
        let added = match schema::CRL.skip(file) {
            Some(_) => revoked.add(file),
            None => {
                pem::crls(file).and_then(|lists| lists.iter().try_for_each(|it| revoked.add(it)))
            }
        };
        added.map(|()| revoked).ok_or(
            "x509: malformed crl; the file must contain only complete revocation lists, either \
             all in DER or all in PEM",
        )
    }

    fn add(&mut self, mut der: &[u8]) -> Option<()> {
        loop {
            let rest = schema::CRL.skip(der)?;
            let (_, list) = CertificateRevocationList::from_der(der).ok()?;
            for entry in list.iter_revoked_certificates() {
                self.serials
                    .insert(trim_leading_zeros(entry.raw_serial()).to_vec());
            }
            der = rest.trim_ascii_start();
            if der.is_empty() {
                return Some(());
            }
        }
    }

    pub(in crate::tls) fn contains(&self, serial: &[u8]) -> bool {
        self.serials.contains(trim_leading_zeros(serial))
    }
}

fn trim_leading_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}
