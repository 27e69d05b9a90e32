//! Makes a NOSPACE alarm that was raised for a shortage end with its cause.
//!
//! The member that raised the alarm clears it once it has recovered. The leader clears it if that
//! member is gone. An alarm for the storage quota waits for an operator, as in etcd.

use quorate_proto::etcdserverpb::AlarmType;

use crate::node::context::Context;
use crate::node::upkeep::PROPOSAL_RETRY;
use crate::policy::health::HealthMonitor;
use crate::request::fits_quota;
use crate::types::{Index, MemberId, Term, Time};

/// A member that is still full keeps its alarm until its peers have had room for this many election
/// timeouts. After a restart, their reports are missing for a moment.
const SETTLING_TIMEOUTS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct ShortageAlarm {
    /// When this member last needed its alarm, or `None` if the alarm is not due to a shortage.
    needed_at: Option<Time>,
    /// The latest proposal: whether it raises the alarm, and when to repeat it.
    proposed: Option<(bool, Time)>,
    /// A proposal that raises the alarm may still commit, until this member has applied an entry
    /// after this index, and has stayed in this term until this time.
    raising: (Index, Term, Time),
    /// The end of the log at that time. The proposal may be any entry up to it.
    raising_last: Option<Index>,
    /// Whether this member has proposed the alarm, but not seen it yet. If the member lags, the alarm
    /// can reach it even after the deadline in `raising`.
    is_unseen: bool,
    /// Whether the driver has durably recorded that the alarm is due to a shortage. If not, the
    /// alarm is raised at `record_due` at the latest, and would wait for an operator after a crash.
    is_recorded: bool,
    record_due: Time,
    abandoned_due: Time,
}

impl ShortageAlarm {
    pub(super) fn adopt(&mut self, cx: &Context) {
        (self.needed_at, self.is_recorded) = (Some(cx.now), true);
        self.is_unseen = true;
        self.on_raising(cx);
    }

    fn on_raising(&mut self, cx: &Context) {
        let until = cx.now.after(cx.config.request_timeout);
        self.raising = (cx.consensus.last_index(), cx.consensus.term(), until);
        self.raising_last = None;
    }

    pub(super) fn on_recorded(&mut self, is_recorded: bool) {
        self.is_recorded = is_recorded;
    }

    pub(super) fn is_owned(&self) -> bool {
        self.needed_at.is_some()
    }

    /// Raises or clears this member's alarm.
    pub(super) fn maintain(&mut self, cx: &mut Context, has_shortage: bool, is_needed: bool) {
        if is_needed && self.needed_at.replace(cx.now).is_none() {
            self.record_due = cx.now.after(cx.config.election_timeout());
        }
        let own = (cx.config.member.0, AlarmType::Nospace as i32);
        let is_raised = cx.state.alarms.contains(&own);
        if is_raised && std::mem::take(&mut self.is_unseen) {
            self.needed_at.get_or_insert(cx.now);
        }
        let Some(unneeded_for) = self.needed_at.map(|at| cx.now.since(at)) else {
            return;
        };
        if is_raised == is_needed {
            self.proposed = None;
            let (index, term, until) = self.raising;
            if term != cx.consensus.term() {
                self.on_raising(cx);
            } else if !is_needed && cx.state.index > index && cx.now >= until {
                let last = *self.raising_last.get_or_insert(cx.consensus.last_index());
                self.needed_at.take_if(|_| cx.state.index >= last);
            }
        } else if is_needed {
            if self.is_recorded || cx.now >= self.record_due {
                self.on_raising(cx);
                self.propose(cx, true);
                self.is_unseen = true;
            }
        } else if !fits_quota(cx.state.size_bytes(), 1, cx.config.quota_bytes) {
            (self.needed_at, self.proposed) = (None, None);
        } else if !has_shortage || unneeded_for >= cx.config.election_timeout() * SETTLING_TIMEOUTS
        {
            self.propose(cx, false);
        }
    }

    fn propose(&mut self, cx: &mut Context, raises: bool) {
        if self
            .proposed
            .is_some_and(|it| it.0 == raises && cx.now < it.1)
        {
            return;
        }
        self.proposed = Some((raises, cx.now.after(PROPOSAL_RETRY)));
        match raises {
            true => cx.raise_alarm(cx.config.member, AlarmType::Nospace),
            false => cx.clear_alarm(cx.config.member, AlarmType::Nospace),
        }
    }

    /// As leader, clears the alarms of removed members, and those that silent members had raised
    /// for a shortage. If the cause remains, the next write or the member's return raises a new
    /// alarm.
    pub(super) fn clear_abandoned(&mut self, cx: &mut Context, health: Option<&HealthMonitor>) {
        if cx.state.alarms.is_empty() || !cx.consensus.is_leader() || cx.now < self.abandoned_due {
            return;
        }
        let is_abandoned = |id: &MemberId| {
            cx.state.membership.is_removed(*id)
                || health.is_some_and(|it| it.has_abandoned_alarm(*id))
        };
        let alarms = cx.state.alarms.iter();
        let no_space = alarms.filter(|(_, kind)| *kind == AlarmType::Nospace as i32);
        let owners = no_space.map(|(id, _)| MemberId(*id));
        for owner in owners.filter(is_abandoned).collect::<Vec<_>>() {
            self.abandoned_due = cx.now.after(PROPOSAL_RETRY);
            cx.clear_alarm(owner, AlarmType::Nospace);
        }
    }
}
