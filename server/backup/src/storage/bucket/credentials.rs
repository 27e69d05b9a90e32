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

/// The timeout for refreshing credentials that S3 may still accept. It limits how long the refresh
/// can delay a request.
const EARLY_REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before retrying such a refresh.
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
    /// Whether S3 has denied access. The cause can be `session`, or a policy.
    is_denied: AtomicBool,
}

#[derive(Debug)]
struct Session {
    credentials: Credentials,
    refresh_at: Timestamp,
}

/// An operation repeats a denied request only once, because a policy would deny every attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DenialRetry {
    Unused,
    Used,
}

impl Provider {
    pub(super) fn temporary(issuer: Issuer) -> Self {
        Self::Temporary(Arc::new(Cache {
            issuer,
            session: Mutex::default(),
            is_rejected: AtomicBool::new(false),
            is_denied: AtomicBool::new(false),
        }))
    }

    /// Returns the credentials to use at `now`, refreshing them if necessary.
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

    /// If new temporary credentials could help, arranges for a refresh and marks `failure` as
    /// transient. Does nothing for static keys.
    pub(super) fn on_failure(&self, failure: &mut Failure, retries: &mut DenialRetry) {
        let Self::Temporary(cache) = self else {
            return;
        };
        match &*failure.code {
            "ExpiredToken" | "TokenRefreshRequired" => {
                cache.is_rejected.store(true, Ordering::Relaxed);
                failure.is_transient = true;
            }
            "AccessDenied" | "InvalidAccessKeyId" if *retries == DenialRetry::Unused => {
                *retries = DenialRetry::Used;
                cache.is_denied.store(true, Ordering::Relaxed);
                failure.is_transient = true;
            }
            _ => {}
        }
    }
}

impl Cache {
    async fn get(&self, now: Timestamp) -> Result<Credentials, Failure> {
        let mut cached = self.session.lock().await;
        if self.is_rejected.swap(false, Ordering::Relaxed) {
            *cached = None;
        }
        let is_denied = self.is_denied.swap(false, Ordering::Relaxed);
        let Some(session) = cached.as_mut() else {
            let session = self.start_session(now).await?;
            return Ok(cached.insert(session).credentials.clone());
        };
        if now >= session.refresh_at || is_denied {
            // If the refresh fails, keep the current credentials until S3 rejects them. AWS accepts
            // them past their expiration time while its metadata service is down.
            match timeout(EARLY_REFRESH_TIMEOUT, self.start_session(now)).await {
                Ok(Ok(fresh)) => *session = fresh,
                _ => session.refresh_at = now + EARLY_REFRESH_PAUSE,
            }
        }
        Ok(session.credentials.clone())
    }

    async fn start_session(&self, now: Timestamp) -> Result<Session, Failure> {
        let (credentials, expires_at) = self.issuer.issue().await?;
        let lifetime = expires_at.duration_since(now);
        let refresh_at = if lifetime.is_positive() {
            expires_at - REFRESH_MARGIN.min(lifetime / 2)
        } else {
            // During an outage, the metadata service can also return expired credentials.
            now + EARLY_REFRESH_PAUSE
        };
        Ok(Session {
            credentials,
            refresh_at,
        })
    }
}
