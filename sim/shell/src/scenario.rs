//! Translates a scenario into options for a madsim run, or explains why the scenario cannot run on
//! madsim.
//!
//! `quorate_sim::scenario` parses the file and chooses its random values from the seed. A madsim
//! run differs from a `quorate-sim` run as follows:
//!
//! - The client library chooses the member, so a workload's `target` is ignored.
//! - There are no lock or election workloads.
//! - TCP neither loses nor reorders messages, and a partition delays messages instead of dropping
//!   them.
//! - All members share one clock.
//! - Faults cannot depend on the members' internal state, except for which member is leader.

use std::time::Duration;

use quorate_core::policy::Policies;
use quorate_server::simulated::Tuning;
use quorate_sim::load::{Group, WatchStart, Work};
use quorate_sim::options::Options as CoreOptions;
use quorate_sim::plan::Fault;
use quorate_sim::scenario::Scenario;
use quorate_sim_clients::workload::ClientWorkload;

use crate::options::Options;
use crate::support;

/// The maximum number of key-value clients in a run. Lease clients and watchers do not count.
const CLIENTS_MAX: usize = 19;
/// The longest fault phase. The cluster must also converge within the time limit of a run.
const SAFETY_MAX: Duration = Duration::from_secs(500);

/// Returns the options for one seed of `scenario`, or the reason why that seed cannot run on
/// madsim.
pub fn options(scenario: &Scenario, seed: u64) -> Result<Options, String> {
    if let Some(reason) = &scenario.skipped_in_shell {
        return Err(reason.clone());
    }
    let requested = scenario.options(seed);
    if scenario.case(seed).policies != Policies::default() {
        return Err(
            "automatic membership and leadership policies require the core simulator".to_owned(),
        );
    }
    check_options(&requested)?;
    requested.plan.iter().try_for_each(check_fault)?;
    let mut options = Options::sample(seed);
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
    options.plan = requested.plan;
    options.final_blackout = requested.final_power_loss;
    requested.load.groups.iter().try_for_each(check_group)?;
    options.crowd = ClientWorkload::from_groups(&requested.load.groups)?;
    if options.crowd.callers.is_empty() {
        return Err("the workload has no clients that read or write".to_owned());
    }
    if options.crowd.callers.len() > CLIENTS_MAX {
        return Err(format!(
            "the shell tier supports at most {CLIENTS_MAX} clients that read and write"
        ));
    }
    Ok(options)
}

fn check_options(requested: &CoreOptions) -> Result<(), String> {
    let network = &requested.network;
    let reason = if network.loss_ppm > 0 {
        "the shell tier uses TCP, which does not lose messages"
    } else if network.repeat_ppm > 0 {
        "the shell tier uses TCP, which does not duplicate messages"
    } else if network.overtake_ppm > 0 {
        "the shell tier uses TCP, which does not reorder messages"
    } else if network.bandwidth > 0 {
        "the shell tier cannot limit bandwidth"
    } else if network.queue_max != u32::MAX {
        "the shell tier cannot limit link queues"
    } else if requested.clocks.rate_ppm > 0 || requested.clocks.forget {
        "all members share one clock in the shell tier"
    } else if requested.disk.stall_ppm > 0 {
        "the shell tier cannot stall individual fsyncs"
    } else if requested.core_first {
        "the shell tier cannot heal only a quorum (`core_first`)"
    } else if Duration::from_nanos(requested.safety_ns) > SAFETY_MAX {
        "the shell tier limits a run to ten minutes"
    } else if !requested.pre_vote {
        "the shell tier cannot disable pre-vote"
    } else {
        return Ok(());
    };
    Err(reason.to_owned())
}

fn check_fault(fault: &Fault) -> Result<(), String> {
    support::obstacle(fault).map_or(Ok(()), |reason| {
        let (name, kind) = (&fault.name, fault.kind_name());
        Err(format!(
            "the shell tier cannot apply fault {name} ({kind}), because {reason}"
        ))
    })
}

fn check_group(group: &Group) -> Result<(), String> {
    match &group.work {
        Work::Watch(watch) if !matches!(watch.start, None | Some(WatchStart::Beginning)) => {
            Err("the shell tier supports only watches that start at the first revision".to_owned())
        }
        Work::Lock(_) | Work::Election(_) => Err(format!(
            "the shell tier does not support the {} workload",
            group.work.name()
        )),
        _ => Ok(()),
    }
}
