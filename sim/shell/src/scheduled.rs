//! The effect of each kind of planned fault on the madsim cluster. For each fault, the action that
//! undoes it is queued in [`ActiveFaults`].
//!
//! Some faults also reach the parts of the server that `quorate-sim` does not have:
//!
//! - A rolling restart shuts members down gracefully.
//! - A partition into halves also splits the clients, and a reset can hit a client's connections.
//! - Lossy links turn connections into black holes, because TCP hides the loss of single packets.
//! - Slow links affect all machines, because madsim has one latency setting.

use std::time::Duration;

use madsim::net::NetSim;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::plan::{Direction, Kind, Shape};
use quorate_sim::random::Stream;
use quorate_sim_clients::partition::blocked_links;
use quorate_sim_clients::recorder::member_client;
use tokio::time::Instant;

use crate::cluster::{Cluster, client_url};
use crate::partitions::{Links, Partition};
use crate::repairs::{ActiveFaults, Repair};
use crate::world;

/// The timeout of the requests that find the leader or transfer its leadership.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the member that reports itself as leader with the highest term, if any.
pub(crate) async fn leader(cluster: &Cluster) -> Option<usize> {
    let mut best = None;
    for machine in (0..cluster.members()).filter(|machine| cluster.is_up(*machine)) {
        if let Some((id, status)) = status(machine).await
            && id == status.leader
        {
            best = best.max(Some((status.raft_term, machine)));
        }
    }
    best.map(|(_, machine)| machine)
}

/// Returns a member's ID and status, or `None` if it does not respond.
async fn status(machine: usize) -> Option<(u64, pb::StatusResponse)> {
    let client = member_client(&client_url(machine), REQUEST_TIMEOUT);
    let status = client.status().await.ok()?;
    Some((status.header.as_ref()?.member_id, status))
}

/// Injects a fault of `kind` on `machine`. If the fault has to be undone later, queues that action
/// in `active`. `length` is the fault's duration.
pub(crate) async fn inject(
    kind: &Kind,
    machine: usize,
    length: Duration,
    active: &mut ActiveFaults,
    cluster: &mut Cluster,
) {
    let start = Instant::now();
    let end = start + length;
    match *kind {
        Kind::Crash => {
            cluster.kill(machine);
            active.repairs.push((end, Repair::Restart(machine)));
        }
        Kind::PowerLoss => {
            cluster.lose_power(machine);
            active.repairs.push((end, Repair::Restart(machine)));
        }
        Kind::PowerLossAll => lose_all_power(active, cluster),
        Kind::RollingRestart => {
            let members = cluster.members() as u32;
            for machine in 0..members {
                let at = start + length * machine / members;
                active.repairs.push((at, Repair::Stop(machine as usize)));
            }
        }
        Kind::Pause => {
            cluster.pause(machine);
            active.repairs.push((end, Repair::Resume(machine)));
        }
        Kind::Partition(shape, direction) | Kind::Flap(shape, direction, _) => {
            active.partitions.add(Partition {
                links: links_to_cut(shape, direction, machine, cluster, &mut active.rng),
                start,
                length,
                period: match *kind {
                    Kind::Flap(.., period_ns) => Some(Duration::from_nanos(period_ns)),
                    _ => None,
                },
            });
        }
        Kind::SlowLinks(factor) => {
            let (min, max) = world::with(|world| world.options.delay);
            set_delay(min, max * factor as u32);
            active.repairs.push((end, Repair::Delay));
        }
        Kind::LossyLinks(ppm) => {
            for other in (0..cluster.machines()).filter(|_| active.rng.chance(ppm)) {
                cluster.break_links(machine, other, true);
            }
        }
        Kind::Reset => {
            let all = 0..cluster.machines();
            let chosen = active.rng.below(all.end as u64) as usize;
            let resets_all = active.rng.chance(500_000);
            for other in all.filter(|other| resets_all || *other == chosen) {
                cluster.break_links(machine, other, false);
            }
        }
        Kind::SlowDisk(times) => {
            world::with(|world| world.disk_factor[machine] = times as u32);
            active.repairs.push((end, Repair::Disk(machine)));
        }
        Kind::StalledDisk => world::with(|world| world.stall_disk(machine, length)),
        Kind::FailedSync => world::with(|world| world.disks[machine].fail_next_sync()),
        Kind::Fuse(operations) => {
            world::with(|world| world.disks[machine].set_crash_point(operations))
        }
        Kind::Transfer => transfer_leadership(machine, cluster).await,
        ref other => unreachable!("`support::obstacle` excludes {other:?}"),
    }
}

/// Cuts the power of every running member, and schedules its restart.
pub(crate) fn lose_all_power(active: &mut ActiveFaults, cluster: &mut Cluster) {
    for machine in 0..cluster.members() {
        if cluster.is_up(machine) {
            cluster.lose_power(machine);
            active.repair_within(2_000, Repair::Restart(machine));
        }
    }
}

/// Returns the links that a partition around the member `target` blocks.
fn links_to_cut(
    shape: Shape,
    direction: Direction,
    target: usize,
    cluster: &Cluster,
    rng: &mut Stream,
) -> Links {
    let members = cluster.members();
    let between_members = blocked_links(shape, direction, target, members, rng);
    let mut links = between_members.clone();
    if shape == Shape::Halves {
        // Each client shares the links of one member.
        for client in members..cluster.machines() {
            let neighbor = rng.below(members as u64) as usize;
            for &(from, to) in &between_members {
                links.extend((from == neighbor).then_some((client, to)));
                links.extend((to == neighbor).then_some((from, client)));
            }
        }
    }
    links
}

/// Asks the leader to transfer its leadership to `machine`, or to the next member if `machine` is
/// the leader.
async fn transfer_leadership(machine: usize, cluster: &Cluster) {
    let Some(leader) = leader(cluster).await else {
        return;
    };
    let successor = (machine + usize::from(machine == leader)) % cluster.members();
    if let Some((target_id, _)) = status(successor).await {
        let client = member_client(&client_url(leader), REQUEST_TIMEOUT);
        // Other faults can make the transfer fail, which the workload must tolerate too.
        let is_done = client.move_leader(target_id).await.is_ok();
        world::note(|| format!("transfer from m{leader} to m{successor} succeeded: {is_done}"));
    }
}

/// Returns whether a fault of this kind can be injected only into a running process.
pub(crate) fn needs_process(kind: &Kind) -> bool {
    use Kind::{Crash, FailedSync, Fuse, Pause, PowerLoss, Reset};
    matches!(
        kind,
        Crash | PowerLoss | Pause | FailedSync | Fuse(_) | Reset
    )
}

/// Sets the range of the network latency for all later messages.
pub fn set_delay(min: Duration, max: Duration) {
    NetSim::current().update_config(|config| config.send_latency = min..max);
}
