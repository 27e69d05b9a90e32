//! Decides which parts of a simulated run real processes can reproduce, and explains the others.

use std::time::Duration;

use quorate_core::decisions::policy::Policies;
use quorate_sim::case::load::Group;
use quorate_sim::case::options::{Case, ComparisonOptions, Options};
use quorate_sim::case::plan::{Action, Comparison, Fault, Field, Subject, Trigger, engine_only};
use quorate_sim::scenario::Scenario;
use quorate_sim_clients::workload::ClientWorkload;

use crate::network::LinkQuality;

/// etcd rejects an election timeout that is shorter than this many heartbeat intervals.
const ELECTION_TICKS_MIN: u32 = 5;
/// The shortest election timeout of a random case, which is etcd's default. The simulator goes down
/// to 50 ms, with which real servers on a busy machine never keep a leader.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A scenario that can run against real server processes. Its random choices have already been
/// resolved for one seed.
#[derive(Clone, Debug)]
pub struct SupportedScenario {
    /// The options of this run. Where the scenario allows several values, the run's seed has
    /// selected one.
    pub options: Options,
    /// The clients to run.
    pub crowd: ClientWorkload,
    /// Notes that describe how this run against real processes differs from a simulated run. They
    /// are shown in the report.
    pub remarks: Vec<&'static str>,
}

/// Uses `seed` to choose the values that `scenario` leaves to chance. If the resulting scenario
/// cannot run against real processes, returns an error that says why.
pub fn resolve_scenario(scenario: &Scenario, seed: u64) -> Result<SupportedScenario, String> {
    let case = scenario.sample(seed);
    match omissions(&case).into_iter().next() {
        Some(reason) => Err(reason),
        None => resolve_options(case.options),
    }
}

/// Describes each setting, fault and client group of `case` that real processes cannot reproduce.
pub fn omissions(case: &Case) -> Vec<String> {
    let Options { plan, load, .. } = &case.options;
    let faults = plan
        .iter()
        .filter_map(|it| check_fault(it, &case.options).err());
    let groups = load.groups.iter().filter_map(|it| check_group(it).err());
    let settings = unsupported_settings(case).map(str::to_owned);
    settings.chain(faults).chain(groups).collect()
}

/// Prepares a random `case` for real processes. The run uses the simulator's fault plan, slowed down
/// until the election timeout is at least a second, and ignores the parts that [`omissions`] lists.
/// Fails if no client that reads or writes remains.
pub fn resolve_case(case: &Case) -> Result<SupportedScenario, String> {
    let mut options = case.options.clone();
    options.election_ticks = options.election_ticks.max(ELECTION_TICKS_MIN);
    let factor = ELECTION_TIMEOUT_MIN.div_duration_f64(options.election());
    slow_down(&mut options, factor.ceil() as u32);
    let mut resolved = resolve_options(options)?;
    if factor > 1.0 {
        let remark =
            "heartbeats and faults are slowed down for an election timeout of at least 1 s";
        resolved.remarks.push(remark);
    }
    Ok(resolved)
}

/// Multiplies the heartbeat interval and the times of the plan by `factor`, so that each fault still
/// spans the same number of election timeouts.
fn slow_down(options: &mut Options, factor: u32) {
    let scale = |time_ns: &mut u64| *time_ns = time_ns.saturating_mul(factor.into());
    options.tick *= factor;
    scale(&mut options.safety_ns);
    scale(&mut options.restart_ns);
    for fault in &mut options.plan {
        for trigger in [&mut fault.from, &mut fault.until] {
            match trigger {
                Trigger::At(time_ns) => scale(time_ns),
                Trigger::When { at_most_ns, .. } | Trigger::Event { at_most_ns, .. } => {
                    scale(at_most_ns)
                }
            }
        }
        if let Action::Flap(.., period_ns) = &mut fault.action {
            scale(period_ns);
        }
    }
}

fn resolve_options(mut options: Options) -> Result<SupportedScenario, String> {
    options.load.groups.retain(|it| check_group(it).is_ok());
    let workload = ClientWorkload::from_groups(&options.load.groups)?;
    let has_traffic = !options.deployment.traffic.is_empty();
    if workload.callers.is_empty() && workload.holders.is_empty() && !has_traffic {
        return Err("the workload has no clients that read or write".to_owned());
    }
    let loses_power =
        |fault: &Fault| matches!(fault.action, Action::PowerLoss | Action::PowerLossAll);
    let mut remarks = vec![
        "the servers use their own WAL, checkpoint, batching and request timeout settings, and real disks",
        "network faults affect TCP segments instead of Raft messages",
        "the clients approximate each load: they have their own request mix, and choose their members",
    ];
    if options.final_power_loss || options.plan.iter().any(loses_power) {
        remarks.push("power loss is approximated: peers get no connection reset, but unsynced writes survive");
    }
    Ok(SupportedScenario {
        options,
        crowd: workload,
        remarks,
    })
}

