//! Fetches copies of damaged values from the members. The node decides what to fetch, and when.

use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_core::primitives::repair::{ValueCopy, ValueId, ValueQuery};
use quorate_core::primitives::types::MemberId;
use quorate_net::peer::Transport;
use tracing::{error, info};

use crate::state::ServerState;

/// Executes one of the node's queries.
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
            remedy = "check the disk. If no member has a copy, delete the key, and compact and \
                      defragment before you restart this member",
            "found a damaged value; requests that need it fail until a peer supplies a copy"
        );
    }
    let copies = first_intact(transport, state, &query.members, id).await;
    if let Some((member, _)) = copies.iter().find(|(_, copy)| id.is_repaired_by(copy)) {
        info!(
            revision,
            from = format!("{:x}", member.0),
            "fetched a copy of a damaged value"
        );
    }
    copies
}

/// Fetches values from the peers for a checkpoint. There can be too many of those to log each one.
pub(crate) async fn fetch_all(
    transport: &Transport,
    state: &ServerState,
    ids: &[ValueId],
) -> Vec<ValueCopy> {
    let members = Arc::clone(&state.status().members);
    let members = members.iter().map(|it| MemberId(it.id));
    let peers: Vec<_> = members.filter(|id| *id != state.member).collect();
    let copies = join_all(
        ids.iter()
            .map(|id| first_intact(transport, state, &peers, *id)),
    )
    .await;
    copies.into_iter().flatten().map(|(_, copy)| copy).collect()
}

/// Queries all `members` at once. Returns the first intact copy, so that a frozen member does not
/// delay the repair, or else all responses.
async fn first_intact(
    transport: &Transport,
    state: &ServerState,
    members: &[MemberId],
    id: ValueId,
) -> Vec<(MemberId, ValueCopy)> {
    let call = |&member: &MemberId| async move {
        (member, fetch_from(transport, state, member, id).await)
    };
    let mut calls: FuturesUnordered<_> = members.iter().map(call).collect();
    let mut copies = Vec::new();
    while let Some((member, copy)) = calls.next().await {
        if id.is_repaired_by(&copy) {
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
