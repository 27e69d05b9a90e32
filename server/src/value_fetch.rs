//! Fetches copies of damaged values from the members. The node decides what to fetch, and when.

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_core::repair::{ValueCopy, ValueId, ValueQuery};
use quorate_core::types::MemberId;
use quorate_net::peer::Transport;
use tracing::{error, info};

use crate::state::ServerState;

/// Queries all members at once and returns at the first intact copy, so that a frozen member does
/// not delay the repair.
pub(crate) async fn fetch(
    transport: &Transport,
    state: &ServerState,
    query: &ValueQuery,
) -> Vec<(MemberId, ValueCopy)> {
    let (id, revision) = (query.id, query.id.revision);
    if let Some((key, damage)) = &query.discovery {
        error!(
            key = %key.escape_ascii(),
            error = %damage,
            remedy = "check the disk. If no member has a copy, overwrite or delete the key, and \
                      compact before you restart this member",
            "found a damaged value; requests that need it fail until a peer supplies a copy"
        );
    }
    let call = |&member: &MemberId| async move {
        (member, fetch_from(transport, state, member, id).await)
    };
    let mut calls: FuturesUnordered<_> = query.members.iter().map(call).collect();
    let mut copies = Vec::new();
    while let Some((member, copy)) = calls.next().await {
        if id.is_repaired_by(&copy) {
            info!(
                revision,
                from = format!("{:x}", member.0),
                "fetched a copy of a damaged value"
            );
            return vec![(member, copy)];
        }
        copies.push((member, copy));
    }
    copies
}

async fn fetch_from(
    transport: &Transport,
    state: &ServerState,
    member: MemberId,
    id: ValueId,
) -> ValueCopy {
    if member == state.member {
        return copy_local(state, id).await;
    }
    for endpoint in transport.endpoints(member) {
        let copy = transport
            .client()
            .copy_value(&endpoint, state.cluster, id)
            .await;
        if copy != ValueCopy::Unavailable {
            return copy;
        }
    }
    ValueCopy::Unavailable
}

/// Reads this member's copy on the blocking thread pool, because it may be on disk.
pub(crate) async fn copy_local(state: &ServerState, id: ValueId) -> ValueCopy {
    let view = state.view.clone();
    let read = tokio::task::spawn_blocking(move || view.copy_value(id));
    read.await.unwrap_or(ValueCopy::Unavailable)
}
