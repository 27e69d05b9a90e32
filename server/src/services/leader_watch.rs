//! Ends the streaming RPCs of clients that require a leader (`hasleader` metadata) when the member
//! has been leaderless for too long.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt as _};
use quorate_core::error::RequestError;
use tokio::time::Instant;
use tonic::Status;

use super::status;
use crate::state::ServerState;

/// The number of times that a stream checks for a leader during one `leader_loss` timeout. If the
/// member has no leader for that whole timeout, the stream ends.
const CHECKS_PER_TIMEOUT: u32 = 6;

/// The response stream of a streaming RPC.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Wraps `responses`. If `requires_leader` is set, the stream ends with a "no leader" error once
/// this member has had no leader for `limits.leader_loss` (three election timeouts).
pub(super) fn until_leaderless<T, S>(
    state: &Arc<ServerState>,
    requires_leader: bool,
    responses: S,
) -> ResponseStream<T>
where
    T: Send + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    if !requires_leader {
        return Box::pin(responses);
    }
    let state = Arc::clone(state);
    let lost = stream::once(async move {
        leader_lost(&state).await;
        Err(status(&RequestError::NoLeader))
    });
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
async fn leader_lost(state: &ServerState) {
    let timeout = state.limits.leader_loss;
    let mut last_seen = Instant::now();
    let mut ticker = tokio::time::interval(timeout / CHECKS_PER_TIMEOUT);
    loop {
        ticker.tick().await;
        if state.leader().is_some() {
            last_seen = Instant::now();
        } else if last_seen.elapsed() >= timeout {
            return;
        }
    }
}
