//! Host name verification: Go's wildcard matching, and etcd's check of a client's IP address
//! against its certificate.

use std::net::IpAddr;
use std::pin::pin;

use futures_util::future::{Either, select};
use quorate_client::socket::{Lookups, lookup_host};

use super::certificate::PeerCertificate;
use super::info::quoted;
use crate::srv::SrvResolver;

/// Returns whether the certificate name `pattern` matches `host`. A leading `*.` matches exactly
/// one label.
///
/// If `pattern` or `host` is not a valid host name, the two match only if they are equal, ignoring
/// case.
pub(super) fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let parent = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(parent.unwrap_or(pattern)) {
        return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match parent {
        None => pattern.eq_ignore_ascii_case(relative),
        Some(parent) => relative
            .split_once('.')
            .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    name.split('.')
        .all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

/// Checks that a client's certificate is valid for the client's IP address. The certificate must
/// either list the address, or list a DNS name that matches the address in a reverse or forward
/// lookup. A certificate without subject alternative names passes.
pub(super) async fn check_address(
    certificate: &PeerCertificate,
    address: IpAddr,
) -> Result<(), String> {
    let PeerCertificate {
        dns_names,
        addresses,
        ..
    } = certificate;
    if addresses.is_empty() && dns_names.is_empty() {
        return Ok(());
    }
    if certificate.is_for_address(address) {
        return Ok(());
    }
    let address = address.to_canonical();
    if dns_names.is_empty() {
        let listed: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        return Err(format!(
            "x509: certificate is valid for {}, not {address}",
            listed.join(", ")
        ));
    }
    // Each lookup can wait for a silent name server, and their sum can exceed the handshake timeout.
    let reverse = pin!(matches_reverse_lookup(address, dns_names));
    let forward = pin!(matches_forward_lookup(dns_names, address));
    let is_match = match select(reverse, forward).await {
        Either::Left((is_match, forward)) => is_match || forward.await,
        Either::Right((is_match, reverse)) => is_match || reverse.await,
    };
    if is_match {
        return Ok(());
    }
    Err(format!(
        "tls: {:?} does not match any of DNSNames {}",
        address.to_string(),
        quoted(dns_names)
    ))
}

/// Whether a reverse lookup of the address yields one of `dns_names`.
async fn matches_reverse_lookup(address: IpAddr, dns_names: &[String]) -> bool {
    static LOOKUPS: Lookups<IpAddr, String> = Lookups::empty();
    let resolve = |address: &IpAddr| Ok(dns_lookup::lookup_addr(address)?);
    let Ok(first) = LOOKUPS.run(address, resolve).await else {
        return false;
    };
    if is_listed(&first, dns_names) {
        return true;
    }
    // An address can have several names. For example, a Kubernetes pod has a PTR record for each
    // service that selects it. The lookup above returns only one name, but etcd tries them all. So
    // also try the address's names in `/etc/hosts` or, if there are none, all of its PTR records.
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let mut names = names_in_hosts_file(&hosts, address);
    if names.is_empty() {
        names = SrvResolver::system().reverse_lookup(address).await;
    }
    names.iter().any(|name| is_listed(name, dns_names))
}

fn is_listed(name: &str, dns_names: &[String]) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    // `name` comes from a reverse DNS lookup. As in etcd, a wildcard here matches any number of
    // labels, so `*.example.com` also matches `a.b.example.com`.
    dns_names.iter().any(|known| match known.strip_prefix('*') {
        Some(parent) if parent.starts_with('.') => name.ends_with(parent),
        _ => known == name,
    })
}

fn names_in_hosts_file(text: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in text.lines() {
        let entry = line.split('#').next().unwrap_or_default();
        let mut fields = entry.split_whitespace();
        if fields.next().is_some_and(|it| it.parse() == Ok(address)) {
            names.extend(fields.map(str::to_owned));
        }
    }
    names
}

/// Returns whether a forward lookup of one of `dns_names` yields `address`. Wildcards are skipped.
async fn matches_forward_lookup(dns_names: &[String], address: IpAddr) -> bool {
    for name in dns_names.iter().filter(|name| !name.starts_with("*.")) {
        if let Ok(found) = lookup_host(&format!("{name}:0")).await
            && found
                .iter()
                .any(|found| found.ip().to_canonical() == address)
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alias_in_the_hosts_file_names_the_address() {
        let hosts = "10.0.0.1 a a.etcd # b.etcd\n10.0.0.10 c\n# 10.0.0.1 d\n10.0.0.1\te\n";
        let names = names_in_hosts_file(hosts, [10, 0, 0, 1].into());
        assert_eq!(names, ["a", "a.etcd", "e"]);
    }
}
