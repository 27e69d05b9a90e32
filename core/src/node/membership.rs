//! Changes of the members: what is checked before one is proposed, and the end of a member that was removed.
//!
//! The checks here are those of the member that was asked, from what it sees of the others; whether a change fits the
//! members at all is decided when it is applied, the same way everywhere (`crate::member`).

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

/// A member counts as connected when its links have been up for this long; etcd's value.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// A learner is ready when it has this much of the leader's log, in hundredths; etcd's value.
const READY_PERCENT: u64 = 90;
/// How long a removed member stays, so that the others hear that its removal is committed; etcd's value.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// Why a member stops that is none any more, in etcd's words. For every other reason it has failed.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

impl Node {
    /// Proposes a change, or refuses it.
    pub(super) fn on_membership_change(&mut self, ticket: Ticket, change: &MembersChange) {
        if let Err(error) = self.check_change(change) {
            return self.reply(ticket, Err(error));
        }
        let payload = member::conf_change(ticket.0, change).encode_to_vec();
        self.proposals
            .open(self.now, ticket, Proposal::Change(Bytes::from(payload)));
    }

    /// The links to another member came up or went down.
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
            // etcd looks for the member first.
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

    /// The new member counts as one that is down.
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
        // A member that is down is no part of the quorum that works.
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

    /// Voters that have published themselves.
    fn started_voters(&self, except: Option<MemberId>) -> usize {
        let voters = self.state.membership.voters();
        voters
            .filter(|voter| Some(voter.id) != except && !voter.name.is_empty())
            .count()
    }

    /// This member, if it votes, and the voters that it has been connected to for long enough.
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

    /// This member is none any more: from now on it only helps the others to hear of it.
    pub(super) fn schedule_exit(&mut self) {
        self.exit_at.get_or_insert(self.now.after(EXIT_DELAY));
    }

    /// Ends a member that was removed, when it is time.
    pub(super) fn exit_when_due(&mut self) {
        if !self.stopped && self.exit_at.is_some_and(|end| end <= self.now) {
            self.stopped = true;
            self.out.push(Output::Stop(REMOVED.to_owned()));
        }
    }
}

/// An etcd in the cluster would end at every start over a URL that Go cannot read, and so would all the others.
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
