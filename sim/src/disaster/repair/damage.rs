//! The faults that damage or destroy a member's data.
//!
//! No format can detect the loss of the last synced WAL batch, which looks like a torn write, or an
//! old copy of a whole disk. The member then runs under its old ID, and Raft's guarantees are void.
//! [`SimDisk`] therefore spares the last batch, and [`Damage::Rollback`] covers the one case that is
//! safe: every other member has what was lost. The leader's heartbeat usually exposes that case.

use prost::Message as _;
use quorate_core::checkpoint::{self, DATABASE};
use quorate_core::disk::{Disk as _, DiskFile as _};
use quorate_core::rejoin::{JOURNAL, OLD_SUFFIX};
use quorate_proto::mvccpb::KeyValue;

use super::clients::UNREAD_KEY;
use super::faults::{Fault, Target};
use super::site::Site;
use super::{Event, SECOND_NS, World};
use crate::disk::{DiskFaults, SimDisk};
use crate::machine::Exit;
use crate::network::LinkFault;
use crate::random::{Purpose, Stream};
use crate::world::replace_checkpoint;

pub(super) const ALTERED: &str = "altered";
const NO_FAULTS: &str = "no fault is pending after a power loss";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    Rot,
    LostWrite,
    MisdirectedWrite,
    DeleteFile,
    TruncateFile,
    LoseDisk,
    /// Most disks are lost at once, and the other members may be unreachable.
    LoseMajority,
    /// The checkpoint stays valid, but one value in it changes.
    Alter,
    /// The disk is replaced with an old copy. The first injection takes the copy.
    Rollback,
}

impl Damage {
    /// The kinds that any run can have, each repeated according to its weight.
    pub(super) const RANDOM: [Self; 12] = [
        Self::Rot,
        Self::Rot,
        Self::Rot,
        Self::Rot,
        Self::LostWrite,
        Self::MisdirectedWrite,
        Self::DeleteFile,
        Self::TruncateFile,
        Self::LoseDisk,
        Self::LoseDisk,
        Self::LoseDisk,
        Self::Rollback,
    ];
}

impl World {
    pub(super) fn damage(&mut self, index: usize, damage: Damage) {
        let index = self.within_tolerance(index);
        let disk = self.sites[index].machine.disk.clone();
        match damage {
            Damage::Rot => return self.rot(index),
            Damage::LostWrite => disk.lose_next_write(),
            Damage::MisdirectedWrite => disk.misdirect_next_write(),
            Damage::DeleteFile | Damage::TruncateFile => return self.tamper(index, damage),
            Damage::LoseDisk => return self.lose_disk(index),
            Damage::LoseMajority => return self.lose_majority(index),
            Damage::Alter => return self.alter(index),
            Damage::Rollback => return self.roll_back(index),
        }
        // The page cache hides a write fault from everything but the scrubber.
        self.maybe_lose_power(index);
    }

    /// Returns the site to damage in place of `index`, so that a quorum stays intact in most runs.
    fn within_tolerance(&mut self, index: usize) -> usize {
        let members = self.setup.members.len();
        let is_suspect = |index: &usize| {
            let site = &self.sites[*index];
            let is_voter = site.data.owner.is_some_and(|it| self.safety.is_voter(it));
            !is_voter || site.may_be_damaged() || site.data.is_altered
        };
        let suspects: Vec<_> = (0..members).filter(is_suspect).collect();
        let is_tolerated = 2 * (suspects.len() + 1) < members || suspects.contains(&index);
        match self.setup.may_damage_majority || is_tolerated {
            true => index,
            false => *self.random.pick(&suspects),
        }
    }

    fn maybe_lose_power(&mut self, index: usize) {
        if self.random.chance(500_000) {
            let after_ns = self.random.below(SECOND_NS);
            let fault = Event::Fault(Fault::PowerLoss, Target::Site(index));
            self.schedule(after_ns, fault);
        }
    }

    fn rot(&mut self, index: usize) {
        let (site, random) = (&mut self.sites[index], &mut self.random);
        let prefix = *random.pick(&[DATABASE, DATABASE, "member/wal/", JOURNAL]);
        let is_in_use = |path: &str| !path.ends_with(OLD_SUFFIX);
        let disk = &site.machine.disk;
        let sector = disk.rot(|path| path.starts_with(prefix) && is_in_use(path));
        let Some(sector) = sector.or_else(|| disk.rot(is_in_use)) else {
            return;
        };
        let choose = |count| random.below(count as u64) as usize;
        if let Some(process) = &mut site.machine.process {
            let view = process.node.view();
            process.damage_search.has_bit_rot |= view.corrupt_file_backed_value(&sector, choose);
        }
        self.note(index, "fault: bit rot", &sector);
        let members = self.setup.members.len();
        if sector.starts_with(DATABASE) && self.leader() == Some(index) && members > 2 {
            // The leader must now repair its checkpoint while it replaces a member.
            return self.lose_disk((index + 1) % members);
        }
        self.maybe_lose_power(index);
    }

