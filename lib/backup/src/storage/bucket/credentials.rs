//! Credentials for S3: static keys, or temporary ones that are cached and refreshed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rusty_s3::Credentials;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::issuer::Issuer;
use crate::storage::http::Failure;

/// Credentials are refreshed this long before they expire. Short-lived credentials are an
/// exception: they are not refreshed until half of their lifetime has passed.
const REFRESH_MARGIN: SignedDuration = SignedDuration::from_mins(5);

/// The timeout for refreshing credentials that are still valid. It limits how long the refresh can
/// delay a request.
const EARLY_REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before retrying a failed refresh, if the current credentials are still valid.
const EARLY_REFRESH_PAUSE: SignedDuration = SignedDuration::from_secs(30);

#[derive(Debug)]
pub(super) enum Provider {
    Static(Credentials),
    Temporary(Arc<Cache>),
}

/// The temporary credentials from one issuer.
#[derive(Debug)]
pub(super) struct Cache {
    pub(super) issuer: Issuer,
    /// The lock is held during a refresh, so concurrent requests share one call to the issuer.
    session: Mutex<Option<Session>>,
    /// Whether S3 has rejected `session` as expired.
    is_rejected: AtomicBool,
}

#[derive(Debug)]
struct Session {
    credentials: Credentials,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

impl Provider {
    pub(super) fn temporary(issuer: Issuer) -> Self {
        Self::Temporary(Arc::new(Cache {
            issuer,
            session: Mutex::default(),
            is_rejected: AtomicBool::new(false),
        }))
    }

    /// Returns credentials that are valid at `now`, refreshing them if necessary.
    pub(super) async fn get(&self, now: Timestamp) -> Result<Credentials, Failure> {
        match self {
            Self::Static(credentials) => Ok(credentials.clone()),
            Self::Temporary(cache) => {
                // A restore stops polling its prefetches while it reads the snapshot. A prefetch
                // that held the lock at that point would deadlock it, so a task takes the lock.
                let cache = Arc::clone(cache);
                let task = tokio::spawn(async move { cache.get(now).await });
                task.await.map_err(Failure::permanent)?
            }
        }
    }

    /// If S3 rejected temporary credentials as expired, discards them and marks `failure` as
    /// transient, so that the retry obtains new credentials. Does nothing for static keys.
    pub(super) fn on_failure(&self, failure: &mut Failure) {
        if let Self::Temporary(cache) = self
            && matches!(&*failure.code, "ExpiredToken" | "TokenRefreshRequired")
        {
            cache.is_rejected.store(true, Ordering::Relaxed);
            failure.is_transient = true;
        }
    }
}

impl Cache {
    async fn get(&self, now: Timestamp) -> Result<Credentials, Failure> {
        let mut cached = self.session.lock().await;
        if self.is_rejected.swap(false, Ordering::Relaxed) {
            *cached = None;
        }
        let Some(session) = cached.as_mut().filter(|session| now < session.expires_at) else {
            let session = self.start_session(now).await?;
            return Ok(cached.insert(session).credentials.clone());
        };
        if now >= session.refresh_at {
            // If the refresh fails, keep using the current credentials, which are still valid, so
            // that an outage of the issuer does not stop backups.
            match timeout(EARLY_REFRESH_TIMEOUT, self.start_session(now)).await {
                Ok(Ok(fresh)) => *session = fresh,
                _ => session.refresh_at = now + EARLY_REFRESH_PAUSE,
            }
        }
        Ok(session.credentials.clone())
    }

    async fn start_session(&self, now: Timestamp) -> Result<Session, Failure> {
        let (credentials, expires_at) = self.issuer.issue().await?;
        let margin = REFRESH_MARGIN.min(expires_at.duration_since(now) / 2);
        Ok(Session {
            credentials,
            refresh_at: expires_at - margin,
            expires_at,
        })
    }
}
