//! Ends the streaming RPCs that require a leader when the member has been without one for too long.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt as _};
use http::HeaderMap;
use quorate_core::error::RequestError;
use tokio::time::Instant;
use tonic::Status;

use super::{admission, status};
use crate::state::ServerState;

/// The number of times that a stream checks for a leader during one `leader_loss` timeout. If the
/// member has no leader for that whole timeout, the stream ends.
const CHECKS_PER_TIMEOUT: u32 = 6;

/// The response stream of a streaming RPC.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The reaction of a stream to an outage of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnOutage {
    Wait,
    /// Fails with "no leader" after `limits.leader_loss` (three election timeouts), as in etcd.
    RequireLeader,
    /// Also fails if the member has a leader, but has been unable to follow it for that long.
    RequireProgress,
}

impl OnOutage {
    /// Returns `self` if the client requires a leader, and [`Self::Wait`] otherwise.
    pub(crate) fn if_requested(self, headers: &HeaderMap) -> Self {
        match admission::requires_leader(headers) {
            true => self,
            false => Self::Wait,
        }
    }

    pub(crate) fn wrap<T: Send + 'static>(
        self,
        state: &Arc<ServerState>,
        responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> ResponseStream<T> {
        let state = Arc::clone(state);
        match self {
            Self::Wait => Box::pin(responses),
            Self::RequireLeader | Self::RequireProgress => until(responses, async move {
                leader_lost(&state, self == Self::RequireProgress).await;
                status(&RequestError::NoLeader)
            }),
        }
    }
}

/// Ends `responses` with `error`, when that future completes.
fn until<T: Send + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    error: impl Future<Output = Status> + Send + 'static,
) -> ResponseStream<T> {
    let lost = stream::once(error).map(Err);
    // `select` alone would continue until both streams end. Append `None` to `responses` as an end
    // marker, and stop at that marker or after the first error, such as "no leader".
    let merged = stream::select(
        responses.map(Some).chain(stream::iter([None])),
        lost.map(Some),
    );
    let mut ended = false;
    Box::pin(
        merged
            .take_while(move |item| {
                let is_open = item.is_some() && !ended;
                ended = matches!(item, Some(Err(_)));
                std::future::ready(is_open)
            })
            .filter_map(std::future::ready),
    )
}

/// Completes once this member has had no leader for `limits.leader_loss` (three election timeouts).
/// If the stream `needs_entries`, a leader counts only while the member can apply them.
async fn leader_lost(state: &ServerState, needs_entries: bool) {
    let timeout = state.limits.leader_loss;
    let mut last_seen = Instant::now();
    let mut ticker = tokio::time::interval(timeout / CHECKS_PER_TIMEOUT);
    loop {
        ticker.tick().await;
        let is_stalled = needs_entries && state.availability().get().is_left_behind;
        if state.leader().is_some() && !is_stalled {
            last_seen = Instant::now();
        } else if last_seen.elapsed() >= timeout {
            return;
        }
    }
}
