//! The liveness half of the client contract: a wait ends soon after its last cause has ended.
//!
//! `contract` accepts any delay that overlaps a fault. Here, a fault only restarts the time limit.

use std::pin::pin;
use std::time::Duration;

use quorate_sim::engine::check::client::{Condition, Failure};
use tokio::time::timeout;

use crate::contract::{self, COMPACTION_DELAY, Caller, MONITOR_DELAY};
use crate::features::Route;
use crate::process::PROGRESS_INTERVAL;
use crate::wait::Wait;
use crate::world::{self, World};

pub(crate) const PROPERTY: &str = "wait.ends";

/// A cause can last beyond the faults, such as a member's removal. A wait is then given up after
/// this time, so that the final checks can start.
const OVERTIME_MAX: Duration = Duration::from_secs(25);
/// The time in which a checkpoint is written, after one that is already in progress.
const CHECKPOINT_TIME: Duration = Duration::from_secs(4);
const EARLIER_LOSS: &str = "exempt: wait, until a write that was lost before it has timed out";

/// Returns the end of the latest fault that can have lost a write of `caller` for good.
fn last_loss(caller: Caller, world: &World) -> Option<Duration> {
    let usable = match caller.route {
        Route::Member(machine) => &world.members[machine..=machine],
        Route::All | Route::Proxy => &world.members[..],
    };
    let without_retries = usable.iter().map(|it| it.forgoes_retries_until);
    without_retries.fold(world.lossy_until, Ord::max)
}

/// Returns how much longer than an ordinary request a `wait` from `since` may take.
fn allowance(caller: Caller, wait: Wait, world: &World, since: Duration) -> Duration {
    // As in etcd, a lost write waits for its timeout. Only a leader change among current
    // members makes them propose it again.
    let may_be_lost = world.features.legacy_ppm > 0 || last_loss(caller, world) >= Some(since);
    let lost_write = request_timeout(world) * u32::from(may_be_lost);
    match wait {
        Wait::Write | Wait::Lock => lost_write,
        Wait::PhysicalCompaction => lost_write + COMPACTION_DELAY,
        Wait::LeaseExpiry(ttl) => lost_write + ttl + world.options.election(),
        Wait::Checkpoint => CHECKPOINT_TIME,
        // An interval with an event has no notification.
        Wait::PeriodicProgress => PROGRESS_INTERVAL * 5 / 2,
        // Any other request can start with a login.
        _ => lost_write * u32::from(world.features.auth),
    }
}

/// Returns the time after which a member fails a call that it cannot serve. The formula is etcd's.
pub(crate) fn request_timeout(world: &World) -> Duration {
    Duration::from_secs(5) + 2 * world.options.election()
}

/// Awaits `future`, which has no deadline of its own. Returns `None` if it has not ended in time,
/// which is a violation, or if a cause of its delay outlasts the run.
pub(crate) async fn until_end<T>(
    caller: Caller,
    wait: Wait,
    future: impl Future<Output = T>,
) -> Option<T> {
    until_end_of_request(caller, wait, world::with(|it| it.now()), future).await
}

/// Like [`until_end`], for a request that has been open since `sent_at` and only now has to end.
/// A fault in between can have lost its write, which then waits for the request timeout.
pub(crate) async fn until_end_of_request<T>(
    caller: Caller,
    wait: Wait,
    sent_at: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let (mut future, since) = (pin!(future), world::with(|it| it.now()));
    let mut earlier_loss = world::with(|world| {
        last_loss(caller, world).filter(|lost_at| (sent_at..since).contains(lost_at))
    });
    let mut exempt_until = Duration::ZERO;
    let mut last_cause: Option<(Condition, Duration)> = None;
    loop {
        let polled = world::with(|it| it.now());
        if let Ok(output) = timeout(MONITOR_DELAY, &mut future).await {
            world::with(|world| world.count(PROPERTY));
            return Some(output);
        }
        let (now, healed_at) = world::with(|it| (it.now(), it.healed_at));
        let cause = world::with(|it| caller.pinned().cause(it, Failure::Unavailable, polled));
        last_cause = cause.map(|it| (it, now)).or(last_cause);
        if cause.is_some() && healed_at.is_some_and(|it| now > it + OVERTIME_MAX) {
            world::with(|it| it.count("exempt: wait, with a cause that outlasts the run"));
            return None;
        }
        let limit = contract::latency_max() + world::with(|it| allowance(caller, wait, it, since));
        if now < contract::due_at(last_cause.map_or(since, |it| it.1), limit) {
            continue;
        }
        if let Some(lost_at) = earlier_loss.take() {
            exempt_until =
                lost_at + world::with(|it| request_timeout(it)) + contract::latency_max();
            world::with(|it| it.count(EARLIER_LOSS));
        }
        if now >= exempt_until {
            let excuse = match last_cause {
                Some((it, end)) => format!("its last cause ({}) ended at {end:.2?}", it.name()),
                None => "no fault explains a delay".to_owned(),
            };
            overdue(caller, wait, since, &excuse);
            return None;
        }
    }
}

