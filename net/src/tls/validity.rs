//! Reads the validity period of a certificate file, to detect upcoming expiration.

use std::path::Path;

use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::pem;

/// The maximum length of the renewal period, in seconds. The renewal period is the time before
/// expiry during which a certificate counts as due for renewal.
const RENEWAL_SECONDS_MAX: i64 = 30 * 24 * 3600;

/// The validity period of a certificate. For a chain, this is the period of the certificate that
/// expires first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The certificate's `notBefore` time, in Unix seconds.
    pub begins: i64,
    /// The certificate's `notAfter` time, in Unix seconds.
    pub ends: i64,
}

impl Validity {
    /// Returns the validity period of the earliest-expiring certificate in a PEM file, or `None` if
    /// the file has no readable certificate.
    pub fn of_file(path: &Path) -> Option<Self> {
        let chain = pem::chain(&std::fs::read(path).ok()?).ok()?;
        let validity = |der: &[u8]| {
            let (_, certificate) = X509Certificate::from_der(der).ok()?;
            let validity = certificate.validity();
            Some(Self {
                begins: validity.not_before.timestamp(),
                ends: validity.not_after.timestamp(),
            })
        };
        let valid = chain.iter().filter_map(|der| validity(der));
        valid.min_by_key(|validity| validity.ends)
    }

    /// Returns whether the certificate is overdue for renewal at the time `now`, given in Unix
    /// seconds. A certificate is overdue once it is both within 30 days of expiration and in the
    /// last quarter of its lifetime. Automatic renewal tools act earlier, after two thirds of the
    /// lifetime.
    pub fn is_renewal_due(self, now: i64) -> bool {
        let quarter = self.ends.saturating_sub(self.begins) / 4;
        now >= self.ends.saturating_sub(quarter.min(RENEWAL_SECONDS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_time_scales_with_certificate_lifetime() {
        const DAY: i64 = 24 * 3600;
        for (lifetime, due) in [(365, 335), (80, 60), (4, 3)] {
            let validity = Validity {
                begins: 0,
                ends: lifetime * DAY,
            };
            assert!(!validity.is_renewal_due(due * DAY - 1));
            assert!(validity.is_renewal_due(due * DAY));
        }
    }
}
