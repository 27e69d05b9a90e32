//! Decides whether a scenario can run against real processes, and gives the reason if it cannot.

use std::time::Duration;

use quorate_core::policy::Policies;
use quorate_sim::options::Options;
use quorate_sim::plan::{Comparison, Fault, Field, Kind, Subject, Trigger};
use quorate_sim::scenario::Scenario;
use quorate_sim_clients::workload::ClientWorkload;

use crate::network::LinkQuality;

/// etcd rejects an election timeout that is shorter than this many heartbeat intervals.
const ELECTION_TICKS_MIN: u32 = 5;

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
    let options = scenario.options(seed);
    if scenario.case(seed).policies != Policies::default() {
        return Err(
            "automatic membership and leadership policies require the core simulator".to_owned(),
        );
    }
    check_options(&options)?;
    options.plan.iter().try_for_each(check_fault)?;
    let workload = ClientWorkload::from_groups(&options.load.groups)?;
    if workload.callers.is_empty() && workload.holders.is_empty() {
        return Err("the workload has no clients that read or write".to_owned());
    }
    let loses_power = |fault: &Fault| matches!(fault.kind, Kind::PowerLoss | Kind::PowerLossAll);
    let mut remarks = Vec::new();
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
            delay: Duration::from_nanos(network.delay_ns),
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

    /// Returns the Raft timing and pre-vote flags that are passed to every member.
    pub(super) fn flags(&self) -> Vec<String> {
        let Options { tick, pre_vote, .. } = self.options;
        vec![
            format!("--heartbeat-interval={}", tick.as_millis()),
            format!("--election-timeout={}", self.options.election().as_millis()),
            format!("--pre-vote={pre_vote}"),
        ]
    }
}

fn check_options(options: &Options) -> Result<(), String> {
    let comparisons = &options.comparisons;
    let unsupported = [
        (
            options.clocks.rate_ppm > 0 || options.clocks.forget,
            "real processes share one clock",
        ),
        (
            options.disk.stall_ppm > 0,
            "fsync stalls require a simulated disk",
        ),
        (
            options.quota_room_bytes.is_some(),
            "quota recovery requires the core simulator",
        ),
        (
            comparisons.at_start
                || !comparisons.everything.is_zero()
                || comparisons.compactions.is_some(),
            "corruption checks require the core simulator",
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
    match unsupported.iter().find(|(is_used, _)| *is_used) {
        Some((_, reason)) => Err((*reason).to_owned()),
        None => Ok(()),
    }
}

fn check_fault(fault: &Fault) -> Result<(), String> {
    let reason = match fault.kind {
        _ if fault.resizes_to().is_some() => "resizes require the core simulator",
        Kind::Crash
        | Kind::PowerLoss
        | Kind::PowerLossAll
        | Kind::RollingRestart
        | Kind::FullDisk(_)
        | Kind::Pause
        | Kind::Partition(..)
        | Kind::Flap(..)
        | Kind::SlowLinks(_)
        | Kind::LossyLinks(_)
        | Kind::NarrowLinks(_)
        | Kind::Reset
        | Kind::Transfer
        | Kind::LostDisk
        | Kind::ReplaceMember => return check_triggers(fault),
        Kind::Fuse(_) => "power loss during a disk operation requires a simulated disk",
        Kind::SlowDisk(_) | Kind::StalledDisk => "disk latency faults require a simulated disk",
        Kind::FailedSync
        | Kind::Rot(_)
        | Kind::LostWrite
        | Kind::MisdirectedWrite
        | Kind::Alter(_) => "disk errors and corruption require a simulated disk",
        Kind::Suspend | Kind::ClockRate(_) | Kind::WallJump(_) => "real processes share one clock",
        Kind::UpdateUrls => "peer URL changes require the core simulator",
        Kind::LoseQuorum => "quorum recovery requires simulated disks",
    };
    Err(format!("{}: {reason}", fault.kind.name()))
}

fn check_triggers(fault: &Fault) -> Result<(), String> {
    for trigger in [&fault.from, &fault.until] {
        let Trigger::When { predicate, .. } = trigger else {
            continue;
        };
        let terms = |it: &Comparison| [it.left, it.right];
        let mut operands = predicate.comparisons.iter().flat_map(terms);
        if operands.any(|term| {
            term.shown
                .is_some_and(|(subject, field)| !is_observable(subject, field))
        }) {
            return Err(format!(
                "fault {} has a condition on state that real servers do not expose: {}",
                fault.name, predicate.text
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
