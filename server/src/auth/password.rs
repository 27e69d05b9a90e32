//! Hashes and verifies passwords with bcrypt on the blocking thread pool, with bounded concurrency.
//!
//! By design, one hash takes about 50 ms of CPU time. To keep login attempts from occupying every
//! CPU, at most [`PasswordHasher::max_concurrency`] hashes run at once. Clients take turns.
//!
//! After a restart, every pending request of a Go client logs in. Logins that overlap and have the
//! same password therefore share one hash. No result outlives those logins.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, Weak};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bcrypt::Version;
use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::state::auth::{Identity, Rules};
use quorate_proto::errors;
use sha2::{Digest as _, Sha256};
use tokio::sync::OnceCell;

use crate::admission::accounting::{charge_to_current_client, current_source};
use crate::admission::{Gate, Permit, password_gate};
use crate::host::lock;

/// bcrypt's input limit. Longer passwords are rejected, because bcrypt would truncate them.
const PASSWORD_BYTES_MAX: usize = 72;

/// etcd's error message for a password longer than [`PASSWORD_BYTES_MAX`].
const PASSWORD_TOO_LONG: &str = "bcrypt: password length exceeds 72 bytes";

/// Hashes and verifies passwords.
#[derive(Debug)]
pub(crate) struct PasswordHasher {
    cost: u32,
    gate: Gate,
    by_connection: Checks<u64>,
    by_user: Checks<String>,
}

/// The latest password check for each `K`, while it is in use. Any other password replaces it, so
/// that guesses cannot be tested against it.
#[derive(Debug, Default)]
struct Checks<K>(Mutex<HashMap<K, Weak<Check>>>);

#[derive(Debug)]
struct Check {
    /// A digest of the stored hash and the password.
    input: Vec<u8>,
    is_match: OnceCell<bool>,
}

impl<K: Eq + Hash> Checks<K> {
    fn join(&self, key: K, input: &[u8]) -> Arc<Check> {
        let mut checks = lock(&self.0);
        if checks.len() == checks.capacity() {
            checks.retain(|_, it| it.strong_count() > 0);
            let live = checks.len();
            checks.reserve(live);
        }
        let latest = checks.entry(key).or_default();
        let same = latest.upgrade().filter(|it| it.input == input);
        let (input, is_match) = (input.to_vec(), OnceCell::new());
        let check = same.unwrap_or_else(|| Arc::new(Check { input, is_match }));
        *latest = Arc::downgrade(&check);
        check
    }
}

impl PasswordHasher {
    pub(super) fn new(cost: u32) -> Self {
        Self {
            cost,
            gate: password_gate(Self::max_concurrency()),
            by_connection: Checks::default(),
            by_user: Checks::default(),
        }
    }

    /// Returns the number of password hashes that may be computed at once. The limit is the number
    /// of CPUs minus one, which leaves a CPU for other work. It is always at least 1.
    fn max_concurrency() -> usize {
        std::thread::available_parallelism().map_or(1, |cpus| cpus.get().saturating_sub(1).max(1))
    }

    /// Hashes a new password and returns the hash in base64, the form that a Raft entry carries.
    pub(crate) async fn hash(&self, password: String) -> Result<String, RequestError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(RequestError::Other(PASSWORD_TOO_LONG.into()));
        }
        let cost = self.cost;
        let salt: [u8; 16] = rand::random();
        let permit = self.gate.acquire(1).await?;
        let hashed = run(permit, move || bcrypt::hash_with_salt(password, cost, salt)).await?;
        match hashed {
            Ok(parts) => Ok(STANDARD.encode(parts.format_for_version(Version::TwoA))),
            Err(error) => Err(RequestError::Other(format!("bcrypt: {error}").into())),
        }
    }

    /// Verifies a user's password. Returns the user and the auth revision at which the password was
    /// checked.
    ///
    /// The future does not borrow `rules`. If logins held the rules while bcrypt runs, every auth
    /// change in the meantime would have to copy them.
    pub(crate) fn check<'a>(
        &'a self,
        rules: &Rules,
        name: &str,
        password: &str,
    ) -> impl Future<Output = Result<Identity, RequestError>> + use<'a> {
        let hash = stored_hash(rules, name);
        let identity = Identity {
            user: name.to_owned(),
            revision: rules.revision(),
        };
        let password = password.to_owned();
        async move {
            if self.verify(&identity.user, hash?, password).await? {
                Ok(identity)
            } else {
                Err(RequestError::AuthFailed)
            }
        }
    }

    /// A connection takes its turn before it uses another's result, so no guess is free.
    async fn verify(
        &self,
        user: &str,
        hash: Bytes,
        password: String,
    ) -> Result<bool, RequestError> {
        let input = Sha256::new_with_prefix(Sha256::digest(&hash));
        let input = input.chain_update(&password).finalize();
        let own = self.by_connection.join(current_source().connection, &input);
        let shared = self.by_user.join(user.to_owned(), &input);
        let compare = move || {
            std::str::from_utf8(&hash)
                .is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
        };
        let take_turn = || async {
            let permit = self.gate.acquire(1).await?;
            let is_match = shared.is_match.get_or_try_init(|| run(permit, compare));
            is_match.await.copied()
        };
        own.is_match.get_or_try_init(take_turn).await.copied()
    }
}

