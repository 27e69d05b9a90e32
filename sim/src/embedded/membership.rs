//! Membership changes in a simulated cluster: methods of `Cluster` that add machines or shut them
//! down for good, and methods of `Client` that add, promote and remove members.

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::{MembersChange, Response};

use super::Cluster;
use super::client::{Client, Error};
use crate::engine::clients::application::{Call, Message};
use crate::engine::world::World;
use crate::runtime::initial_members::initial_members;

impl Cluster {
    /// Adds a powered-off machine for a new member, and returns its index. Call
    /// [`Client::add_member`] to add the member to the cluster, then [`Cluster::restart`] to start
    /// it.
    pub fn add_machine(&mut self) -> usize {
        let member = self.shared.member_count();
        self.shared
            .members
            .replace(initial_members(member as u64 + 1));
        self.act(member, World::add_machine);
        member
    }

    /// Permanently shuts down a machine and discards its disk. Use this for a member that has been
    /// or will be removed.
    pub fn retire(&mut self, member: usize) {
        self.act(member, World::retire_machine);
    }

    /// Returns whether the member's process is running.
    pub fn is_up(&self, member: usize) -> bool {
        self.node(member).is_some()
    }

    /// Returns the total number of snapshots that members have installed.
    pub fn snapshots_installed(&self) -> u64 {
        let (world, members) = (self.shared.world.borrow(), self.shared.members.borrow());
        members
            .iter()
            .map(|it| world.machine(it.id).snapshots)
            .sum()
    }

    /// Returns a human-readable summary of a member's Raft status, or `None` if there is no such
    /// machine.
    pub fn describe(&self, member: usize) -> Option<String> {
        let id = self.shared.members.borrow().get(member)?.id;
        let Some(node) = self.node(member) else {
            return Some(format!("m{} is not running", member + 1));
        };
        let status = node.status();
        let members = status.members.iter();
        let members = members.map(|it| format!("{:x} {} {}", it.id, it.name, it.is_learner));
        Some(format!(
            "m{} ({:x}): term {}, leader {:x?}, committed {}, applied {}, members {:?}",
            member + 1,
            id.0,
            status.term.0,
            status.leader.map(|leader| leader.0),
            status.committed.0,
            status.applied.0,
            members.collect::<Vec<_>>()
        ))
    }

    /// Returns a member's current revision and the `HashKV` hash of its store, or `None` if the
    /// member is not running.
    pub fn content(&self, member: usize) -> Option<(i64, u32)> {
        let view = self.node(member)?.view();
        let hashed = view
            .hash_kv(quorate_core::primitives::types::Revision(0))
            .ok()?;
        Some((view.revision().0, hashed.hash))
    }
}

impl Client {
    /// Adds a member to the cluster as a voter, or as a non-voting learner.
    pub async fn add_member(&self, member: usize, is_learner: bool) -> Result<(), Error> {
        let record = MemberRecord {
            name: String::new(),
            is_learner,
            ..self.shared.members.borrow()[member].clone()
        };
        self.change_members(MembersChange::Add(record)).await
    }

    /// Promotes a learner to a voter. The learner must have nearly caught up with the leader's log.
    pub async fn promote_member(&self, member: usize) -> Result<(), Error> {
        let id = self.shared.id(member);
        self.change_members(MembersChange::Promote(id)).await
    }

    /// Permanently removes a member from the cluster.
    pub async fn remove_member(&self, member: usize) -> Result<(), Error> {
        let id = self.shared.id(member);
        self.change_members(MembersChange::Remove(id)).await
    }

    async fn change_members(&self, change: MembersChange) -> Result<(), Error> {
        match self.call(Call::ChangeMembers(change), false).await? {
            Message::Response(Response::Members(_)) => Ok(()),
            _ => Err(Error::Unknown),
        }
    }
}

/// Returns whether `error` means that a membership change was rejected and had no effect.
pub(super) fn is_membership_rejection(error: &RequestError) -> bool {
    use RequestError::{
        LearnerNotReady, MemberExist, MemberNotEnoughStarted, MemberNotFound, MemberNotLearner,
        PeerURLExist, TooManyLearners, Unhealthy,
    };
    matches!(
        error,
        LearnerNotReady
            | MemberExist
            | MemberNotEnoughStarted
            | MemberNotFound
            | MemberNotLearner
            | PeerURLExist
            | TooManyLearners
            | Unhealthy
    )
}
