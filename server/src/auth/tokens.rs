//! The in-memory table of etcd's simple auth tokens. A token expires if it is not used for its TTL.
//!
//! A token has the form `<random letters>.<index>`. The index is that of the Raft entry just before
//! the `Authenticate` request that created the token.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::primitives::types::{Index, Time};
use quorate_core::state::auth::TokenChange;
use rand::RngExt as _;

/// The characters that etcd uses in a token's random prefix.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The TTL that applies when `--auth-token-ttl` is 0.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// The simple tokens that this member accepts.
#[derive(Debug)]
pub(super) struct SimpleTokens {
    ttl: Duration,
    table: Mutex<TokenTable>,
}

#[derive(Debug, Default)]
struct TokenTable {
    logins: HashMap<String, Login>,
    /// The tokens of each user. Has no entry for a user without tokens.
    by_user: HashMap<String, HashSet<String>>,
    /// The earliest time at which each token can expire. Using or invalidating a token does not
    /// update this queue. [`Self::sweep`] corrects an outdated entry when it becomes due.
    expiries: BinaryHeap<Reverse<(Time, String)>>,
    /// The number of tokens that sweeps and invalidations have visited.
    #[cfg(test)]
    steps: usize,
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
                table.insert(token, Login { user, expires_at });
            }
            TokenChange::UserChanged(user) => {
                for token in table.by_user.remove(&user).unwrap_or_default() {
                    table.remove(&token);
                }
            }
            TokenChange::AllVoid => *table = TokenTable::default(),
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
    fn insert(&mut self, token: String, login: Login) {
        self.remove(&token);
        let of_user = self.by_user.entry(login.user.clone()).or_default();
        of_user.insert(token.clone());
        let expiry = (login.expires_at, token.clone());
        self.expiries.push(Reverse(expiry));
        self.logins.insert(token, login);
    }

    fn remove(&mut self, token: &str) {
        let Some(login) = self.logins.remove(token) else {
            return;
        };
        #[cfg(test)]
        self.count_step();
        if let Some(of_user) = self.by_user.get_mut(&login.user) {
            of_user.remove(token);
            if of_user.is_empty() {
                self.by_user.remove(&login.user);
            }
        }
    }

    /// Removes expired tokens. A token that is still in use is visited about once per TTL.
    fn sweep(&mut self, now: Time) {
        while self.expiries.peek().is_some_and(|next| next.0.0 <= now) {
            #[cfg(test)]
            self.count_step();
            let Reverse((_, token)) = self.expiries.pop().expect("the queue is not empty");
            match self.logins.get(&token).map(|login| login.expires_at) {
                Some(at) if now < at => self.expiries.push(Reverse((at, token))),
                _ => self.remove(&token),
            }
        }
    }

    #[cfg(test)]
    fn count_step(&mut self) {
        self.steps += 1;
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
    fn logins_and_user_changes_do_not_visit_other_tokens() {
        let tokens = SimpleTokens::new(TTL);
        for second in 0..100 {
            tokens.on_change(at(second), assigned(&format!("a.{second}"), "alice"));
        }
        tokens.on_change(at(100), assigned("b.100", "bob"));
        tokens.on_change(at(100), TokenChange::UserChanged("bob".into()));
        assert_eq!(tokens.lock().steps, 1);

        assert!(tokens.use_token(at(200), "a.0").is_some());
        tokens.on_change(at(450), assigned("c.101", "carol"));
        assert_eq!(tokens.lock().logins.len(), 2, "a used token is kept");
        tokens.on_change(at(500), assigned("c.102", "carol"));
        let table = tokens.lock();
        assert_eq!((table.logins.len(), table.expiries.len()), (2, 2));
        assert_eq!(table.by_user.len(), 1);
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
