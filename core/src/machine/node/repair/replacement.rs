//! The leader's side of a rejoin: decides whether a member may be replaced, and replaces it.
//!
//! The next step of a replacement follows from the request and the applied membership, so requests
//! can be lost or repeated, and the leader can change at any time.
//! [`crate::maintenance::repair::rejoin`] describes the whole protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::agreement::Agreement;
use super::corruption::corrupt_members;
use crate::files::checkpoint::MemberRecord;
use crate::machine::node::context::Context;
use crate::machine::node::membership::{check_urls, proposal};
use crate::primitives::repair::{Cause, RejoinRequest, Verdict, is_rejoining_voter};
use crate::primitives::types::{Index, MemberId, Term, Ticket, Time};
use crate::state::member::{MembersChange, quorum};

/// The leader forgets a requester that has been silent for this long.
const REQUESTER_TIMEOUT: Duration = Duration::from_secs(10);
/// A member can be replaced this many times in a row without a delay.
const ATTEMPTS_WITHOUT_DELAY: u32 = 3;
/// The delay before a further replacement, in election timeouts. It doubles up to the maximum, so
/// that a failing disk cannot keep the cluster busy with snapshots.
const DELAY_TIMEOUTS_MIN: u32 = 10;
const DELAY_TIMEOUTS_MAX: u32 = 1800;

const NO_QUORUM: &str = "the leader is waiting for a healthy quorum without this member";

/// The state of the replacements that this member handles as leader.
#[derive(Debug, Default)]
pub(in crate::machine::node) struct Replacements {
    observation: Option<Observation>,
    /// The requester whose old ID is being removed, by its new ID, and the time of its last request.
    active: Option<(u64, Time)>,
    /// The recent replacements, by the member's peer URLs.
    attempts: BTreeMap<Vec<String>, Attempts>,
}

/// The messages that the leader has seen since the first of a series of requests.
#[derive(Debug)]
struct Observation {
    term: Term,
    since: Time,
    last_request_at: Time,
    last_heard: BTreeMap<MemberId, Time>,
    /// The request whose removal has been proposed in this term, until its learner is proposed.
    removing: Option<RejoinRequest>,
}

#[derive(Clone, Copy, Debug)]
struct Attempts {
    count: u32,
    last_at: Time,
    last_removed: MemberId,
}

impl Replacements {
    /// Records that a Raft message from `from` has arrived.
    pub(in crate::machine::node) fn on_message(&mut self, cx: &Context, from: MemberId) {
        if let Some(observation) = &mut self.observation {
            if cx.now.since(observation.last_request_at) > REQUESTER_TIMEOUT {
                self.observation = None;
            } else if cx.state.membership.member(from).is_some() {
                observation.last_heard.insert(from, cx.now);
            }
        }
    }

    /// Returns whether a member is between the removal of its old ID and the grant of its new one.
    pub(in crate::machine::node) fn is_active(&self, cx: &Context) -> bool {
        self.active
            .is_some_and(|(_, at)| cx.now.since(at) <= REQUESTER_TIMEOUT)
    }

    /// `is_at_address` says whether the requester has proved that its peer URLs lead to it.
    pub(in crate::machine::node) fn on_request(
        &mut self,
        cx: &mut Context,
        agreement: &mut Agreement,
        request: &RejoinRequest,
        is_at_address: bool,
    ) -> Verdict {
        if !cx.consensus.is_leader() {
            return Verdict::NotLeader;
        }
        self.observe(cx, request);
        self.advance(cx, agreement, request, is_at_address)
            .unwrap_or_else(|obstacle| obstacle)
    }

    /// Adds the learner as soon as the old ID is removed, without waiting for the next request. In
    /// between, only the requester's journal shows that it belongs to the cluster.
    pub(in crate::machine::node) fn add_once_removed(
        &mut self,
        cx: &mut Context,
        agreement: &mut Agreement,
    ) {
        if let Some(observation) = &mut self.observation
            && observation.term == cx.consensus.term()
            && let Some(request) = observation.removing.take_if(|_| is_settled(cx))
            && find_entry(cx, &request) == Ok(None)
        {
            // The next request meets any obstacle again, and reports it.
            let _ = self.add(cx, agreement, &request);
        }
    }

