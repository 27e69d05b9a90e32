//! Cluster membership: the replicated set of members, with their IDs and URLs.
//!
//! Membership changes only when a conf change or a member's published attributes are applied. Conf
//! changes are validated here, at apply time, so that every member rejects the same ones. This
//! module knows nothing about connections or replication progress.
//!
//! ```text
//!   member ID  = first 8 bytes of SHA-1(sorted peer URLs + token + [decimal Unix seconds])
//!   cluster ID = first 8 bytes of SHA-1(member IDs, ascending, big-endian)
//! ```

mod escape;
pub mod url;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState};
use serde::Deserialize;
use sha1::{Digest, Sha1};

use crate::files::checkpoint::MemberRecord;
use crate::primitives::error::RequestError;
use crate::primitives::types::{ClusterId, MemberId};

/// A membership change that an operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersChange {
    /// Adds a voter or learner, whose ID comes from [`member_id`].
    Add(MemberRecord),
    /// Promotes a learner to voter. Only the leader accepts this request, because only the leader
    /// knows how far the learner has caught up.
    Promote(MemberId),
    /// Removes a member permanently.
    Remove(MemberId),
    /// Replaces a member's peer URLs.
    UpdateUrls {
        /// The member.
        member: MemberId,
        /// The complete new list of peer URLs.
        peer_urls: Vec<String>,
    },
}

/// A peer that the transport connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's member ID.
    pub member: MemberId,
    /// The peer's URLs.
    pub peer_urls: Vec<String>,
}

/// The promotion flag in a conf change's JSON context.
#[derive(Debug, Default, Deserialize)]
struct Promotion {
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

/// Derives a member ID from its peer URLs, as etcd does. An initial member uses the cluster token
/// and no timestamp. A member added later uses an empty token and the time of the request.
pub fn member_id(peer_urls: &[String], token: &str, added_unix_s: Option<i64>) -> MemberId {
    let mut urls: Vec<_> = peer_urls.to_vec();
    urls.sort_unstable();
    let mut text = urls.concat();
    text.push_str(token);
    if let Some(seconds) = added_unix_s {
        text.push_str(&seconds.to_string());
    }
    MemberId(leading_u64(&Sha1::digest(text.as_bytes())))
}

/// Derives the cluster ID from the initial members' IDs.
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut ids: Vec<_> = members.iter().map(|member| member.0).collect();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_be_bytes()).collect();
    ClusterId(leading_u64(&Sha1::digest(&bytes)))
}

fn leading_u64(digest: &[u8]) -> u64 {
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}

/// The members of a cluster at one applied index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<MemberId, MemberRecord>,
    /// The IDs of removed members, which can never be reused.
    removed: BTreeSet<MemberId>,
}

impl Membership {
    /// Rebuilds the membership from a checkpoint's records.
    pub fn restore(members: Vec<MemberRecord>, removed: Vec<MemberId>) -> Self {
        Self {
            members: members.into_iter().map(|it| (it.id, it)).collect(),
            removed: removed.into_iter().collect(),
        }
    }

