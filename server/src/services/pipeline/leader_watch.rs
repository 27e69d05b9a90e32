//! Ends the streaming RPCs that require a leader when the member has been without one for too long.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt as _};
use http::HeaderMap;
use quorate_core::decisions::clients::LeaderWatch;
use quorate_core::machine::node::space::plan::SpaceState;
use quorate_core::primitives::error::RequestError;
use tonic::Status;

use super::{admission, status};
use crate::state::ServerState;

/// The response stream of a streaming RPC.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The reaction of a stream to an outage of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnOutage {
    Wait,
    /// Fails with "no leader" within `limits.leader_loss` (three election timeouts), as in etcd.
    RequireLeader,
    /// Also fails if the member has a leader, but has lacked the space to follow it for that long.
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

/// Completes once this member has had no leader for most of `limits.leader_loss`. If the stream
/// `needs_entries`, a leader counts only while the member has space for them.
async fn leader_lost(state: &ServerState, needs_entries: bool) {
    let election = state.limits.election_timeout();
    let mut watch = LeaderWatch::new(election, state.availability().get().early_elections);
    let mut next_check = Some(election);
    while let Some(delay) = next_check {
        tokio::time::sleep(delay).await;
        let availability = state.availability().get();
        // etcd exits on a full disk, which ends its watches, but keeps them while a disk hangs.
        let is_full =
            availability.is_left_behind && state.vitals.space.status().state != SpaceState::Normal;
        let has_leader = state.leader().is_some() && !(needs_entries && is_full);
        next_check = watch.check(has_leader, availability.early_elections);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_early_election_does_not_end_a_stream_sooner_than_on_etcd() {
        let state = crate::event_loop::tests::state(Default::default());
        let mut status = (*state.status()).clone();
        status.leader = None;
        state.publish(status);
        for (early_elections, expected_ms) in [(0, 3000), (1, 4500)] {
            let start = tokio::time::Instant::now();
            let mut availability = state.availability().get();
            availability.early_elections = early_elections;
            tokio::join!(leader_lost(&state, false), async {
                state.availability().publish(availability);
            });
            assert_eq!(start.elapsed().as_millis(), expected_ms);
        }
    }
}
