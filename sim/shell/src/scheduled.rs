//! Injects a scenario's scheduled faults into the madsim cluster. For each fault, the action that
//! undoes it is queued in [`ActiveFaults`], in the same way as for random faults.

use std::time::Duration;

use quorate_sim::plan::Kind;
use quorate_sim_clients::partition::blocked_links;
use quorate_sim_clients::recorder::member_client;
use tokio::time::Instant;

use crate::cluster::{Cluster, client_url};
use crate::repairs::{ActiveFaults, Repair};
use crate::world;

/// The timeout of the `Status` request that finds the leader.
const STATUS_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the member that reports itself as leader with the highest term, if any.
pub(crate) async fn leader(cluster: &Cluster) -> Option<usize> {
    let mut best = None;
    for machine in (0..cluster.members()).filter(|machine| cluster.is_up(*machine)) {
        let client = member_client(&client_url(machine), STATUS_TIMEOUT);
        if let Ok(status) = client.status().await {
            let id = status.header.as_ref().map(|header| header.member_id);
            if id == Some(status.leader) {
                best = best.max(Some((status.raft_term, machine)));
            }
        }
    }
    best.map(|(_, machine)| machine)
}

/// Injects a fault of `kind` on `machine`. If the fault has to be undone later, queues that action
/// in `active`. `length` is the fault's duration.
pub(crate) fn inject(
    kind: &Kind,
    machine: usize,
    length: Duration,
    active: &mut ActiveFaults,
    cluster: &mut Cluster,
) {
    let end = Instant::now() + length;
    match kind {
        Kind::Crash => {
            cluster.kill(machine);
            active.repairs.push((end, Repair::Restart(machine)));
        }
        Kind::PowerLoss => {
            cluster.lose_power(machine);
            active.repairs.push((end, Repair::Restart(machine)));
        }
        Kind::PowerLossAll => {
            for machine in 0..cluster.members() {
                if cluster.is_up(machine) {
                    cluster.lose_power(machine);
                    let after = Duration::from_millis(active.rng.between(50, 1_000));
                    let restart_at = Instant::now() + after;
                    active.repairs.push((restart_at, Repair::Restart(machine)));
                }
            }
        }
        Kind::RollingRestart => {
            let members = cluster.members() as u32;
            for machine in 0..members {
                let at = Instant::now() + length * machine / members;
                active.repairs.push((at, Repair::Stop(machine as usize)));
            }
        }
        Kind::Pause => {
            cluster.pause(machine);
            active.repairs.push((end, Repair::Resume(machine)));
        }
        Kind::Partition(shape, direction) => {
            // Only the members are partitioned. Clients can still reach every member.
            let members = cluster.members();
            let links = blocked_links(*shape, *direction, machine, members, &mut active.rng);
            cluster.cut(|from, to| links.contains(&(from, to)));
            active.repairs.push((end, Repair::Join));
        }
        Kind::Reset => {
            for other in 0..cluster.machines() {
                cluster.break_links(machine, other, false);
            }
        }
        Kind::SlowDisk(times) => {
            world::with(|world| world.disk_factor[machine] = *times as u32);
            active.repairs.push((end, Repair::Disk(machine)));
        }
        Kind::FailedSync => world::with(|world| world.disks[machine].fail_next_sync()),
        Kind::Fuse(operations) => {
            world::with(|world| world.disks[machine].set_crash_point(*operations))
        }
        other => unreachable!("{other:?} is rejected when the scenario is loaded"),
    }
}

/// Returns whether a fault of this kind can be injected only into a running process.
pub(crate) fn needs_process(kind: &Kind) -> bool {
    !matches!(
        kind,
        Kind::PowerLossAll | Kind::RollingRestart | Kind::Partition(..) | Kind::SlowDisk(_)
    )
}
