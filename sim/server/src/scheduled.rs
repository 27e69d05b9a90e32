//! The effect of each kind of planned fault on the madsim cluster. For each fault, the action that
//! undoes it is queued in [`ActiveFaults`].
//!
//! Some faults also reach the parts of the server that `quorate-sim` does not have:
//!
//! - A rolling restart shuts members down gracefully.
//! - A partition into halves also splits the clients, and a reset can hit a client's connections.
//! - Lossy links cause retransmission delays, and turn some connections into black holes.
//! - Slow links affect all machines, because madsim has one latency setting.

use std::pin::pin;
use std::time::Duration;

use madsim::net::NetSim;
use quorate_net::rt::simulated as network;
use quorate_proto::etcdserverpb::MoveLeaderRequest;
use quorate_sim::case::plan::{Action, Direction, Fault, RotTarget, Shape, engine_only};
use quorate_sim::engine::check::client::{Condition, Scope};
use quorate_sim::runtime::random::Stream;
use quorate_sim_clients::partition::blocked_links;
use quorate_sim_clients::plan::ClusterView as _;
use tokio::time::{Instant, timeout};

use crate::cluster::{Cluster, client_url};
use crate::contract::Caller;
use crate::features::Route;
use crate::liveness;
use crate::machines::{member_at, member_ip, peer_port};
use crate::member::Role;
use crate::operator;
use crate::partitions::{Links, Partition};
use crate::repairs::{ActiveFaults, Due, Repair};
use crate::wait::Wait;
use crate::world::{self, CATCH_UP, World};

/// Delayed data must arrive within the limit on a run's simulated time.
const DELAY_MAX: Duration = Duration::from_secs(200);

const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Injects the planned fault `number` on `machine`. Returns the action that ends it, if any.
pub(crate) fn inject(
    fault: &Fault,
    number: usize,
    machine: usize,
    active: &mut ActiveFaults,
    cluster: &mut Cluster,
) -> Option<Repair> {
    let disk = world::with(|world| world.disks[machine].clone());
    if let Action::LowMemory { level } = fault.action {
        world::with(|world| world.members[machine].memory_pressure = level);
        return Some(Repair::Memory(machine));
    }
    Some(match fault.action {
        Action::Crash => {
            cluster.kill(machine);
            Repair::Restart(machine)
        }
        Action::PowerLoss => {
            cluster.lose_power(machine);
            Repair::Restart(machine)
        }
        Action::Pause | Action::Suspend => {
            cluster.pause(machine);
            Repair::Resume(machine)
        }
        Action::Partition(shape, direction) | Action::Flap(shape, direction, _) => {
            active.partitions.add(Partition {
                links: links_to_cut(shape, direction, machine, cluster, &mut active.rng),
                start: Instant::now(),
                fault: number,
                period: match fault.action {
                    Action::Flap(.., period_ns) => Some(Duration::from_nanos(period_ns)),
                    _ => None,
                },
            });
            Repair::Partition(number)
        }
        Action::SlowLinks(factor) => {
            let (min, max) = world::with(|world| world.options.delay);
            let max = DELAY_MAX.min(max * factor as u32);
            set_delay(min, max);
            Repair::Delay(max)
        }
        Action::LossyLinks(ppm) => {
            for other in (0..cluster.machines()).filter(|_| active.rng.chance(ppm)) {
                cluster.break_links(machine, other, true);
            }
            world::with(|world| world.members[machine].link.loss_ppm = ppm);
            Repair::Links(machine)
        }
        Action::NarrowLinks(rate) => {
            world::with(|world| world.members[machine].link.bytes_per_second = rate);
            Repair::Links(machine)
        }
        Action::SlowDisk(times) => {
            world::with(|world| world.disk_factor[machine] = times as u32);
            Repair::DiskLatency(machine)
        }
        Action::StalledDisk => {
            world::with(|world| world.members[machine].stalls += 1);
            Repair::DiskStall(machine)
        }
        Action::FullDisk(free_bytes) => {
            let volume = world::with(|it| it.features.volume_bytes).unwrap_or(u64::MAX);
            disk.set_capacity(Some(volume.min(disk.bytes_used() + free_bytes)));
            Repair::DiskSpace(machine)
        }
        Action::PowerLossAll
        | Action::RollingRestart
        | Action::Reset
        | Action::FailedSync
        | Action::Fuse(_)
        | Action::Rot(_)
        | Action::Transfer
        | Action::UpdateUrls
        | Action::LostDisk
        | Action::ReplaceMember
        | Action::Resize { .. } => {
            inject_momentary(fault, machine, active, cluster);
            return None;
        }
        Action::Stop
        | Action::Alter(_)
        | Action::LostWrite
        | Action::MisdirectedWrite
        | Action::LoseQuorum
        | Action::ClockRate(_)
        | Action::WallJump(_)
        | engine_only!() => unreachable!("`support::obstacle` excludes {fault}"),
    })
}

