//! Raises and clears the node's NOSPACE alarms.
//!
//! An alarm for a shortage ends with its cause. Any other waits for an operator, as in etcd. The
//! entry that raises the first kind repeats its ID in the legacy `ID` field, which changes nothing
//! for etcd. A checkpoint does not keep that distinction, so a marker file does.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{self as pb, AlarmType};

use crate::interface::{Output, SpaceCommand};
use crate::node::context::Context;
use crate::node::upkeep::PROPOSAL_RETRY;
use crate::policy::health::HealthMonitor;
use crate::types::{MemberId, Time};

/// A member that is still full keeps its alarm until its peers have had room for this many election
/// timeouts. After a restart, their reports are missing for a moment.
const SETTLING_TIMEOUTS: u32 = 3;

#[derive(Debug, Default)]
pub(in crate::node) struct Alarm {
    /// Whether this member's alarm, raised or proposed, is due to a shortage.
    pub(super) is_owned: bool,
    /// Whether the marker file exists, and when to ask for it again if that is wrong.
    is_recorded: bool,
    record_due: Time,
    /// Whether a write has exceeded the quota, and no alarm has been raised since.
    pub(in crate::node) is_over_quota: bool,
    /// When a shortage last needed the alarm.
    needed_at: Time,
    proposal_due: Time,
}

impl Alarm {
    pub(super) fn adopt(&mut self, now: Time) {
        (self.is_owned, self.is_recorded, self.needed_at) = (true, true, now);
    }

    pub(in crate::node) fn on_recorded(&mut self, exists: bool) {
        (self.is_recorded, self.record_due, self.proposal_due) = (exists, Time(0), Time(0));
    }

    /// Call this just before `request` is applied.
    pub(in crate::node) fn on_entry(&mut self, cx: &Context, request: &pb::InternalRaftRequest) {
        let Some(alarm) = request.alarm.filter(|it| it.alarm() == AlarmType::Nospace) else {
            return;
        };
        self.is_over_quota &= alarm.action() != AlarmAction::Activate;
        // A marker already reflects the replayed entries, including those of older versions.
        let is_known = self.is_recorded && cx.is_replaying();
        if !is_known && alarm.action() != AlarmAction::Get && alarm.member_id == cx.config.member.0
        {
            let is_for_shortage = request.id != 0 && request.header.is_some();
            crate::museum::failpoint!(AlarmCleared => let is_for_shortage = alarm.action() == AlarmAction::Activate);
            self.is_owned = is_for_shortage && (self.is_owned || !is_raised(cx));
            self.proposal_due = Time(0);
        }
    }

    /// Proposes at most one change. `is_needed` says whether a shortage must stop all growth.
    pub(super) fn maintain(
        &mut self,
        cx: &mut Context,
        (has_shortage, is_needed): (bool, bool),
        health: Option<&HealthMonitor>,
    ) {
        let (me, timeout) = (cx.config.member, cx.config.election_timeout());
        let must_raise = is_needed && !is_raised(cx);
        if is_needed {
            self.needed_at = cx.now;
        }
        if must_raise && !std::mem::replace(&mut self.is_owned, true) && !self.is_recorded {
            // The marker should be durable first, but a full disk may have no space for it.
            self.proposal_due = cx.now.after(timeout);
        }
        if self.is_owned != self.is_recorded && cx.now >= self.record_due {
            self.record_due = cx.now.after(timeout);
            cx.out
                .push(Output::Space(SpaceCommand::RecordAlarm(self.is_owned)));
        }
        if cx.now < self.proposal_due {
            return;
        }
        let is_over = !has_shortage || cx.now.since(self.needed_at) >= timeout * SETTLING_TIMEOUTS;
        // If the cause of an abandoned alarm remains, a write or the member's return raises it again.
        let has_ended = |id: &MemberId| match *id == me {
            true => self.is_owned && is_over,
            false => {
                cx.consensus.is_leader()
                    && (cx.state.membership.is_removed(*id)
                        || health.is_some_and(|it| it.has_abandoned_alarm(*id)))
            }
        };
        let ended = alarmed_members(cx).find(has_ended);
        match ended {
            _ if self.is_over_quota => cx.raise_alarm(me, AlarmType::Nospace),
            _ if must_raise => cx.raise_shortage_alarm(),
            Some(member) => cx.clear_alarm(member, AlarmType::Nospace),
            None => return,
        }
        self.proposal_due = cx.now.after(PROPOSAL_RETRY);
    }
}

pub(super) fn is_raised(cx: &Context) -> bool {
    alarmed_members(cx).any(|it| it == cx.config.member)
}

fn alarmed_members(cx: &Context) -> impl Iterator<Item = MemberId> {
    let alarms = cx.state.alarms.iter();
    alarms.filter_map(|it| (it.1 == AlarmType::Nospace as i32).then_some(MemberId(it.0)))
}
