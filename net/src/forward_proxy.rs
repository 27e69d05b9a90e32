//! Selects the HTTP proxy for an endpoint from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! HTTP clients and Go's gRPC client read these variables differently, so each has a constructor.

use std::error::Error;
use std::net::Ipv6Addr;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use url::{Host, Url};

const HTTPS_PROXY: [&str; 2] = ["HTTPS_PROXY", "https_proxy"];
const HTTP_PROXY: [&str; 2] = ["HTTP_PROXY", "http_proxy"];
const NO_PROXY: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// An HTTP proxy.
#[derive(Debug)]
pub struct ForwardProxy {
    /// The proxy's URL, with credentials removed so that it can appear in error messages.
    pub url: Url,
    /// The value of the `Proxy-Authorization` header.
    pub authorization: Option<HeaderValue>,
}

impl ForwardProxy {
    /// Returns the proxy for HTTP requests to `endpoint`, or `None` for a direct connection. The
    /// callback `variable` takes a list of environment variable names, and returns the value of the
    /// first variable that is set.
    pub fn for_endpoint(
        endpoint: &Url,
        variable: impl Fn(&[&str]) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let names = match endpoint.scheme() {
            "https" => HTTPS_PROXY,
            _ => HTTP_PROXY,
        };
        let Some(mut value) = variable(&names) else {
            return Ok(None);
        };
        let no_proxy = variable(&NO_PROXY).unwrap_or_default();
        if is_excluded(endpoint, no_proxy.split([',', ' '])) {
            return Ok(None);
        }
        if !value.contains("://") {
            value.insert_str(0, "http://");
        }
        let url = Url::parse(&value).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        // Connect directly to a loopback endpoint unless the proxy is also local. A proxy on
        // another host cannot reach this host's loopback interface.
        if is_loopback(endpoint) && !url.as_ref().is_some_and(is_loopback) {
            return Ok(None);
        }
        let proxy = url.and_then(|url| Self::new(&url));
        proxy.map(Some).ok_or_else(|| invalid(names[0], endpoint))
    }

    /// Like [`Self::for_endpoint`], for a gRPC connection to `address`, which is `host:port`.
    ///
    /// Go's gRPC client reads `HTTPS_PROXY` for plaintext endpoints too, and never uses it for a
    /// local one. It ignores the scheme of the proxy's URL, and always speaks plain HTTP to it.
    pub(crate) fn for_grpc(
        address: &str,
        variable: impl Fn(&[&str]) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let endpoint = Url::parse(&format!("https://{address}")).ok();
        let endpoint = endpoint.filter(|it| !is_loopback(it));
        let (Some(endpoint), Some(value)) = (endpoint, variable(&HTTPS_PROXY)) else {
            return Ok(None);
        };
        let no_proxy = variable(&NO_PROXY).unwrap_or_default();
        let entries = no_proxy.split([',', ' ']);
        let entries = entries.filter(|it| !names_only_subdomains_of(&endpoint, it));
        if is_excluded(&endpoint, entries) {
            return Ok(None);
        }
        let proxy = plain_http_url(&value).and_then(|url| Self::new(&url));
        proxy
            .map(Some)
            .ok_or_else(|| invalid(HTTPS_PROXY[0], &endpoint))
    }

    /// Sends `CONNECT address` over a connection to this proxy. A successful response can be
    /// upgraded to the tunnel.
    pub async fn request_tunnel(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: &str,
    ) -> Result<Response<Incoming>, Box<dyn Error + Send + Sync>> {
        let mut request = Request::connect(address).header(header::HOST, address);
        if let Some(credentials) = &self.authorization {
            request = request.header(header::PROXY_AUTHORIZATION, credentials);
        }
        let request = request.body(Empty::<Bytes>::new())?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender.send_request(request).await?)
    }

    /// Parses a proxy URL. Any credentials are removed from the URL and become the value of the
    /// `Proxy-Authorization` header.
    fn new(url: &Url) -> Option<Self> {
        let matcher = Matcher::builder().all(url.as_str()).build();
        let found = matcher.intercept(&http::Uri::from_static("http://any/"))?;
        Some(Self {
            url: found.uri().to_string().parse().ok()?,
            authorization: found.basic_auth().cloned(),
        })
    }
}

