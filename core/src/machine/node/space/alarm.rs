//! Raises and clears the node's NOSPACE alarms.
//!
//! A member *owns* an alarm that it raised for a shortage of disk space or memory, and clears it
//! when the shortage ends. Any other alarm, such as one for the quota, waits for an operator, as in
//! etcd.
//!
//! The entry that raises an owned alarm copies `header.id` into the legacy `ID` field, which
//! changes nothing for etcd. A checkpoint does not keep that distinction, so a *marker* file does.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{self as pb, AlarmType};

use crate::decisions::policy::health::HealthMonitor;
use crate::machine::node::context::Context;
use crate::machine::node::upkeep::PROPOSAL_RETRY;
use crate::primitives::types::{MemberId, Time};
use crate::protocol::interface::{Output, SpaceCommand};

/// A member that still has a shortage keeps its alarm until its peers have had room for this many
/// election timeouts. After a restart, their reports are missing for a moment.
const SETTLING_TIMEOUTS: u32 = 3;

/// The state of this member's NOSPACE alarm that is not replicated.
#[derive(Debug, Default)]
pub(in crate::machine::node) struct Alarm {
    /// Whether this member's alarm, raised or proposed, is due to a shortage.
    is_owned: bool,
    /// The durable copy of `is_owned`.
    marker: Marker,
    /// Whether a write has exceeded the quota, and no alarm has been raised since.
    is_over_quota: bool,
    /// When the severity was last [`Severity::NeedsAlarm`].
    needed_at: Time,
    proposer: Proposer,
}

/// The effect of this member's shortage of disk space or memory on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    NoShortage,
    /// The member has a shortage, but the cluster can keep accepting writes.
    Tolerable,
    /// The shortage must stop the growth of the cluster's data.
    NeedsAlarm,
}

/// The marker file, which the driver creates and deletes on request.
#[derive(Debug, Default)]
struct Marker {
    /// Whether the file exists, as last reported by the driver.
    exists: bool,
    /// When to repeat the request that the driver has not confirmed yet, if there is one.
    retry_at: Option<Time>,
}

/// Whether the node may propose a change to an alarm. Either wait ends early when the driver
/// reports on the marker, or when an entry changes this member's alarm.
#[derive(Clone, Copy, Debug, Default)]
enum Proposer {
    #[default]
    Ready,
    /// The marker should be durable before the alarm is raised. The wait is bounded, because the
    /// disk may have no space for the marker.
    AwaitingMarker { until: Time },
    /// A proposal is in flight, and is retried if it has had no effect by then.
    AwaitingEntry { until: Time },
}

impl Alarm {
    /// Takes ownership of the alarm at startup, because the marker exists.
    pub(super) fn adopt(&mut self, now: Time) {
        self.is_owned = true;
        self.marker.exists = true;
        self.needed_at = now;
    }

    pub(super) fn is_owned(&self) -> bool {
        self.is_owned
    }

    /// Records that a write has exceeded the quota, so that [`Self::maintain`] raises the alarm.
    pub(in crate::machine::node) fn on_quota_exceeded(&mut self) {
        self.is_over_quota = true;
    }

    /// Handles the driver's report of whether the marker exists.
    pub(in crate::machine::node) fn on_recorded(&mut self, exists: bool) {
        self.marker = Marker {
            exists,
            retry_at: None,
        };
        self.proposer = Proposer::Ready;
    }

    /// Tracks the entries that raise or clear NOSPACE. Call this just before `request` is applied.
    pub(in crate::machine::node) fn on_entry(
        &mut self,
        cx: &Context,
        request: &pb::InternalRaftRequest,
    ) {
        let Some(alarm) = request.alarm else {
            return;
        };
        if alarm.alarm() != AlarmType::Nospace || alarm.action() == AlarmAction::Get {
            return;
        }
        if alarm.action() == AlarmAction::Activate {
            self.is_over_quota = false;
        }
        if alarm.member_id != cx.config.member.0 {
            return;
        }
        // A marker already reflects the replayed entries, including those of older versions.
        if self.marker.exists && cx.is_replaying() {
            return;
        }
        // Only the entry that raises an owned alarm has both IDs. A deactivation never does.
        let is_for_shortage = request.id != 0 && request.header.is_some();
        crate::bugs::failpoint!(AlarmCleared => let is_for_shortage = alarm.action() == AlarmAction::Activate);
        // A shortage does not take over an alarm that already waits for an operator.
        let awaits_operator = !self.is_owned && is_raised(cx);
        self.is_owned = is_for_shortage && !awaits_operator;
        self.proposer = Proposer::Ready;
    }

