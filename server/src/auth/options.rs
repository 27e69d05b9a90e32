//! Parses `--auth-token`, which selects the token type and the JWT options.

use std::collections::BTreeMap;
use std::time::Duration;

use super::jwt::Jwt;
use super::keys::{KeyError, Keys, Method};
use crate::config::go_duration;

/// The lifetime of a JWT if the `ttl` option is not set.
const DEFAULT_JWT_TTL: Duration = Duration::from_secs(300);

/// The type of auth token that a member issues.
#[derive(Debug)]
pub(crate) enum TokenKind {
    /// A random string that each member stores in memory.
    Simple,
    /// A signed JSON Web Token.
    Jwt(Box<Jwt>),
    /// No tokens are issued. Users can authenticate only with client certificates.
    None,
}

/// An invalid `--auth-token` value. The messages match etcd's where it has an equivalent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthOptionsError {
    /// The value does not have the form `kind,name=value,…`, or names an unknown token type.
    #[error("auth: invalid auth options")]
    Shape,
    /// A JWT option is invalid or names an unreadable file.
    #[error("auth: invalid auth options ({0})")]
    Option(String),
    /// The JWT keys are missing, malformed or mismatched.
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl TokenKind {
    /// Parses the value of `--auth-token` and loads the key files that it names.
    pub(crate) fn parse(text: &str) -> Result<Self, AuthOptionsError> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            let (name, value) = part.split_once('=').ok_or(AuthOptionsError::Shape)?;
            if value.contains('=') || options.insert(name, value).is_some() {
                return Err(AuthOptionsError::Shape);
            }
        }
        match kind {
            "simple" => Ok(Self::Simple),
            "jwt" => Ok(Self::Jwt(Box::new(load_jwt(&options)?))),
            "" => Ok(Self::None),
            _ => Err(AuthOptionsError::Shape),
        }
    }
}

fn load_jwt(options: &BTreeMap<&str, &str>) -> Result<Jwt, AuthOptionsError> {
    let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
    let ttl = match option("ttl") {
        Some(text) => go_duration(text).map_err(AuthOptionsError::Option)?,
        None => DEFAULT_JWT_TTL,
    };
    let public = option("pub-key").map(read).transpose()?;
    let private = option("priv-key").map(read).transpose()?;
    let name = option("sign-method").unwrap_or_default();
    let method = Method::from_name(name).ok_or_else(|| {
        AuthOptionsError::Option(format!("auth: invalid auth signature method {name:?}"))
    })?;
    let keys = Keys::load(method, public.as_deref(), private.as_deref())?;
    Ok(Jwt::new(keys, ttl))
}

fn read(path: &str) -> Result<Vec<u8>, AuthOptionsError> {
    std::fs::read(path).map_err(|error| AuthOptionsError::Option(format!("{path}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_token_kinds_and_rejects_invalid_options() {
        assert!(matches!(TokenKind::parse("simple"), Ok(TokenKind::Simple)));
        assert!(matches!(TokenKind::parse(""), Ok(TokenKind::None)));
        for bad in [
            "nonsense",
            "simple,a",
            "jwt,a=b=c",
            "jwt,ttl=1m,ttl=1m",
            "jwt",
            "jwt,sign-method=none",
        ] {
            let error = TokenKind::parse(bad).expect_err(bad).to_string();
            assert!(
                error.starts_with("auth: invalid auth options"),
                "{bad}: {error}"
            );
        }
    }

    #[test]
    fn hmac_needs_a_private_key_and_files_must_exist() {
        let missing = TokenKind::parse("jwt,sign-method=HS256").unwrap_err();
        assert_eq!(missing.to_string(), "auth: missing key data");
        let absent = TokenKind::parse("jwt,sign-method=HS256,priv-key=/nonexistent/key");
        assert!(absent.unwrap_err().to_string().contains("/nonexistent/key"));
    }
}
