//! Tracks leader changes and handles leadership transfers. It also lets a restarted member campaign
//! without waiting for its first election timeout.

use super::context::Context;
use super::nanos;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::types::{MemberId, Ticket, Time};

/// A sole voter delays its campaign while more than this many committed entries are unapplied,
/// because raft-rs copies all of them when it campaigns.
const CAMPAIGN_UNAPPLIED_MAX: u64 = 10_000;

/// This member's view of the cluster's leadership.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    leader: Option<MemberId>,
    /// When this member first saw the current leader.
    elected_at: Time,
    changes: u64,
    restart_campaign: RestartCampaign,
    /// The pending leadership transfers, as (ticket, transferee, deadline).
    transfers: Vec<(Ticket, MemberId, Time)>,
}

/// Tracks whether a restarted member campaigns immediately, without waiting for its first election
/// timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RestartCampaign {
    /// The member will not campaign early. Either campaigning on restart is disabled, or a leader
    /// is already known, or the member did not cast its last vote for itself.
    #[default]
    None,
    Due,
    /// The member has requested pre-votes. It requests them again when a peer connects.
    Started,
}

impl Leadership {
    pub(super) fn new(now: Time) -> Self {
        Self {
            elected_at: now,
            ..Self::default()
        }
    }

    /// Whether a leader was known at the last [`Self::update`].
    pub(super) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    pub(super) fn elected_at(&self) -> Time {
        self.elected_at
    }

    /// The number of leader changes observed, counting the first leader.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn campaign_on_restart(&mut self) {
        self.restart_campaign = RestartCampaign::Due;
    }

    pub(super) fn on_peer_connected(&mut self) {
        if self.restart_campaign == RestartCampaign::Started {
            self.restart_campaign = RestartCampaign::Due;
        }
    }

    /// Records the current leader, and replies to the leadership transfer requests that have
    /// finished or timed out. Returns whether there is a new leader.
    pub(super) fn update(&mut self, cx: &mut Context) -> bool {
        self.campaign_when_due(cx);
        let leader = cx.consensus.leader();
        let is_new = leader.is_some() && leader != self.leader;
        self.leader = leader;
        if is_new {
            self.changes += 1;
            self.elected_at = cx.now;
        }
        for (ticket, target, deadline) in std::mem::take(&mut self.transfers) {
            if leader == Some(target) {
                cx.reply(ticket, Ok(Response::LeaderTransferred(target)));
            } else if deadline <= cx.now {
                let text = "etcdserver: request timed out, leader transfer took too long";
                cx.reply(ticket, Err(RequestError::Other(text.into())));
            } else {
                self.transfers.push((ticket, target, deadline));
            }
        }
        is_new
    }

    fn campaign_when_due(&mut self, cx: &mut Context) {
        if self.restart_campaign == RestartCampaign::None {
            return;
        }
        // The set of voters is current only once the WAL has been replayed.
        let is_replayed = cx.state.index >= cx.consensus.committed();
        if cx.consensus.leader().is_some() || !cx.consensus.has_voted_for_itself() {
            self.restart_campaign = RestartCampaign::None;
        } else if self.restart_campaign == RestartCampaign::Due && is_replayed {
            self.restart_campaign = RestartCampaign::Started;
            cx.consensus.start_pre_vote();
        }
    }

    /// Starts an election immediately if this member is the only voter, without waiting for an
    /// election timeout. Does nothing while more than `CAMPAIGN_UNAPPLIED_MAX` committed entries
    /// are unapplied.
    pub(super) fn campaign_if_sole_voter(cx: &mut Context) {
        let has_backlog = cx.consensus.committed().0 > cx.state.index.0 + CAMPAIGN_UNAPPLIED_MAX;
        if !cx.consensus.is_leader() && cx.consensus.is_single_voter() && !has_backlog {
            cx.consensus.campaign();
        }
    }

    /// Starts a leadership transfer, or replies at once if none is needed or possible.
    pub(super) fn transfer(&mut self, cx: &mut Context, ticket: Ticket, target: Option<MemberId>) {
        let me = cx.config.member;
        if !cx.consensus.is_leader() {
            let result = match target {
                // Without a target, the caller only wants this member to give up leadership. It is
                // not the leader, so the request succeeds.
                None => Ok(cx.consensus.leader().unwrap_or(me)),
                Some(_) => Err(RequestError::NotLeader),
            };
            return cx.reply(ticket, result.map(Response::LeaderTransferred));
        }
        let target = target.or_else(|| cx.consensus.best_successor());
        let Some(target) = target.filter(|target| *target != me) else {
            return cx.reply(ticket, Ok(Response::LeaderTransferred(me)));
        };
        if !cx.consensus.is_voter(target) {
            return cx.reply(ticket, Err(RequestError::BadLeaderTransferee));
        }
        cx.consensus.transfer_leader(target);
        let deadline = cx.now.after(cx.config.election_timeout() * 3 / 2);
        self.transfers.push((ticket, target, deadline));
    }

    /// Chooses the error for a proposal that timed out, as etcd does. If the proposal started
    /// within two election timeouts before the current leader was elected, the error blames the
    /// previous leader's failure.
    pub(super) fn timeout_error(&self, cx: &Context, started: Time) -> RequestError {
        let window = 2 * nanos(cx.config.election_timeout());
        let lost_at = Time(self.elected_at.0.saturating_sub(window));
        if lost_at < started && started < self.elected_at {
            RequestError::TimeoutDueToLeaderFail
        } else {
            RequestError::Timeout
        }
    }
}
