//! Parsing and formatting of member URLs, compatible with Go's `net/url` as etcd uses it.
//!
//! Every etcd member parses all URLs in the member list at startup, and exits if Go's parser
//! rejects one. This module therefore accepts the same URLs as Go. It also formats them as Go does,
//! because member IDs are hashes of that text. It never resolves names or opens connections.
//!
//! ```text
//!   http://  user:password@  10.0.0.1:2380  ?query  #fragment   also https; no path
//!   unix://  user:password@  host:1  /path  ?query  #fragment   also unixs; socket = host + path
//! ```

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use super::escape::{Part, canonical, escape, unescape};

/// The transport that a URL selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    /// Plaintext TCP.
    Http,
    /// TCP with TLS.
    Https,
    /// A Unix socket.
    Unix,
    /// A Unix socket with TLS.
    Unixs,
}

impl Scheme {
    const ALL: [Self; 4] = [Self::Http, Self::Https, Self::Unix, Self::Unixs];

    /// Returns the scheme as written in a URL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }

    /// Whether the traffic is encrypted.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }

    /// Whether the transport is a Unix socket.
    pub fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

/// A client or peer URL of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Url {
    /// The transport.
    pub scheme: Scheme,
    /// The host name or IP address (IPv6 without brackets), or the path of a Unix socket.
    pub host: String,
    /// The port, or 0 for a Unix socket or an empty port.
    pub port: u16,
    /// The URL as Go formats it.
    text: String,
}

impl Url {
    /// Parses one URL.
    ///
    /// # Errors
    /// Returns etcd's error message if `text` is not a valid member URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (locator, fragment) = text.split_once('#').unwrap_or((text, ""));
        let parse_error = |reason: String| format!("parse {locator:?}: {reason}");
        let parts = Parts::split(locator).map_err(parse_error)?;
        let fragment = canonical(fragment, Part::Fragment)
            .map_err(|reason| format!("parse {text:?}: {reason}"))?;
        let scheme = Scheme::ALL
            .into_iter()
            .find(|scheme| scheme.as_str() == parts.scheme);
        let scheme = scheme
            .ok_or_else(|| format!("URL scheme must be http, https, unix, or unixs: {text}"))?;
        let (host, port) = if scheme.is_unix() {
            (parts.socket(), 0)
        } else {
            let (host, port) = parts.host_and_port().ok_or_else(|| {
                format!("URL address does not have the form \"host:port\": {text}")
            })?;
            if !parts.path.is_empty() {
                return Err(format!("URL must not contain a path: {text}"));
            }
            // Go accepts a port above 65535, but nothing could connect to it, so reject it.
            let number = if port.is_empty() { Ok(0) } else { port.parse() };
            let number = number.map_err(|_| {
                parse_error(format!("invalid port {:?} after host", format!(":{port}")))
            })?;
            (host, number)
        };
        let mut text = parts.text();
        if !fragment.is_empty() {
            text.push('#');
            text.push_str(&fragment);
        }
        Ok(Self {
            scheme,
            host,
            port,
            text,
        })
    }

    /// Builds a URL from a scheme, host and port.
    pub fn at(scheme: Scheme, host: &str, port: u16) -> Self {
        let printed = escape(host.as_bytes(), Part::Host);
        let authority = if host.contains(':') {
            format!("[{printed}]:{port}")
        } else {
            format!("{printed}:{port}")
        };
        Self {
            scheme,
            host: host.to_owned(),
            port,
            text: format!("{}://{authority}", scheme.as_str()),
        }
    }

    /// Parses comma-separated URLs, and returns them sorted and deduplicated.
    ///
    /// # Errors
    /// Returns etcd's error message for the first invalid URL.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut urls = text
            .split(',')
            .map(Self::parse)
            .collect::<Result<Vec<_>, _>>()?;
        sort(&mut urls);
        urls.dedup();
        Ok(urls)
    }

    /// Returns the address to dial or bind: `host:port`, or the path of a Unix socket.
    pub fn address(&self) -> String {
        match (self.scheme.is_unix(), self.host.contains(':')) {
            (true, _) => self.host.clone(),
            (false, true) => format!("[{}]:{}", self.host, self.port),
            (false, false) => format!("{}:{}", self.host, self.port),
        }
    }

    /// The host as an IP address, if it is one.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Formats each URL as a string.
pub fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

/// Orders URLs by their text, as etcd does.
pub fn sort(urls: &mut [Url]) {
    urls.sort_by_cached_key(Url::to_string);
}

/// The components of a URL, excluding its fragment.
#[derive(Debug, Default)]
struct Parts<'a> {
    /// The scheme in lowercase.
    scheme: String,
    /// The text after the scheme's colon, such as `me` in `mailto:me`. Empty if that text starts
    /// with a slash. Go calls this the opaque part of a URL.
    opaque: &'a str,
    /// Whether `//` follows the scheme.
    has_authority: bool,
    /// The formatted userinfo, including the `@`.
    user: String,
    /// The percent-decoded host and port.
    host: Vec<u8>,
    /// The path, still percent-encoded.
    path: &'a str,
    /// The raw query, including the `?`.
    query: &'a str,
}

