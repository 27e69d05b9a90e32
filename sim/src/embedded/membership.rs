//! Membership changes in a simulated cluster: methods of `Cluster` that add machines or shut them
//! down for good, and methods of `Client` that add, promote and remove members.

use quorate_core::boundary::{MembersChange, Request, Response};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::error::RequestError;
use quorate_core::member::member_id;
use quorate_core::types::MemberId;

use super::client::{Client, Error};
use super::member::Member;
use super::{ClientRequest, Cluster, Outcome, State};
use crate::machine::Exit;

impl Cluster {
    /// Adds a powered-off machine for a new member, and returns its index. Call
    /// [`Client::add_member`] to add the member to the cluster, then [`Cluster::restart`] to start
    /// it.
    pub fn add_machine(&mut self) -> usize {
        self.state.borrow_mut().add_machine()
    }

    /// Permanently shuts down a machine and discards its disk. Use this for a member that has been
    /// or will be removed.
    pub fn retire(&mut self, member: usize) {
        let mut state = self.state.borrow_mut();
        state.end_process(member, Exit::PowerLoss);
        state.members[member].is_lost = true;
    }

    /// Returns whether the member's process is running.
    pub fn is_up(&self, member: usize) -> bool {
        self.state.borrow().members[member].is_up()
    }

    /// Returns the total number of snapshots that members have installed.
    pub fn snapshots_installed(&self) -> u64 {
        let state = self.state.borrow();
        state.members.iter().map(|member| member.snapshots).sum()
    }

    /// Returns a human-readable summary of a member's Raft status, or `None` if there is no such
    /// machine.
    pub fn describe(&self, member: usize) -> Option<String> {
        let state = self.state.borrow();
        let Some(process) = &state.members.get(member)?.process else {
            return Some(format!("m{} is not running", member + 1));
        };
        let status = process.node.status();
        let members = status.members.iter();
        let members = members.map(|it| format!("{:x} {} {}", it.id, it.name, it.is_learner));
        Some(format!(
            "m{} ({:x}): term {}, leader {:x?}, committed {}, applied {}, members {:?}",
            member + 1,
            state.members[member].id.0,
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
        let state = self.state.borrow();
        let view = state.members[member].process.as_ref()?.node.view();
        let hashed = view.hash_kv(quorate_core::types::Revision(0)).ok()?;
        Some((view.revision().0, hashed.hash))
    }
}

impl State {
    fn add_machine(&mut self) -> usize {
        let index = self.members.len();
        let peer_urls = vec![format!("http://10.0.0.{}:2380", index + 1)];
        let seconds = (self.now_ns / 1_000_000_000) as i64;
        let id = member_id(&peer_urls, "", Some(seconds));
        let mut member = Member::embedded(self.seed, index, id, &self.options);
        member.joins = true;
        self.members.push(member);
        self.record_new_machine(index);
        index
    }
}

impl Client {
    /// Adds a member to the cluster as a voter, or as a non-voting learner.
    pub async fn add_member(&self, member: usize, is_learner: bool) -> Result<(), Error> {
        let record = MemberRecord {
            id: self.id_of(member),
            peer_urls: vec![format!("http://10.0.0.{}:2380", member + 1)],
            is_learner,
            ..MemberRecord::default()
        };
        self.change_members(MembersChange::Add(record)).await
    }

    /// Promotes a learner to a voter. The learner must have nearly caught up with the leader's log.
    pub async fn promote_member(&self, member: usize) -> Result<(), Error> {
        let id = self.id_of(member);
        self.change_members(MembersChange::Promote(id)).await
    }

    /// Permanently removes a member from the cluster.
    pub async fn remove_member(&self, member: usize) -> Result<(), Error> {
        let id = self.id_of(member);
        self.change_members(MembersChange::Remove(id)).await
    }

    fn id_of(&self, member: usize) -> MemberId {
        self.state.borrow().members[member].id
    }

    async fn change_members(&self, change: MembersChange) -> Result<(), Error> {
        let request = ClientRequest::Other(Request::ChangeMembers(change));
        match self.call(request, false).await? {
            Outcome::Response(Response::Members(_)) => Ok(()),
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
