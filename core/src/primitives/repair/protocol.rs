//! The messages that a member without usable data exchanges with its peers, and their JSON encoding.

use std::fmt;

use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::REMEDY;
use crate::primitives::types::{ClusterId, MemberId};

/// The reason why a member cannot start under its old ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The data directory is empty. The member is new, or it has lost its volume.
    Missing,
    /// Data that the member needs is damaged or gone. The text describes the damage.
    Damaged(String),
    /// A quorum of voters agrees on a KV hash that differs from this member's.
    Diverged(String),
    /// The member has acknowledged writes that its cluster lacks. Only an operator may discard them.
    Conflict(String),
}

impl Cause {
    pub(crate) fn needs_operator(&self) -> bool {
        matches!(self, Self::Conflict(_))
    }

    /// Describes the damage that `error` reports, without the remedy that some errors include.
    pub(crate) fn of_damage(error: &impl fmt::Display) -> Self {
        Self::Damaged(error.to_string().replace(&format!(". {REMEDY}"), ""))
    }

    /// Returns the error message of a member that stops for this reason.
    pub fn with_remedy(&self) -> String {
        match self {
            Self::Conflict(problem) => format!(
                "{problem}. This member holds writes that the other cluster lacks. To join that \
                 cluster, move this data directory aside and start with --auto-rejoin. To keep \
                 this data instead, stop the other cluster and delete member/rejoin"
            ),
            _ => format!("{self}. {REMEDY}"),
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("the data directory is empty"),
            Self::Damaged(detail) | Self::Diverged(detail) | Self::Conflict(detail) => {
                f.write_str(detail)
            }
        }
    }
}

/// A request for a place in the cluster. The sender repeats it to all peers until it has one. Each
/// request describes the sender's whole progress, so a new leader can take over at any point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RejoinRequest {
    /// The sender's name.
    pub name: String,
    /// The sender's peer URLs, which identify its entry in the member list.
    pub peer_urls: Vec<String>,
    /// The reason why the sender has no usable data.
    pub cause: Cause,
    /// The member ID that the sender wants. It is random, so it also identifies the sender.
    pub new_id: u64,
    /// The old ID that the sender has durably given up, if it has.
    pub replaces: Option<u64>,
    /// Whether every peer has told the sender that it has no history.
    pub(crate) has_checked_peers: bool,
}

impl RejoinRequest {
    /// Returns whether `state`, which was read from the sender's peer URLs, comes from the sender.
    /// This check keeps a process that merely has a member's flags from evicting that member.
    pub fn is_confirmed_by(&self, state: &PeerState) -> bool {
        matches!(state, PeerState::Waiting(own) if own.new_id == self.new_id)
    }

    /// Returns whether the sender has no data and has never been told that it had some.
    pub(crate) fn is_pristine(&self) -> bool {
        self.cause == Cause::Missing && self.replaces.is_none()
    }
}

/// A peer's response to a [`RejoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PeerState {
    /// The peer has no usable data either, and is sending this request.
    Waiting(RejoinRequest),
    /// The peer runs as a member of a cluster.
    Running(RunningPeer),
}

/// The state of a peer that runs as a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningPeer {
    pub(crate) cluster: u64,
    /// Whether the peer has yet to see the cluster's first election.
    pub(crate) is_pristine: bool,
    pub(crate) members: Vec<ListedMember>,
    /// The IDs of the members that the peer knows to be removed. etcd and 0.1.4 report none.
    #[serde(default)]
    pub(crate) removed: Vec<u64>,
    pub(crate) verdict: Verdict,
}

impl RunningPeer {
    /// Returns the peer's decision on the request.
    pub fn verdict(&self) -> &Verdict {
        &self.verdict
    }
}

/// An entry in a peer's member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedMember {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) is_voter: bool,
    /// Whether the member has published its client URLs, which proves that it has run.
    pub(crate) has_run: bool,
}

/// A running member's decision on a [`RejoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// Only the leader decides.
    NotLeader,
    /// The peer lacks the rejoin protocol, because it runs etcd.
    Unsupported,
    /// The sender must try again, for this reason.
    Wait(String),
    /// An operator must act first, as this text explains.
    Refused(String),
    /// Replacing `old` is safe. The leader starts once the sender has durably given up that ID.
    Ready {
        /// The sender's old ID.
        old: u64,
        /// Whether the sender must become a voter again.
        is_voter: bool,
    },
    /// The sender may start with an empty WAL under this ID.
    Granted(u64),
}

impl PeerState {
    /// Describes a peer that lacks the rejoin protocol, from its response to `GET /members`.
    pub fn unsupported(cluster: ClusterId, members: &[pb::Member]) -> Self {
        let is_pristine = members.iter().all(|it| it.client_urls.is_empty());
        Self::running(cluster, is_pristine, members, &[], Verdict::Unsupported)
    }

    pub(crate) fn running(
        cluster: ClusterId,
        is_pristine: bool,
        members: &[pb::Member],
        removed: &[MemberId],
        verdict: Verdict,
    ) -> Self {
        let listed = members.iter().map(|member| ListedMember {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            is_voter: !member.is_learner,
            has_run: !member.client_urls.is_empty(),
        });
        Self::Running(RunningPeer {
            cluster: cluster.0,
            is_pristine,
            members: listed.collect(),
            removed: removed.iter().map(|it| it.0).collect(),
            verdict,
        })
    }
}

/// Returns a member ID that marks its learner as a former voter: the low half is a checksum of the
/// high half. etcd's member list has no field for this, and a local file would be lost with the
/// disk. An ordinary ID has the mark with a probability of 2^-32.
pub(crate) fn rejoining_voter_id(random: u64) -> MemberId {
    let high = (random >> 32) as u32;
    let mark = crc32c::crc32c_append(high, b"rejoining voter");
    MemberId(u64::from(high) << 32 | u64::from(mark))
}

/// Returns whether a learner with this ID replaces a voter, and promotes itself once it has caught
/// up.
pub fn is_rejoining_voter(id: MemberId) -> bool {
    rejoining_voter_id(id.0) == id
}
