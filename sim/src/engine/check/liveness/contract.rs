//! Reports the conditions of the simulated hardware to the client contract, and checks that they
//! explain every failed or late request.

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;

use crate::engine::check::client::{Condition, Failure, Scope, Topology};
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::timely::health::CLOCK_RATES;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::members::links::hold_interruptions;
use crate::engine::world::Context;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::setup::{OUTLIER_DELAYS, RETRY_NS, Setup};

/// With fewer ticks in an election timeout, ordinary delays start elections.
const ELECTION_TICKS_MIN: u32 = 5;

impl Setup {
    /// Returns the delay above which a message or a disk operation is slow. A request takes up to
    /// a dozen of them in sequence, but meets only a few of the configured latency's outliers.
    pub(crate) fn slow_ns(&self) -> u64 {
        let timeout_ns = self.election_ns().min(self.request_timeout_ns() / 2);
        match OUTLIER_DELAYS * self.typical_delay_ns() {
            outlier_ns if outlier_ns <= timeout_ns / 5 => outlier_ns.max(timeout_ns / 12),
            _ => timeout_ns / 12,
        }
    }
}

impl Context {
    /// Records that `condition` holds at this moment.
    pub(crate) fn hold(&mut self, condition: Condition, scope: Scope) {
        self.checks
            .contract
            .hold(condition, scope, self.now_ns..=self.now_ns);
    }

    /// Records a message that the network has dropped, rejected or held back.
    pub(crate) fn on_undelivered(&mut self, from: MemberId, to: MemberId) {
        let condition = match self.network.is_cut(from, to) {
            true => Condition::Partition,
            false => Condition::MessageLoss,
        };
        self.hold(condition, Scope::Link(from.0, to.0));
    }

    /// Returns whether `condition` holds on `member`, or has just ended.
    pub(crate) fn holds(&self, condition: Condition, member: MemberId) -> bool {
        self.checks.contract.held(
            condition,
            Scope::Member(member.0),
            self.now_ns..=self.now_ns,
        )
    }

    /// Returns whether `member` may not have run its timers, although their time has passed.
    pub(crate) fn has_late_timers(&self, member: MemberId) -> bool {
        use Condition::{BadClock, Overload, Paused};
        [BadClock, Overload, Paused]
            .into_iter()
            .any(|it| self.holds(it, member))
    }
}

/// Records the conditions that are states of the machines and links, and not events.
pub(crate) fn sample_conditions(cx: &mut Context) {
    use Condition::*;
    let (checks, members) = (&cx.checks, cx.machines.members());
    let mut held: Vec<(Condition, Scope)> = Vec::new();
    // The backoff after failed checkpoints outlasts their cause.
    let delaying = cx
        .leader()
        .filter(|it| checks.timeliness.delays_snapshot(*it));
    let snapshot_index = delaying.map_or(0, |it| cx.machines[&it].checkpoint_index);
    for (&id, machine) in cx.machines.iter() {
        if machine.is_lost && checks.is_removed(id) {
            continue;
        }
        let (own, process) = (Scope::Member(id.0), machine.process.as_ref());
        let is_altered = checks.corruption.is_altered(id);
        let has_damage = machine.disk.is_corrupted() || machine.has_lost_files || is_altered;
        // Raft uses a membership only once it has applied it.
        let is_outdated = cx.applied_membership(id) != checks.raft.history.last();
        let may_disrupt = process.is_some() && !cx.setup.has_pre_vote(machine);
        let states = [
            (process.is_none(), Down, own),
            (machine.is_paused, Paused, own),
            (
                process.is_some() && checks.raft.position(id).applied < snapshot_index,
                SlowDisk,
                own,
            ),
            (
                machine.settings.storage.turn_ns > cx.setup.slow_ns(),
                Overload,
                own,
            ),
            (!machine.clock.runs_within(CLOCK_RATES), BadClock, own),
            (
                has_damage || process.is_some_and(|it| it.awaits_values()),
                Damage,
                own,
            ),
            // CORRUPT rejects revocations, and a leader whose data is disputed sends no snapshot.
            (
                checks.has_corrupt_alarm() || is_altered && cx.setup.auto_rejoin,
                Damage,
                Scope::Cluster,
            ),
            (
                is_outdated && checks.raft.history.changes() > 0 || checks.is_removed(id),
                Reconfiguration,
                own,
            ),
            (
                may_disrupt && checks.contract.is_impaired(id.0),
                UnstableSettings,
                Scope::Cluster,
            ),
            (
                cx.setup.options.election_ticks < ELECTION_TICKS_MIN,
                UnstableSettings,
                Scope::Cluster,
            ),
        ];
        held.extend(states.into_iter().filter(|it| it.0).map(|it| (it.1, it.2)));
        let cut = members.iter().filter(|it| cx.network.is_cut(id, **it));
        held.extend(cut.map(|it| (Partition, Scope::Link(id.0, it.0))));
    }
    for (condition, scope) in held {
        cx.hold(condition, scope);
    }
    hold_interruptions(cx);
}