    /// Returns all members, sorted by ID.
    pub fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }

    /// Returns the IDs of removed members, ascending.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.removed.iter().copied()
    }

    /// Returns the member with this ID.
    pub fn member(&self, id: MemberId) -> Option<&MemberRecord> {
        self.members.get(&id)
    }

    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Whether the member `id` was removed from the cluster.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the voters and learners as a Raft configuration.
    pub fn conf_state(&self) -> ConfState {
        let ids_where_learner = |learner: bool| {
            let ids = self.members().filter(|it| it.is_learner == learner);
            ids.map(|member| member.id.0).collect::<Vec<_>>()
        };
        ConfState::simple(ids_where_learner(false), ids_where_learner(true))
    }

    /// Returns every member except `me`.
    pub fn peers_of(&self, me: MemberId) -> Vec<Peer> {
        let others = self.members.values().filter(|member| member.id != me);
        others
            .map(|member| Peer {
                member: member.id,
                peer_urls: member.peer_urls.clone(),
            })
            .collect()
    }

    /// Returns the member list in the client API's format, sorted by ID.
    pub fn to_proto(&self) -> Vec<pb::Member> {
        let convert = |member: &MemberRecord| pb::Member {
            id: member.id.0,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            is_learner: member.is_learner,
        };
        self.members.values().map(convert).collect()
    }

    /// Sets a member's published name and client URLs. Does nothing for an unknown ID, which means
    /// that the member was removed after it proposed the update.
    pub(crate) fn set_attributes(&mut self, id: MemberId, name: String, client_urls: Vec<String>) {
        if let Some(member) = self.members.get_mut(&id) {
            member.name = name;
            member.client_urls = client_urls;
        }
    }

    /// Validates and applies a conf change. On error, the membership is unchanged.
    pub fn apply(&mut self, change: &ConfChange, learners_max: usize) -> Result<(), RequestError> {
        let kind = change
            .kind()
            .map_err(|_| RequestError::Other("unknown conf change type".into()))?;
        let id = MemberId(change.node_id);
        if self.removed.contains(&id) {
            return Err(RequestError::MemberNotFound);
        }
        match kind {
            ConfChangeType::ConfChangeRemoveNode => {
                if self.voters().all(|voter| voter.id == id) && self.voters().count() > 0 {
                    // Reject the removal of the last voter. A cluster without voters could never
                    // commit again, and etcd's Raft library would panic.
                    return Err(RequestError::MemberNotEnoughStarted);
                }
                self.members
                    .remove(&id)
                    .ok_or(RequestError::MemberNotFound)?;
                self.removed.insert(id);
            }
            ConfChangeType::ConfChangeUpdateNode => {
                let (updated, _) = parse_context(change)?;
                let url_check = self.check_urls_are_free(&updated.peer_urls, Some(id));
                let member = self.members.get_mut(&id);
                let member = member.ok_or(RequestError::MemberNotFound)?;
                url_check?;
                member.peer_urls = updated.peer_urls;
            }
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let (member, promotion) = parse_context(change)?;
                if promotion.is_promote {
                    self.promote(id)?;
                } else {
                    self.add(member, learners_max)?;
                }
            }
        }
        Ok(())
    }

    fn promote(&mut self, id: MemberId) -> Result<(), RequestError> {
        let member = self.members.get_mut(&id);
        let member = member.ok_or(RequestError::MemberNotFound)?;
        if !member.is_learner {
            return Err(RequestError::MemberNotLearner);
        }
        member.is_learner = false;
        Ok(())
    }

    fn add(&mut self, member: MemberRecord, learners_max: usize) -> Result<(), RequestError> {
        if self.members.contains_key(&member.id) {
            return Err(RequestError::MemberExist);
        }
        self.check_urls_are_free(&member.peer_urls, None)?;
        let learners = self.members().filter(|it| it.is_learner).count();
        if member.is_learner && learners >= learners_max {
            return Err(RequestError::TooManyLearners);
        }
        self.members.insert(member.id, member);
        Ok(())
    }

    fn check_urls_are_free(
        &self,
        urls: &[String],
        except: Option<MemberId>,
    ) -> Result<(), RequestError> {
        let mut others = self.members().filter(|it| Some(it.id) != except);
        if others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url))) {
            return Err(RequestError::PeerURLExist);
        }
        Ok(())
    }
}

fn parse_context(change: &ConfChange) -> Result<(MemberRecord, Promotion), RequestError> {
    let context = change.context.as_deref().unwrap_or_default();
    let invalid_context = |error: serde_json::Error| {
        RequestError::Other(format!("conf change context: {error}").into())
    };
    let member = MemberRecord::from_json(context).map_err(invalid_context)?;
    let promotion: Promotion = serde_json::from_slice(context).map_err(invalid_context)?;
    if member.id.0 != change.node_id {
        return Err(RequestError::Other(
            "the member ID in the conf change context does not match the node ID".into(),
        ));
    }
    Ok((member, promotion))
}

/// Builds the conf change that adds an initial member at bootstrap.
pub fn bootstrap_change(member: &MemberRecord) -> ConfChange {
    let context = Bytes::from(member.to_json());
    ConfChange::new(0, ConfChangeType::ConfChangeAddNode, member.id.0, context)
}

