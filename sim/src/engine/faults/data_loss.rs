//! The faults and operator mistakes that only `--auto-rejoin` can repair.
//!
//! No format can detect the loss of the last synced WAL batch, which looks like a torn write, or an
//! old copy of a whole disk. The member then runs under its old ID, and Raft's guarantees are void.
//! The faults therefore spare the last segment, and restore an old disk only in the one safe case:
//! every other member has what was lost. The leader's heartbeat usually exposes that case.

use quorate_core::files::checkpoint::DATABASE;
use quorate_core::maintenance::offline::Backup;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::types::MemberId;

use super::state::Faults;
use crate::case::plan::Action;
use crate::engine::check::outcome::Checked;
use crate::engine::members::rejoin::Data;
use crate::engine::recovery::offline::{approve, empty_disk};
use crate::engine::world::{Context, World};
use crate::runtime::disk::SimDisk;
use crate::runtime::record::notes::Note;

const NO_FAULTS: &str = "no fault is pending after a power loss";

/// A disk that returns to its machine when a fault ends.
pub(super) struct SavedDisk {
    disk: SimDisk,
    /// The member's ID and term, and the number of membership changes, when the disk was saved.
    epoch: (MemberId, u64, usize),
}

impl World {
    /// Returns `false` if the fault had no effect.
    pub(super) fn inject_data_loss(
        &mut self,
        number: usize,
        member: MemberId,
        action: &Action,
    ) -> Checked<bool> {
        if !self.cx.setup.auto_rejoin || self.cx.machines[&member].is_lost {
            return Ok(false);
        }
        match action {
            Action::WipeDisk => drop(self.wipe_disk(number, member)),
            Action::DeleteFile | Action::TruncateFile => {
                return Ok(self.damage_files(number, member, action));
            }
            // While a cluster forms, nobody can tell these mistakes from a first start.
            _ if !self.cx.machines.is_formed() => return Ok(false),
            Action::SecondProcess => match self.rejoins.add_duplicate(&mut self.cx, member) {
                Some(id) => self.boot_or_rejoin(id)?,
                None => return Ok(false),
            },
            Action::OldVersion => self.rejoins.set_lacks_protocol(&self.cx, member, true),
            Action::Retire if self.operator.begin_removal(&mut self.cx, member) => {
                self.wipe_disk(number, member);
                self.rejoins.retire_site(&self.cx, member);
            }
            Action::PartialRestore | Action::Unmount | Action::OldDisk
                if !self.cx.machines[&member].may_see_corruption() =>
            {
                let epoch = current_epoch(&self.cx, member);
                let disk = match action {
                    Action::Unmount => self.wipe_disk(number, member),
                    Action::PartialRestore => {
                        match self.faults.restored_disk(&self.cx, number, member) {
                            Some(disk) => self.replace_disk(member, disk, Data::Restored),
                            None => return Ok(false),
                        }
                    }
                    // The copy must hold the member's vote in this term.
                    _ if self
                        .cx
                        .machines
                        .node(member)
                        .is_some_and(|it| it.status().leader.is_none()) =>
                    {
                        return Ok(false);
                    }
                    _ => self.cx.machines[&member].disk.durable_copy(),
                };
                self.faults.states[number].saved_disk = Some(SavedDisk { disk, epoch });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Mounts the volume again, or replaces the disk with its old copy.
    pub(super) fn restore_disk(&mut self, number: usize, member: MemberId) {
        let saved = self.faults.states[number].saved_disk.take();
        let Some(SavedDisk { disk, epoch }) = saved.filter(|_| !self.cx.machines[&member].is_lost)
        else {
            return;
        };
        if self.faults.states[number].plan.action != Action::OldDisk {
            self.cx.note(member, Note::VolumeRemounted, "");
            self.replace_disk(member, disk, Data::InUse);
        } else if epoch == current_epoch(&self.cx, member) && is_redundant(&self.cx, member) {
            self.cx.note(member, Note::OldDiskRestored, "");
            self.replace_disk(member, disk, Data::InUse);
            self.cx.checks.raft.add(member);
        }
    }

    /// Restarts the machine with an empty disk, and returns the old one.
    fn wipe_disk(&mut self, number: usize, member: MemberId) -> SimDisk {
        let disk = empty_disk(&mut self.faults.states[number].stream);
        self.replace_disk(member, disk, Data::Missing)
    }

    fn replace_disk(&mut self, member: MemberId, disk: SimDisk, data: Data) -> SimDisk {
        self.power_off(member);
        self.cx.boot_later(member);
        self.rejoins.on_disk_replaced(&self.cx, member, data);
        disk.set_torn(self.cx.setup.options.disk.torn_ppm);
        let machine = &mut self.cx.machines[&member];
        machine.has_lost_files = true;
        std::mem::replace(&mut machine.disk, disk)
    }

    /// Deletes or truncates a file, or deletes the whole WAL, while the member is down.
    fn damage_files(&mut self, number: usize, member: MemberId, action: &Action) -> bool {
        self.power_off(member);
        self.cx.boot_later(member);
        let (machine, stream) = (
            &mut self.cx.machines[&member],
            &mut self.faults.states[number].stream,
        );
        let mut paths = machine.files_in_use();
        if *action == Action::DeleteFile && stream.chance(250_000) {
            paths.retain(|path| path != DATABASE);
        } else {
            paths.pop_if(|path| path != DATABASE);
            paths = Vec::from_iter((!paths.is_empty()).then(|| stream.pick(&paths).clone()));
        }
        for path in &paths {
            machine.has_lost_files = true;
            self.rejoins.on_data_lost();
            if *action == Action::DeleteFile {
                let (directory, _) = path.rsplit_once('/').expect("the path has a directory");
                machine.disk.remove(path).expect(NO_FAULTS);
                machine.disk.sync_directory(directory).expect(NO_FAULTS);
            } else {
                let mut file = machine.disk.open(path).expect(NO_FAULTS);
                file.truncate(stream.below(file.length().max(1)))
                    .expect(NO_FAULTS);
                file.sync().expect(NO_FAULTS);
            }
        }
        if !paths.is_empty() {
            self.cx.note(member, Note::FilesLost, &paths.join(", "));
        }
        !paths.is_empty()
    }
}

impl Faults {
    /// Restores the member's checkpoint with the original flags, which give it the original IDs.
    fn restored_disk(&mut self, cx: &Context, number: usize, member: MemberId) -> Option<SimDisk> {
        let (plan, observer) = (cx.setup.restore_plan(member), &mut approve());
        let backup = Backup::open(cx.machines[&member].disk.read_file(DATABASE)?, observer).ok()?;
        if plan.members.len() == 1
            || cx.checks.raft.history.changes() > 0
            || backup.revision().ok()?.0 <= 1
        {
            return None;
        }
        let disk = empty_disk(&mut self.states[number].stream);
        backup.restore(disk.clone(), &plan, observer).ok()?;
        Some(disk)
    }
}

fn current_epoch(cx: &Context, member: MemberId) -> (MemberId, u64, usize) {
    let raft = &cx.checks.raft;
    (
        member,
        raft.shadow(member).hard_state.term,
        raft.history.changes(),
    )
}

/// Returns whether `member` is a follower, and all others have committed and synced its log.
fn is_redundant(cx: &Context, member: MemberId) -> bool {
    let raft = &cx.checks.raft;
    let last = raft.shadow(member).durable.last();
    let has_all = |it: &MemberId| {
        raft.position(*it)
            .applied
            .min(raft.shadow(*it).durable.last())
            >= last
    };
    raft.leader_in(raft.shadow(member).hard_state.term)
        .is_some_and(|it| it != member)
        && cx.checks.voter_count() > 2
        && cx.machines.peers_of(member).iter().all(has_all)
        && cx.machines.is_formed()
}
