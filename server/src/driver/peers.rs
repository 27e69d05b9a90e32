//! Batches the consensus thread's outgoing Raft messages for the peer transport.

use std::sync::Arc;

use quorate_core::boundary::Peer;
use quorate_core::types::MemberId;
use quorate_net::peer::Transport;
use quorate_proto::raftpb::Message;

/// Buffers the outgoing Raft messages of one batch.
#[derive(Debug)]
pub(crate) struct PeerOutbox {
    transport: Arc<Transport>,
    buffered: Vec<(MemberId, Message)>,
}

impl PeerOutbox {
    pub(crate) fn new(transport: Arc<Transport>) -> Self {
        Self {
            transport,
            buffered: Vec::new(),
        }
    }

    /// Adds a message to the batch.
    pub(crate) fn send(&mut self, to: MemberId, message: Message) {
        self.buffered.push((to, message));
    }

    /// Sends the batch.
    pub(crate) fn flush(&mut self) {
        if !self.buffered.is_empty() {
            self.transport.send(std::mem::take(&mut self.buffered));
        }
    }

    /// Replaces the set of peers. Flushes first, so that buffered messages still reach removed
    /// members.
    pub(crate) fn update(&mut self, peers: Vec<Peer>) {
        self.flush();
        self.transport.update_peers(peers);
    }
}
