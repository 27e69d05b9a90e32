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

/// The number of leader checks within one leader-loss timeout.
const CHECKS_PER_TIMEOUT: u32 = 6;

/// The response stream of a streaming RPC.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Wraps `responses`. If `required` is set, the stream ends with a "no leader" error once this
/// member has had no leader for the leader-loss timeout.
pub(super) fn until_leaderless<T, S>(
    state: &Arc<ServerState>,
    required: bool,
    responses: S,
) -> ResponseStream<T>
where
    T: Send + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    if !required {
        return Box::pin(responses);
    }
    let state = Arc::clone(state);
    let lost = stream::once(async move {
        leader_lost(&state).await;
        Err(status(&RequestError::NoLeader))
    });
    // End the stream when either the leader is lost or `responses` ends, which `None` marks.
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

/// Completes once this member has had no leader for the leader-loss timeout.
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