fn inject_momentary(
    fault: &Fault,
    machine: usize,
    active: &mut ActiveFaults,
    cluster: &mut Cluster,
) {
    let (disk, auto_rejoin) =
        world::with(|world| (world.disks[machine].clone(), world.features.auto_rejoin));
    match fault.action {
        Action::PowerLossAll => lose_all_power(active, cluster),
        Action::RollingRestart => {
            let step = Duration::from_nanos(fault.until.latest_ns()) / cluster.members() as u32;
            for machine in 0..cluster.members() {
                let due = Due::At(Instant::now() + step * machine as u32);
                active.repairs.push((due, Repair::Stop(machine)));
            }
        }
        Action::Reset => {
            world::with(|world| world.slow_down(CATCH_UP));
            world::with(|world| world.disturb(Condition::MessageLoss, machine));
            let all = 0..cluster.machines();
            let chosen = active.rng.below(all.end as u64) as usize;
            let resets_all = active.rng.chance(500_000);
            for other in all.filter(|other| resets_all || *other == chosen) {
                cluster.break_links(machine, other, false);
            }
            if world::with(|world| world.features.repeated_reset_ppm > 0) {
                active.repair_within(2_000, Repair::Resets(machine));
            }
        }
        Action::FailedSync => disk.fail_next_sync(),
        Action::Fuse(operations) => disk.set_crash_point(operations),
        Action::Rot(target) => {
            let sector = disk.rot(|path| match target {
                RotTarget::Anywhere => true,
                RotTarget::Log => path.ends_with(".wal"),
                RotTarget::Checkpoint => path == quorate_core::files::checkpoint::DATABASE,
            });
            world::note(|| format!("bit rot in {sector:?}"));
        }
        Action::Transfer => drop(tokio::task::spawn_local(transfer_leadership(machine))),
        Action::UpdateUrls => world::with(|world| {
            let member = &mut world.members[machine];
            member.has_moved = !member.has_moved;
            member.closed_port = None;
        }),
        Action::LostDisk if auto_rejoin => {
            cluster.lose_power(machine);
            world::with(|world| world.replace_disk(machine));
            active.repair_within(1_000, Repair::Restart(machine));
        }
        Action::LostDisk | Action::ReplaceMember | Action::Resize { .. } => {
            change_roles(fault, machine, cluster)
        }
        ref other => unreachable!("{other:?} is not a momentary fault"),
    }
}

/// Tells the operator to replace `target`, or to resize the cluster starting with `target`.
fn change_roles(fault: &Fault, target: usize, cluster: &mut Cluster) {
    let [mut voters, spares] =
        [Role::Voter, Role::Spare].map(|role| world::with(|it| it.machines_with(role)));
    voters.sort_by_key(|it| *it != target);
    let (removed, added) = fault.resizes_to().map_or((1, 1), |size| {
        (
            voters.len().saturating_sub(size as usize),
            (size as usize).saturating_sub(voters.len()),
        )
    });
    for &machine in &voters[..removed] {
        world::with(|world| world.members[machine].role = Role::Spare);
    }
    for &machine in &spares[..added] {
        cluster.uninstall(machine);
        world::with(|world| world.members[machine].role = Role::Voter);
    }
    if fault.action == Action::LostDisk {
        cluster.uninstall(target);
    }
}

/// Returns whether the cluster can survive `fault` now. It can lose one member at a time.
pub(crate) fn is_affordable(fault: &Fault, target: usize, world: &World) -> bool {
    let (voters, auto_rejoin) = (world.machines_with(Role::Voter), world.features.auto_rejoin);
    let voters_min = match fault.action {
        Action::Rot(_) if auto_rejoin => 3,
        Action::LostDisk | Action::ReplaceMember => 3,
        Action::UpdateUrls | Action::Resize { .. } => 1,
        _ => return true,
    };
    let may_rejoin = auto_rejoin && world.disks.iter().any(|it| it.is_corrupted());
    voters.len() >= voters_min
        && voters.contains(&target)
        && !may_rejoin
        && operator::is_done(world)
}

