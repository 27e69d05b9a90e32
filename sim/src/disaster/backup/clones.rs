//! Starts a second cluster with the same cluster ID, in the ways that operators do.

use quorate_backup::RestorePoint;
use quorate_core::offline::RestorePlan;
use quorate_core::replica::{self, Opened, Work};

use super::restore::Backups;
use super::site::{MEMBERS, Schedule, lease_config};
use super::world::World;
use crate::disaster::component::OFFLINE_OR_STORAGE;
use crate::disaster::journal::{Checked, OrViolation as _};
use crate::disaster::offline::{Observer, Original, empty_disk, read_directory, wal_options};
use crate::disk::SimDisk;

const DISK_IS_INTACT: &str = "a copy of a simulated disk has no faults";

/// Starts a cluster on copies of the data directories of `source`. With `only`, starts just that
/// member, with `--force-new-cluster`. Returns whether the source had data to copy.
pub(super) fn copy(world: &mut World, source: usize, only: Option<usize>) -> bool {
    let source = &world.sites[source];
    let (log, sole_member) = (source.log, source.sole_member.or(only));
    let only = only.filter(|_| source.sole_member.is_none());
    let disk = source.cluster.copy_disk(sole_member.unwrap_or(0));
    let read = read_directory(disk, &wal_options(), lease_config());
    let Some(committed) = read.ok().map(|it| it.summary().committed.0) else {
        return false;
    };
    if committed < MEMBERS as u64 || committed > source.history.last_index() {
        return false;
    }
    let history = match only {
        Some(_) => source.history.copied_at(committed),
        None => source.history.copied_at(u64::MAX),
    };
    let disks = [0, 1, 2].map(|member| source.cluster.copy_disk(member));
    let site = world.add_site(source.schedule);
    (site.history, site.log, site.sole_member) = (history, log, sole_member);
    for (member, disk) in disks.into_iter().enumerate() {
        if only == Some(member) {
            force_new_cluster(&disk);
        } else if sole_member.is_some_and(|it| it != member) {
            site.cluster.retire(member);
        }
        site.cluster.replace_disk(member, disk);
    }
    true
}

/// Starts a cluster from the latest state in the backup. Returns whether that restore succeeded.
pub(super) fn restore(world: &mut World, schedule: Schedule) -> Checked<bool> {
    let backups = Backups::list(world);
    let mut restores = Vec::new();
    for _ in 0..MEMBERS {
        match backups.restore(world, RestorePoint::Newest, None)? {
            Ok(restored) => restores.push(restored),
            Err(_) => return Ok(false),
        }
    }
    let (source, index) = (restores[0].site, restores[0].state.replay.index().0);
    let history = world.sites[source].history.restored_at(index, MEMBERS);
    world.add_site(schedule).history = history;
    let (site, sources) = world.sites.split_last_mut().expect("a site was just added");
    let original = Original::new(
        &sources[source].history,
        restores[0].state.replay.checkpoint(),
    )?;
    for (member, restored) in restores.into_iter().enumerate() {
        let plan = RestorePlan {
            members: site.cluster.initial_members(),
            own: site.cluster.identity(member),
            log: wal_options(),
            bumped: None,
        };
        let (disk, observer) = (
            empty_disk(&mut world.random),
            &mut Observer { approves: true },
        );
        let written = restored.state.replay.restore(disk.clone(), &plan, observer);
        written.or_violation("Failed restore", OFFLINE_OR_STORAGE)?;
        let disk = original.check_directory(&disk, &plan)?;
        site.cluster.replace_disk(member, disk);
    }
    Ok(true)
}

fn force_new_cluster(disk: &SimDisk) {
    let opened = replica::open(disk.clone(), wal_options()).expect(DISK_IS_INTACT);
    let Opened::Ready(found) = opened else {
        unreachable!("the member has committed entries");
    };
    let (mut recovered, mut replica) = found.recover(lease_config()).expect(DISK_IS_INTACT);
    let forced = recovered.force_new_cluster(replica.metadata().member, 1);
    let writes = forced.expect("no member is ever removed").writes;
    let mut work = writes.into_iter().map(Work::Append).collect();
    replica.append(&mut work).expect(DISK_IS_INTACT);
    replica.close().expect(DISK_IS_INTACT);
}