impl SupportedScenario {
    /// Returns the latency, loss and bandwidth of the links between members while no fault affects
    /// them.
    pub(super) fn quality(&self) -> LinkQuality {
        let network = &self.options.network;
        LinkQuality {
            delay: match self.options.deployment.topology {
                Some(_) => Duration::ZERO,
                None => Duration::from_nanos(network.delay_ns),
            },
            fixed_delay: Duration::ZERO,
            loss_ppm: network.loss_ppm,
            repeat_ppm: network.repeat_ppm,
            overtake_ppm: network.overtake_ppm,
            bytes_per_second: network.bandwidth,
            queue_max: match network.queue_max {
                u32::MAX => 0,
                frames => frames,
            },
        }
    }

    /// Returns the flags that are passed to every member.
    pub(super) fn flags(&self) -> Vec<String> {
        let Options { tick, pre_vote, .. } = self.options;
        let mut flags = vec![
            format!("--heartbeat-interval={}", tick.as_millis()),
            format!("--election-timeout={}", self.options.election().as_millis()),
            format!("--pre-vote={pre_vote}"),
        ];
        if !self.options.deployment.is_production {
            // A scenario that needs a snapshot cannot wait for a delayed purge.
            flags.push("--max-wals=1".to_owned());
        }
        flags.extend(corruption_check_flags(self.options.comparisons));
        flags
    }
}

/// Returns the flags that enable the servers' corruption checks. No fault corrupts a real member,
/// so an alarm is a bug. It blocks writes, which fails the run.
fn corruption_check_flags(checks: ComparisonOptions) -> Vec<String> {
    let (mut flags, mut gates) = (Vec::new(), Vec::new());
    if checks.at_start {
        gates.push("InitialCorruptCheck=true");
    }
    if !checks.everything.is_zero() {
        let interval_ms = checks.everything.as_millis();
        flags.push(format!("--corrupt-check-time={interval_ms}ms"));
    }
    if let Some(interval_ms) = checks.compactions.map(|it| it.as_millis()) {
        gates.push("CompactHashCheck=true");
        flags.push(format!("--compact-hash-check-time={interval_ms}ms"));
    }
    if !gates.is_empty() {
        flags.push(format!("--feature-gates={}", gates.join(",")));
    }
    flags
}

fn unsupported_settings(case: &Case) -> impl Iterator<Item = &'static str> {
    let options = &case.options;
    let unsupported = [
        (
            case.policies != Policies::default(),
            "automatic membership and leadership policies require the core simulator",
        ),
        (
            options.clocks.rate_ppm > 0 || options.clocks.forget,
            "real processes share one clock",
        ),
        (
            options.disk.stall_ppm > 0,
            "fsync stalls require a simulated disk",
        ),
        (
            options.crash_point.is_some(),
            "crash points require a simulated disk",
        ),
        (
            options.quota_room_bytes.is_some(),
            "quota recovery requires the core simulator",
        ),
        (
            options.core_first,
            "healing only a quorum (`core_first`) requires the core simulator",
        ),
        (
            options.election_ticks < ELECTION_TICKS_MIN,
            "real servers require `election_ticks` of at least 5",
        ),
    ];
    let unsupported = unsupported.into_iter();
    unsupported.filter_map(|(is_used, reason)| is_used.then_some(reason))
}

fn check_group(group: &Group) -> Result<(), String> {
    ClientWorkload::from_groups(std::slice::from_ref(group)).map(drop)
}

