//! Checks the timing of the leader's automatic actions: promoting a learner, removing a dead voter,
//! and transferring leadership away from a slow disk.
//!
//! The checker measures silence and lag from the leader's inputs and WAL writes. The leader itself
//! counts in Raft ticks, so each comparison allows for a rounding error of `ROUNDING_TICKS`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::decisions::availability::Extension;
use quorate_core::decisions::policy::{Policies, Step};
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, Output, Request};
use quorate_proto::raftpb::{EntryType, MessageType};

use super::NodeStep;
use super::health::{Health, Pending};
use crate::engine::check::members::Members;
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, show};

/// The minimum time between automatic membership changes, in election timeouts. A learner that
/// replaces a dead voter must also have been healthy for this long.
const CHANGE_COOLDOWN_TIMEOUTS: u32 = 2;
/// The minimum time between an election or automatic action and a transfer, in election timeouts.
const TRANSFER_COOLDOWN_TIMEOUTS: u32 = 30;
/// The least silence after which a voter counts as dead, in election timeouts.
const DEAD_TIMEOUTS_MIN: u32 = 3;
/// The start and the end of a duration are each rounded to a tick.
const ROUNDING_TICKS: u32 = 2;

/// The time after a joiner's last request for which the leader may take no action.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The policy timers of one process.
#[derive(Debug)]
pub(crate) struct PolicyTimers {
    policies: Policies,
    election: Duration,
    rounding: Duration,
    /// The relevant inputs in the node's inbox.
    inbox: Vec<Observation>,
    /// Present while the member leads and has committed an entry in its term.
    tenure: Option<Tenure>,
    /// The WAL writes with entries since the member last followed another leader, oldest first.
    appends: Vec<Append>,
    /// The number of the last durable WAL write.
    written: u64,
    /// The last entry that may be a conf change. The leader takes no action until it is applied.
    change_index: u64,
    change: Pending,
    suspended_until: Time,
    /// The cluster's automatic leadership moves. Each after the first may double the cooldown.
    pub(crate) moves: u32,
}

#[derive(Clone, Copy, Debug)]
enum Observation {
    /// A message, with the term and index that it acknowledges, if any.
    Message(MemberId, Option<(u64, u64)>),
    Written(u64),
    TransferRequest,
}

#[derive(Clone, Copy, Debug)]
struct Append {
    write: u64,
    last_index: u64,
    at: Time,
}

#[derive(Debug)]
struct Tenure {
    /// The start of the tenure, or the time of the last automatic action.
    acted_at: Time,
    /// The last time at which the leader stalled, acted, or had a reason not to act.
    steady_since: Time,
    /// The time at which the member stopped leading. A node resets its counters only if a tick
    /// finds it in another role, so a tenure survives a shorter interruption.
    interrupted_at: Option<Time>,
    /// The time since which a transfer away from the leader's slow disk has been due.
    transfer_due_at: Option<Time>,
    peers: BTreeMap<MemberId, Peer>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    /// The earliest and latest time to which the leader can date this peer's last message.
    heard: (Time, Time),
    /// The end of the peer's last silence of more than an election timeout.
    responsive_since: Time,
    /// The highest index that the peer has acknowledged to this leader.
    matched: u64,
    /// The longest time that an entry has waited for this peer's acknowledgment.
    lag_max: Duration,
}

/// The actual state of a member's process, whatever the leader believes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Liveness {
    Down,
    /// The process runs, but has not published its name yet.
    Starting,
    Up,
}

