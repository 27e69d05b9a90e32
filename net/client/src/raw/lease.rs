//! Lease renewal. Each renewal is a call of its own, so it fails over and logs in like any other.

use std::time::Duration;

use futures_util::stream::poll_fn;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use super::policy::CallKind;
use super::rpc::{decode, encode};
use super::{Client, MemberChannel, RetryLog, require_leader};
use crate::error::{Error, Result};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const RENEWALS_PER_TTL: u32 = 3;
/// Lower bound on a renewal's timeout, and on the interval between failing renewals.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a member to end a stream. A member counts a reset stream as a failed call.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);
/// A session's margin is at least this long, unless that exceeds a quarter of its TTL.
const MARGIN_MIN: Duration = Duration::from_millis(500);

/// Keeps one lease alive for as long as [`LeaseKeeper::renew`] is called in a loop.
#[derive(Debug)]
pub struct LeaseKeeper {
    client: Client,
    id: i64,
    renew_at: Instant,
    /// The earliest time at which the lease can expire, less the margin if there is one.
    expires_at: Instant,
    has_margin: bool,
    has_renewed: bool,
}

impl Client {
    /// Returns a keeper for the lease `id`. Its first renewal must succeed within `first_timeout`.
    pub fn lease_keeper(&self, id: i64, first_timeout: Duration) -> LeaseKeeper {
        let now = Instant::now();
        LeaseKeeper {
            client: self.clone(),
            id,
            renew_at: now,
            expires_at: now + first_timeout,
            has_margin: false,
            has_renewed: false,
        }
    }

    /// Renews a lease once. The response has a TTL of zero if the lease does not exist.
    pub async fn lease_renew(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse> {
        Ok(self.renew_until(id, self.deadline()).await?.1)
    }

    /// Returns the response, and the time at which its request was sent.
    async fn renew_until(
        &self,
        id: i64,
        deadline: Option<Instant>,
    ) -> Result<(Instant, pb::LeaseKeepAliveResponse)> {
        let send = |channel: MemberChannel| async move {
            let sent_at = Instant::now();
            // A member sends its response headers only after the first request.
            let (requests, mut receiver) = mpsc::channel(1);
            let queued = requests.try_send(encode(&pb::LeaseKeepAliveRequest { id }));
            queued.expect("a new channel has capacity for one request");
            let request = self.request(poll_fn(move |context| receiver.poll_recv(context)));
            let mut responses = channel.streaming(PATH, require_leader(request)).await?;
            let closed = || Status::unavailable("the server closed the keep-alive stream");
            let response = responses.message().await?.ok_or_else(closed)?;
            drop(requests);
            let _ = timeout(CLOSE_TIMEOUT, responses.message()).await;
            Ok((sent_at, decode(response)?))
        };
        self.call_until(CallKind::Idempotent, deadline, send).await
    }
}

impl LeaseKeeper {
    /// Gives up before the lease can expire. The margin covers timer latency and clock drift, and
    /// lets the holder stop its work before the next holder starts.
    pub(crate) fn with_margin(mut self) -> Self {
        self.has_margin = true;
        self
    }

    pub(crate) fn expires_at(&self) -> Instant {
        self.expires_at
    }

    /// Waits until a renewal is due, and renews the lease. Returns `None` if the lease has expired
    /// or been revoked. Fails as soon as the lease may have expired, because no renewal has
    /// succeeded for a whole TTL. The first renewal also fails on a permanent error. Cancel safe.
    pub async fn renew(&mut self) -> Result<Option<pb::LeaseKeepAliveResponse>> {
        let (mut last_error, mut log) = (Error::Timeout, RetryLog::default());
        loop {
            sleep_until(self.renew_at.min(self.expires_at)).await;
            let now = Instant::now();
            if now >= self.expires_at {
                return Err(last_error);
            }
            // Leave time for another attempt on a new connection.
            let limit = ((self.expires_at - now) / 2).max(RETRY_INTERVAL);
            let deadline = (now + limit).min(self.expires_at);
            match self.client.renew_until(self.id, Some(deadline)).await {
                Ok((_, response)) if response.ttl <= 0 => return Ok(None),
                Ok((sent_at, response)) => {
                    let ttl_secs = u32::try_from(response.ttl).unwrap_or(u32::MAX);
                    let ttl = Duration::from_secs(ttl_secs.into());
                    // The leader restarted the TTL at some point after the request was sent.
                    self.expires_at = sent_at + ttl;
                    if self.has_margin {
                        self.expires_at -= (ttl / 10).max(MARGIN_MIN).min(ttl / 4);
                    }
                    self.renew_at = sent_at + ttl / RENEWALS_PER_TTL;
                    self.has_renewed = true;
                    return Ok(Some(response));
                }
                // Once a holder relies on the lease, any error is retried for as long as it lasts.
                Err(error) if !self.has_renewed && !error.is_recoverable() => return Err(error),
                Err(error) => {
                    log.record("renew a lease", &error);
                    last_error = error;
                    self.renew_at = now + RETRY_INTERVAL;
                }
            }
        }
    }
}
