//! Translates a scenario into options for a madsim run, or explains why the scenario cannot run on
//! madsim.
//!
//! `quorate_sim::scenario` parses the file and chooses its random values from the seed. A madsim
//! run differs from a `quorate-sim` run as follows:
//!
//! - The client library chooses the member, so a workload's `target` is ignored.
//! - The server's own request timeout, preallocation and watch fragment size apply, and the seed
//!   chooses the size of append messages.
//! - A partition delays messages instead of dropping them.
//! - Of the `[expect]` requirements, only the occurrence of each fault is checked.
//!
//! Further differences affect only some scenarios, and a run lists them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_server::simulated::Tuning;
use quorate_sim::case::deployment::Deployment;
use quorate_sim::case::load::{Group, Work};
use quorate_sim::case::options::{Case, Options as CoreOptions};
use quorate_sim::case::plan::{Action, Fault};
use quorate_sim::scenario::Scenario;
use quorate_sim_clients::workload::ClientWorkload;

use crate::features::Features;
use crate::member::LinkQuality;
use crate::options::Options;
use crate::support;

/// The longest fault phase. The cluster must also converge within the time limit of a run.
const SAFETY_MAX: Duration = Duration::from_secs(400);

/// Returns the options and the features for one seed of `scenario`, or the reason why that seed
/// cannot run on madsim.
pub(crate) fn translate(scenario: &Scenario, seed: u64) -> Result<(Options, Features), String> {
    if let Some(reason) = &scenario.skipped_in_server_tier {
        return Err(reason.clone());
    }
    let Case {
        options: requested,
        policies,
        ..
    } = scenario.sample(seed);
    check_options(&requested)?;
    requested.plan.iter().try_for_each(check_fault)?;
    let mut features = features(&requested, seed);
    features.policies = policies;
    let (mut options, _) = Options::sample_with_plan(seed);
    options.members = requested.members as usize;
    options.heartbeat = requested.tick;
    options.election_ticks = requested.election_ticks;
    options.tuning = Tuning {
        segment_bytes: requested.storage.segment_bytes,
        checkpoint_bytes_min: requested.storage.checkpoint_bytes_min,
        log_bytes_in_memory_max: requested.storage.log_bytes_in_memory_max,
    };
    options.safety = Duration::from_nanos(requested.safety_ns);
    let delay = Duration::from_nanos(requested.network.delay_ns);
    options.delay = (delay / 2, delay * 2);
    options.sync = Duration::from_nanos(requested.disk.sync_ns);
    options.torn_ppm = requested.disk.torn_ppm;
    features.plan = requested.plan;
    options.final_blackout = requested.final_power_loss;
    let groups = requested.load.groups.into_iter();
    let groups: Vec<_> = groups
        .filter_map(|it| translate_group(it, &mut features))
        .collect();
    options.crowd = ClientWorkload::from_groups(&groups)?;
    Ok((options, features))
}

fn features(requested: &CoreOptions, seed: u64) -> Features {
    let (network, comparisons) = (&requested.network, &requested.comparisons);
    let mut features = Features::background(seed);
    features.link = LinkQuality {
        loss_ppm: network.loss_ppm,
        bytes_per_second: network.bandwidth,
    };
    features.sync_stall_ppm = requested.disk.stall_ppm;
    features.flags.extend([
        format!("--pre-vote={}", requested.pre_vote),
        format!("--corrupt-check-time={:?}", comparisons.everything),
        format!(
            "--feature-gates=InitialCorruptCheck={},CompactHashCheck={}",
            comparisons.at_start,
            comparisons.compactions.is_some()
        ),
    ]);
    features.flags.extend(
        comparisons
            .compactions
            .map(|it| format!("--compact-hash-check-time={it:?}")),
    );
    features
}

/// Returns the group for the shared clients, or enables this tier's own client for it.
fn translate_group(group: Group, features: &mut Features) -> Option<Group> {
    let interval = Some(Duration::from_nanos(group.think_ns / group.clients.max(1)));
    match group.work {
        Work::Auth | Work::Login => features.auth = true,
        Work::Checkpoint => features.checkpoint_every = interval,
        Work::Backup => features.download_every = interval,
        Work::Bulk => {
            return Some(Group {
                work: Work::Register,
                keys: 100,
                ..group
            });
        }
        Work::ReadTxn | Work::Selection | Work::Election(_) => {
            features.probes = true;
            let work = if let Work::Election(it) = group.work {
                Work::Lock(it)
            } else {
                Work::Range { is_local: false }
            };
            return Some(Group { work, ..group });
        }
        _ => return Some(group),
    }
    None
}

/// Returns the ways in which a run only approximates what `scenario` asks for.
pub(crate) fn approximations(scenario: &Scenario, seed: u64) -> BTreeSet<&'static str> {
    const LOSS: &str = "packet loss only delays or stalls TCP";
    let requested = scenario.sample(seed).options;
    let faults = requested.plan.iter().map(|fault| match fault.action {
        Action::Suspend => Some("a suspended machine's clock keeps running"),
        Action::SlowLinks(_) => Some("slow links affect all machines"),
        Action::LossyLinks(_) => Some(LOSS),
        Action::Rot(_) => Some("bit rot does not reach values that are already mapped"),
        _ => None,
    });
    let loads = requested.load.groups.iter().map(|group| match group.work {
        Work::Bulk | Work::ReadTxn | Work::Selection | Work::Election(_) => {
            Some("a simpler workload replaces one group")
        }
        _ => None,
    });
    let network = [
        (requested.network.queue_max != u32::MAX).then_some("the seed chooses the queue length"),
        (requested.network.loss_ppm > 0).then_some(LOSS),
        (requested.network.repeat_ppm > 0).then_some("TCP discards duplicates"),
    ];
    faults.chain(loads).chain(network).flatten().collect()
}

fn check_options(requested: &CoreOptions) -> Result<(), String> {
    let reason = if requested.deployment != Deployment::default() {
        "the server tier has no regions, [[traffic]] or production base"
    } else if requested.network.overtake_ppm > 0 {
        "the server tier uses TCP, which does not reorder messages"
    } else if requested.clocks.rate_ppm > 0 || requested.clocks.forget {
        "all members share one clock in the server tier"
    } else if requested.core_first {
        "the server tier cannot heal only a quorum (`core_first`)"
    } else if requested.election_ticks < 5 || requested.election() > Duration::from_secs(50) {
        "the server requires an election timeout of at least 5 ticks and at most 50 s"
    } else if Duration::from_nanos(requested.safety_ns) > SAFETY_MAX {
        "the server tier limits a run to ten minutes"
    } else {
        return Ok(());
    };
    Err(reason.to_owned())
}

fn check_fault(fault: &Fault) -> Result<(), String> {
    support::obstacle(fault).map_or(Ok(()), |reason| {
        let (name, kind) = (&fault.id, fault.action.name());
        Err(format!(
            "the server tier cannot apply fault {name} ({kind}), because {reason}"
        ))
    })
}