/// Returns the error for an invalid proxy URL. It omits that URL, which may contain a password.
fn invalid(variable: &str, endpoint: &Url) -> String {
    let host = endpoint.host_str().unwrap_or_default();
    format!(
        "{variable} is not the URL of an http or https proxy: correct it, or add {host} to NO_PROXY"
    )
}

/// Parses a proxy's URL, and replaces its scheme with `http`. The old scheme implies the port.
fn plain_http_url(value: &str) -> Option<Url> {
    let (scheme, rest) = value.split_once("://").unwrap_or(("http", value));
    let given = Url::parse(&format!("{scheme}://{rest}")).ok()?;
    let mut url = Url::parse(&format!("http://{rest}")).ok()?;
    url.set_port(given.port_or_known_default()).ok()?;
    Some(url)
}

/// Returns whether a `NO_PROXY` entry is `.HOST` or `*.HOST`, which Go does not apply to `HOST`.
fn names_only_subdomains_of(endpoint: &Url, entry: &str) -> bool {
    let domain = entry.trim_start_matches('*').strip_prefix('.');
    let domain = domain.and_then(|it| it.split(':').next());
    domain.is_some_and(|it| Some(&*it.to_lowercase()) == endpoint.domain())
}

fn is_excluded<'a>(endpoint: &Url, no_proxy: impl Iterator<Item = &'a str>) -> bool {
    // hyper-util's `Matcher` supports domains, addresses and CIDR blocks, but not ports or
    // wildcards. Strip the endpoint's port and any leading `*.` from each `NO_PROXY` item first.
    let port = format!(":{}", endpoint.port_or_known_default().unwrap_or_default());
    let entries: Vec<_> = no_proxy
        .map(str::trim)
        .map(|entry| match entry.parse::<Ipv6Addr>() {
            Ok(_) => entry,
            Err(_) => entry.strip_suffix(&port).unwrap_or(entry),
        })
        .map(|entry| entry.strip_prefix("*.").unwrap_or(entry))
        .map(|entry| entry.trim_matches(['[', ']']))
        .collect();
    let matcher = Matcher::builder().all("any").no(entries.join(",")).build();
    let uri = endpoint.origin().ascii_serialization().parse();
    entries.contains(&"*") || uri.is_ok_and(|uri| matcher.intercept(&uri).is_none())
}