/// Records that a wait from `since` should have ended by now, for the given `reason`.
pub(crate) fn overdue(caller: Caller, wait: Wait, since: Duration, reason: &str) {
    let (name, now) = (wait.name(), world::with(|it| it.now()));
    caller.awaiting(wait).blame();
    let evidence =
        format!("{caller} has waited from {since:.2?} to {now:.2?} for: {name}, although {reason}");
    world::check(PROPERTY, Err(evidence));
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use quorate_sim::engine::check::client::Scope;

    use super::*;
    use crate::features::Features;
    use crate::member::Role;
    use crate::options::Options;

    /// Waits forever while a fault lasts for `fault`. Returns the time taken and the violation.
    fn hang(
        condition: Condition,
        wait: Wait,
        fault: Duration,
        healed_at: Option<Duration>,
    ) -> (Duration, Option<&'static str>) {
        madsim::runtime::Runtime::new().block_on(async move {
            World::begin(
                1,
                Options::sample_with_plan(1).0,
                Features::default(),
                false,
            );
            world::with(|world| {
                assert_eq!(world.members[0].role, Role::Voter);
                world.hold(condition, Scope::Member(0), fault);
                world.healed_at = healed_at;
            });
            let caller = Caller::new(1, Route::Member(0));
            assert_eq!(until_end(caller, wait, pending::<()>()).await, None);
            let beyond_limit = world::with(|it| it.now()) - contract::latency_max();
            let property = world::with(|it| Some(it.violation()?.property()));
            (beyond_limit, property)
        })
    }

    #[test]
    fn a_fault_restarts_the_limit_of_a_wait_but_does_not_remove_it() {
        let (beyond_limit, property) =
            hang(Condition::Paused, Wait::Read, Duration::from_secs(10), None);
        assert_eq!((beyond_limit.as_secs(), property), (11, Some(PROPERTY)));
    }

    #[test]
    fn only_a_cause_that_outlasts_the_run_exempts_a_wait() {
        let verdict = |fault| hang(Condition::Paused, Wait::Read, fault, Some(Duration::ZERO)).1;
        assert_eq!(verdict(2 * OVERTIME_MAX), None);
        assert_eq!(verdict(OVERTIME_MAX / 2), Some(PROPERTY));
    }

    #[test]
    fn only_a_write_that_may_be_lost_gets_the_request_timeout() {
        let is_extended =
            |condition, wait| hang(condition, wait, Duration::ZERO, None).0.as_secs() > 5;
        assert!(is_extended(Condition::MessageLoss, Wait::Write));
        assert!(!is_extended(Condition::MessageLoss, Wait::Read));
        assert!(!is_extended(Condition::Paused, Wait::Write));
    }

    #[test]
    fn an_earlier_loss_delays_only_a_request_that_was_open_and_only_until_its_timeout() {
        let (lost_at, since) = (Duration::from_secs(1), Duration::from_secs(3));
        let overdue_at = |sent_at| {
            madsim::runtime::Runtime::new().block_on(async move {
                let options = Options::sample_with_plan(1).0;
                World::begin(1, options, Features::default(), false);
                world::with(|it| it.hold(Condition::MessageLoss, Scope::Member(0), lost_at));
                tokio::time::sleep(since).await;
                let caller = Caller::new(1, Route::Member(0));
                until_end_of_request(caller, Wait::Lock, sent_at, pending::<()>()).await;
                let end = world::with(|it| it.now()) - contract::latency_max();
                world::with(|world| {
                    assert_eq!(world.violation().unwrap().property(), PROPERTY);
                    (end, request_timeout(world))
                })
            })
        };
        let (end, timeout) = overdue_at(lost_at / 2);
        assert!(end.abs_diff(lost_at + timeout) <= 2 * MONITOR_DELAY);
        let (end, _) = overdue_at(lost_at * 2);
        assert!(end.abs_diff(since) <= 2 * MONITOR_DELAY);
    }
}
