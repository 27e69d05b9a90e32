//! Starts a second cluster with the same cluster ID, in the ways that operators do.

use std::rc::Rc;

use quorate_backup::RestorePoint;
use quorate_core::machine::replica::{self, Opened, Work};
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::EntryType;

use super::restore::Listing;
use super::side_cluster::SideCluster;
use super::site::{Command, Schedule, Site};
use super::state::Backups;
use crate::engine::check::outcome::{Checked, OrViolation};
use crate::engine::check::rejected_changes::LEARNERS_MAX;
use crate::engine::recovery::offline::{Original, approve, empty_disk, read_directory};
use crate::engine::world::setup::Setup;
use crate::runtime::disk::SimDisk;
use crate::runtime::random::mix;

const DISK_IS_INTACT: &str = "a copy of a simulated disk has no faults";

/// Adds a cluster on `disks`, which starts at the next tick.
fn add(backups: &mut Backups, schedule: Schedule, disks: Vec<(MemberId, SimDisk)>) -> &mut Site {
    let (setup, number) = (Rc::clone(&backups.sites[0].setup), backups.sites.len());
    let mut site = Site::new(setup, number, schedule);
    for (id, _) in &disks {
        let member = site.member(*id);
        site.command(0, member, Command::Start);
    }
    let seed = mix(site.setup.seed ^ mix(number as u64));
    backups
        .clones
        .push(SideCluster::new(seed, &site.setup, disks));
    backups.sites.push(site);
    &mut backups.sites[number]
}

/// Starts a new cluster with the flags of the first one.
pub(super) fn bootstrap(backups: &mut Backups) {
    let site = &backups.sites[0];
    let members = site.setup.initial_members.iter();
    let disks = members
        .map(|it| (it.id, empty_disk(&mut backups.random)))
        .collect();
    let schedule = site.schedule;
    add(backups, schedule, disks);
}

/// Starts a cluster on copies of the data directories of `source`. With `only`, starts just that
/// member, with `--force-new-cluster`. Returns `None` if the copies would not form a cluster.
pub(super) fn copy(backups: &mut Backups, source: usize, only: Option<usize>) -> Option<()> {
    let source = &backups.sites[source];
    let members = only.map_or(&source.members[..], |it| &source.members[it..=it]);
    let intact = members
        .iter()
        .filter_map(|it| Some((it.id, it.disk.as_ref()?)));
    let intact = intact.filter(|(_, disk)| !disk.is_corrupted());
    let disks: Vec<_> = intact.map(|(id, disk)| (id, disk.durable_copy())).collect();
    let mut committed = None;
    for (_, disk) in &disks {
        let (index, listed) = settled_membership(&source.setup, disk)?;
        let is_complete =
            listed.len() == disks.len() && disks.iter().all(|it| listed.contains(&it.0));
        if only.is_none() && !is_complete {
            return None;
        }
        committed = committed.max(Some(index));
    }
    let committed = committed.filter(|it| *it <= source.history.last_index())?;
    if only.is_some() {
        force_new_cluster(&source.setup, &disks[0].1);
    }
    let (history, log, schedule) = (
        source.history.copied_at(committed),
        source.log,
        source.schedule,
    );
    let site = add(backups, schedule, disks);
    site.history = history;
    site.log = log;
    Some(())
}

/// Returns the commit index and the members on `disk`, unless a membership change is under way.
fn settled_membership(setup: &Setup, disk: &SimDisk) -> Option<(u64, Vec<MemberId>)> {
    let Ok(Opened::Ready(found)) = replica::open(disk.clone(), setup.wal_options()) else {
        return None;
    };
    let committed = found.log.hard_state.commit;
    let mut pending = found.log.entries.iter().filter(|it| it.index > committed);
    let is_settled = pending.all(|it| it.kind() == Ok(EntryType::EntryNormal));
    let read = read_directory(disk.clone(), &setup.wal_options(), setup.lease_config()).ok()?;
    let members = read.summary().members.iter().map(|it| it.id).collect();
    (is_settled && setup.is_bootstrapped_at(committed)).then_some((committed, members))
}

/// Starts a cluster from the latest state in the backup. Returns whether that restore succeeded.
pub(super) fn restore(backups: &mut Backups, schedule: Schedule) -> Checked<bool> {
    let (listing, setup) = (Listing::of(backups), Rc::clone(&backups.sites[0].setup));
    let (members, mut disks, mut history) = (&setup.initial_members, Vec::new(), None);
    for member in members.iter().map(|it| it.id) {
        let Ok(restored) = listing.restore(backups, RestorePoint::Newest, None)? else {
            return Ok(false);
        };
        let (source, replay) = (&backups.sites[restored.site].history, restored.state.replay);
        history.get_or_insert_with(|| source.restored_at(replay.index().0, members.len()));
        let original = Original::new(source, replay.checkpoint())?;
        let plan = setup.restore_plan(member);
        let disk = empty_disk(&mut backups.random);
        let written = replay.restore(disk.clone(), &plan, &mut approve());
        written.or_violation("recover.works")?;
        disks.push((member, original.check_directory(&disk, &plan)?));
    }
    add(backups, schedule, disks).history = history.expect("a cluster has a member");
    Ok(true)
}

fn force_new_cluster(setup: &Setup, disk: &SimDisk) {
    let opened = replica::open(disk.clone(), setup.wal_options()).expect(DISK_IS_INTACT);
    let Opened::Ready(found) = opened else {
        unreachable!("the member has committed entries");
    };
    let (mut recovered, mut replica) = found
        .recover_state(setup.lease_config(), None)
        .expect(DISK_IS_INTACT);
    let member = replica.metadata().member;
    let mut writes = recovered.close_log_gap(member, LEARNERS_MAX);
    let forced = recovered.force_new_cluster(member, LEARNERS_MAX);
    writes.extend(forced.expect("the member was not removed").writes);
    let mut work = writes.into_iter().map(Work::Append).collect();
    replica.append(&mut work).expect(DISK_IS_INTACT);
    replica.close().expect(DISK_IS_INTACT);
}
