//! Selects the HTTP proxy for an endpoint from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use std::error::Error;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use url::{Host, Url};

/// An HTTP proxy.
#[derive(Debug)]
pub struct ForwardProxy {
    /// The proxy's URL, with credentials removed so that it can appear in error messages.
    pub url: Url,
    /// The value of the `Proxy-Authorization` header.
    pub authorization: Option<HeaderValue>,
}

impl ForwardProxy {
    /// Returns the proxy for `endpoint`, or `None` for a direct connection. The callback `variable`
    /// takes a list of environment variable names, and returns the value of the first variable that
    /// is set.
    pub fn for_endpoint(
        endpoint: &Url,
        variable: impl Fn(&[&str]) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let names = match endpoint.scheme() {
            "https" => ["HTTPS_PROXY", "https_proxy"],
            _ => ["HTTP_PROXY", "http_proxy"],
        };
        let Some(mut value) = variable(&names) else {
            return Ok(None);
        };
        let no_proxy = variable(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
        if is_excluded(endpoint, &no_proxy) {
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
        // The error message omits the proxy URL, because the URL may contain a password.
        let proxy = url.and_then(|url| Self::new(&url)).ok_or_else(|| {
            let host = endpoint.host_str().unwrap_or_default();
            format!(
                "{} is not the URL of an http or https proxy: correct it, or add {host} to NO_PROXY",
                names[0]
            )
        })?;
        Ok(Some(proxy))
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

fn is_excluded(endpoint: &Url, no_proxy: &str) -> bool {
    // hyper-util's `Matcher` supports domains, addresses and CIDR blocks, but not ports or
    // wildcards. Strip the endpoint's port and any leading `*.` from each `NO_PROXY` item first.
    let port = format!(":{}", endpoint.port_or_known_default().unwrap_or_default());
    let entries: Vec<_> = no_proxy
        .split([',', ' '])
        .map(|entry| entry.strip_suffix(&port).unwrap_or(entry))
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

    fn select(endpoint: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let variable = |names: &[&str]| {
            let value = |name: &&str| variables.iter().find(|(known, _)| known == name);
            names.iter().find_map(value).map(|(_, it)| (*it).to_owned())
        };
        let proxy = ForwardProxy::for_endpoint(&endpoint.parse().unwrap(), variable)?;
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
