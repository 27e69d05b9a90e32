//! Holds a disk operation that a fault has slowed down in a measured run.
//!
//! Such an operation can take far longer than its fault. It completes when the fault ends, as on a
//! disk that has recovered.

use quorate_core::primitives::types::MemberId;

use crate::engine::check::client::{Condition, Scope};
use crate::engine::machine::Task;
use crate::engine::world::Context;
use crate::engine::world::event::ProcessEvent;

const POLL_NS: u64 = 20_000_000;

/// An operation that is in progress.
#[derive(Debug)]
pub(crate) struct SlowTask {
    task: Task,
    since_ns: u64,
    until_ns: u64,
}

/// Schedules a task of the member's process for `at_ns`.
pub(crate) fn schedule(cx: &mut Context, member: MemberId, at_ns: u64, task: Task) {
    let is_slowed = cx.setup.options.is_measured() && has_disk_fault(cx, member);
    if is_slowed && at_ns > cx.now_ns + POLL_NS && !matches!(task, Task::NodeStep) {
        let (since_ns, until_ns) = (cx.now_ns, at_ns);
        let slow = SlowTask {
            task,
            since_ns,
            until_ns,
        };
        return poll(cx, member, Box::new(slow));
    }
    cx.schedule_in_process(at_ns, member, ProcessEvent::Task(task));
}

pub(crate) fn poll(cx: &mut Context, member: MemberId, slow: Box<SlowTask>) {
    if slow.until_ns <= cx.now_ns || !has_disk_fault(cx, member) {
        return cx.schedule_in_process(cx.now_ns, member, ProcessEvent::Task(slow.task));
    }
    let next_ns = slow.until_ns.min(cx.now_ns + POLL_NS);
    cx.checks
        .timeliness
        .on_delay(next_ns, slow.until_ns - slow.since_ns);
    let (contract, scope) = (&mut cx.checks.contract, Scope::Member(member.0));
    if slow.until_ns - slow.since_ns > cx.setup.slow_ns() {
        contract.hold(Condition::SlowDisk, scope, cx.now_ns..=next_ns);
    }
    cx.schedule_in_process(next_ns, member, ProcessEvent::SlowTask(slow));
}

fn has_disk_fault(cx: &Context, member: MemberId) -> bool {
    let machine = &cx.machines[&member];
    machine.disk_delay_factor > 1 || machine.stalled_until_ns > cx.now_ns
}