/// Builds the conf change for `change`. `id` is the request ID, by which the node finds the waiting
/// request when it applies the entry.
pub(crate) fn conf_change(id: u64, change: &MembersChange) -> ConfChange {
    let context = |member: &MemberRecord| Bytes::from(member.to_json());
    match change {
        MembersChange::Add(member) => {
            let kind = if member.is_learner {
                ConfChangeType::ConfChangeAddLearnerNode
            } else {
                ConfChangeType::ConfChangeAddNode
            };
            ConfChange::new(id, kind, member.id.0, context(member))
        }
        MembersChange::Promote(member) => {
            // The JSON that etcd writes for a promotion: a member with only its ID set, plus
            // `isPromote`.
            let context = format!(r#"{{"id":{},"peerURLs":null,"isPromote":true}}"#, member.0);
            let kind = ConfChangeType::ConfChangeAddNode;
            ConfChange::new(id, kind, member.0, Bytes::from(context))
        }
        MembersChange::Remove(member) => {
            let kind = ConfChangeType::ConfChangeRemoveNode;
            ConfChange::new(id, kind, member.0, Bytes::new())
        }
        MembersChange::UpdateUrls { member, peer_urls } => {
            let updated = MemberRecord {
                id: *member,
                peer_urls: peer_urls.clone(),
                ..MemberRecord::default()
            };
            let kind = ConfChangeType::ConfChangeUpdateNode;
            ConfChange::new(id, kind, member.0, context(&updated))
        }
    }
}

/// The number of voters that form a majority.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether `change` removes `member`.
pub(crate) fn is_removal_of(change: &ConfChange, member: MemberId) -> bool {
    change.kind() == Ok(ConfChangeType::ConfChangeRemoveNode) && change.node_id == member.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(urls: &[&str]) -> Vec<String> {
        urls.iter().map(|url| (*url).to_string()).collect()
    }

    fn add(id: u64, url: &str, learner: bool) -> ConfChange {
        let member = MemberRecord {
            id: MemberId(id),
            peer_urls: urls(&[url]),
            is_learner: learner,
            ..MemberRecord::default()
        };
        bootstrap_change(&member)
    }

    #[test]
    fn ids_equal_etcds() {
        let member = member_id(&urls(&["http://localhost:2380"]), "etcd-cluster", None);
        assert_eq!(member.0, 0x8e9e_05c5_2164_694d);
        assert_eq!(cluster_id(&[member]).0, 0xcdf8_1819_4e3a_8c32);
        let added = member_id(&urls(&["http://10.0.0.9:2380"]), "", Some(1_700_000_000));
        assert_eq!(added.0, 0x516b_5733_af19_aa46);
    }

    #[test]
    fn bootstrap_context_is_etcds_json() {
        let member = MemberRecord {
            id: MemberId(10_276_657_743_932_975_437),
            peer_urls: urls(&["http://localhost:2380"]),
            name: "default".into(),
            ..MemberRecord::default()
        };
        let context = bootstrap_change(&member).context.unwrap();
        let expected =
            r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default"}"#;
        assert_eq!(context, expected.as_bytes());
    }

    #[test]
    fn removed_member_id_cannot_be_reused() {
        let mut membership = Membership::default();
        membership.apply(&add(1, "http://a", false), 1).unwrap();
        membership.apply(&add(2, "http://b", false), 1).unwrap();
        let remove = ConfChange::new(0, ConfChangeType::ConfChangeRemoveNode, 2, Bytes::new());
        membership.apply(&remove, 1).unwrap();
        assert!(membership.is_removed(MemberId(2)));
        for change in [add(2, "http://c", false), remove] {
            let result = membership.apply(&change, 1);
            assert_eq!(result, Err(RequestError::MemberNotFound));
        }
    }

    #[test]
    fn rejected_change_leaves_membership_unchanged() {
        let mut membership = Membership::default();
        membership.apply(&add(1, "http://a", false), 1).unwrap();
        membership.apply(&add(3, "http://l", true), 1).unwrap();
        let before = membership.clone();
        let promote = |id| conf_change(0, &MembersChange::Promote(MemberId(id)));
        for (change, error) in [
            (add(1, "http://x", false), RequestError::MemberExist),
            (add(2, "http://a", false), RequestError::PeerURLExist),
            (add(4, "http://y", true), RequestError::TooManyLearners),
            (promote(1), RequestError::MemberNotLearner),
        ] {
            assert_eq!(membership.apply(&change, 1), Err(error));
        }
        assert_eq!(membership, before);
        membership.apply(&promote(3), 1).unwrap();
        assert_eq!(membership.conf_state().voters, [1, 3]);
    }
}
