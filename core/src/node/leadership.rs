//! Tracks leader changes, and handles leadership transfers and the campaign on restart.

use super::Node;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::museum::{self, Bug};
use crate::types::{MemberId, Term, Ticket, Time};

/// This member's view of the cluster's leadership.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) leader: Option<MemberId>,
    /// When this member first saw the current leader.
    pub(super) elected_at: Time,
    pub(super) changes: u64,
    /// The term in which this member, as leader, started expiring leases.
    pub(super) lessor_promoted_term: Option<Term>,
    pub(super) restart_campaign: RestartCampaign,
    /// The pending leadership transfers, as (ticket, transferee, deadline).
    pub(super) transfers: Vec<(Ticket, MemberId, Time)>,
}

/// The state of the early campaign, in which a restarted member skips its first election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartCampaign {
    /// The early campaign is disabled or finished.
    None,
    Due,
    /// Pre-votes were requested, and will be requested again when a peer connects.
    Started,
}

impl Leadership {
    pub(super) fn new(now: Time) -> Self {
        Self {
            leader: None,
            elected_at: now,
            changes: 0,
            lessor_promoted_term: None,
            restart_campaign: RestartCampaign::None,
            transfers: Vec::new(),
        }
    }
}

impl Node {
    /// Makes a restarted member campaign as soon as it reaches its peers, if its last vote was for
    /// itself. Such a member was probably the leader, so a fully restarted cluster need not wait
    /// for an election timeout. Has no effect without pre-vote, which protects an existing leader
    /// from disruption.
    pub fn campaign_on_restart(&mut self) {
        if self.config.pre_vote {
            self.leadership.restart_campaign = RestartCampaign::Due;
        }
    }

    fn campaign_when_due(&mut self) {
        let restart_campaign = &mut self.leadership.restart_campaign;
        if *restart_campaign == RestartCampaign::None {
            return;
        }
        if self.consensus.leader().is_some() || !self.consensus.has_voted_for_itself() {
            *restart_campaign = RestartCampaign::None;
        } else if *restart_campaign == RestartCampaign::Due
            && self.state.index >= self.consensus.committed()
        {
            // The WAL has been replayed, so the set of voters is current.
            *restart_campaign = RestartCampaign::Started;
            self.consensus.start_pre_vote();
        }
    }

    /// Records a leader change, demotes the lessor after a step-down, and replies to finished or
    /// expired transfers.
    pub(super) fn update_leadership(&mut self) {
        self.campaign_when_due();
        let leader = self.consensus.leader();
        if leader != self.leadership.leader {
            self.leadership.leader = leader;
            if leader.is_some() {
                self.leadership.changes += 1;
                self.leadership.elected_at = self.now;
                self.upkeep.version_due = self.now;
            }
        }
        if !self.consensus.is_leader() && self.state.lessor.is_leader() {
            self.proposals.drop_internal();
            if museum::strikes(Bug::RevocationPassedOn) {
                self.expire_leases();
            }
            self.state.lessor.demote();
            self.leadership.lessor_promoted_term = None;
        }
        let transfers = std::mem::take(&mut self.leadership.transfers);
        for (ticket, target, deadline) in transfers {
            if leader == Some(target) {
                self.reply(ticket, Ok(Response::LeaderTransferred(target)));
            } else if deadline <= self.now {
                let text = "etcdserver: request timed out, leader transfer took too long";
                self.reply(ticket, Err(RequestError::Other(text.into())));
            } else {
                self.leadership.transfers.push((ticket, target, deadline));
            }
        }
    }

    pub(super) fn on_transfer(&mut self, ticket: Ticket, target: Option<MemberId>) {
        let me = self.config.member;
        if !self.consensus.is_leader() {
            // Without a target, the caller only wants this member not to lead, which is already
            // true.
            let already_follower = Ok(Response::LeaderTransferred(
                self.consensus.leader().unwrap_or(me),
            ));
            let result = if target.is_none() {
                already_follower
            } else {
                Err(RequestError::NotLeader)
            };
            return self.reply(ticket, result);
        }
        let Some(target) = target.or_else(|| self.consensus.best_successor()) else {
            return self.reply(ticket, Ok(Response::LeaderTransferred(me)));
        };
        if target == me {
            return self.reply(ticket, Ok(Response::LeaderTransferred(me)));
        }
        if !self.consensus.is_voter(target) {
            return self.reply(ticket, Err(RequestError::BadLeaderTransferee));
        }
        self.consensus.transfer_leader(target);
        let deadline = self
            .now
            .after(self.config.tick * self.config.election_ticks * 3 / 2);
        self.leadership.transfers.push((ticket, target, deadline));
    }
}
