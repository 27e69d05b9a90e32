//! The checks that a member runs before it proposes a membership change. They are the same as in
//! etcd.
//!
//! The member that received the request runs these checks, based on its own view of its peers. When
//! the change is applied, `crate::state::member` validates it again, deterministically.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::context::Context;
use crate::primitives::error::RequestError;
use crate::primitives::types::{Index, MemberId, Ticket, Time};
use crate::protocol::consensus::Proposal;
use crate::protocol::interface::MembersChange;
use crate::state::member::{self, quorum, url::Url};

/// How long a peer must stay connected to count as healthy, as in etcd.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// The leader can promote a learner once the learner's match index is at least this percentage of
/// the leader's own match index, as in etcd.
const READY_PERCENT: u64 = 90;

/// Decides whether a membership change is safe, given which peers are connected.
#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// The time at which each connected peer became reachable.
    active_since: BTreeMap<MemberId, Time>,
}

impl Reconfiguration {
    /// Checks a membership change, then proposes it or replies with the error.
    pub(super) fn on_request(&self, cx: &mut Context, ticket: Ticket, change: &MembersChange) {
        match self.check(cx, change) {
            Ok(()) => cx.proposals.open(cx.now, ticket, proposal(ticket, change)),
            Err(error) => cx.reply(ticket, Err(error)),
        }
    }

    /// Proposes the promotion of a learner whose lag the driver has measured, or replies with the
    /// error. The learner must be connected, because another process may have responded at its URL.
    pub(super) fn promote_caught_up(&self, cx: &mut Context, ticket: Ticket, learner: MemberId) {
        let checked = match self.is_connected(learner) {
            true => check_quorum_after_promotion(cx),
            false => Err(RequestError::LearnerNotReady),
        };
        let change = MembersChange::Promote(learner);
        match checked {
            Ok(()) => cx.proposals.open(cx.now, ticket, proposal(ticket, &change)),
            Err(error) => cx.reply(ticket, Err(error)),
        }
    }

    /// Proposes a membership change on behalf of the leader's automatic cluster management, such as
    /// a learner promotion. No client waits for a reply. Returns `false` if the safety checks
    /// reject the change.
    pub(super) fn propose_internal(&self, cx: &mut Context, change: &MembersChange) -> bool {
        let is_safe = self.check(cx, change).is_ok();
        if is_safe {
            let ticket = Ticket(cx.ids.take());
            cx.proposals.queue(ticket, proposal(ticket, change));
        }
        is_safe
    }

    pub(super) fn on_peer_connected(&mut self, member: MemberId, now: Time) {
        self.active_since.entry(member).or_insert(now);
    }

    pub(super) fn on_peer_disconnected(&mut self, member: MemberId) {
        self.active_since.remove(&member);
    }

    pub(super) fn is_connected(&self, member: MemberId) -> bool {
        self.active_since.contains_key(&member)
    }

    /// Forgets the removed peers. A new member connects to peers before it applies their addition.
    pub(super) fn on_change_applied(&mut self, cx: &Context) {
        let membership = &cx.state.membership;
        self.active_since
            .retain(|id, _| !membership.is_removed(*id));
    }

    fn check(&self, cx: &Context, change: &MembersChange) -> Result<(), RequestError> {
        // If an update has invalid URLs and also names an unknown member, report the unknown
        // member. etcd does the same, because it looks up the member first.
        check_urls(change).map_err(|error| match change {
            MembersChange::UpdateUrls { member, .. }
                if cx.state.membership.member(*member).is_none() =>
            {
                RequestError::MemberNotFound
            }
            _ => error,
        })?;
        let is_strict = cx.config.strict_reconfig_check;
        match change {
            MembersChange::Add(member) if is_strict => self.check_addition(cx, member.is_learner),
            MembersChange::Remove(member) if is_strict => self.check_removal(cx, *member),
            MembersChange::Promote(member) => check_promotion(cx, *member),
            _ => Ok(()),
        }
    }

