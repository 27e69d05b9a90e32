//! Signs and verifies JSON Web Tokens with etcd's claims: `username`, `revision` and `exp`.
//!
//! Verification always uses the configured algorithm, never one chosen by the token. A token is
//! bound to the auth revision of its login, so any change to users or roles makes all tokens stale.
//!
//! This module does not use the `jsonwebtoken` crate because its version 12 has no ES512 and cannot
//! read SEC1 (`EC PRIVATE KEY`) files, both of which etcd accepts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_core::state::auth::Identity;
use serde::{Deserialize, Serialize};

use super::IssueError;
use super::keys::Keys;

/// Signs and verifies tokens.
#[derive(Debug)]
pub(crate) struct Jwt {
    pub(super) keys: Keys,
    pub(super) ttl: Duration,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: String,
}

/// The claims of a new JWT, in the order in which Go serializes them. `exp` and `revision` are
/// written as integers, but etcd reads them as floating point, as Go does with all JSON numbers.
#[derive(Serialize)]
struct Claims<'a> {
    exp: u64,
    revision: u64,
    username: &'a str,
}

#[derive(Deserialize)]
struct ParsedClaims {
    exp: Option<f64>,
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

impl Jwt {
    pub(super) fn new(keys: Keys, ttl: Duration) -> Self {
        Self { keys, ttl }
    }

    /// Returns a signed token for the user and auth revision in `identity`.
    pub(super) fn sign(&self, identity: &Identity) -> Result<String, IssueError> {
        self.sign_until(identity, unix_time().saturating_add(self.ttl))
    }

    fn sign_until(&self, identity: &Identity, expiry: Duration) -> Result<String, IssueError> {
        let header = Header {
            alg: self.keys.algorithm().to_owned(),
            typ: "JWT".to_owned(),
        };
        let claims = Claims {
            exp: expiry.as_secs(),
            revision: identity.revision,
            username: &identity.user,
        };
        let signing_input = format!("{}.{}", encode_segment(&header), encode_segment(&claims));
        let signature = self.keys.sign(signing_input.as_bytes())?;
        let signature = URL_SAFE_NO_PAD.encode(signature);
        Ok(format!("{signing_input}.{signature}"))
    }

    /// Returns the token's user, or `None` if the token is malformed, is not signed with the
    /// configured key, or is outside its validity period.
    pub(super) fn verify(&self, token: &str) -> Option<Identity> {
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let header: Header = decode_segment(header)?;
        if header.alg != self.keys.algorithm() {
            return None;
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if !self.keys.verify(signing_input.as_bytes(), &signature) {
            return None;
        }
        let claims: ParsedClaims = decode_segment(claims)?;
        let now = unix_time().as_secs_f64();
        let is_expired = claims.exp.is_some_and(|expiry| now >= expiry);
        let is_not_yet_valid = claims.nbf.is_some_and(|not_before| now < not_before);
        (!is_expired && !is_not_yet_valid).then_some(Identity {
            user: claims.username,
            revision: claims.revision as u64,
        })
    }
}

fn encode_segment(value: &impl Serialize) -> String {
    URL_SAFE_NO_PAD
        .encode(serde_json::to_vec(value).expect("strings and integers serialize to JSON"))
}

fn decode_segment<T: for<'a> Deserialize<'a>>(segment: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(segment).ok()?).ok()
}

fn unix_time() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::keys::Method;
    use super::*;

    fn jwt(secret: &[u8]) -> Jwt {
        let method = Method::from_name("HS256").unwrap();
        let keys = Keys::load(method, None, Some(secret)).unwrap();
        Jwt::new(keys, Duration::from_secs(60))
    }

    fn alice() -> Identity {
        Identity {
            user: "alice".into(),
            revision: 9,
        }
    }

    #[test]
    fn token_verifies_only_with_the_signing_key() {
        let token = jwt(b"secret").sign(&alice()).unwrap();
        assert_eq!(jwt(b"secret").verify(&token), Some(alice()));
        assert_eq!(jwt(b"other").verify(&token), None);
    }

    #[test]
    fn tampered_tokens_are_rejected() {
        let jwt = jwt(b"secret");
        let token = jwt.sign(&alice()).unwrap();
        for at in 0..token.len() {
            let mut bytes = token.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let tampered = String::from_utf8(bytes).unwrap();
            assert_eq!(jwt.verify(&tampered), None, "byte {at}");
        }
        for bad in ["", ".", "..", "a.b", "a.b.c", &token[..token.len() - 1]] {
            assert_eq!(jwt.verify(bad), None, "{bad}");
        }
    }

    #[test]
    fn tokens_with_another_algorithm_are_rejected() {
        let jwt = jwt(b"secret");
        let claims = Claims {
            exp: u64::from(u32::MAX),
            revision: 9,
            username: "root",
        };
        for alg in ["none", "HS384", "RS256", ""] {
            let header = Header {
                alg: alg.to_owned(),
                typ: "JWT".to_owned(),
            };
            let signing_input = format!("{}.{}", encode_segment(&header), encode_segment(&claims));
            assert_eq!(jwt.verify(&format!("{signing_input}.")), None);
            let signature = jwt.keys.sign(signing_input.as_bytes()).unwrap();
            let token = format!("{signing_input}.{}", URL_SAFE_NO_PAD.encode(signature));
            assert_eq!(jwt.verify(&token), None, "{alg}");
        }
    }

    #[test]
    fn expired_token_is_rejected() {
        let jwt = jwt(b"secret");
        let expired = jwt.sign_until(&alice(), unix_time()).unwrap();
        assert_eq!(jwt.verify(&expired), None);
    }

    #[test]
    fn a_large_token_is_accepted() {
        let user = "a".repeat(200_000);
        let identity = Identity { user, revision: 9 };
        let token = jwt(b"secret").sign(&identity).unwrap();
        assert_eq!(jwt(b"secret").verify(&token), Some(identity));
    }
}