    fn observe(&mut self, cx: &Context, request: &RejoinRequest) {
        let (now, term) = (cx.now, cx.consensus.term());
        // Another leader may have started on another member, which `active` would then block.
        if self.observation.take_if(|it| it.term != term).is_some() {
            self.active = None;
        }
        let observation = self.observation.get_or_insert(Observation {
            term,
            since: now,
            last_request_at: now,
            last_heard: BTreeMap::new(),
            removing: None,
        });
        observation.last_request_at = now;
        self.active
            .take_if(|(_, at)| now.since(*at) > REQUESTER_TIMEOUT);
        if let Some((_, at)) = self.active.as_mut().filter(|it| it.0 == request.new_id) {
            *at = now;
        }
    }

    fn advance(
        &mut self,
        cx: &mut Context,
        agreement: &mut Agreement,
        request: &RejoinRequest,
        is_at_address: bool,
    ) -> Result<Verdict, Verdict> {
        if !is_settled(cx) {
            return Err(wait("the leader is committing a change"));
        }
        let entry = find_entry(cx, request)?;
        if !is_at_address {
            // Stale DNS records can last for minutes. Only a live member proves a duplicate.
            let is_duplicate = entry.is_some_and(|it| self.is_responding(cx, it.id));
            let verdict = if is_duplicate {
                Verdict::Refused
            } else {
                Verdict::Wait
            };
            return Err(verdict(format!(
                "the leader does not reach this process at {}. If another process runs as {}, \
                 stop this one. Otherwise, check DNS and --initial-advertise-peer-urls",
                request.peer_urls.join(","),
                request.name
            )));
        }
        let old = match entry {
            Some(entry) if entry.id.0 == request.new_id => {
                self.active.take_if(|(id, _)| *id == request.new_id);
                return Ok(Verdict::Granted(request.new_id));
            }
            Some(entry) => entry,
            None => return self.add(cx, agreement, request),
        };
        self.check_quorum_without(cx, old.id)?;
        // An operator has added this member, and it has never started.
        if old.name.is_empty() && cx.consensus.matched(old.id) == Some(Index(0)) {
            return Ok(Verdict::Granted(old.id.0));
        }
        self.check_turn(cx, request, Some(old.id))?;
        let attempts = self.check_rate(cx, &old)?;
        check_agreement(cx, agreement)?;
        if request.replaces != Some(old.id.0) {
            let is_voter = !old.is_learner || is_rejoining_voter(old.id);
            let old = old.id.0;
            return Ok(Verdict::Ready { old, is_voter });
        }
        self.attempts.insert(old.peer_urls, attempts);
        self.active = Some((request.new_id, cx.now));
        let observation = self.observation.as_mut();
        observation.expect("the request was observed").removing = Some(request.clone());
        propose(cx, &MembersChange::Remove(old.id));
        Ok(wait(format!(
            "the leader is removing member {:x}",
            old.id.0
        )))
    }

    /// Adds the requester, after its old ID has been removed.
    fn add(
        &mut self,
        cx: &mut Context,
        agreement: &mut Agreement,
        request: &RejoinRequest,
    ) -> Result<Verdict, Verdict> {
        if let Some(member) = resolved_alarm(cx, agreement, request)? {
            cx.clear_alarm(member, pb::AlarmType::Corrupt);
            return Ok(wait("the leader is clearing the CORRUPT alarm"));
        }
        self.check_turn(cx, request, None)?;
        // Every member enforces the learner limit, so a former voter bypasses it as a voter. That
        // restores the quorum size from before the removal.
        let is_learner = has_learner_slot(cx, None);
        let voters = || cx.state.membership.voters();
        let responding = voters().filter(|it| self.is_responding(cx, it.id)).count();
        if !is_learner && responding < quorum(voters().count() + 1) {
            return Err(wait(NO_QUORUM));
        }
        // The name marks the ID as handed out, so that it is not granted to a later process.
        let change = MembersChange::Add(MemberRecord {
            id: MemberId(request.new_id),
            name: request.name.clone(),
            peer_urls: request.peer_urls.clone(),
            client_urls: Vec::new(),
            is_learner,
        });
        if check_urls(&change).is_err() || request.new_id == 0 {
            return Err(Verdict::Refused(
                "its ID or a peer URL is invalid".to_owned(),
            ));
        }
        propose(cx, &change);
        Ok(wait(format!(
            "the leader is adding member {:x}",
            request.new_id
        )))
    }

