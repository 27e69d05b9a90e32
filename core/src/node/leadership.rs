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
    pub(super) elected: Time,
    pub(super) changes: u64,
    /// The term in which this member, leading, has begun to let leases end.
    pub(super) promoted: Option<Term>,
    pub(super) candidacy: Candidacy,
    /// Hand-overs under way: (ticket, successor, until when).
    pub(super) transfers: Vec<(Ticket, MemberId, Time)>,
}

/// Whether a member that has just begun asks for votes without waiting for its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Candidacy {
    /// No, or no more: it has seen a leader.
    None,
    Due,
    /// It has asked; again when a link comes up.
    Made,
}

impl Leadership {
    pub(super) fn new(now: Time) -> Self {
        Self {
            leader: None,
            elected: now,
            changes: 0,
            promoted: None,
            candidacy: Candidacy::None,
            transfers: Vec::new(),
        }
    }
}

impl Node {
    /// For a member that has just begun: if its last vote was for itself, it most likely led, and asks for votes as soon
    /// as it reaches the others. A cluster that was down as a whole then does not wait for an election timeout. Only with
    /// pre-vote, by which this disturbs no leader.
    pub fn stand_again(&mut self) {
        if self.config.pre_vote {
            self.leadership.candidacy = Candidacy::Due;
        }
    }

    fn stand_when_due(&mut self) {
        let candidacy = &mut self.leadership.candidacy;
        if *candidacy == Candidacy::None {
            return;
        }
        if self.consensus.leader().is_some() || !self.consensus.has_voted_for_itself() {
            *candidacy = Candidacy::None;
        } else if *candidacy == Candidacy::Due && self.state.index >= self.consensus.committed() {
            // The log is replayed, so that it is known who votes.
            *candidacy = Candidacy::Made;
            self.consensus.ask_for_pre_votes();
        }
    }

    /// Notes a new leader, ends what only a leader does, and answers hand-overs.
    pub(super) fn watch_leadership(&mut self) {
        self.stand_when_due();
        let leader = self.consensus.leader();
        if leader != self.leadership.leader {
            self.leadership.leader = leader;
            if leader.is_some() {
                self.leadership.changes += 1;
                self.leadership.elected = self.now;
                self.upkeep.version_due = self.now;
            }
        }
        if !self.consensus.is_leader() && self.state.lessor.is_leader() {
            self.proposals.forget_own();
            if museum::strikes(Bug::RevocationPassedOn) {
                self.end_leases();
            }
            self.state.lessor.demote();
            self.leadership.promoted = None;
        }
        let transfers = std::mem::take(&mut self.leadership.transfers);
        for (ticket, target, until) in transfers {
            if leader == Some(target) {
                self.reply(ticket, Ok(Response::LeaderTransferred(target)));
            } else if until <= self.now {
                let text = "etcdserver: request timed out, leader transfer took too long";
                self.reply(ticket, Err(RequestError::Other(text.into())));
            } else {
                self.leadership.transfers.push((ticket, target, until));
            }
        }
    }

    pub(super) fn on_transfer(&mut self, ticket: Ticket, target: Option<MemberId>) {
        let me = self.config.member;
        if !self.consensus.is_leader() {
            // A member that only wants to be rid of leadership has what it wants.
            let nobody_asked = Ok(Response::LeaderTransferred(
                self.consensus.leader().unwrap_or(me),
            ));
            let answer = if target.is_none() {
                nobody_asked
            } else {
                Err(RequestError::NotLeader)
            };
            return self.reply(ticket, answer);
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
        let until = self
            .now
            .after(self.config.tick * self.config.election_ticks * 3 / 2);
        self.leadership.transfers.push((ticket, target, until));
    }
}
