//! Monotonic reads across members (`--experimental-serializable-ordering`): a read never returns an
//! older revision than an earlier read did, even if a member lags.
//!
//! As in etcd, this guarantee does not cover responses that the proxy serves from its cache.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use tonic::{Response, Status};
use tracing::{info, warn};

use super::upstream::{Caller, Upstream};

/// If a member returns a stale revision, the read is retried on the next member. The read fails
/// after this many full passes over the members.
const ROUNDS_MAX: usize = 5;
/// The delay between attempts to read the cluster's revision at startup.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Tracks the highest revision returned to clients. If a member responds to a read with an older
/// revision, the read is retried on another member.
#[derive(Debug)]
pub(super) struct MonotonicReads {
    upstream: Upstream,
    /// The highest revision seen in a response. It never decreases.
    revision: AtomicI64,
}

impl MonotonicReads {
    pub(super) fn new(upstream: Upstream) -> Self {
        Self {
            upstream,
            revision: AtomicI64::new(0),
        }
    }

    /// Sets the highest revision seen so far to the cluster's current revision, which it gets from
    /// a linearizable read. Retries until the read succeeds.
    pub(super) async fn initialize(&self) {
        info!("waiting for linearized read from cluster to recover ordering");
        let range = pb::RangeRequest {
            key: "_".into(),
            keys_only: true,
            ..pb::RangeRequest::default()
        };
        loop {
            match self.upstream.range(&Caller::default(), &range).await {
                Ok(response) => {
                    let revision = revision(response.get_ref().header.as_ref());
                    self.revision.fetch_max(revision, Ordering::Relaxed);
                    return;
                }
                Err(status) => warn!(
                    error = status.message(),
                    "ordering recovery failed, retrying in 1s"
                ),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Calls `send`, and retries with the next member as long as the response is stale. A response
    /// is stale if its revision is lower than a revision that the proxy had returned to any client
    /// before this call began. Fails if the response is still stale after every member has been
    /// tried `ROUNDS_MAX` times.
    pub(super) async fn read<T, F>(
        &self,
        header: impl Fn(&T) -> Option<&pb::ResponseHeader>,
        send: impl Fn() -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let revision_min = self.revision.load(Ordering::Relaxed);
        for _ in 0..=ROUNDS_MAX * self.upstream.endpoints().len() {
            let response = send().await?;
            let revision = revision(header(response.get_ref()));
            if revision >= revision_min {
                self.revision.fetch_max(revision, Ordering::Relaxed);
                return Ok(response);
            }
            self.upstream.next_member();
        }
        Err(Status::unknown(
            "etcdclient: no cluster members have a revision higher than the previously received revision",
        ))
    }
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