/// Runs `work` on the blocking thread pool. Dropping the future does not cancel it.
async fn run<T: Send + 'static>(
    permit: Permit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    let run = move || {
        let _permit = permit;
        work()
    };
    tokio::task::spawn_blocking(charge_to_current_client(run))
        .await
        .map_err(|_| RequestError::Stopped)
}

/// Returns the password hash of a user who may log in with a password.
pub(crate) fn stored_hash(rules: &Rules, name: &str) -> Result<Bytes, RequestError> {
    if !rules.is_enabled() {
        return Err(RequestError::AuthNotEnabled);
    }
    let user = rules.user(name).ok_or(RequestError::AuthFailed)?;
    if user.options.is_some_and(|options| options.no_password) {
        return Err(RequestError::Other(errors::NO_PASSWORD_USER.into()));
    }
    Ok(user.password.clone())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_core::files::checkpoint::AuthContents;
    use quorate_core::state::auth::Auth;
    use quorate_proto::authpb::{User, UserAddOptions};

    use super::*;

    fn passwords() -> PasswordHasher {
        PasswordHasher::new(4)
    }

    fn rules(password: &[u8]) -> Auth {
        let user = |name: &'static str, no_password| User {
            name: name.into(),
            password: password.to_vec().into(),
            options: Some(UserAddOptions { no_password }),
            ..User::default()
        };
        Auth::restore(AuthContents {
            enabled: Some(true),
            revision: 7,
            users: vec![user("alice", false), user("machine", true)],
            ..AuthContents::default()
        })
    }

    #[tokio::test]
    async fn pending_check_does_not_hold_the_rules() {
        let (hasher, held) = (passwords(), rules(b"invalid").view().rules());
        let checking = hasher.check(&held, "alice", "password");
        assert!(Arc::into_inner(held).is_some());
        assert_eq!(checking.await, Err(RequestError::AuthFailed));
    }

    #[tokio::test]
    async fn hash_matches_only_its_password() {
        let hashed = passwords().hash("pässword".into()).await.unwrap();
        let hash = STANDARD.decode(hashed).unwrap();
        assert!(hash.starts_with(b"$2a$04$"));
        let auth = rules(&hash);
        let identity = passwords().check(auth.rules(), "alice", "pässword").await;
        let Identity { user, revision } = identity.unwrap();
        assert_eq!((user.as_str(), revision), ("alice", 7));
        for (name, password, error) in [
            ("alice", "passwort", RequestError::AuthFailed),
            ("alice", "", RequestError::AuthFailed),
            ("bob", "pässword", RequestError::AuthFailed),
            (
                "machine",
                "x",
                RequestError::Other(errors::NO_PASSWORD_USER.into()),
            ),
        ] {
            let result = passwords().check(auth.rules(), name, password).await;
            assert_eq!(result, Err(error));
        }
        let off = Auth::default();
        let result = passwords().check(off.rules(), "alice", "pässword").await;
        assert_eq!(result, Err(RequestError::AuthNotEnabled));
    }

    #[tokio::test]
    async fn verifies_hashes_generated_by_go() {
        // This is Go's hash of the password "allmine" at cost 10, taken from the tests of
        // golang.org/x/crypto/bcrypt.
        let auth = rules(b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga");
        let result = passwords().check(auth.rules(), "alice", "allmine").await;
        assert!(result.is_ok());
        let corrupted = rules(b"\xff");
        let result = passwords()
            .check(corrupted.rules(), "alice", "allmine")
            .await;
        assert_eq!(result, Err(RequestError::AuthFailed));
    }

    #[tokio::test]
    async fn long_passwords_are_rejected_instead_of_truncated() {
        assert!(passwords().hash("x".repeat(72)).await.is_ok());
        let result = passwords().hash("x".repeat(73)).await;
        let expected = "bcrypt: password length exceeds 72 bytes";
        assert_eq!(result, Err(RequestError::Other(expected.into())));
    }

    #[tokio::test]
    async fn overlapping_logins_share_a_check_only_for_the_same_password_and_hash() {
        let passwords = passwords();
        let [old, new] = ["old", "new"].map(|it| Bytes::from(bcrypt::hash(it, 4).unwrap()));
        let login = |hash: &Bytes, password: &str| {
            let mut login = Box::pin(passwords.verify("alice", hash.clone(), password.into()));
            assert!(login.as_mut().now_or_never().is_none());
            login
        };
        let busy = || passwords.gate.charge(current_source(), 1 << 20);
        let held = busy();
        let (first, second) = (login(&old, "old"), login(&old, "old"));
        let (outdated, wrong) = (login(&new, "old"), login(&old, "new"));
        drop(held);
        assert_eq!(first.await, Ok(true));
        assert_eq!(second.now_or_never(), Some(Ok(true)));
        assert_eq!((outdated.await, wrong.await), (Ok(false), Ok(false)));
        let _held = busy();
        drop(login(&old, "new"));
    }

    #[tokio::test]
    async fn a_herd_of_logins_waits_and_is_not_rejected() {
        let passwords = passwords();
        let herd = (0..1_000).map(|it| passwords.verify("alice", Bytes::new(), format!("{it}")));
        assert!(futures_util::future::try_join_all(herd).await.is_ok());
    }
}
