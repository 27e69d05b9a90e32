//! Tracks leader changes and handles leadership transfers. This module also lets a restarted member
//! campaign without waiting for its first election timeout.

use quorate_proto::errors;

use super::context::Context;
use super::nanos;
use crate::primitives::error::RequestError;
use crate::primitives::types::{MemberId, Ticket, Time};
use crate::protocol::interface::Response;

/// A member that is the only voter does not start an election while more than this many committed
/// entries are unapplied. The reason is that raft-rs copies all unapplied entries when an election
/// starts.
const CAMPAIGN_UNAPPLIED_MAX: u64 = 10_000;

/// This member's view of the cluster's leadership.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    leader: Option<MemberId>,
    /// When this member first saw the current leader.
    elected_at: Time,
    changes: u64,
    restart_campaign: RestartCampaign,
    transfers: Vec<Transfer>,
}

/// The state of a restarted member's early election campaign. Such a campaign starts immediately,
/// without waiting for the first election timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RestartCampaign {
    /// The member waits for the normal election timeout. This state applies if campaigning on
    /// restart is disabled, if a leader is already known, or if the member's last vote was not for
    /// itself.
    #[default]
    None,
    Due,
    /// The member has started its early campaign by requesting pre-votes. It repeats the request
    /// whenever a peer connects.
    Started,
}

/// A request for a leadership transfer that waits for its result.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    ticket: Ticket,
    target: MemberId,
    deadline: Time,
}

impl Leadership {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            elected_at: cx.now,
            restart_campaign: match cx.config.pre_vote && cx.config.campaigns_on_restart {
                true => RestartCampaign::Due,
                false => RestartCampaign::None,
            },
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

    pub(super) fn on_peer_connected(&mut self) {
        if self.restart_campaign == RestartCampaign::Started {
            self.restart_campaign = RestartCampaign::Due;
        }
    }

    /// Records the current leader, and returns whether a new leader has appeared since the last
    /// call. Also replies to leadership transfer requests that have finished or timed out, and
    /// starts a campaign if one is due after a restart.
    pub(super) fn update(&mut self, cx: &mut Context) -> bool {
        self.campaign_when_due(cx);
        let leader = cx.consensus.leader();
        let is_new = leader.is_some() && leader != self.leader;
        self.leader = leader;
        if is_new {
            self.changes += 1;
            self.elected_at = cx.now;
        }
        for transfer in std::mem::take(&mut self.transfers) {
            let Transfer {
                ticket,
                target,
                deadline,
            } = transfer;
            if leader == Some(target) {
                cx.reply(ticket, Ok(Response::LeaderTransferred(target)));
            } else if deadline <= cx.now {
                let text = errors::TIMEOUT_LEADER_TRANSFER;
                cx.reply(ticket, Err(RequestError::Other(text.into())));
            } else {
                self.transfers.push(transfer);
            }
        }
        is_new
    }

    fn campaign_when_due(&mut self, cx: &mut Context) {
        if self.restart_campaign == RestartCampaign::None {
            return;
        }
        // Do not campaign until the WAL has been replayed, because the set of voters can be out of
        // date before then.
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
    /// are unapplied, or while this member follows a removed leader: if that is etcd, it serves
    /// reads without a quorum until it exits, a second later.
    pub(super) fn campaign_if_sole_voter(cx: &mut Context) {
        let has_backlog = cx.consensus.committed().0 > cx.state.index.0 + CAMPAIGN_UNAPPLIED_MAX;
        if cx.consensus.leader().is_none() && cx.consensus.is_single_voter() && !has_backlog {
            cx.consensus.campaign();
        }
    }

    /// Starts a leadership transfer. If a transfer is unnecessary or impossible, replies to the
    /// request immediately instead.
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
        self.transfers.push(Transfer {
            ticket,
            target,
            deadline,
        });
    }

    /// Chooses the same error as etcd for a proposal that timed out. The error blames the previous
    /// leader's failure if the proposal started shortly before the current leader was elected,
    /// meaning less than two election timeouts earlier.
    pub(super) fn timeout_error(&self, cx: &Context, started: Time) -> RequestError {
        let window = 2 * nanos(cx.config.election_timeout());
        let lost_at = Time(self.elected_at.0.saturating_sub(window));
        if lost_at < started && started < self.elected_at {
            RequestError::TimeoutDueToLeaderFail
        } else {
            RequestError::Timeout
        }
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.transfers.iter().map(|it| it.ticket)
    }

    pub(super) fn check(&self, cx: &Context) {
        assert_eq!(self.leader, cx.consensus.leader(), "node_knows_the_leader");
        for Transfer {
            target, deadline, ..
        } in &self.transfers
        {
            assert_ne!(
                self.leader,
                Some(*target),
                "finished_transfer_gets_its_reply"
            );
            assert!(cx.now < *deadline, "transfers_expire");
        }
    }
}