    /// Brings the marker and the alarms in line with `severity`. Proposes at most one change.
    pub(super) fn maintain(
        &mut self,
        cx: &mut Context,
        severity: Severity,
        health: Option<&HealthMonitor>,
    ) {
        if severity == Severity::NeedsAlarm {
            self.needed_at = cx.now;
        }
        let must_raise = severity == Severity::NeedsAlarm && !is_raised(cx);
        if must_raise && !self.is_owned {
            self.take_ownership(cx);
        }
        self.marker.request(cx, self.is_owned);
        if !self.proposer.is_ready(cx.now) {
            return;
        }

        let obsolete = alarmed_members(cx).find(|&member| {
            if member == cx.config.member {
                self.may_clear_own_alarm(cx, severity)
            } else {
                may_clear_peer_alarm(cx, member, health)
            }
        });
        if self.is_over_quota {
            cx.raise_alarm(cx.config.member, AlarmType::Nospace);
        } else if must_raise {
            cx.raise_shortage_alarm();
        } else if let Some(member) = obsolete {
            cx.clear_alarm(member, AlarmType::Nospace);
        } else {
            return;
        }
        let until = cx.now.after(PROPOSAL_RETRY);
        self.proposer = Proposer::AwaitingEntry { until };
    }

    fn take_ownership(&mut self, cx: &Context) {
        self.is_owned = true;
        if !self.marker.exists {
            let until = cx.now.after(cx.config.election_timeout());
            self.proposer = Proposer::AwaitingMarker { until };
        }
    }

    fn may_clear_own_alarm(&self, cx: &Context, severity: Severity) -> bool {
        if !self.is_owned {
            return false;
        }
        let settling_time = cx.config.election_timeout() * SETTLING_TIMEOUTS;
        severity == Severity::NoShortage || cx.now.since(self.needed_at) >= settling_time
    }
}

impl Marker {
    /// Tells the driver to create or delete the file if needed, and retries every election timeout.
    fn request(&mut self, cx: &mut Context, should_exist: bool) {
        let is_pending = self.retry_at.is_some_and(|at| cx.now < at);
        if self.exists == should_exist || is_pending {
            return;
        }
        self.retry_at = Some(cx.now.after(cx.config.election_timeout()));
        let command = SpaceCommand::RecordAlarm(should_exist);
        cx.out.push(Output::Space(command));
    }
}

impl Proposer {
    fn is_ready(self, now: Time) -> bool {
        match self {
            Self::Ready => true,
            Self::AwaitingMarker { until } | Self::AwaitingEntry { until } => now >= until,
        }
    }
}

/// The leader clears the alarm of a peer that was removed or has abandoned it. If the cause
/// remains, a write or the peer's return raises the alarm again.
fn may_clear_peer_alarm(cx: &Context, peer: MemberId, health: Option<&HealthMonitor>) -> bool {
    if !cx.consensus.is_leader() {
        return false;
    }
    cx.state.membership.is_removed(peer) || health.is_some_and(|it| it.has_abandoned_alarm(peer))
}

/// Returns whether the applied state has a NOSPACE alarm for this member.
pub(super) fn is_raised(cx: &Context) -> bool {
    alarmed_members(cx).any(|member| member == cx.config.member)
}

/// Returns the members that have a NOSPACE alarm in the applied state.
fn alarmed_members(cx: &Context) -> impl Iterator<Item = MemberId> {
    cx.state
        .alarms
        .iter()
        .filter(|&&(_, kind)| kind == AlarmType::Nospace as i32)
        .map(|&(member, _)| MemberId(member))
}