    fn is_responding(&self, cx: &Context, id: MemberId) -> bool {
        let heard = self
            .observation
            .as_ref()
            .and_then(|it| it.last_heard.get(&id));
        id == cx.config.member
            || heard.is_some_and(|at| cx.now.since(*at) < cx.config.election_timeout())
    }

    /// Checks that `old` has been silent for an election timeout, and that a quorum has responded
    /// since. Responses from before then could be as old as a stall of this process.
    fn check_quorum_without(&self, cx: &Context, old: MemberId) -> Result<(), Verdict> {
        let observation = self.observation.as_ref().expect("the request was observed");
        let (heard, timeout) = (&observation.last_heard, cx.config.election_timeout());
        let silent_at = heard.get(&old).unwrap_or(&observation.since).after(timeout);
        if old == cx.config.member || cx.now < silent_at {
            let reason = format!("the leader is checking that member {:x} is down", old.0);
            return Err(wait(reason));
        }
        let is_healthy = |id: MemberId| {
            let is_recent = |at: &Time| *at >= silent_at && cx.now.since(*at) < timeout;
            id == cx.config.member || heard.get(&id).is_some_and(is_recent)
        };
        let voters = cx.state.membership.voters().count();
        let healthy = cx.state.membership.voters().filter(|it| is_healthy(it.id));
        if healthy.count() < quorum(voters) {
            return Err(wait(NO_QUORUM));
        }
        Ok(())
    }

    /// Checks that no other member is rejoining, and that the learner limit leaves room.
    fn check_turn(
        &self,
        cx: &Context,
        request: &RejoinRequest,
        old: Option<MemberId>,
    ) -> Result<(), Verdict> {
        let membership = &cx.state.membership;
        let is_rejoining = |it: &&MemberRecord| {
            is_rejoining_voter(it.id) && (it.is_learner || it.client_urls.is_empty())
        };
        let mut others = membership.members().filter(|it| Some(it.id) != old);
        if let Some(other) = others.find(is_rejoining) {
            return Err(wait(format!(
                "{} is rejoining, and members rejoin one at a time. If it is gone for good, run \
                 `quoratectl member remove {:x}`",
                other.name, other.id.0
            )));
        }
        if self.active.is_some_and(|(id, _)| id != request.new_id) {
            return Err(wait(
                "another member is rejoining, and members rejoin one at a time",
            ));
        }
        let is_voter = match old.and_then(|id| membership.member(id)) {
            Some(old) => !old.is_learner || is_rejoining_voter(old.id),
            None => is_rejoining_voter(MemberId(request.new_id)),
        };
        if !is_voter && !has_learner_slot(cx, old) {
            return Err(Verdict::Refused(format!(
                "the cluster has reached its limit of {} learners. Run `quoratectl member promote` \
                 or `quoratectl member remove` for one of them, or raise --max-learners",
                cx.config.learners_max
            )));
        }
        Ok(())
    }

    /// Checks the rate limit. Returns the record to keep if `old` is removed now.
    fn check_rate(&mut self, cx: &Context, old: &MemberRecord) -> Result<Attempts, Verdict> {
        let timeout = cx.config.election_timeout();
        let memory = timeout * 2 * DELAY_TIMEOUTS_MAX;
        self.attempts
            .retain(|_, it| cx.now.since(it.last_at) < memory);
        let earlier = self.attempts.get(&old.peer_urls).copied();
        if let Some(earlier) = earlier {
            if earlier.last_removed == old.id {
                return Ok(earlier);
            }
            if let Some(excess) = earlier.count.checked_sub(ATTEMPTS_WITHOUT_DELAY) {
                let delay =
                    timeout * (DELAY_TIMEOUTS_MIN << excess.min(16)).min(DELAY_TIMEOUTS_MAX);
                if cx.now < earlier.last_at.after(delay) {
                    return Err(wait(format!(
                        "this member has rejoined {} times, so the next attempt must wait {delay:?} \
                         after the last one. Check its disk",
                        earlier.count
                    )));
                }
            }
        }
        Ok(Attempts {
            count: earlier.map_or(1, |it| it.count + 1),
            last_at: cx.now,
            last_removed: old.id,
        })
    }
}

