//! Batches the consensus thread's outgoing Raft messages for the peer transport.

use std::sync::Arc;

use quorate_core::primitives::repair::{PeerState, ValueCopy, ValueId, ValueQuery};
use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::Peer;
use quorate_net::peer::Transport;
use quorate_proto::raftpb::Message;

use super::corruption_check::HashQuery;

/// Work that needs peers, and so runs in a task of its own. Its sender limits how many are unfinished.
#[derive(Debug)]
pub(crate) enum PeerTask {
    GatherHashes(HashQuery),
    FetchValue(Box<ValueQuery>),
    /// Fetches the values that a checkpoint waits for.
    CopyValues(Vec<ValueId>, std::sync::mpsc::Sender<Vec<ValueCopy>>),
    RejoinReply(Ticket, Box<PeerState>),
}

/// Buffers the Raft messages that the node emits for one batch of inputs, so that they are sent
/// together.
#[derive(Debug)]
pub(crate) struct PeerOutbox {
    transport: Arc<Transport>,
    buffered: Vec<(MemberId, Message)>,
    /// The peers of a new member that its node does not know yet. Connecting to them is how the
    /// member learns that it was removed before its data arrived.
    initial_peers: Vec<Peer>,
}

impl PeerOutbox {
    pub(crate) fn new(transport: Arc<Transport>, initial_peers: Vec<Peer>) -> Self {
        Self {
            transport,
            buffered: Vec::new(),
            initial_peers,
        }
    }

    /// Buffers a message until the next [`Self::flush`].
    pub(crate) fn send(&mut self, to: MemberId, message: Message) {
        self.buffered.push((to, message));
    }

    /// Passes all buffered messages to the transport.
    pub(crate) fn flush(&mut self) {
        if !self.buffered.is_empty() {
            self.transport.send(std::mem::take(&mut self.buffered));
        }
    }

    /// Replaces the set of peers. Flushes first, so that buffered messages still reach removed
    /// members. An initial peer stays until it is in `peers` or in `removed`.
    pub(crate) fn update(&mut self, mut peers: Vec<Peer>, removed: &[MemberId]) {
        self.flush();
        self.initial_peers.retain(|initial| {
            !removed.contains(&initial.member) && peers.iter().all(|it| it.member != initial.member)
        });
        peers.extend(self.initial_peers.iter().cloned());
        self.transport.update_peers(peers);
    }
}