impl PolicyTimers {
    pub(crate) fn new(policies: Policies, tick: Duration, election: Duration) -> Self {
        Self {
            policies,
            election,
            rounding: tick * ROUNDING_TICKS,
            inbox: Vec::new(),
            tenure: None,
            appends: Vec::new(),
            written: 0,
            change_index: 0,
            change: Pending::default(),
            suspended_until: Time(0),
            moves: 0,
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.policies != Policies::default()
    }

    pub(crate) fn on_rejoin_request(&mut self, now: Time) {
        self.suspended_until = now.after(REJOIN_TIMEOUT);
    }

    pub(crate) fn on_transfer(&mut self) {
        self.inbox.push(Observation::TransferRequest);
    }

    pub(crate) fn on_input(&mut self, input: &Input) {
        if !self.is_enabled() {
            return;
        }
        self.inbox.push(match input {
            // A health report does not show that its sender takes part in Raft.
            Input::Receive { from, message }
                if Extension::of(message) != Some(Extension::Report) =>
            {
                let is_ack = message.kind() == Ok(MessageType::MsgAppResp) && !message.reject;
                Observation::Message(*from, is_ack.then_some((message.term, message.index)))
            }
            Input::Written(number) => Observation::Written(number.0),
            Input::Request {
                request: Request::TransferLeader(_),
                ..
            } => Observation::TransferRequest,
            _ => return,
        });
    }

    /// Checks that an automatic action is enabled and not early. Call this before [`Self::on_step`]:
    /// a node runs its ticks, and so decides, before it handles the step's other inputs.
    pub(crate) fn on_action(
        &mut self,
        facts: &mut Facts,
        step: &NodeStep<'_>,
        members: &Members,
        action: Step,
    ) -> Checked {
        let objection = self.objection(step.now, members, action);
        facts.check("timely.policy", objection.is_none(), || {
            let (verb, subject) = match action {
                Step::Promote(id) => ("promoted a learner", id),
                Step::Remove(id) => ("removed a voter", id),
                Step::HandOver(id) => ("transferred leadership", id),
            };
            let (leader, subject) = (show::member(step.member), show::member(subject));
            let objection = objection.unwrap_or_default();
            format!("{leader} {verb} early: it chose {subject}, but {objection}")
        })?;
        if let Some(tenure) = &mut self.tenure {
            tenure.acted_at = step.previous;
            tenure.steady_since = step.now;
        }
        Ok(())
    }

    /// Returns the reason why `action` is not allowed at `now`, if there is one.
    fn objection(&self, now: Time, members: &Members, action: Step) -> Option<String> {
        let Some(tenure) = &self.tenure else {
            return Some("it had not committed an entry as leader".to_owned());
        };
        let too_short = |what: &str, since: Time, required: Option<Duration>| {
            let Some(required) = required else {
                return Some("that policy is disabled".to_owned());
            };
            let lasted = now.since(since);
            let is_short = lasted + self.rounding < required;
            is_short.then(|| format!("{what} for only {lasted:?} of the required {required:?}"))
        };
        let peer = |id| tenure.peers.get(&id);
        let silence = |id| {
            let heard = peer(id).map_or(now, |it| it.heard.0);
            too_short("that member had been silent", heard, self.dead_after())
        };
        let (cooldown, objection) = match action {
            Step::Remove(_) if !members.voters.len().is_multiple_of(2) => {
                return Some("an odd number of voters needs a promotion first".to_owned());
            }
            Step::Remove(id) => (CHANGE_COOLDOWN_TIMEOUTS, silence(id)),
            Step::Promote(id) => {
                let required = match members.voters.iter().any(|it| silence(*it).is_none()) {
                    true => Some(self.election * CHANGE_COOLDOWN_TIMEOUTS),
                    false => enabled(self.policies.promote_learners_after),
                };
                let since = peer(id).map_or(now, |it| it.responsive_since);
                let objection = too_short("that member had been responsive", since, required);
                (CHANGE_COOLDOWN_TIMEOUTS, objection)
            }
            Step::HandOver(_) => {
                let since = self.oldest_unsynced().unwrap_or(now);
                let required = enabled(self.policies.leave_slow_disk_after);
                let objection = too_short("an entry had waited for its disk", since, required);
                (TRANSFER_COOLDOWN_TIMEOUTS, objection)
            }
        };
        let cooldown = Some(self.election * cooldown);
        objection.or_else(|| too_short("its cooldown had run", tenure.acted_at, cooldown))
    }

    fn dead_after(&self) -> Option<Duration> {
        let configured = enabled(self.policies.replace_members_after)?;
        Some(configured.max(self.election * DEAD_TIMEOUTS_MIN))
    }

    /// Returns when the leader appended the oldest entry that its own disk has not synced.
    fn oldest_unsynced(&self) -> Option<Time> {
        let synced = self.appends.partition_point(|it| it.write <= self.written);
        self.appends.get(synced).map(|append| append.at)
    }

    /// Updates the measurements, and checks that no transfer is overdue. `members` is the membership
    /// that the member has applied. `is_active` is whether it leads and has committed in its term.
    pub(crate) fn on_step(
        &mut self,
        facts: &mut Facts,
        step: &NodeStep<'_>,
        members: &Members,
        is_active: bool,
    ) -> Checked {
        self.update_tenure(step, members, is_active);
        self.update_peers(step);
        self.record_appends(step);
        self.check_transfer(facts, step, members)
    }

    fn update_tenure(&mut self, step: &NodeStep<'_>, members: &Members, is_active: bool) {
        if is_active && self.tenure.is_none() {
            self.tenure = Some(Tenure {
                acted_at: step.previous,
                steady_since: step.now,
                interrupted_at: None,
                transfer_due_at: None,
                peers: BTreeMap::new(),
            });
        }
        let Some(tenure) = &mut self.tenure else {
            return;
        };
        let has_stalled = step.now.since(step.previous) > self.rounding;
        if !is_active || has_stalled || step.after.applied < self.change_index {
            tenure.steady_since = step.now;
        }
        if !is_active {
            if step
                .now
                .since(*tenure.interrupted_at.get_or_insert(step.now))
                > self.rounding
            {
                self.tenure = None;
            }
            return;
        }
        tenure.interrupted_at = None;
        let ids = members.voters.iter().chain(&members.learners);
        for id in ids.filter(|id| **id != step.member) {
            tenure.peers.entry(*id).or_insert(Peer {
                heard: (step.previous, step.now),
                responsive_since: step.previous,
                matched: 0,
                lag_max: Duration::ZERO,
            });
        }
    }

    fn update_peers(&mut self, step: &NodeStep<'_>) {
        let peers = self.tenure.iter_mut().flat_map(|it| it.peers.values_mut());
        for peer in peers {
            let stored = self
                .appends
                .partition_point(|it| it.last_index <= peer.matched);
            let oldest = self.appends.get(stored).map_or(step.now, |it| it.at);
            peer.lag_max = peer.lag_max.max(step.now.since(oldest));
        }
        for observation in self.inbox.drain(..) {
            match (observation, &mut self.tenure) {
                (Observation::Written(number), _) => self.written = number,
                (Observation::TransferRequest, Some(tenure)) => tenure.steady_since = step.now,
                (Observation::Message(from, ack), Some(tenure)) => {
                    let Some(peer) = tenure.peers.get_mut(&from) else {
                        continue;
                    };
                    if step.previous.since(peer.heard.1) > self.election + self.rounding {
                        peer.responsive_since = step.previous;
                    }
                    peer.heard = (step.previous, step.now);
                    let ack = ack.filter(|(term, _)| *term == step.after.term);
                    peer.matched = peer.matched.max(ack.map_or(0, |(_, index)| index));
                }
                (_, None) => {}
            }
        }
    }

    fn record_appends(&mut self, step: &NodeStep<'_>) {
        if !step.after.leads {
            return self.appends.clear();
        }
        for output in step.outputs {
            if let Output::Write(write) = output
                && let Some(last) = write.entries.last()
            {
                let mut kinds = write.entries.iter().map(|entry| entry.kind());
                if kinds.any(|kind| kind == Ok(EntryType::EntryConfChange)) || !step.before.leads {
                    self.change_index = last.index;
                }
                self.appends.push(Append {
                    write: write.number.0,
                    last_index: last.index,
                    at: step.now,
                });
            }
        }
    }

    /// Checks that a leader with a slow disk does not keep the leadership while a voter has always
    /// been at least twice as fast. A slow disk is a fault, so this check needs no healthy period.
    fn check_transfer(
        &mut self,
        facts: &mut Facts,
        step: &NodeStep<'_>,
        members: &Members,
    ) -> Checked {
        let lag = step.now.since(self.oldest_unsynced().unwrap_or(step.now));
        let threshold = enabled(self.policies.leave_slow_disk_after);
        let (Some(threshold), Some(tenure)) = (threshold, &mut self.tenure) else {
            return Ok(());
        };
        let (election, rounding) = (self.election, self.rounding);
        let is_successor = |(id, peer): (&MemberId, &Peer)| {
            members.voters.contains(id)
                && step.now.since(peer.heard.0) + rounding < election
                && peer.lag_max + rounding < election
                && 2 * peer.lag_max + rounding <= lag
        };
        let cooldown = election * (TRANSFER_COOLDOWN_TIMEOUTS << (self.moves.clamp(1, 7) - 1));
        let is_due = step.now >= self.suspended_until
            && lag >= threshold + rounding
            && step.now.since(tenure.steady_since) >= cooldown + rounding
            && members.voters.contains(&step.member)
            && tenure.peers.iter().any(is_successor);
        tenure.transfer_due_at = is_due.then(|| tenure.transfer_due_at.unwrap_or(step.now));
        let is_late = tenure
            .transfer_due_at
            .is_some_and(|at| step.now.since(at) > rounding);
        facts.check(Symptom::LatePolicyAction, !is_late, || {
            format!(
                "{} is overdue to transfer leadership: an entry has waited {lag:?} for its disk, \
                 the limit is {threshold:?}, and a faster voter is available",
                show::member(step.member)
            )
        })
    }

    /// Checks that no membership change is overdue on the leader.
    pub(crate) fn poll(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        step: &NodeStep<'_>,
        members: &Members,
        liveness: impl Fn(MemberId) -> Liveness,
    ) -> Checked {
        let is_judged =
            self.is_enabled() && health.is_fast(step.now_ns) && step.now >= self.suspended_until;
        let due = is_judged
            .then(|| self.due_change(members, liveness))
            .flatten();
        let cooldown = self.election * CHANGE_COOLDOWN_TIMEOUTS;
        let wait = due.map(|(_, wait)| wait + cooldown);
        let is_late = self.change.is_late(health, step.now_ns, wait);
        facts.check(Symptom::LatePolicyAction, !is_late, || {
            let (action, wait) = due.unwrap_or_default();
            format!(
                "{} is overdue to {action}: its policy waits {wait:?}, and the cluster has been \
                 healthy for longer with {members}",
                show::member(step.member)
            )
        })
    }

    /// Returns the membership change that the policies call for, and their wait before it.
    fn due_change(
        &self,
        members: &Members,
        liveness: impl Fn(MemberId) -> Liveness,
    ) -> Option<(&'static str, Duration)> {
        let voters = members.voters.len();
        let mut up = 0;
        for id in &members.voters {
            match liveness(*id) {
                Liveness::Down => {}
                Liveness::Starting => return None,
                Liveness::Up => up += 1,
            }
        }
        if up < voters && voters.is_multiple_of(2) {
            let has_margin = up > voters / 2;
            return has_margin.then_some(("remove a dead voter", self.dead_after()?));
        }
        let wait = match up < voters {
            true => self.dead_after()?,
            false => enabled(self.policies.promote_learners_after)?,
        };
        let has_learner = members
            .learners
            .iter()
            .any(|id| liveness(*id) == Liveness::Up);
        has_learner.then_some(("promote a learner", wait))
    }
}

/// Converts a policy's threshold, in which zero means disabled.
fn enabled(threshold: Duration) -> Option<Duration> {
    (!threshold.is_zero()).then_some(threshold)
}