/// Returns whether another learner can be added once `old` is removed.
fn has_learner_slot(cx: &Context, old: Option<MemberId>) -> bool {
    let members = cx.state.membership.members();
    members
        .filter(|it| it.is_learner && Some(it.id) != old)
        .count()
        < cx.config.learners_max
}

/// Checks that a quorum has the data that the requester will copy.
fn check_agreement(cx: &Context, agreement: &mut Agreement) -> Result<(), Verdict> {
    let tally = agreement.poll(cx).unwrap_or_default();
    match tally.different.first() {
        _ if tally.is_confirmed => Ok(()),
        Some(other) => Err(wait(format!(
            "the data of the leader and of member {:x} differ, and no quorum confirms the \
             leader's. Start any stopped members. Otherwise, find out which data is correct, stop \
             all members, and run `quorateutl recover` on the one that has it",
            other.0
        ))),
        None => Err(wait(
            "the leader is waiting for a quorum to confirm its KV hash",
        )),
    }
}

/// Returns a member whose CORRUPT alarm the requester's removal has resolved. An alarm can name a
/// correct member, because the check that raises it trusts the leader's hash.
fn resolved_alarm(
    cx: &Context,
    agreement: &mut Agreement,
    request: &RejoinRequest,
) -> Result<Option<MemberId>, Verdict> {
    let named = corrupt_members(cx);
    if named.is_empty() {
        return Ok(None);
    }
    let tally = agreement
        .poll(cx)
        .ok_or_else(|| wait("the leader is comparing KV hashes"))?;
    let is_diverged = matches!(request.cause, Cause::Diverged(_));
    let is_resolved = |it: &MemberId| {
        Some(it.0) == request.replaces || is_diverged && (it.0 == 0 || tally.equal.contains(it))
    };
    let is_undisputed = tally.is_confirmed && tally.different.is_empty();
    Ok(named
        .into_iter()
        .find(is_resolved)
        .filter(|_| is_undisputed))
}

/// Returns whether the leader's applied membership is current, and Raft would accept a change.
fn is_settled(cx: &Context) -> bool {
    cx.consensus.has_committed_in_term()
        && !cx.consensus.has_pending_change()
        && cx.can_propose_internal()
}

/// Returns the requester's entry in the member list, or `None` if the entry was removed on the
/// requester's behalf. A member that an operator has removed must not come back by itself.
fn find_entry(cx: &Context, request: &RejoinRequest) -> Result<Option<MemberRecord>, Verdict> {
    let (membership, urls) = (&cx.state.membership, &request.peer_urls);
    let mut members = membership.members();
    let Some(entry) = members.find(|it| it.peer_urls.iter().any(|url| urls.contains(url))) else {
        let is_removed = |id: u64| membership.is_removed(MemberId(id));
        if request.replaces.is_some_and(is_removed) && !is_removed(request.new_id) {
            return Ok(None);
        }
        return Err(Verdict::Refused(format!(
            "no member has its peer URLs. If it belongs to this cluster, run `quoratectl member add \
             {} --peer-urls {}`",
            request.name,
            urls.join(",")
        )));
    };
    if !entry.name.is_empty() && entry.name != request.name {
        return Err(Verdict::Refused(format!(
            "its peer URLs belong to the member {}. Correct --name or --initial-advertise-peer-urls",
            entry.name
        )));
    }
    Ok(Some(entry.clone()))
}

/// Proposes `change` without queuing it, so that no other change can come between it and the
/// checks. If Raft drops it, the next request repeats it.
fn propose(cx: &mut Context, change: &MembersChange) {
    let ticket = Ticket(cx.ids.take());
    cx.consensus.propose(vec![proposal(ticket, change)]);
}

fn wait(reason: impl Into<String>) -> Verdict {
    Verdict::Wait(reason.into())
}
