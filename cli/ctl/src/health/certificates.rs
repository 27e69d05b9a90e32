//! Diagnoses the certificates that a member presents, trusts or has rejected, and the caller's own.

use std::path::Path;

use quorate_net::tls::Validity;

use super::finding::{Finding, finding};
use super::metrics::Metrics;
use crate::globals::CertificateFile;

const RENEW: &str =
    "replace the certificate and key files; the member reloads them without a restart";
const ROTATE: &str = "if no certificate uses that CA, remove it from the bundle. Otherwise, add a \
                      new CA to the bundle of every member and client, replace the certificates, \
                      and remove the old CA; members reload the files without a restart";

/// The `side` label, the name and the remedy of each certificate.
const SIDES: [(&str, &str, &str); 4] = [
    (
        "client",
        "the TLS certificate for client connections",
        RENEW,
    ),
    ("peer", "the TLS certificate for peer connections", RENEW),
    ("client-ca", "a CA certificate in --trusted-ca-file", ROTATE),
    (
        "peer-ca",
        "a CA certificate in --peer-trusted-ca-file",
        ROTATE,
    ),
];

/// A larger bundle is a public trust store, in which some unused CA is always about to expire.
const PRIVATE_CAS_MAX: usize = 10;

pub(super) fn check(metrics: &Metrics<'_>, now: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (side, name, remedy) in SIDES {
        let value = |metric| metrics.value(metric, &format!("side=\"{side}\""));
        if let Some(begins) = value("quorate_certificate_begin_timestamp_seconds")
            && let Some(ends) = value("quorate_certificate_end_timestamp_seconds")
        {
            let (begins, ends) = (begins as i64, ends as i64);
            findings.extend(check_dates(name, remedy, Validity { begins, ends }, now));
        }
        if value("quorate_tls_files_unusable").is_some_and(|it| it > 0.0) {
            findings.push(finding(
                format!(
                    "unusable TLS files: the member cannot load the changed files for {side} \
                     connections, and would not start with them"
                ),
                "search the member's log for \"changed TLS files\", and correct the file it names",
            ));
        }
    }
    if metrics.is_set("quorate_tls_expired_client") {
        let found = finding(
            "expired client certificate: the member rejected a client for it in the last minute",
            "search the member's log for \"rejected connection\", which gives the client's \
             address, and renew that client's certificate",
        );
        findings.push(found.warning());
    }
    findings
}

/// Checks this command's certificate files.
pub(crate) fn check_own_certificates(files: &[CertificateFile], now: i64) -> Vec<Finding> {
    let check = |file: &CertificateFile| check_own_certificate(file.flag, &file.path, now);
    files.iter().filter_map(check).collect()
}

fn check_own_certificate(flag: &str, path: &str, now: i64) -> Option<Finding> {
    let count = std::fs::read_to_string(path)
        .ok()?
        .matches("BEGIN CERTIFICATE")
        .count();
    let validity = Validity::of_file(Path::new(path)).filter(|_| count <= PRIVATE_CAS_MAX)?;
    let name = format!("a certificate in this command's {flag} file {path}");
    let remedy = "renew it, here and for every client that uses it";
    let found = check_dates(&name, remedy, validity, now)?;
    // The only CA must have signed the members' certificates, so every client depends on it.
    Some(match flag == "--cacert" && count == 1 {
        true => found,
        false => found.warning(),
    })
}

fn check_dates(name: &str, remedy: &str, validity: Validity, now: i64) -> Option<Finding> {
    if now < validity.begins {
        let remedy = "correct the clock of this host or of the certificate's issuer";
        return Some(finding(format!("{name} is not yet valid"), remedy));
    }
    let state = match validity.ends - now {
        _ if !validity.is_renewal_due(now) => return None,
        left if left < 0 => "has expired".to_owned(),
        left if left < 2 * 3600 => format!("expires in {} minutes", left / 60),
        left if left < 2 * 24 * 3600 => format!("expires in {} hours", left / 3600),
        left => format!("expires in {} days", left / (24 * 3600)),
    };
    Some(finding(format!("{name} {state}"), remedy))
}

#[cfg(test)]
mod tests {
    use quorate_testkit::CertificateAuthority;

    use super::*;
    use crate::health::unix_now;

    #[test]
    fn only_the_sole_ca_fails_the_check_when_it_expires() {
        let ca = CertificateAuthority::new();
        ca.issue_expired("old", "old", &[]);
        let read = |name| std::fs::read_to_string(ca.path(name)).unwrap();
        std::fs::write(ca.path("bundle.pem"), read("ca.pem") + &read("old.pem")).unwrap();
        let files = [
            ("--cacert", ca.path("old.pem")),
            ("--cacert", ca.path("bundle.pem")),
            ("--cert", ca.path("old.pem")),
        ];
        let files = files.map(|(flag, path)| CertificateFile { flag, path });
        let findings = check_own_certificates(&files, unix_now());
        let warnings: Vec<_> = findings.iter().map(|it| it.is_warning).collect();
        assert_eq!(warnings, [false, true, true]);
    }
}
