//! Access control for the console: a secret URL token, plus protection against DNS rebinding and
//! cross-site request forgery (CSRF).
//!
//! - The token is the first segment of every path, so nothing is served without it.
//! - The `Host` header must be an IP address or an allowed name, which defeats DNS rebinding.
//! - The `Origin` header, which browsers send with state-changing requests, must be the console's
//!   own origin if present.

use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Response, StatusCode};

use super::response::{ApiError, Body};

/// The number of random bytes in the secret token that every console URL must contain.
const TOKEN_BYTES: usize = 24;

/// The Content Security Policy. The web app may load resources from and connect to only the
/// console's own origin, and other pages may not embed it in a frame.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Checks the token, `Host` and `Origin` of each request.
#[derive(Debug)]
pub(crate) struct Guard {
    token: String,
    is_tls: bool,
    /// Whether the console listens on a loopback address. If so, an IP address in the `Host` header
    /// must also be a loopback address.
    is_loopback: bool,
    /// Additional allowed host names, from `--listen-name`.
    names: Vec<String>,
}

impl Guard {
    /// Creates the console's access check, with a new random token that every URL must contain.
    pub(crate) fn new(is_tls: bool, is_loopback: bool, names: Vec<String>) -> Self {
        let mut bytes = [0; TOKEN_BYTES];
        aws_lc_rs::rand::fill(&mut bytes).expect("the random number generator is available");
        Self {
            token: bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
            is_tls,
            is_loopback,
            names,
        }
    }

    /// Returns the secret token that every request path must start with.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// Checks the request's `Host`, `Origin` and token, and returns the path after the token.
    pub(crate) fn authorize<'p>(
        &self,
        path: &'p str,
        headers: &HeaderMap,
    ) -> Result<&'p str, ApiError> {
        let forbidden = |message: &str| ApiError::new(StatusCode::FORBIDDEN, message);
        let text = |name: HeaderName| headers.get(name).map(HeaderValue::to_str).transpose();
        let host = text(header::HOST).ok().flatten().unwrap_or_default();
        if !self.is_allowed_host(host) {
            return Err(forbidden(
                "the Host header does not match the console's address or a --listen-name",
            ));
        }
        let scheme = if self.is_tls { "https" } else { "http" };
        match text(header::ORIGIN) {
            Ok(None) => {}
            Ok(Some(origin)) if origin == format!("{scheme}://{host}") => {}
            _ => return Err(forbidden("cross-origin requests are not allowed")),
        }
        let (token, rest) = path[1.min(path.len())..]
            .split_once('/')
            .unwrap_or_default();
        let token_check = verify_slices_are_equal(token.as_bytes(), self.token.as_bytes());
        token_check.map(|()| rest).map_err(|_| {
            forbidden("missing or invalid token: use the full URL that quoratectl ui printed")
        })
    }

    fn is_allowed_host(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };
        let name = authority.host();
        let address = name.trim_start_matches('[').trim_end_matches(']');
        match address.parse::<IpAddr>() {
            // Any IP address is safe from DNS rebinding, because that attack needs a host name.
            // However, if the console listens on loopback, only loopback addresses are accepted.
            Ok(address) => address.is_loopback() || !self.is_loopback,
            Err(_) => name == "localhost" || self.names.iter().any(|allowed| allowed == name),
        }
    }
}

/// Adds the security headers that every response carries.
pub(crate) fn add_security_headers(response: &mut Response<Body>) {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        // The URL contains the secret access token, so the browser must not send it to other sites
        // in a `Referer` header.
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    let name = HeaderName::from_static("cross-origin-resource-policy");
    headers.insert(name, HeaderValue::from_static("same-origin"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorize(
        guard: &Guard,
        path: &str,
        headers: &[(HeaderName, &str)],
    ) -> Result<String, String> {
        let value = |text: &str| HeaderValue::from_str(text).unwrap();
        let headers = headers
            .iter()
            .map(|(name, text)| (name.clone(), value(text)));
        let result = guard.authorize(path, &headers.collect());
        result.map(str::to_owned).map_err(|error| error.message)
    }

    #[test]
    fn requests_without_the_token_are_rejected() {
        let guard = Guard::new(false, true, Vec::new());
        let host = [(header::HOST, "127.0.0.1:80")];
        let path = format!("/{}/api/about", guard.token());
        assert_eq!(authorize(&guard, &path, &host).unwrap(), "api/about");
        let another = Guard::new(false, true, Vec::new());
        for path in [
            "",
            "/",
            "//api/about",
            "/api/about",
            &format!("/{}/", another.token()),
        ] {
            let message = authorize(&guard, path, &host).unwrap_err();
            assert!(message.contains("token"), "{path}: {message}");
        }
    }

    #[test]
    fn foreign_hosts_and_origins_are_rejected() {
        let guard = Guard::new(false, true, vec!["box.example".to_owned()]);
        let path = format!("/{}/", guard.token());
        let request = |host: &str, origin: Option<&str>| {
            let mut headers = vec![(header::HOST, host)];
            headers.extend(origin.map(|origin| (header::ORIGIN, origin)));
            authorize(&guard, &path, &headers)
        };
        for host in ["127.0.0.1:1", "localhost:1", "[::1]:1", "box.example:1"] {
            request(host, None).expect(host);
            request(host, Some(&format!("http://{host}"))).expect(host);
            request(host, Some("http://evil.example")).expect_err(host);
            request(host, Some("null")).expect_err(host);
            request(host, Some(&format!("https://{host}"))).expect_err(host);
        }
        for host in [
            "",
            "evil.example:1",
            "127.0.0.1.evil.example",
            "192.0.2.1:1",
            "localhost.evil",
        ] {
            request(host, None).expect_err(host);
        }
    }
}
