//! The peers of a member that waits for a place in a cluster, and what it knows about them.

use crate::bugs::failpoint;
use crate::primitives::repair::{ListedMember, PeerState, RunningPeer};

/// Peers can announce further peers, so their number needs a limit. No real cluster is near it.
const PEERS_MAX: usize = 64;

/// The members to contact.
#[derive(Debug)]
pub(super) struct Peers {
    own_urls: Vec<String>,
    peers: Vec<Peer>,
    /// Whether a peer has ever listed this member as one that has run.
    has_run: bool,
}

#[derive(Debug)]
struct Peer {
    urls: Vec<String>,
    /// The response in the latest round.
    state: Option<PeerState>,
    /// Whether the peer has responded to this process.
    has_responded: bool,
    /// Whether the peer has responded that it has no history. Its requests prove nothing: they can
    /// be older than this process, or come from a second process with the peer's flags.
    was_pristine: bool,
    /// Whether the peer has run with a history. If it later reports an empty data directory, its
    /// volume may only be unmounted.
    had_data: bool,
    /// Whether the peer has found that none of its own peers has a history, or runs already.
    has_checked_peers: bool,
}

impl Peers {
    pub(super) fn new(own_urls: Vec<String>) -> Self {
        Self {
            own_urls,
            peers: Vec::new(),
            has_run: false,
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
                has_responded: false,
                was_pristine: false,
                had_data: false,
                has_checked_peers: false,
            });
        }
    }

    /// Records one round of responses, which are in the order of [`Self::urls`].
    pub(super) fn on_responses(&mut self, responses: Vec<Option<PeerState>>) {
        for (peer, state) in self.peers.iter_mut().zip(responses) {
            let (is_pristine, has_checked_peers) = match &state {
                Some(PeerState::Waiting(it)) => (it.is_pristine(), it.has_checked_peers),
                Some(PeerState::Running(it)) => (it.is_pristine, true),
                None => (false, false),
            };
            peer.has_responded |= state.is_some();
            peer.had_data |= !is_pristine && matches!(state, Some(PeerState::Running(_)));
            peer.was_pristine |= is_pristine && !peer.had_data;
            peer.has_checked_peers |= has_checked_peers;
            peer.state = state;
        }
        let lists_run = |peer| self.own_entry(peer).is_some_and(|member| member.has_run);
        self.has_run = self.has_run || self.running().any(lists_run);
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

    /// Returns the most recent member list of a running peer. A list that holds a removed member is
    /// outdated, and the others can differ only by additions.
    pub(super) fn newest_list(&self) -> &[ListedMember] {
        let is_removed =
            |it: &ListedMember| self.running().any(|peer| peer.removed.contains(&it.id));
        let lists = self.running().map(|peer| &peer.members[..]);
        let newest = lists.max_by_key(|list| (!list.iter().any(is_removed), list.len()));
        newest.unwrap_or_default()
    }

    /// Returns this member's entry in the member list of `peer`.
    pub(super) fn own_entry<'a>(&self, peer: &'a RunningPeer) -> Option<&'a ListedMember> {
        let mut members = peer.members.iter();
        members.find(|member| overlap(&member.peer_urls, &self.own_urls))
    }

    /// Returns whether a running peer lists this member, and lists itself as a voter.
    pub(super) fn is_listed_by_voter(&self) -> bool {
        self.peers.iter().any(|peer| {
            let is_voter = |it: &ListedMember| it.is_voter && overlap(&it.peer_urls, &peer.urls);
            match &peer.state {
                Some(PeerState::Running(it)) => {
                    self.own_entry(it).is_some() && it.members.iter().any(is_voter)
                }
                _ => false,
            }
        })
    }

    /// Returns whether `member` is this member, or a peer that has no usable data either.
    pub(super) fn is_waiting(&self, member: &ListedMember) -> bool {
        matches!(self.state_of(member), Some(PeerState::Waiting(_)))
            || overlap(&self.own_urls, &member.peer_urls)
    }

    pub(super) fn is_running(&self, member: &ListedMember) -> bool {
        matches!(self.state_of(member), Some(PeerState::Running(_)))
    }

    /// Returns the peers that could still hold the data of an earlier cluster.
    pub(super) fn unconfirmed(&self) -> Vec<&str> {
        let unconfirmed = self.peers.iter().filter(|it| !it.was_pristine);
        let unconfirmed: Vec<_> = unconfirmed.map(|peer| peer.urls[0].as_str()).collect();
        failpoint!(let unconfirmed = hook rejoin::trust_a_majority(unconfirmed, self.peers.len()));
        unconfirmed
    }

    /// Returns a peer that has no history, and is still checking that its own peers have none.
    pub(super) fn still_checking(&self) -> Option<&str> {
        let mut peers = self.peers.iter();
        let peer = peers.find(|it| it.was_pristine && !it.has_checked_peers)?;
        Some(&peer.urls[0])
    }

    /// Returns whether this member must ask a leader for its place, because a cluster with data
    /// exists or existed, and may be older than this process.
    pub(super) fn has_history(&self) -> bool {
        let predates = |it: &Peer| it.has_responded && !it.was_pristine;
        // Once the cluster has data, no peer will confirm that it has none.
        let is_too_late = self.peers.iter().any(|it| it.had_data)
            && (!self.unconfirmed().is_empty() || self.still_checking().is_some());
        self.has_run || self.peers.iter().any(predates) || is_too_late
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn state_of(&self, member: &ListedMember) -> Option<&PeerState> {
        self.find(&member.peer_urls)?.state.as_ref()
    }

    fn find(&self, urls: &[String]) -> Option<&Peer> {
        self.peers.iter().find(|peer| overlap(&peer.urls, urls))
    }
}

fn overlap(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.contains(url))
}
