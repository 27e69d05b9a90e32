//! When certificates in a file end.

use std::path::Path;

use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::pem;

/// One that lives for long is to be renewed so long before its end.
const RENEWAL_SECONDS_MAX: i64 = 30 * 24 * 3600;

/// From when until when a chain of certificates is valid, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The beginning of the one that ends first.
    pub begins: i64,
    /// Its end.
    pub ends: i64,
}

impl Validity {
    /// Of the certificates in a PEM file; none if it holds none.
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

    /// Whether it should have been renewed by `now`: thirty days before its end, or in the last quarter of its life if that
    /// is later. Tools that renew by themselves do so at two thirds.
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
