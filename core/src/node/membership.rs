//! Membership changes: etcd's checks before proposing one, and the shutdown of a removed member.
//!
//! These checks run on the member that received the request, using its own view of its peers.
//! `crate::member` validates the change again, deterministically, when it is applied.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::Node;
use super::leadership::RestartCampaign;
use crate::boundary::{MembersChange, Output};
use crate::consensus::Proposal;
use crate::error::RequestError;
use crate::member::{self, url::Url};
use crate::types::{Index, MemberId, Ticket};

/// How long a peer must stay connected to count as healthy, as in etcd.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// The percentage of the leader's log that a learner needs for promotion, as in etcd.
const READY_PERCENT: u64 = 90;
/// How long a removed member keeps running so that its peers learn that the removal is committed,
/// as in etcd.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// The stop reason of a removed member, in etcd's wording. Any other stop reason indicates a
/// failure.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

impl Node {
    /// Checks a membership change, then proposes it or replies with the error.
    pub(super) fn on_membership_change(&mut self, ticket: Ticket, change: &MembersChange) {
        if let Err(error) = self.check_change(change) {
            return self.reply(ticket, Err(error));
        }
        let payload = member::conf_change(ticket.0, change).encode_to_vec();
        self.proposals
            .open(self.now, ticket, Proposal::Change(Bytes::from(payload)));
    }

    /// Records that a peer connected or disconnected.
    pub(super) fn on_peer_activity(&mut self, member: MemberId, is_active: bool) {
        if is_active {
            self.active_since.entry(member).or_insert(self.now);
            if self.leadership.restart_campaign == RestartCampaign::Started {
                self.leadership.restart_campaign = RestartCampaign::Due;
            }
        } else {
            self.active_since.remove(&member);
        }
    }

    pub(super) fn check_change(&self, change: &MembersChange) -> Result<(), RequestError> {
        if let Err(error) = check_urls(change) {
            // etcd reports an unknown member before it validates the URLs.
            let is_unknown = matches!(change, MembersChange::UpdateUrls { member, .. }
                if self.state.membership.member(*member).is_none());
            return Err(if is_unknown {
                RequestError::MemberNotFound
            } else {
                error
            });
        }
        let is_strict = self.config.strict_reconfig_check;
        match change {
            MembersChange::Add(member) if is_strict => self.check_addition(member.is_learner),
            MembersChange::Remove(member) if is_strict => self.check_removal(*member),
            MembersChange::Promote(member) => self.check_promotion(*member),
            MembersChange::Add(_) | MembersChange::Remove(_) | MembersChange::UpdateUrls { .. } => {
                Ok(())
            }
        }
    }

    /// Checks that the cluster keeps its quorum after an addition, assuming that the new member is
    /// down.
    fn check_addition(&self, is_learner: bool) -> Result<(), RequestError> {
        let voters = self.state.membership.voters().count();
        let started = self.started_voters(None);
        let is_first_addition = voters == 1 && started == 1;
        if !is_learner && !is_first_addition && started < quorum(voters + 1) {
            return Err(RequestError::MemberNotEnoughStarted);
        }
        if voters > 1 && self.connected_voters() < quorum(voters + 1) {
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    fn check_removal(&self, id: MemberId) -> Result<(), RequestError> {
        let membership = &self.state.membership;
        if membership
            .member(id)
            .is_some_and(|member| member.is_learner)
        {
            return Ok(());
        }
        let voters = membership.voters().count();
        let remaining = membership.voters().filter(|voter| voter.id != id).count();
        if self.started_voters(Some(id)) < quorum(remaining) {
            return Err(RequestError::MemberNotEnoughStarted);
        }
        // Removing a member that is already down cannot break the active quorum.
        if id != self.config.member && !self.active_since.contains_key(&id) {
            return Ok(());
        }
        if self.connected_voters().saturating_sub(1) < 1 + (voters - 1) / 2 {
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    fn check_promotion(&self, id: MemberId) -> Result<(), RequestError> {
        let own = self.consensus.matched(self.config.member);
        let own = own.ok_or(RequestError::NotLeader)?;
        let matched = self.consensus.matched(id);
        let matched = matched.ok_or(RequestError::MemberNotFound)?;
        if !is_ready(matched, own) {
            return Err(RequestError::LearnerNotReady);
        }
        // The learner counts as started.
        let voters = self.state.membership.voters().count() + 1;
        let is_strict = self.config.strict_reconfig_check;
        if is_strict && self.started_voters(None) + 1 < quorum(voters) {
            return Err(RequestError::MemberNotEnoughStarted);
        }
        Ok(())
    }

    /// Counts the voters that have published their name, and so have started at least once.
    fn started_voters(&self, except: Option<MemberId>) -> usize {
        let voters = self.state.membership.voters();
        voters
            .filter(|voter| Some(voter.id) != except && !voter.name.is_empty())
            .count()
    }

    /// Counts the voters that have been connected for `HEALTH_INTERVAL`, including this member if
    /// it votes.
    fn connected_voters(&self) -> usize {
        let is_connected = |id: MemberId| {
            let since = self.active_since.get(&id);
            since.is_some_and(|since| self.now.since(*since) > HEALTH_INTERVAL)
        };
        let voters = self.state.membership.voters();
        voters
            .filter(|voter| voter.id == self.config.member || is_connected(voter.id))
            .count()
    }

    /// Schedules the exit of this removed member. Until then it only exchanges Raft messages.
    pub(super) fn schedule_exit(&mut self) {
        self.exit_at.get_or_insert(self.now.after(EXIT_DELAY));
    }

    /// Stops a removed member once its exit delay has passed.
    pub(super) fn exit_when_due(&mut self) {
        if !self.stopped && self.exit_at.is_some_and(|end| end <= self.now) {
            self.stopped = true;
            self.out.push(Output::Stop(REMOVED.to_owned()));
        }
    }
}

/// Rejects peer URLs that Go cannot parse, which would make every etcd member in the cluster fail
/// at startup.
fn check_urls(change: &MembersChange) -> Result<(), RequestError> {
    let peer_urls = match change {
        MembersChange::Add(member) => &member.peer_urls,
        MembersChange::UpdateUrls { peer_urls, .. } => peer_urls,
        MembersChange::Promote(_) | MembersChange::Remove(_) => return Ok(()),
    };
    if peer_urls.is_empty() || peer_urls.iter().any(|url| Url::parse(url).is_err()) {
        return Err(RequestError::MemberBadURLs);
    }
    Ok(())
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn is_ready(learner: Index, leader: Index) -> bool {
    u128::from(learner.0) * 100 >= u128::from(leader.0) * u128::from(READY_PERCENT)
}
