//! Leadership as a member sees it change, and handing it over.

use super::Node;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::museum::{self, Bug};
use crate::types::{MemberId, Term, Ticket, Time};

/// Which member leads, and since when.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) leader: Option<MemberId>,
    /// When the present leader was first seen.
    pub(super) elected_at: Time,
    pub(super) changes: u64,
    /// The term in which this member, leading, has begun to let leases end.
    pub(super) lessor_promoted_term: Option<Term>,
    pub(super) restart_campaign: RestartCampaign,
    /// Hand-overs under way: (ticket, successor, until when).
    pub(super) transfers: Vec<(Ticket, MemberId, Time)>,
}

/// Whether a member that has just begun asks for votes without waiting for its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartCampaign {
    /// No, or no more: it has seen a leader.
    None,
    Due,
    /// It has asked; again when a link comes up.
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
    /// For a member that has just begun: if its last vote was for itself, it most likely led, and asks for votes as soon
    /// as it reaches the others. A cluster that was down as a whole then does not wait for an election timeout. Only with
    /// pre-vote, by which this disturbs no leader.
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
            // The log is replayed, so that it is known who votes.
            *restart_campaign = RestartCampaign::Started;
            self.consensus.start_pre_vote();
        }
    }

    /// Notes a new leader, ends what only a leader does, and answers hand-overs.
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
            // A member that only wants to be rid of leadership has what it wants.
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
