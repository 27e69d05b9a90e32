//! Parses an endpoint into the address to dial.
//!
//! etcd's client passes endpoints through Go's `url.Parse` and `net.Dial`. This module accepts the
//! same forms: a scheme in upper or lower case, a URL with a path or a user, an empty host, a
//! service name as the port, and `@` for an abstract Unix socket.

const EXPECTED_ADDRESS: &str =
    "expected host:port, http://host:port, https://host:port or unix:///path";

/// The address to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// `host:port` with a numeric port, and brackets only around an IPv6 address.
    Tcp(String),
    /// A socket's path, or `@` and a name in the abstract namespace.
    Unix(String),
}

impl Target {
    /// Returns the `:authority` or `Host` value for requests.
    pub fn authority(&self) -> &str {
        match self {
            Self::Tcp(address) => address,
            Self::Unix(_) => "localhost",
        }
    }

    /// Returns the host name that the server's certificate must match.
    pub fn host(&self) -> &str {
        let authority = match self {
            Self::Tcp(address) => address,
            // As in etcd, a socket's file name serves as its host name.
            Self::Unix(path) => path.rsplit('/').next().unwrap_or_default(),
        };
        authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host)
    }
}

/// The TLS requirement that an endpoint's scheme implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsPolicy {
    /// Always use TLS.
    Required,
    /// Never use TLS.
    Disabled,
    /// Use TLS if the client has TLS settings.
    IfConfigured,
    /// Like [`TlsPolicy::IfConfigured`], but falls back to plaintext if the server does not support
    /// TLS. This is for Unix sockets only, where no network attacker can force the downgrade.
    IfSupported,
}

/// Parses an endpoint into its address and its TLS policy. The error describes the expected format.
pub fn parse(text: &str) -> Result<(Target, TlsPolicy), &'static str> {
    let (scheme, rest) = text.split_once(':').unwrap_or_default();
    let after_slashes = rest.strip_prefix("//");
    let path = after_slashes.unwrap_or(rest);
    match (scheme.to_ascii_lowercase().as_str(), after_slashes) {
        ("unix", _) => Ok((socket(path), TlsPolicy::IfSupported)),
        ("unixs", _) => Ok((socket(path), TlsPolicy::Required)),
        ("http", Some(url)) => Ok((address(&authority(url))?, TlsPolicy::Disabled)),
        ("https", Some(url)) => Ok((address(&authority(url))?, TlsPolicy::Required)),
        (_, Some(_)) => Err("expected the scheme http, https, unix or unixs"),
        (_, None) => Ok((
            address(text.trim_end_matches('/'))?,
            TlsPolicy::IfConfigured,
        )),
    }
}

/// Parses a Unix socket path. An absolute path is treated as part of a URL: its query and fragment
/// are dropped, and its percent escapes are decoded. Any other path is used unchanged.
fn socket(path: &str) -> Target {
    Target::Unix(match path.starts_with('/') {
        true => unescape(path.split(['?', '#']).next().unwrap_or_default()),
        false => path.to_owned(),
    })
}

/// Extracts `host:port` from the part of a URL that follows `scheme://`.
fn authority(url: &str) -> String {
    let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
    unescape(authority.rsplit('@').next().unwrap_or_default())
}

fn address(text: &str) -> Result<Target, &'static str> {
    let (host, port) = text.rsplit_once(':').ok_or(EXPECTED_ADDRESS)?;
    let port = port.parse().ok().or_else(|| service_port(port));
    let port: u16 = port.ok_or(EXPECTED_ADDRESS)?;
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    Ok(Target::Tcp(match bare.unwrap_or(host) {
        "" => format!("localhost:{port}"),
        name if !name.contains(':') => format!("{name}:{port}"),
        _ => format!("{host}:{port}"),
    }))
}

/// Returns the port of a service name such as `etcd-client`, from `/etc/services`.
#[cfg(not(madsim))]
fn service_port(name: &str) -> Option<u16> {
    // Accept only names. `getaddrinfo` would also parse a number, and would wrap one above 65535
    // instead of rejecting it.
    if !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return None;
    }
    let mut found = dns_lookup::getaddrinfo(None, Some(name), None).ok()?;
    Some(found.next()?.ok()?.sockaddr.port())
}

#[cfg(madsim)]
fn service_port(_: &str) -> Option<u16> {
    None
}

/// Decodes the `%XX` escapes of a URL. Text with an invalid escape is taken literally.
fn unescape(text: &str) -> String {
    let decode = || {
        let mut parts = text.split('%');
        let mut bytes = Vec::from(parts.next()?);
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        String::from_utf8(bytes).ok()
    };
    decode().unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::TlsPolicy::{Disabled, IfConfigured, Required};
    use super::*;

    /// etcdctl 3.7.4 accepts each of these addresses.
    #[test]
    fn every_spelling_of_a_tcp_address_is_accepted() {
        for (text, address, tls_policy) in [
            (":2379", "localhost:2379", IfConfigured),
            ("[]:2379", "localhost:2379", IfConfigured),
            ("[127.0.0.1]:2379", "127.0.0.1:2379", IfConfigured),
            ("[a]:+02379", "a:2379", IfConfigured),
            ("[::1]:2379", "[::1]:2379", IfConfigured),
            ("http:2379", "http:2379", IfConfigured),
            ("http://:2379", "localhost:2379", Disabled),
            ("HTTP://a:2379/v3/x:1", "a:2379", Disabled),
            ("http://a:2379?b=c@d", "a:2379", Disabled),
            ("http://a:2379#b", "a:2379", Disabled),
            ("Https://user:p@ss@a:2379/", "a:2379", Required),
            ("http://[fe80::1%25lo]:1", "[fe80::1%lo]:1", Disabled),
        ] {
            let expected = (Target::Tcp(address.to_owned()), tls_policy);
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn every_spelling_of_a_socket_is_accepted() {
        for (text, path) in [
            ("unix:///a/s", "/a/s"),
            ("UNIX:///a/s", "/a/s"),
            ("unix:/a/s?x", "/a/s"),
            ("unix:///a%20b/s", "/a b/s"),
            ("unix:///100%/s", "/100%/s"),
            ("unix:s%20", "s%20"),
            ("unix://localhost:1", "localhost:1"),
            ("unix://@s", "@s"),
        ] {
            let expected = (Target::Unix(path.to_owned()), TlsPolicy::IfSupported);
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_missing_or_invalid_port_is_rejected() {
        for text in [
            "",
            "a",
            "a:",
            "a:65536",
            "a:-1",
            "a:no-such-service",
            "http://a/b:1",
        ] {
            assert_eq!(parse(text), Err(EXPECTED_ADDRESS), "{text}");
        }
    }
}