    /// Checks that the cluster would still have a quorum after adding a member, even if the new
    /// member is down. A cluster with one voter is exempt, because it could otherwise never grow.
    fn check_addition(&self, cx: &Context, is_learner: bool) -> Result<(), RequestError> {
        let voters = cx.state.membership.voters().count();
        let started = started_voters(cx, None);
        let is_first_addition = voters == 1 && started == 1;
        if !is_learner && !is_first_addition && started < quorum(voters + 1) {
            return Err(RequestError::MemberNotEnoughStarted);
        }
        if voters > 1 && self.connected_voters(cx) < quorum(voters + 1) {
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    fn check_removal(&self, cx: &Context, id: MemberId) -> Result<(), RequestError> {
        let membership = &cx.state.membership;
        if membership.member(id).is_some_and(|it| it.is_learner) {
            return Ok(());
        }
        let voters = membership.voters().count();
        let remaining = membership.voters().filter(|voter| voter.id != id).count();
        if started_voters(cx, Some(id)) < quorum(remaining) {
            return Err(RequestError::MemberNotEnoughStarted);
        }
        // A member that is already down does not help to form a quorum, so it is safe to remove.
        if id != cx.config.member && !self.active_since.contains_key(&id) {
            return Ok(());
        }
        if self.connected_voters(cx).saturating_sub(1) < 1 + (voters - 1) / 2 {
            return Err(RequestError::Unhealthy);
        }
        Ok(())
    }

    /// Counts the voters that have been connected to this member for longer than `HEALTH_INTERVAL`.
    /// This member is counted too if it is a voter.
    fn connected_voters(&self, cx: &Context) -> usize {
        let is_connected = |id: MemberId| {
            let since = self.active_since.get(&id);
            since.is_some_and(|since| cx.now.since(*since) > HEALTH_INTERVAL)
        };
        let voters = cx.state.membership.voters();
        voters
            .filter(|voter| voter.id == cx.config.member || is_connected(voter.id))
            .count()
    }
}

fn check_promotion(cx: &Context, id: MemberId) -> Result<(), RequestError> {
    let leader_matched = cx.consensus.matched(cx.config.member);
    let leader_matched = leader_matched.ok_or(RequestError::NotLeader)?;
    let matched = cx.consensus.matched(id);
    let matched = matched.ok_or(RequestError::MemberNotFound)?;
    if !is_ready(matched, leader_matched) {
        return Err(RequestError::LearnerNotReady);
    }
    check_quorum_after_promotion(cx)
}

/// Checks the quorum as it will be after a promotion, counting the learner as a started voter.
fn check_quorum_after_promotion(cx: &Context) -> Result<(), RequestError> {
    let voters = cx.state.membership.voters().count() + 1;
    let is_strict = cx.config.strict_reconfig_check;
    if is_strict && started_voters(cx, None) + 1 < quorum(voters) {
        return Err(RequestError::MemberNotEnoughStarted);
    }
    Ok(())
}

/// Counts the voters that have started at least once, ignoring the member `except`. A voter has
/// started if it has a name, because a member publishes its name through Raft at startup.
fn started_voters(cx: &Context, except: Option<MemberId>) -> usize {
    let voters = cx.state.membership.voters();
    voters
        .filter(|voter| Some(voter.id) != except && !voter.name.is_empty())
        .count()
}

pub(super) fn proposal(ticket: Ticket, change: &MembersChange) -> Proposal {
    let payload = member::conf_change(ticket.0, change).encode_to_vec();
    Proposal::Change(Bytes::from(payload))
}

/// Rejects a change that sets an empty list of peer URLs, or a peer URL that Go cannot parse. If an
/// unparsable URL were committed, every etcd member in the cluster would fail at startup.
pub(super) fn check_urls(change: &MembersChange) -> Result<(), RequestError> {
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

fn is_ready(learner: Index, leader: Index) -> bool {
    u128::from(learner.0) * 100 >= u128::from(leader.0) * u128::from(READY_PERCENT)
}