/// Returns whether `url` names this host's loopback interface.
pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost" || name.ends_with(".localhost"),
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.to_canonical().is_loopback(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> impl Fn(&[&str]) -> Option<String> {
        move |names| {
            let value = |name: &&str| variables.iter().find(|(known, _)| known == name);
            names.iter().find_map(value).map(|(_, it)| (*it).to_owned())
        }
    }

    fn select(endpoint: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let proxy = ForwardProxy::for_endpoint(&endpoint.parse().unwrap(), environment(variables))?;
        Ok(proxy.map(|proxy| proxy.url.to_string()))
    }

    #[test]
    fn the_scheme_selects_the_variable_in_either_case() {
        let upper = [("HTTPS_PROXY", "https://a:1"), ("HTTP_PROXY", "u:p@b:2")];
        let lower = [
            ("https_proxy", "c:3"),
            ("http_proxy", "http://[fd00::1]:4/"),
        ];
        let both = [upper, lower].concat();
        for (endpoint, variables, proxy) in [
            ("https://s3.test", &both[..], Some("https://a:1/")),
            ("http://s3.test", &both[..], Some("http://b:2/")),
            ("https://s3.test", &lower[..], Some("http://c:3/")),
            ("http://s3.test", &lower[..], Some("http://[fd00::1]:4/")),
            ("http://s3.test", &upper[..1], None),
            ("https://s3.test", &upper[1..], None),
            ("http://127.0.0.1:9000", &both[..], None),
            ("http://bucket.localhost", &both[..], None),
        ] {
            let selected = select(endpoint, variables).expect(endpoint);
            assert_eq!(selected.as_deref(), proxy, "{endpoint} {variables:?}");
        }
    }

    #[test]
    fn no_proxy_matches_domains_addresses_and_ports() {
        for (endpoint, no_proxy, is_direct) in [
            ("http://s3.corp.test", "other, corp.test", true),
            ("http://s3.corp.test", ".CORP.test", true),
            ("http://s3.corp.test", "*.corp.test", true),
            ("http://s3.corp.test", "orp.test", false),
            ("http://s3.corp.test", "s3.corp.test:80", true),
            ("http://s3.corp.test:9000", "s3.corp.test:9000", true),
            ("http://s3.corp.test:9000", "s3.corp.test:9001", false),
            ("http://192.0.2.7:9000", "192.0.2.0/24", true),
            ("http://192.0.2.7:9000", "192.0.2.8,", false),
            ("http://192.0.2.7:9000", "*", true),
            ("http://[fd00::1]:9000", "fd00::1", true),
            ("http://[fd00::1:9000]:9000", "fd00::1:9000", true),
            ("http://[fd00::1]:9000", "[fd00::1]:9000", true),
        ] {
            for name in ["NO_PROXY", "no_proxy"] {
                let selected = select(endpoint, &[("HTTP_PROXY", "proxy:1"), (name, no_proxy)]);
                let selected = selected.expect(endpoint);
                assert_eq!(selected.is_none(), is_direct, "{endpoint} {no_proxy}");
            }
        }
    }

    #[test]
    fn grpc_speaks_plain_http_to_a_proxy_with_any_scheme() {
        for (value, url) in [
            ("https://u:p@proxy:3128/", "http://proxy:3128/"),
            ("socks5://[fd00::1]:7890", "http://[fd00::1]:7890/"),
            ("https://proxy:443", "http://proxy:443/"),
            ("http://proxy:80", "http://proxy/"),
            ("https://proxy", "http://proxy:443/"),
            ("u:p@proxy", "http://proxy/"),
        ] {
            let variables = [("https_proxy", value)];
            let proxy = ForwardProxy::for_grpc("db.test:2379", environment(&variables));
            let proxy = proxy.expect(value).expect(value);
            assert_eq!(proxy.url.as_str(), url);
            assert_eq!(proxy.authorization.is_some(), value.contains('@'));
        }
    }

    #[test]
    fn grpc_applies_a_leading_dot_in_no_proxy_only_to_subdomains() {
        for (no_proxy, is_direct) in [
            (".test", true),
            ("db.test", true),
            (".DB.test", false),
            ("*.db.test:2379", false),
            (".db.test, db.test:2379", true),
        ] {
            let variables = [("HTTPS_PROXY", "proxy:1"), ("NO_PROXY", no_proxy)];
            let proxy = ForwardProxy::for_grpc("db.test:2379", environment(&variables));
            assert_eq!(proxy.unwrap().is_none(), is_direct, "{no_proxy}");
        }
    }

    #[test]
    fn an_unusable_proxy_is_rejected_without_showing_its_password() {
        for value in ["socks5://user:secret@proxy:1080", "http://user:secret@:x"] {
            let proxy = ("HTTPS_PROXY", value);
            let error = select("https://s3.test", &[proxy]).expect_err(value);
            assert!(error.contains("HTTPS_PROXY") && !error.contains("secret"));
            let excluded = select("https://s3.test", &[proxy, ("NO_PROXY", "s3.test")]);
            assert_eq!(excluded, Ok(None));
        }
    }
}
