//! The peers of a member that waits for a place in a cluster, and what it knows about them.

use crate::repair::{ListedMember, PeerState, RejoinRequest, RunningPeer};

/// Peers can announce further peers, so their number needs a limit. No real cluster is near it.
const PEERS_MAX: usize = 64;

/// The members to contact.
#[derive(Debug)]
pub(super) struct Peers {
    own_urls: Vec<String>,
    peers: Vec<Peer>,
}

#[derive(Debug)]
struct Peer {
    urls: Vec<String>,
    /// The response in the latest round.
    state: Option<PeerState>,
    /// Whether the peer has responded to this process, and so knows that it has no data.
    is_informed: bool,
    /// Whether the peer had no history at some time since this process started.
    was_pristine: bool,
}

impl Peers {
    pub(super) fn new(own_urls: Vec<String>) -> Self {
        Self {
            own_urls,
            peers: Vec::new(),
        }
    }

    pub(super) fn urls(&self) -> Vec<Vec<String>> {
        self.peers.iter().map(|peer| peer.urls.clone()).collect()
    }

    /// Adds a peer, unless it is known already or is this member.
    pub(super) fn add(&mut self, urls: &[String]) {
        let is_known = overlap(&self.own_urls, urls) || self.find(urls).is_some();
        if !is_known && !urls.is_empty() && self.peers.len() < PEERS_MAX {
            self.peers.push(Peer {
                urls: urls.to_vec(),
                state: None,
                is_informed: false,
                was_pristine: false,
            });
        }
    }

    /// Records a request from a peer that is waiting too.
    pub(super) fn on_request(&mut self, request: &RejoinRequest) {
        self.add(&request.peer_urls);
        if let Some(peer) = self.find(&request.peer_urls) {
            peer.was_pristine |= request.is_pristine();
        }
    }

    /// Records one round of responses, which are in the order of [`Self::urls`].
    pub(super) fn on_responses(&mut self, responses: Vec<Option<PeerState>>) {
        for (peer, state) in self.peers.iter_mut().zip(responses) {
            peer.is_informed |= state.is_some();
            peer.was_pristine |= match &state {
                Some(PeerState::Waiting(request)) => request.is_pristine(),
                Some(PeerState::Running(running)) => running.is_pristine,
                None => false,
            };
            peer.state = state;
        }
        let listed = self.running().flat_map(|peer| &peer.members);
        let listed: Vec<_> = listed.map(|member| member.peer_urls.clone()).collect();
        listed.iter().for_each(|urls| self.add(urls));
    }

    /// Returns the peers that run as members of a cluster.
    pub(super) fn running(&self) -> impl Iterator<Item = &RunningPeer> {
        self.peers.iter().filter_map(|peer| match &peer.state {
            Some(PeerState::Running(running)) => Some(running),
            _ => None,
        })
    }

    /// Returns this member's entry in the member list of `peer`.
    pub(super) fn own_entry<'a>(&self, peer: &'a RunningPeer) -> Option<&'a ListedMember> {
        let mut members = peer.members.iter();
        members.find(|member| overlap(&member.peer_urls, &self.own_urls))
    }

    /// Returns whether `member` is this member, or a peer that has no usable data either.
    pub(super) fn is_waiting(&self, member: &ListedMember) -> bool {
        let is_it = |peer: &&Peer| overlap(&peer.urls, &member.peer_urls);
        let state = self
            .peers
            .iter()
            .find(is_it)
            .and_then(|it| it.state.as_ref());
        matches!(state, Some(PeerState::Waiting(_))) || overlap(&self.own_urls, &member.peer_urls)
    }

    /// Returns the peers that could still hold the data of an earlier cluster.
    pub(super) fn unconfirmed(&self) -> Vec<&str> {
        let unconfirmed = self
            .peers
            .iter()
            .filter(|it| !it.was_pristine || !it.is_informed);
        unconfirmed.map(|peer| peer.urls[0].as_str()).collect()
    }

    /// Returns whether a peer has shown that a cluster with data exists or existed.
    pub(super) fn has_history(&self) -> bool {
        let has_run = |peer| self.own_entry(peer).is_some_and(|member| member.has_run);
        self.running().any(has_run)
            || self
                .peers
                .iter()
                .any(|it| it.is_informed && !it.was_pristine)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn find(&mut self, urls: &[String]) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| overlap(&peer.urls, urls))
    }
}

fn overlap(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.contains(url))
}