impl<'a> Parts<'a> {
    fn split(text: &'a str) -> Result<Self, String> {
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err("net/url: invalid control character in URL".to_owned());
        }
        let (scheme, rest) = split_scheme(text)?;
        let (rest, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let mut parts = Self {
            scheme: scheme.to_ascii_lowercase(),
            query,
            ..Self::default()
        };
        if !rest.starts_with('/') {
            if scheme.is_empty() && rest.split('/').next().is_some_and(|it| it.contains(':')) {
                return Err("first path segment in URL cannot contain colon".to_owned());
            }
            parts.opaque = rest;
            return Ok(parts);
        }
        parts.path = rest;
        if let Some(rest) = rest.strip_prefix("//") {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let (user, host) = authority
                .rsplit_once('@')
                .map_or((None, authority), |(user, host)| (Some(user), host));
            parts.has_authority = true;
            parts.host = parse_host(host, &parts.scheme)?;
            parts.user = user.map(parse_userinfo).transpose()?.unwrap_or_default();
            parts.path = path;
        }
        unescape(parts.path, Part::Path)?;
        Ok(parts)
    }

    /// Returns the path of the Unix socket.
    fn socket(&self) -> String {
        let mut name = self.host.clone();
        name.extend(
            unescape(self.path, Part::Path).expect("the path was validated during parsing"),
        );
        name.extend_from_slice(self.opaque.as_bytes());
        String::from_utf8(name)
            .unwrap_or_else(|name| escape(name.as_bytes(), Part::Path).into_owned())
    }

    /// Returns the host (without brackets) and port, or `None` unless the form is `host:port`.
    fn host_and_port(&self) -> Option<(String, String)> {
        let colon = self.host.iter().rposition(|byte| *byte == b':')?;
        let (host, port) = (&self.host[..colon], &self.host[colon + 1..]);
        let host = match host.strip_prefix(b"[") {
            Some(host) => host.strip_suffix(b"]")?,
            None if host.iter().any(|byte| matches!(byte, b':' | b'[' | b']')) => return None,
            None => host,
        };
        let host = String::from_utf8(host.to_vec())
            .unwrap_or_else(|_| escape(host, Part::Host).into_owned());
        Some((host, String::from_utf8_lossy(port).into_owned()))
    }

    /// Formats the URL as Go does.
    fn text(&self) -> String {
        let path = canonical(self.path, Part::Path).expect("the path was validated during parsing");
        let host = escape(&self.host, Part::Host);
        let is_empty = host.is_empty() && path.is_empty() && self.user.is_empty();
        let slashes = if self.has_authority && !is_empty {
            "//"
        } else {
            ""
        };
        let Self {
            scheme,
            opaque,
            user,
            query,
            ..
        } = self;
        format!("{scheme}:{opaque}{slashes}{user}{host}{path}{query}")
    }
}

/// Splits `text` into its scheme, which is empty if absent, and the remainder.
fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    let is_scheme_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
    match text.split_once(':') {
        Some(("", _)) => Err("missing protocol scheme".to_owned()),
        Some((scheme, rest))
            if scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.chars().all(is_scheme_char) =>
        {
            Ok((scheme, rest))
        }
        _ => Ok(("", text)),
    }
}

/// Validates `user:password` and returns it normalized, with a trailing `@`.
fn parse_userinfo(text: &str) -> Result<String, String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c);
    if !text.chars().all(is_valid) {
        return Err("net/url: invalid userinfo".to_owned());
    }
    let printed = text.splitn(2, ':').map(|component| {
        let component = unescape(component, Part::User)?;
        Ok(escape(&component, Part::User).into_owned())
    });
    let printed = printed.collect::<Result<Vec<_>, String>>()?;
    Ok(format!("{}@", printed.join(":")))
}

/// Validates `host:port` and returns it percent-decoded.
fn parse_host(text: &str, scheme: &str) -> Result<Vec<u8>, String> {
    if let Some(bracket) = text.rfind('[') {
        if bracket > 0 {
            return Err("invalid IP-literal".to_owned());
        }
        let (address, port) = text[1..].rsplit_once(']').ok_or("missing ']' in host")?;
        check_port(port)?;
        let address = parse_ipv6(address)?;
        return Ok([b"[", address.as_slice(), b"]", port.as_bytes()].concat());
    }
    // For HTTP and HTTPS, the port starts at the first colon, so an IPv6 address without brackets
    // fails the port check. Other schemes use the last colon.
    let colon = if matches!(scheme, "http" | "https") {
        text.find(':')
    } else {
        text.rfind(':')
    };
    check_port(colon.map_or("", |colon| &text[colon..]))?;
    unescape(text, Part::Host)
}

/// Validates and decodes an IPv6 address, with an optional zone after `%25`.
fn parse_ipv6(text: &str) -> Result<Vec<u8>, String> {
    let (address, zone) = text.split_at(text.find("%25").unwrap_or(text.len()));
    let mut decoded = unescape(address, Part::Host)?;
    decoded.extend(unescape(zone, Part::Zone)?);
    let text = String::from_utf8_lossy(&decoded);
    let (address, zone) = text
        .split_once('%')
        .map_or((&*text, None), |(address, zone)| (address, Some(zone)));
    let invalid_host = |reason: &str| format!("invalid host: ParseAddr({text:?}): {reason}");
    if address.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err("invalid IP-literal".to_owned());
    }
    // Reject an invalid address, and also an IPv6 zone ID (the part after `%`) that is not ASCII.
    // Go accepts such a zone ID, but then formats the URL in a way that Go itself cannot parse.
    if address.parse::<Ipv6Addr>().is_err() || !decoded.is_ascii() {
        return Err(invalid_host("unable to parse IP"));
    }
    if zone == Some("") {
        return Err(invalid_host("zone must be a non-empty string"));
    }
    Ok(decoded)
}

/// Checks that `text` is either empty or a colon followed by digits.
fn check_port(text: &str) -> Result<(), String> {
    let digits = text.strip_prefix(':').or(text.is_empty().then_some(""));
    if digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit())) {
        Ok(())
    } else {
        Err(format!("invalid port {text:?} after host"))
    }
}

#[cfg(test)]
mod tests;