    /// Deletes or truncates files while the member is down.
    fn tamper(&mut self, index: usize, damage: Damage) {
        self.restart(index, Exit::PowerLoss);
        let (site, random) = (&mut self.sites[index], &mut self.random);
        let mut paths = site.files_in_use();
        let mut disk = site.machine.disk.clone();
        if damage == Damage::DeleteFile && random.chance(250_000) {
            paths.retain(|path| path != DATABASE);
        } else {
            // The loss of the WAL's end is a rollback.
            paths.pop_if(|path| path != DATABASE);
            paths = Vec::from_iter((!paths.is_empty()).then(|| random.pick(&paths).clone()));
        }
        for path in paths {
            self.sites[index].data.is_tampered = true;
            self.safety.has_lost_files = true;
            if damage == Damage::DeleteFile {
                let (directory, _) = path.rsplit_once('/').expect("the path has a directory");
                let removed = disk.remove(&path);
                (removed.and_then(|()| disk.sync_directory(directory))).expect(NO_FAULTS);
                self.note(index, "fault: deleted file", &path);
            } else {
                let mut file = disk.open(&path).expect(NO_FAULTS);
                let length = self.random.below(file.length().max(1));
                let truncated = file.truncate(length);
                truncated.and_then(|()| file.sync()).expect(NO_FAULTS);
                self.note(
                    index,
                    "fault: truncated file",
                    &format!("{path} to {length}"),
                );
            }
        }
    }

    pub(super) fn lose_disk(&mut self, index: usize) {
        let has_journal = self.has_journal(index);
        let name = match self.sites[index].data.owner {
            Some(id) if self.safety.is_voter(id) => "fault: lost disk",
            _ => "fault: lost disk before a join has finished",
        };
        self.note(index, name, "");
        let stream = Stream::new(self.random.next_u64(), Purpose::Disk, 0);
        self.replace_disk(index, SimDisk::new(stream, DiskFaults::default()));
        let data = &mut self.sites[index].data;
        self.safety.has_lost_files |= data.owner.is_some();
        data.has_lost_journal |= has_journal;
        (data.has_history, data.is_altered) = (false, false);
    }

    fn replace_disk(&mut self, index: usize, disk: SimDisk) {
        self.restart(index, Exit::PowerLoss);
        self.count_disk_faults(index);
        disk.set_torn(self.setup.machine.disk.torn_ppm);
        self.sites[index].machine.disk = disk;
    }

    fn lose_majority(&mut self, first: usize) {
        let members = self.setup.members.len();
        let is_total = self.random.chance(150_000);
        let lost = if is_total { members } else { members / 2 + 1 };
        self.note(first, "fault: lost majority", "");
        for offset in 0..members {
            let index = (first + offset) % members;
            if offset < lost {
                self.lose_disk(index);
            } else if self.random.chance(700_000) {
                self.disturb_links(index, "fault: partition", LinkFault::Cut);
            }
        }
    }

    fn alter(&mut self, index: usize) {
        let site = &self.sites[index];
        if site.may_be_damaged() || site.node().is_none() || self.setup.members.len() == 1 {
            return;
        }
        let was_leader = self.leader() == Some(index);
        self.restart(index, Exit::PowerLoss);
        let site = &mut self.sites[index];
        if alter_checkpoint(site).is_some() {
            site.data.is_altered = true;
            self.safety.altered.extend(site.data.owner);
            self.note(index, "fault: altered value", "");
            // Without a restart of the others, a member that has just restarted rarely leads.
            for other in (0..self.sites.len()).filter(|it| was_leader && *it != index) {
                self.restart(other, Exit::Crash);
            }
        }
    }

    fn roll_back(&mut self, index: usize) {
        let site = &mut self.sites[index];
        let (id, copy) = (site.machine.id, site.old_copy.take());
        let Some(process) = &mut site.machine.process else {
            return;
        };
        let status = process.node.status();
        let Some((copy, copied_id, term)) = copy else {
            // The copy must hold the member's vote in this term.
            if status.is_published && status.leader.is_some() && process.idle_replica().is_some() {
                site.old_copy = Some((site.machine.disk.durable_copy(), id, status.term.0));
                let fault = Event::Fault(Fault::Damage(Damage::Rollback), Target::Site(index));
                self.schedule(SECOND_NS, fault);
            }
            return;
        };
        let mut members = self.sites.iter().filter(|it| it.is_wanted());
        let has_all = |site: &Site| site.node().is_some_and(|it| it.applied() >= status.last.0);
        let is_safe = (copied_id, term) == (id, status.term.0)
            && status.leader.is_some_and(|leader| leader != id)
            && members.all(has_all)
            && self.is_formed();
        if is_safe {
            self.note(index, "fault: rollback", "");
            self.replace_disk(index, copy);
            self.sites[index].data.is_tampered = true;
        }
    }

    /// Counts the faults that a disk has injected by itself.
    pub(super) fn count_disk_faults(&mut self, index: usize) {
        let counts = self.sites[index].machine.disk.counts();
        for (name, count) in [
            ("fault: lost write", counts.lost),
            ("fault: misdirected write", counts.misdirected),
            ("fault: torn write", counts.torn),
        ] {
            (0..count).for_each(|_| self.journal.count(name));
        }
    }

    pub(super) fn has_journal(&self, index: usize) -> bool {
        self.sites[index].machine.disk.read_file(JOURNAL).is_some()
    }
}

/// Changes the value of [`UNREAD_KEY`] in the site's checkpoint. Returns `None` if it is not there.
fn alter_checkpoint(site: &mut Site) -> Option<()> {
    let disk = &mut site.machine.disk;
    let loaded = checkpoint::load(disk.read_file(DATABASE)?).ok()?;
    let mut rows = loaded.rows.collect::<Result<Vec<_>, _>>().ok()?;
    let row = rows.first_mut()?;
    let mut pair = KeyValue::decode(row.key_value.clone()).ok()?;
    assert_eq!(pair.key, UNREAD_KEY, "the clients write this key first");
    pair.value = ALTERED.into();
    row.key_value = pair.encode_to_vec().into();
    replace_checkpoint(disk, &loaded.contents, rows).ok()
}