/// Resets the connections to peer URLs that all members know to be outdated.
pub(crate) fn close_old_urls() {
    world::with(|world| {
        if world.features.closes_old_urls && operator::is_done(world) {
            for member in &mut world.members {
                member.closed_port = Some(peer_port(!member.has_moved));
            }
        }
        if world.features.closes_old_urls && network::reset(|_, to| world.is_closed(to)) > 0 {
            // A reset loses the proposals in flight, whatever its reason.
            world.hold(Condition::MessageLoss, Scope::Cluster, world::RECOVERY);
        }
    });
}

/// Resets some connections of each member whose `reset` fault continues, as a failing middlebox
/// does. This also interrupts the reconnections and fallbacks that follow the first reset.
pub(crate) fn repeat_resets(active: &mut ActiveFaults) {
    for (_, repair) in &active.repairs {
        let Repair::Resets(machine) = *repair else {
            continue;
        };
        let ppm = world::with(|world| world.features.repeated_reset_ppm);
        let mut links = network::links();
        links.retain(|(from, to)| {
            [from.ip(), to.ip()].contains(&member_ip(machine)) && active.rng.chance(ppm)
        });
        network::reset(|from, to| links.contains(&(from, to)));
        if active.rng.chance(50_000) {
            world::with(|world| world.disturbances.notify_waiters());
        }
    }
}

/// Fails the snapshot transfers that have reached the point chosen for their failure.
pub(crate) fn interrupt_transfers(active: &mut ActiveFaults, cluster: &mut Cluster) {
    let due: Vec<_> = world::with(|it| {
        it.doomed_transfers
            .extract_if(.., |_, left| *left == 0)
            .collect()
    });
    for (ends, _) in due {
        let [sender, receiver] =
            [ends.0, ends.1].map(|it| member_at(it.ip()).expect("members transfer snapshots"));
        world::note(|| {
            format!("the snapshot transfer from m{sender} to m{receiver} is interrupted")
        });
        let disk = world::with(|world| {
            world.count_fault("failed-transfer");
            world.disturb(Condition::MessageLoss, receiver);
            world.disks[receiver].clone()
        });
        match active.rng.below(7) {
            0 => disk.fail_next_sync(),
            1 => disk.set_crash_point(active.rng.below(20)),
            2 if cluster.is_up(sender) => {
                cluster.kill(sender);
                active.repair_within(1_000, Repair::Restart(sender));
            }
            3 => {
                network::silence(|from, to| (from, to) == ends);
                active.repair_within(8_000, Repair::Links(receiver));
            }
            _ => _ = network::reset(|from, to| (from, to) == ends),
        }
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
async fn transfer_leadership(machine: usize) -> Option<()> {
    let (client, leader, successor) = world::with(|world| {
        let leader = world.leader()?;
        let voters = world
            .machines_with(Role::Voter)
            .into_iter()
            .filter(|it| *it != leader);
        let successor = world.members[voters.min_by_key(|it| *it < machine)?].id()?;
        world.hold(
            Condition::Transfer,
            Scope::Cluster,
            TRANSFER_TIMEOUT + world.options.election(),
        );
        Some((
            world
                .witness
                .client(&[client_url(leader)], TRANSFER_TIMEOUT),
            leader,
            successor,
        ))
    })?;
    // Other faults can make the transfer fail, which the workload must tolerate too.
    let client = client.inner().with_timeout(None);
    let target_id = successor.0;
    let mut response = pin!(client.call(MoveLeaderRequest { target_id }));
    if timeout(TRANSFER_TIMEOUT, &mut response).await.is_ok() {
        return None;
    }
    let known = world::with(|it| it.members[leader].running()?.leader);
    known.filter(|it| *it == successor)?;
    let caller = Caller::new(0, Route::Member(leader));
    liveness::until_end(caller, Wait::Transfer, response)
        .await
        .map(drop)
}

/// Returns whether a fault of this kind can be injected only into a running process.
pub(crate) fn needs_process(kind: &Action) -> bool {
    use Action::{Crash, FailedSync, Fuse, Pause, PowerLoss, Reset, Suspend};
    matches!(
        kind,
        Crash | PowerLoss | Pause | Suspend | FailedSync | Fuse(_) | Reset
    )
}

/// Sets the range of the network latency for all later messages.
pub fn set_delay(min: Duration, max: Duration) {
    NetSim::current().update_config(|config| config.send_latency = min..max);
}