/// Fails with the reason if `fault` cannot be injected into real processes.
pub(super) fn check_fault(fault: &Fault, options: &Options) -> Result<(), String> {
    let reason = match fault.action {
        Action::SlowDisk(_) | Action::StalledDisk | Action::CutLink
            if options.deployment.is_production =>
        {
            return check_triggers(fault);
        }
        engine_only!() => "this fault requires the core simulator",
        Action::Resize { .. } => "resizes require the core simulator",
        Action::Crash
        | Action::Stop
        | Action::PowerLoss
        | Action::PowerLossAll
        | Action::RollingRestart
        | Action::FullDisk(_)
        | Action::Pause
        | Action::Partition(..)
        | Action::Flap(..)
        | Action::SlowLinks(_)
        | Action::LossyLinks(_)
        | Action::NarrowLinks(_)
        | Action::Reset
        | Action::Transfer
        | Action::LostDisk
        | Action::ReplaceMember => return check_triggers(fault),
        Action::Fuse(_) => "power loss during a disk operation requires a simulated disk",
        Action::SlowDisk(_) | Action::StalledDisk => {
            "disk latency faults require a simulated disk, or the production base"
        }
        Action::FailedSync
        | Action::Rot(_)
        | Action::LostWrite
        | Action::MisdirectedWrite
        | Action::Alter(_) => "disk errors and corruption require a simulated disk",
        Action::Suspend | Action::ClockRate(_) | Action::WallJump(_) => {
            "real processes share one clock"
        }
        Action::UpdateUrls => "peer URL changes require the core simulator",
        Action::LoseQuorum => "quorum recovery requires simulated disks",
    };
    Err(format!("{}: {reason}", fault.action.name()))
}

fn check_triggers(fault: &Fault) -> Result<(), String> {
    for trigger in [&fault.from, &fault.until] {
        let is_hidden = match trigger {
            Trigger::At(_) => false,
            Trigger::When { predicate, .. } => {
                let terms = |it: &Comparison| [it.left.shown, it.right.shown];
                let mut variables = predicate.comparisons.iter().flat_map(terms).flatten();
                variables.any(|(subject, field)| !is_observable(subject, field))
            }
            Trigger::Event { .. } => true,
        };
        if let Some(condition) = trigger.condition().filter(|_| is_hidden) {
            return Err(format!(
                "{}: real servers do not expose the state in the condition `{condition}`",
                fault.action.name()
            ));
        }
    }
    Ok(())
}

/// Returns whether `field` can be observed from outside the server process. Only such a field can
/// be used in the condition that starts or ends a fault.
///
/// `Last` (the last appended Raft index) and `Durable` (the last fsynced Raft index) count as
/// observable, because the commit index can be used as an approximation for both.
fn is_observable(subject: Subject, field: Field) -> bool {
    match field {
        Field::Begun
        | Field::Over
        | Field::Committed
        | Field::Revision
        | Field::Leads
        | Field::Term
        | Field::Applied
        | Field::Last
        | Field::Durable
        | Field::Runs => true,
        Field::Voters => subject == Subject::Cluster,
        Field::Compacted | Field::Checkpoints | Field::Snapshots => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn corruption_checks_become_server_flags() {
        assert!(corruption_check_flags(ComparisonOptions::NEVER).is_empty());
        let all = ComparisonOptions {
            at_start: true,
            everything: Duration::from_secs(2),
            compactions: Some(Duration::from_millis(300)),
        };
        assert_eq!(
            corruption_check_flags(all).join(" "),
            "--corrupt-check-time=2000ms --compact-hash-check-time=300ms \
             --feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"
        );
    }

    #[test]
    fn random_seeds_keep_their_plan_relative_to_a_realistic_election_timeout() {
        let in_ticks = |options: &Options| {
            let ticks = |time_ns| time_ns / options.tick.as_nanos() as u64;
            let faults = options.plan.iter().map(|it| {
                let times = [&it.from, &it.until].map(|trigger| ticks(trigger.latest_ns()));
                (it.action.name(), it.target.clone(), times)
            });
            (ticks(options.safety_ns), faults.collect::<Vec<_>>())
        };
        for case in (0..300).map(Case::sample) {
            let options = resolve_case(&case).unwrap().options;
            assert!(options.election() >= ELECTION_TIMEOUT_MIN);
            assert_eq!(in_ticks(&options), in_ticks(&case.options));
        }
    }

    #[test]
    fn random_seeds_report_each_omitted_fault() {
        let mut seen = BTreeSet::new();
        for case in (0..300).map(Case::sample) {
            let mut omissions = omissions(&case);
            for fault in &case.options.plan {
                let is_timed = matches!(fault.from, Trigger::At(_));
                let (class, is_omitted) = match (fault.action.name(), is_timed) {
                    (kind @ ("crash" | "replace-member"), true) => (kind, false),
                    (kind @ ("fuse" | "resize"), true) => (kind, true),
                    (_, false) => ("after an event", true),
                    _ => continue,
                };
                seen.insert(class);
                let reason = check_fault(fault, &case.options).err();
                assert_eq!(reason.is_some(), is_omitted, "{fault}");
                if let Some(reason) = reason {
                    assert!(reason.starts_with(fault.action.name()), "{reason}");
                    omissions.remove(omissions.iter().position(|it| *it == reason).unwrap());
                }
            }
        }
        assert_eq!(seen.len(), 5, "{seen:?}");
    }
}
