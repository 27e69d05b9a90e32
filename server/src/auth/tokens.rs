//! The in-memory table of etcd's simple auth tokens. A token expires if it is not used for its TTL.
//!
//! A token has the form `<random letters>.<index>`. The index is that of the Raft entry just before
//! the `Authenticate` request that created the token.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::auth::TokenChange;
use quorate_core::types::{Index, Time};
use rand::RngExt as _;

/// The characters that etcd uses in a token's random prefix.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The TTL that applies when `--auth-token-ttl` is 0.
const TTL_DEFAULT: Duration = Duration::from_secs(300);
/// The minimum time between two scans for expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The simple tokens that this member accepts.
#[derive(Debug)]
pub(super) struct SimpleTokens {
    ttl: Duration,
    table: Mutex<TokenTable>,
}

#[derive(Debug, Default)]
struct TokenTable {
    logins: HashMap<String, Login>,
    sweep_at: Time,
}

#[derive(Debug)]
struct Login {
    user: String,
    expires_at: Time,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl: if ttl.is_zero() { TTL_DEFAULT } else { ttl },
            table: Mutex::default(),
        }
    }

    pub(super) fn on_change(&self, now: Time, change: TokenChange) {
        let mut table = self.lock();
        match change {
            TokenChange::Assigned { token, user } => {
                table.sweep(now);
                let expires_at = now.after(self.ttl);
                table.logins.insert(token, Login { user, expires_at });
            }
            TokenChange::UserChanged(user) => table.logins.retain(|_, login| login.user != user),
            TokenChange::AllVoid => table.logins.clear(),
        }
    }

    /// Returns the token's user and resets the token's TTL. Returns `None` if the token is unknown
    /// or expired.
    pub(super) fn use_token(&self, now: Time, token: &str) -> Option<String> {
        let mut table = self.lock();
        let login = table
            .logins
            .get_mut(token)
            .filter(|login| now < login.expires_at)?;
        login.expires_at = now.after(self.ttl);
        Some(login.user.clone())
    }

    fn lock(&self) -> MutexGuard<'_, TokenTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TokenTable {
    /// Removes expired tokens. Every login calls this method, so it scans the table at most once
    /// per [`SWEEP_INTERVAL`] and otherwise does nothing.
    fn sweep(&mut self, now: Time) {
        if now >= self.sweep_at {
            self.logins.retain(|_, login| now < login.expires_at);
            self.sweep_at = now.after(SWEEP_INTERVAL);
        }
    }
}

/// Parses the Raft index from a token of the form `<letters>.<index>`.
pub(super) fn parse_index(token: &str) -> Option<Index> {
    let (_, number) = token.split_once('.')?;
    // Accept only digits, as Go's parser does. This rejects a sign or a second dot.
    let has_digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    has_digits.then(|| number.parse().ok().map(Index)).flatten()
}

pub(super) fn random_letters(count: usize) -> String {
    let mut random = rand::rng();
    (0..count)
        .map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn at(seconds: u64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    fn assigned(token: &str, user: &str) -> TokenChange {
        TokenChange::Assigned {
            token: token.into(),
            user: user.into(),
        }
    }

    #[test]
    fn using_a_token_resets_its_ttl() {
        let tokens = SimpleTokens::new(TTL);
        tokens.on_change(at(0), assigned("a.1", "alice"));
        assert_eq!(tokens.use_token(at(299), "a.1").as_deref(), Some("alice"));
        assert_eq!(tokens.use_token(at(598), "a.1").as_deref(), Some("alice"));
        assert_eq!(tokens.use_token(at(898), "a.1"), None);
        tokens.on_change(at(900), assigned("b.2", "bob"));
        assert_eq!(tokens.lock().logins.len(), 1, "expired tokens are removed");
    }

    #[test]
    fn changing_a_user_or_disabling_auth_invalidates_tokens() {
        let tokens = SimpleTokens::new(Duration::ZERO);
        for (token, user) in [("a.1", "alice"), ("b.2", "bob"), ("c.3", "alice")] {
            tokens.on_change(at(0), assigned(token, user));
        }
        tokens.on_change(at(1), TokenChange::UserChanged("alice".into()));
        assert_eq!(tokens.use_token(at(1), "a.1"), None);
        assert_eq!(tokens.use_token(at(1), "c.3"), None);
        assert!(tokens.use_token(at(1), "b.2").is_some());
        tokens.on_change(at(1), TokenChange::AllVoid);
        assert_eq!(tokens.use_token(at(1), "b.2"), None);
    }

    #[test]
    fn token_index_is_parsed_as_in_etcd() {
        assert_eq!(parse_index("abc.27"), Some(Index(27)));
        for bad in [
            "abc",
            "abc.",
            "abc.x",
            "a.b.27",
            "abc.+1",
            "abc.-1",
            "abc.99999999999999999999",
        ] {
            assert_eq!(parse_index(bad), None, "{bad}");
        }
    }

    #[test]
    fn prefixes_are_letters_and_differ() {
        let prefix = random_letters(16);
        assert!(prefix.len() == 16 && prefix.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(prefix, random_letters(16));
    }
}
