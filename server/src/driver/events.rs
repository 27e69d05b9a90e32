//! Logs elections, alarms and late heartbeats with the phrases that etcd's operators search for.

use std::time::Duration;

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::{MemberId, Time};
use quorate_proto::etcdserverpb as pb;
use tracing::{info, warn};

use crate::config::duration_text;

/// The shortest delay that counts as a pause. A WAL fsync that takes as long counts as slow.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Turns the node's count of late heartbeats into log lines.
#[derive(Debug, Default)]
pub(super) struct HeartbeatReporter {
    late: u64,
    previous_step: Time,
}

impl HeartbeatReporter {
    /// Returns whether a step at `now` follows a pause. A backlog of expired leases can keep the
    /// `deadline` in the past while the thread runs.
    pub(super) fn has_paused(&self, now: Time, deadline: Time) -> bool {
        now.since(deadline.max(self.previous_step)) >= PAUSE_MIN
    }

    pub(super) fn after_step(&mut self, now: Time, late: u64) {
        if late > self.late {
            let stall = now.since(self.previous_step);
            warn!(
                "stalled-for" = duration_text(stall),
                hint = "Quorate's heartbeats do not wait for fsync; check CPU and memory first",
                "leader failed to send out heartbeat on time; took too long, leader is overloaded \
                 likely from slow disk"
            );
        }
        self.late = late;
        self.previous_step = now;
    }
}

pub(super) fn log_election(member: MemberId, before: Option<MemberId>, after: &Status) {
    let change = match (before, after.leader) {
        (None, None) => return,
        (None, Some(new)) => format!("elected leader {:x}", new.0),
        (Some(old), Some(new)) => format!("changed leader from {:x} to {:x}", old.0, new.0),
        (Some(old), None) => format!("lost leader {:x}", old.0),
    };
    let (id, term) = (member.0, after.term.0);
    if after.leader == Some(member) {
        info!("{id:x} became leader at term {term}");
    }
    info!("raft.node: {id:x} {change} at term {term}");
}

pub(super) fn log_alarms(before: &[pb::AlarmMember], after: &[pb::AlarmMember]) {
    for (alarms, others, change) in [(after, before, "raised"), (before, after, "disarmed")] {
        for alarm in alarms.iter().filter(|it| !others.contains(it)) {
            warn!(
                alarm = alarm.alarm().as_str_name(),
                from = format!("{:x}", alarm.member_id),
                "alarm {change}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_from_the_later_of_the_deadline_and_the_last_step() {
        let at = |ms| Time::default().after(Duration::from_millis(ms));
        let mut reporter = HeartbeatReporter::default();
        reporter.after_step(at(1000), 0);
        for (deadline, first) in [(2000, 2250), (0, 1250)] {
            assert!(!reporter.has_paused(at(first - 1), at(deadline)));
            assert!(reporter.has_paused(at(first), at(deadline)));
        }
    }
}
