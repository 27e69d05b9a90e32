//! Runs the server's auto-compaction schedule on each member, and checks the history that it keeps.

use std::time::Duration;

use quorate_core::decisions::policy::CompactionSchedule;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Time};

use crate::case::load::Work;
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::clients::workload::call::{Call, Reply, compact};
use crate::engine::clients::workload::client::OPERATOR;
use crate::engine::world::Context;
use crate::engine::world::event::ProcessEvent;
use crate::engine::world::machine::PendingRequest;

/// The fraction of processes with auto-compaction, in parts per million. Only runs whose clients
/// also compact have any, so that the other runs keep a long history.
const ENABLED_PPM: u32 = 300_000;
/// The number of checks per retention period, as in etcd.
const CHECKS_PER_PERIOD: usize = 10;
/// An upper bound on the interval between checks. In revision mode, the server's interval is longer
/// than a run.
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The auto-compaction task of one process.
pub(crate) struct AutoCompactor {
    schedule: CompactionSchedule,
    retention: Retention,
    /// The store's revision at the start of each interval.
    samples: Vec<(Time, i64)>,
    due: Time,
    /// The compaction that awaits its response: the simulation time and the member's time of the
    /// request, and its revision.
    proposed: Option<(u64, Time, i64)>,
}

#[derive(Clone, Copy, Debug)]
enum Retention {
    Period(Duration),
    Revisions(i64),
}

impl Retention {
    /// Returns etcd's interval between two checks.
    fn interval(self) -> Duration {
        match self {
            Self::Revisions(_) => Duration::from_secs(300),
            Self::Period(period) => period / CHECKS_PER_PERIOD as u32,
        }
    }

    /// Returns whether compacting a store at `revision` to `target` keeps the right history.
    fn allows(self, samples: &[(Time, i64)], now: Time, revision: i64, target: i64) -> bool {
        match self {
            Self::Revisions(kept) => target > 0 && revision - target == kept,
            Self::Period(period) => {
                let is_old = |&(at, old): &(Time, i64)| now.since(at) >= period && old >= target;
                let too_old = samples.iter().nth_back(CHECKS_PER_PERIOD);
                samples.iter().any(is_old) && too_old.is_none_or(|(_, old)| *old <= target)
            }
        }
    }
}

/// Enables auto-compaction on some newly started processes.
pub(crate) fn start(cx: &mut Context, member: MemberId) {
    let mut works = cx.setup.options.load.groups.iter().map(|it| &it.work);
    let compacts = works.any(|it| {
        matches!(
            it,
            Work::Mixed {
                compaction_ppm: 1..,
                ..
            }
        )
    });
    let machine = &mut cx.machines[&member];
    if !compacts || !machine.choices.chance(ENABLED_PPM) {
        return;
    }
    let now = machine.clock.read(cx.now_ns);
    let (retention, schedule) = if machine.choices.chance(500_000) {
        let kept = machine.choices.between(5, 50) as i64;
        (
            Retention::Revisions(kept),
            CompactionSchedule::by_revisions(kept),
        )
    } else {
        let period = Duration::from_millis(*machine.choices.pick(&[500, 2_000]));
        (
            Retention::Period(period),
            CompactionSchedule::periodic(period, now),
        )
    };
    machine.process_mut().auto_compactor = Some(AutoCompactor {
        schedule,
        retention,
        samples: Vec::new(),
        due: now,
        proposed: None,
    });
    begin_compaction_interval(cx, member);
}

fn begin_compaction_interval(cx: &mut Context, member: MemberId) {
    let machine = &mut cx.machines[&member];
    let now = machine.clock.read(cx.now_ns);
    let revision = machine.process().node.view().revision().0;
    let compactor = machine.process_mut().auto_compactor.as_mut();
    let compactor = compactor.expect("auto-compaction is enabled");
    compactor.schedule.record_revision(revision);
    compactor.samples.push((now, revision));
    let interval = compactor.schedule.interval().min(INTERVAL_MAX);
    compactor.due = now.after(interval);
    sleep_before_compaction(cx, member, interval);
}

fn sleep_before_compaction(cx: &mut Context, member: MemberId, duration: Duration) {
    // The lower bound keeps a slow clock from causing ever shorter sleeps.
    let at_ns = cx.now_ns + (duration.as_nanos() as u64).max(1_000_000);
    cx.schedule_in_process(at_ns, member, ProcessEvent::AutoCompact);
}

/// Returns a compaction to propose, if the member is the leader and its schedule asks for one.
pub(crate) fn poll(cx: &mut Context, member: MemberId) -> Checked<Option<Call>> {
    if !cx.is_injecting_faults {
        return Ok(None);
    }
    let machine = &mut cx.machines[&member];
    let now = machine.clock.read(cx.now_ns);
    let process = machine.process_mut();
    let (revision, leads) = (process.node.view().revision().0, process.node.is_leader());
    let compactor = process.auto_compactor.as_mut();
    let compactor = compactor.expect("auto-compaction is enabled");
    if now < compactor.due {
        let remaining = compactor.due.since(now);
        sleep_before_compaction(cx, member, remaining);
        return Ok(None);
    }
    let (retention, interval) = (compactor.retention, compactor.schedule.interval());
    cx.checks.expect(
        "contract.retention",
        interval == retention.interval(),
        || format!("auto-compaction runs every {interval:?}, with a retention of {retention:?}"),
    )?;
    let target = leads.then(|| compactor.schedule.due_revision(now, revision));
    let Some(target) = target.flatten() else {
        begin_compaction_interval(cx, member);
        return Ok(None);
    };
    compactor.proposed = Some((cx.now_ns, now, target));
    let is_right = retention.allows(&compactor.samples, now, revision, target);
    cx.checks.expect("contract.retention", is_right, || {
        format!(
            "auto-compaction on {} keeps the wrong history: it compacts to revision {target} \
             at revision {revision}, with a retention of {retention:?}",
            show::member(member)
        )
    })?;
    Ok(Some(compact(target, false)))
}

/// Resumes auto-compaction if `pending` is the compaction that it proposed.
pub(crate) fn on_reply(
    cx: &mut Context,
    member: MemberId,
    pending: &PendingRequest,
    result: &Reply,
) {
    let Some(compactor) = &mut cx.machines.process_mut(member).auto_compactor else {
        return;
    };
    let is_own = |it: &mut (u64, _, _)| pending.client == OPERATOR && pending.operation == it.0;
    let Some((_, at, revision)) = compactor.proposed.take_if(is_own) else {
        return;
    };
    if matches!(result, Ok(_) | Err(RequestError::Compacted)) {
        compactor.schedule.on_compacted(at, revision);
    }
    begin_compaction_interval(cx, member);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_retention_rejects_too_little_and_too_much_history() {
        let samples: Vec<_> = (0..30).map(|it| (Time(it), it as i64)).collect();
        let retention = Retention::Period(Duration::from_nanos(10));
        let allowed = (0..30).filter(|target| retention.allows(&samples, Time(30), 30, *target));
        assert_eq!(allowed.collect::<Vec<_>>(), [19, 20]);
    }
}
