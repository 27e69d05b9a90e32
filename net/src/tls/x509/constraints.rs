//! Name constraints (RFC 5280, section 4.2.1.10): the names for which a CA may issue certificates.
//!
//! As in Go, they apply to DNS names, IP addresses, email addresses and URIs among the subject
//! alternative names, and never to the subject.

use std::mem::discriminant;
use std::net::IpAddr;

use tokio_rustls::rustls::CertificateError;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use super::{Certificate, invalid};

/// The maximum number of comparisons when checking one CA's name constraints. Each constraint is
/// compared with each name in the certificates below the CA in the chain. The number of comparisons
/// is therefore the product of the two counts. webpki has the same limit.
const COMPARISONS_MAX: usize = 250_000;

/// Checks the name constraints of each CA in the certificate chain `path` (leaf first) against all
/// certificates below that CA.
pub(super) fn check(path: &[&Certificate<'_>]) -> Result<(), CertificateError> {
    for (depth, ca) in path.iter().enumerate() {
        let Some(constraints) = &ca.name_constraints else {
            continue;
        };
        let names = path[..depth].iter().flat_map(|below| &below.names);
        if names.clone().count() * bases(constraints).count() > COMPARISONS_MAX {
            return Err(invalid(format!("too many name constraints in {ca}")));
        }
        if let Some(name) = { names }.find(|name| !permits(constraints, name)) {
            return Err(invalid(format!(
                "{ca} is not authorized to sign for this name: its name constraints do not \
                 permit {:?}",
                name.to_string()
            )));
        }
    }
    Ok(())
}

/// Returns `None` if `constraints` is invalid. Otherwise, returns whether every constraint applies
/// to a supported kind of name.
pub(super) fn validate(constraints: &NameConstraints<'_>) -> Option<bool> {
    let is_valid = bases(constraints).next().is_some() && bases(constraints).all(is_valid_base);
    is_valid.then(|| bases(constraints).all(is_supported))
}

/// Returns whether name constraints are supported for this kind of name.
pub(super) fn is_supported(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

fn bases<'a>(constraints: &'a NameConstraints<'a>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    let lists = [
        &constraints.permitted_subtrees,
        &constraints.excluded_subtrees,
    ];
    lists.into_iter().flatten().flatten().map(|it| &it.base)
}

fn is_valid_base(base: &GeneralName<'_>) -> bool {
    let is_domain = |it: &str| it != "." && is_valid_domain(it.strip_prefix('.').unwrap_or(it));
    match base {
        GeneralName::RFC822Name(address) if address.contains('@') => mailbox(address).is_some(),
        GeneralName::DNSName(domain) | GeneralName::RFC822Name(domain) => is_domain(domain),
        GeneralName::URI(domain) => is_domain(domain) && domain.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(network) => {
            let mask = &network[network.len() / 2..];
            let bits = mask
                .iter()
                .flat_map(|it| (0..8).map(move |n| it << n & 0x80));
            matches!(network.len(), 8 | 32) && bits.is_sorted_by(|a, b| a >= b)
        }
        GeneralName::Invalid(tag, _) => !matches!(tag.0, 1 | 2 | 6),
        _ => true,
    }
}

fn permits(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    // Extract the name's domain. If the name is malformed, reject it even if the CA has no
    // constraint for this kind of name.
    let domain = match name {
        GeneralName::DNSName(domain) => Some(*domain),
        GeneralName::RFC822Name(address) => mailbox(address).map(|(_, domain)| domain),
        GeneralName::URI(uri) => Some(uri_host(uri)).filter(|host| {
            !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err()
        }),
        GeneralName::IPAddress(_) => Some(""),
        _ => return true,
    };
    let Some(domain) = domain.filter(|domain| is_valid_domain(domain)) else {
        return false;
    };
    let is_same_kind = |it: &&GeneralSubtree<'_>| discriminant(&it.base) == discriminant(name);
    let matches = |base: &GeneralName<'_>, is_exclusion: bool| match (base, name) {
        (GeneralName::IPAddress(network), GeneralName::IPAddress(address)) => {
            is_in_network(address, network)
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(address)) if base.contains('@') => {
            let both = mailbox(base).zip(mailbox(address));
            both.is_some_and(|(a, b)| a.0 == b.0 && a.1.eq_ignore_ascii_case(b.1))
        }
        (
            GeneralName::DNSName(base) | GeneralName::RFC822Name(base) | GeneralName::URI(base),
            _,
        ) => is_in_domain(domain, base) || (is_exclusion && wildcard_covers(domain, base)),
        _ => false,
    };
    let permitted = constraints.permitted_subtrees.iter().flatten();
    let mut permitted = permitted.filter(is_same_kind).peekable();
    let excluded = constraints.excluded_subtrees.iter().flatten();
    let mut excluded = excluded.filter(is_same_kind);
    (permitted.peek().is_none() || permitted.any(|it| matches(&it.base, false)))
        && !excluded.any(|it| matches(&it.base, true))
}

/// Returns whether `address` is in `network`, which is an address followed by a mask.
fn is_in_network(address: &[u8], network: &[u8]) -> bool {
    let (prefix, mask) = network.split_at(network.len() / 2);
    let mut bytes = address.iter().zip(prefix).zip(mask);
    address.len() == prefix.len() && bytes.all(|((a, b), mask)| a & mask == b & mask)
}

/// Returns whether `name` satisfies the domain constraint `base`. `example.com` matches itself and
/// its subdomains, `.example.com` matches only its subdomains, and an empty constraint matches
/// everything.
fn is_in_domain(name: &str, base: &str) -> bool {
    let start = name.len().checked_sub(base.len());
    let Some((labels, suffix)) = start.and_then(|start| name.split_at_checked(start)) else {
        return false;
    };
    let is_at_label = labels.is_empty() || labels.ends_with('.') || base.starts_with('.');
    base.is_empty() || (is_at_label && suffix.eq_ignore_ascii_case(base))
}

/// Returns whether `name` is a wildcard, such as `*.example.com`, that covers the domain constraint
/// `base`, such as `a.example.com`.
fn wildcard_covers(name: &str, base: &str) -> bool {
    let parents = name.split_once('.').zip(base.split_once('.'));
    name.starts_with('*') && parents.is_some_and(|(a, b)| a.1.eq_ignore_ascii_case(b.1))
}

/// Whether `domain` is empty, or has only nonempty labels of visible ASCII characters.
pub(super) fn is_valid_domain(domain: &str) -> bool {
    let is_label = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic());
    domain.is_empty() || domain.split('.').all(is_label)
}

/// Returns the host of `uri` without the port, or an empty string if `uri` has no host.
pub(super) fn uri_host(uri: &str) -> &str {
    let after_scheme = uri.split_once(':').map_or("", |(_, rest)| rest);
    let authority = after_scheme.strip_prefix("//").unwrap_or_default();
    let authority = authority.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    host.split(':').next().unwrap_or_default()
}

/// The local part and the domain of an email address. Quoted local parts are not supported.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (local, domain) = address.split_once('@')?;
    let is_atom_byte = |it: u8| it.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~".contains(&it);
    let is_atom = |atom: &str| !atom.is_empty() && atom.bytes().all(is_atom_byte);
    (local.split('.').all(is_atom) && is_valid_domain(domain)).then_some((local, domain))
}
