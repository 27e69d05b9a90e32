//! Authentication: verifies passwords with bcrypt, and issues and validates simple tokens and JWTs.
//!
//! For a login, the member first verifies the password, and then proposes the login through Raft.
//! The client gets a token once that entry is applied. A simple token expires when it has not been
//! used for its TTL. A JWT is signed with the configured key, and carries the auth revision at the
//! time of the login.
//!
//! Authorization is in `quorate_core::state::auth`. The state in this module is not replicated. The module
//! must never block an IO thread, so passwords are hashed on the blocking thread pool.

mod jwt;
mod keys;
mod options;
mod password;
mod tokens;

use quorate_core::primitives::types::Index;
use quorate_core::state::auth::{AuthView, Identity, TokenChange};

pub(crate) use self::keys::KeyId;
pub(crate) use self::options::{AuthOptionsError, TokenKind};
pub(crate) use self::password::{PasswordHasher, stored_hash};
use self::tokens::SimpleTokens;
use crate::config::Config;
use crate::host::clock::Clock;

/// The number of random letters in a simple token, as in etcd.
const TOKEN_PREFIX_LEN: usize = 16;

/// Maps credentials (passwords and tokens) to users.
#[derive(Debug)]
pub(crate) struct Authenticator {
    /// The currently applied users, roles and permissions.
    pub(crate) rules: AuthView,
    /// Hashes and verifies passwords.
    pub(crate) passwords: PasswordHasher,
    /// `--require-auth`.
    pub(crate) is_required: bool,
    kind: TokenKind,
    tokens: SimpleTokens,
    clock: Clock,
}

/// The result of validating a token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenLookup {
    /// The token is valid and belongs to this user.
    User(Identity),
    /// The token is unknown here, but it might come from a login that this member has not applied
    /// yet. Holds the Raft index that is embedded in the token. That login's Raft entry would have
    /// a higher index.
    PendingLogin(Index),
    /// The token is invalid.
    Invalid,
}

impl Authenticator {
    /// Creates an authenticator with the token type, token TTL and bcrypt cost in `config`.
    pub(crate) fn new(
        config: &Config,
        rules: AuthView,
        clock: Clock,
    ) -> Result<Self, AuthOptionsError> {
        Ok(Self {
            rules,
            passwords: PasswordHasher::new(config.bcrypt_cost),
            is_required: config.required_auth.is_some(),
            kind: TokenKind::parse(&config.auth_token)?,
            tokens: SimpleTokens::new(config.auth_token_ttl),
            clock,
        })
    }

    pub(crate) fn jwt_key(&self) -> Option<KeyId> {
        match &self.kind {
            TokenKind::Jwt(jwt) => Some(jwt.keys.id()),
            TokenKind::Simple | TokenKind::None => None,
        }
    }

    /// Returns the lifetime of a JWT, if clients need one to authenticate with a password.
    pub(crate) fn jwt_ttl(&self) -> Option<std::time::Duration> {
        match &self.kind {
            TokenKind::Jwt(jwt) => self.rules.is_enabled().then_some(jwt.ttl),
            TokenKind::Simple | TokenKind::None => None,
        }
    }

    /// Updates the simple tokens after an auth entry was applied. Does nothing for other token
    /// types.
    pub(crate) fn on_change(&self, change: TokenChange) {
        if matches!(self.kind, TokenKind::Simple) {
            self.tokens.on_change(self.clock.now(), change);
        }
    }

    /// Validates a token and returns its user. Using a simple token resets its TTL.
    pub(crate) fn look_up(&self, token: &str) -> TokenLookup {
        match &self.kind {
            TokenKind::Simple => {
                // Read the auth revision first, and look up the token second. If users or roles
                // change between the two steps, the returned `Identity` has the old revision, so a
                // later check rejects it as stale.
                let revision = self.rules.rules().revision();
                match self.tokens.use_token(self.clock.now(), token) {
                    Some(user) => TokenLookup::User(Identity { user, revision }),
                    None => tokens::parse_index(token)
                        .map_or(TokenLookup::Invalid, TokenLookup::PendingLogin),
                }
            }
            TokenKind::Jwt(jwt) => jwt
                .verify(token)
                .map_or(TokenLookup::Invalid, TokenLookup::User),
            TokenKind::None => TokenLookup::Invalid,
        }
    }

    /// Generates the random prefix of a new simple token. Returns an empty string for other token
    /// types.
    pub(crate) fn token_prefix(&self) -> String {
        match self.kind {
            TokenKind::Simple => tokens::random_letters(TOKEN_PREFIX_LEN),
            TokenKind::Jwt(_) | TokenKind::None => String::new(),
        }
    }

    /// Returns the token to send to a client whose login has been applied. For simple tokens, this
    /// is `simple_token`, which the state machine produced from the login's Raft entry. For JWTs,
    /// it is a newly signed token for `identity`.
    pub(crate) fn issue(
        &self,
        simple_token: String,
        identity: &Identity,
    ) -> Result<String, IssueError> {
        match &self.kind {
            TokenKind::Simple => Ok(simple_token),
            TokenKind::Jwt(jwt) => jwt.sign(identity),
            TokenKind::None => Err(IssueError::NoTokens),
        }
    }
}

/// The reason that no token can be issued although the password is correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IssueError {
    /// `--auth-token` is empty.
    #[error("cannot issue a token because --auth-token is empty")]
    NoTokens,
    /// This member has only the public key, so it can verify tokens but not sign them.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// Signing with the private key failed.
    #[error("auth: cannot sign the token with the configured key")]
    SigningFailed,
}
