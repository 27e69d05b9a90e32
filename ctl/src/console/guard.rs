//! Access to the console: with the token, from a page of this console and no other.
//!
//! The token is the first part of every path, so that nothing at all is served without it. `Host` must be an address of
//! this machine: a foreign name that was made to lead here (DNS rebinding) is refused. `Origin`, which browsers add to
//! what changes anything, must be the console's own.

use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Response, StatusCode};

use super::reply::{Body, Refusal};

/// Random bytes of a token.
const TOKEN_BYTES: usize = 24;

/// Only what the console itself serves is loaded, shown and asked; no other page may put it into a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The rules for requests.
#[derive(Debug)]
pub(crate) struct Guard {
    token: String,
    is_tls: bool,
    /// Only loopback addresses are names of this console.
    is_loopback: bool,
    /// Further names that the user gave.
    names: Vec<String>,
}

impl Guard {
    /// Draws a token.
    pub(crate) fn new(is_tls: bool, is_loopback: bool, names: Vec<String>) -> Self {
        let mut bytes = [0; TOKEN_BYTES];
        aws_lc_rs::rand::fill(&mut bytes).expect("the system has random bytes");
        Self {
            token: bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
            is_tls,
            is_loopback,
            names,
        }
    }

    /// The secret part of the address.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// The path behind the token, if the request may be answered.
    pub(crate) fn admit<'p>(&self, path: &'p str, headers: &HeaderMap) -> Result<&'p str, Refusal> {
        let refuse = |words: &str| Refusal::new(StatusCode::FORBIDDEN, words);
        let text = |name: HeaderName| headers.get(name).map(HeaderValue::to_str).transpose();
        let host = text(header::HOST).ok().flatten().unwrap_or_default();
        if !self.is_own(host) {
            return Err(refuse(
                "the Host header does not match the console's address or a --listen-name",
            ));
        }
        let scheme = if self.is_tls { "https" } else { "http" };
        match text(header::ORIGIN) {
            Ok(None) => {}
            Ok(Some(origin)) if origin == format!("{scheme}://{host}") => {}
            _ => return Err(refuse("cross-origin requests are not allowed")),
        }
        let (token, rest) = path[1.min(path.len())..]
            .split_once('/')
            .unwrap_or_default();
        let is_right = verify_slices_are_equal(token.as_bytes(), self.token.as_bytes());
        is_right.map(|()| rest).map_err(|_| {
            refuse("missing or invalid token: use the full URL that quoratectl ui printed")
        })
    }

    fn is_own(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };
        let name = authority.host();
        let address = name.trim_start_matches('[').trim_end_matches(']');
        match address.parse::<IpAddr>() {
            // A number cannot be made to lead elsewhere.
            Ok(address) => address.is_loopback() || !self.is_loopback,
            Err(_) => name == "localhost" || self.names.iter().any(|own| own == name),
        }
    }
}

/// Adds what browsers are to hold to.
pub(crate) fn protect(response: &mut Response<Body>) {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        // The address has the token.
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

    fn admit(guard: &Guard, path: &str, headers: &[(HeaderName, &str)]) -> Result<String, String> {
        let value = |text: &str| HeaderValue::from_str(text).expect("printable");
        let headers = headers
            .iter()
            .map(|(name, text)| (name.clone(), value(text)));
        let admitted = guard.admit(path, &headers.collect());
        admitted.map(str::to_owned).map_err(|refusal| refusal.words)
    }

    #[test]
    fn only_the_token_opens_the_console() {
        let guard = Guard::new(false, true, Vec::new());
        let host = [(header::HOST, "127.0.0.1:80")];
        let path = format!("/{}/api/about", guard.token());
        assert_eq!(admit(&guard, &path, &host).expect("admitted"), "api/about");
        let another = Guard::new(false, true, Vec::new());
        for path in [
            "",
            "/",
            "//api/about",
            "/api/about",
            &format!("/{}/", another.token()),
        ] {
            let words = admit(&guard, path, &host).expect_err("refused");
            assert!(words.contains("token"), "{path}: {words}");
        }
    }

    #[test]
    fn foreign_names_and_pages_are_refused() {
        let guard = Guard::new(false, true, vec!["box.example".to_owned()]);
        let path = format!("/{}/", guard.token());
        let asked = |host: &str, origin: Option<&str>| {
            let origin = origin.map(|origin| (header::ORIGIN, origin));
            let host = (header::HOST, host);
            admit(
                &guard,
                &path,
                &[Some(host), origin]
                    .into_iter()
                    .flatten()
                    .collect::<Vec<_>>(),
            )
        };
        for host in ["127.0.0.1:1", "localhost:1", "[::1]:1", "box.example:1"] {
            asked(host, None).expect(host);
            asked(host, Some(&format!("http://{host}"))).expect(host);
            asked(host, Some("http://evil.example")).expect_err(host);
            asked(host, Some("null")).expect_err(host);
            asked(host, Some(&format!("https://{host}"))).expect_err(host);
        }
        for host in [
            "",
            "evil.example:1",
            "127.0.0.1.evil.example",
            "192.0.2.1:1",
            "localhost.evil",
        ] {
            asked(host, None).expect_err(host);
        }
    }
}