/// Checks that every outage ends soon after its cause.
fn observe(cx: &mut Context) -> Checked {
    sample_conditions(cx);
    let (raft, timeliness) = (&cx.checks.raft, &cx.checks.timeliness);
    let leader = cx.leader().map(|it| (it.0, raft.position(it).term));
    let recent = timeliness.committed_by(cx.now_ns.saturating_sub(cx.setup.election_ns() / 2));
    let is_caught_up = |id: &u64| {
        let position = raft.position(MemberId(*id));
        leader.is_some_and(|it| it.1 == position.term) && position.applied >= recent
    };
    let members: Vec<u64> = cx.machines.members().iter().map(|it| it.0).collect();
    let topology = Topology {
        members: &members,
        voters: &Vec::from_iter(raft.history.last().voters.iter().map(|it| it.0)),
        leader,
        is_leader_throttled: cx
            .leader()
            .is_some_and(|it| cx.machines.process(it).is_throttled),
        caught_up: &Vec::from_iter(members.iter().copied().filter(is_caught_up)),
    };
    let result = cx.checks.contract.observe(cx.now_ns, &topology);
    cx.checks.prolong_shortages(cx.now_ns);
    let Err(overdue) = result else {
        if members.iter().any(|it| must_serve(cx, *it, cx.now_ns)) {
            cx.checks.pass("majority.election");
        }
        return Ok(());
    };
    let (property, problem) = match overdue.has_leader {
        true => (
            "majority.progress",
            "has not caught up with a stable leader",
        ),
        false => ("majority.election", "has no leader"),
    };
    let (member, since) = (
        show::member(MemberId(overdue.member)),
        show::time(overdue.healthy_ns),
    );
    cx.checks.expect(property, false, || {
        format!("{member} {problem}, although it has been in a healthy majority since {since}")
    })
}

/// Checks the outages, and the requests that are still pending.
pub(crate) fn poll(cx: &mut Context) -> Checked {
    observe(cx)?;
    for member in cx.machines.running() {
        let pending = cx.machines.process(member).pending.values();
        // The cause of the newest late request also explains the older ones.
        let late = pending
            .filter(|it| is_late(cx, it))
            .max_by_key(|it| it.arrived_ns);
        if let Some(PendingRequest {
            call, arrived_ns, ..
        }) = late.cloned()
            && find_cause(cx, Failure::Unavailable, member, arrived_ns)?.is_none()
        {
            let (member, time) = (show::member(member), show::time(arrived_ns));
            let problem = format!("has not responded to a request ({call}) from {time}");
            cx.checks.expect(Symptom::SlowMajorityRequest, false, || {
                format!("{member} is in a healthy majority, but {problem}")
            })?;
        }
    }
    Ok(())
}

/// Returns whether `member` has had no outage since `from_ns`. Only then does a check count.
fn must_serve(cx: &Context, member: u64, from_ns: u64) -> bool {
    cx.checks
        .contract
        .outage(Failure::Unavailable, member, from_ns..=cx.now_ns)
        .is_none()
}

fn is_late(cx: &Context, request: &PendingRequest) -> bool {
    request.has_timeout() && cx.now_ns - request.arrived_ns > cx.setup.election_ns() + RETRY_NS
}

/// Checks a response. The reference model judges the errors that depend on the data.
pub(crate) fn check_reply(
    cx: &mut Context,
    member: MemberId,
    request: &PendingRequest,
    result: &Reply,
) -> Checked {
    use RequestError::*;
    let failure = match result {
        Err(NoSpace) => Failure::NoSpace,
        Err(RequestTooManyRequests) => Failure::Throttled,
        Err(Timeout | TimeoutDueToLeaderFail | NotLeader | LeaderChanged | Stopped) => {
            Failure::Unavailable
        }
        _ if is_late(cx, request) => Failure::Unavailable,
        _ => {
            // The last phases have no faults and almost no latency, so they prove little.
            if cx.is_injecting_faults && must_serve(cx, member.0, request.arrived_ns) {
                cx.checks.pass("majority.progress");
            }
            return Ok(());
        }
    };
    let symptom = match (result, &request.call) {
        (Ok(_) | Err(Canceled), _) => Symptom::SlowMajorityRequest,
        (_, Call::Renew(_)) => Symptom::NeedlessRenewalError,
        _ => Symptom::NeedlessError,
    };
    expect_cause(cx, (failure, symptom), member, request.arrived_ns, || {
        let (time, outcome) = (show::time(request.arrived_ns), show::outcome(result));
        format!(
            "failed or delayed a request ({}) from {time} ({outcome})",
            request.call
        )
    })
}

/// Checks that a `failure` on `member` has had a cause since `from_ns`, and counts that cause.
pub(crate) fn expect_cause(
    cx: &mut Context,
    (failure, symptom): (Failure, Symptom),
    member: MemberId,
    from_ns: u64,
    describe: impl FnOnce() -> String,
) -> Checked {
    if let Some(condition) = find_cause(cx, failure, member, from_ns)? {
        cx.count(condition.counter());
        return Ok(());
    }
    cx.checks.expect(symptom, false, || {
        format!(
            "{} {}, and no fault explains that",
            show::member(member),
            describe()
        )
    })
}

fn find_cause(
    cx: &mut Context,
    failure: Failure,
    member: MemberId,
    from_ns: u64,
) -> Checked<Option<Condition>> {
    let find = |cx: &Context| {
        let cause = cx
            .checks
            .contract
            .explain(failure, None, member.0, from_ns..=cx.now_ns);
        cause.or_else(|| {
            cx.checks
                .cause_of_alarm(from_ns)
                .filter(|_| failure == Failure::NoSpace)
        })
    };
    match find(cx) {
        None => observe(cx).map(|()| find(cx)),
        cause => Ok(cause),
    }
}
