//! Ends the streams of clients that want an error rather than wait for a leader.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt as _};
use quorate_core::error::RequestError;
use tokio::time::Instant;
use tonic::Status;

use super::status;
use crate::state::ServerState;

/// How often the leader is looked at, in parts of the time that its loss may last.
const CHECKS_PER_TIMEOUT: u32 = 6;

/// What a service streams.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The same stream; with `required`, it ends with "no leader" once this member has known none for too long.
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
    // The loss ends the stream; so does the end of the responses.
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

/// Returns when this member has known no leader for too long.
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
