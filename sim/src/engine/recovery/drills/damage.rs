//! Starts a member from damaged copies of its data directory.
//!
//! The member must either refuse to start and leave its files unchanged, or recover exactly what it
//! recovers from the intact directory. It must start if a crash explains the damage, or if its
//! checkpoint covers it.
//!
//! Unlike bit rot in a run, which hits a random sector, the damage aims at the structures that
//! recovery validates.

use bytes::Bytes;
use quorate_core::files::checkpoint::bolt::PAGE_SIZE;
use quorate_core::files::checkpoint::{self, DATABASE, DIRECTORY};
use quorate_core::machine::node::LogContents;
use quorate_core::primitives::disk::Disk as _;

use super::tampering::{Damage, NO_FAULTS, flip_bit, truncate};
use super::wal_damage::Segments;
use super::{Drill, OFFLINE_TOOL, READ_PATH, step};
use crate::engine::check::outcome::{Checked, Diagnose};
use crate::engine::check::state;
use crate::engine::check::symptoms::Symptom;
use crate::runtime::disk::SimDisk;
use crate::runtime::random::Stream;

/// The number of damaged copies in one drill.
const COPIES: u64 = 24;
/// The size of a bbolt page's header and of its first few elements, or of a meta page's fields.
const PAGE_START_BYTES: u64 = 96;

impl Drill<'_> {
    /// `intact` must have been opened before, so that it has no torn tail and no temporary files.
    pub(super) fn damage_files(&mut self, intact: &SimDisk) -> Checked {
        let startup = self.open(&mut self.spare(intact.durable_copy()))?;
        let log = startup.wal_contents.unwrap_or_default();
        let segments = Segments::read(intact, &self.setup.wal_options().directory);
        let has_record = log.snapshot_index.0 > 0;
        for _ in 0..COPIES {
            let mut disk = intact.durable_copy();
            let damage = match intact.read_file(DATABASE) {
                Some(_) if has_record && self.stream.chance(50_000) => {
                    Some(interrupt_install(&mut disk, &log))
                }
                Some(file) if self.stream.chance(450_000) => {
                    Some(damage_checkpoint(&mut disk, &file, &segments, &mut self.stream).into())
                }
                _ => segments.damage(&mut disk, &log, &mut self.stream),
            };
            if let Some(damage) = damage {
                let result = self.start_damaged(disk, intact, &log, damage.must_start);
                result.map_err(|it| it.with_context(&format!("after {}", damage.description)))?;
            }
        }
        Ok(())
    }

    fn start_damaged(
        &mut self,
        disk: SimDisk,
        intact: &SimDisk,
        log: &LogContents,
        must_start: bool,
    ) -> Checked {
        let before = self.files(&disk);
        let mut spare = self.spare(disk);
        spare.choices = self.stream.clone();
        let startup = match self.open(&mut spare) {
            Err(_) if !must_start => {
                let is_unchanged = self.files(&spare.disk) == before;
                return self.checks.expect(
                    Symptom::RejectedDirectoryModified,
                    is_unchanged,
                    || "a refused data directory was modified".to_owned(),
                );
            }
            opened => opened?,
        };
        let found = startup.wal_contents.unwrap_or_default();
        let is_same = (found.hard_state, found.snapshot_index, &found.entries)
            == (log.hard_state, log.snapshot_index, &log.entries);
        self.checks.expect(Symptom::UndetectedDamage, is_same, || {
            let [found, intact] = [&found, log].map(describe);
            format!("a member accepted a damaged WAL and recovered {found} instead of {intact}")
        })?;
        if let Some((found, expected)) = spare
            .disk
            .read_file(DATABASE)
            .zip(intact.read_file(DATABASE))
        {
            let load = |file| {
                let loaded = checkpoint::load(file)?;
                let rows = loaded.rows.collect::<Result<Vec<_>, _>>();
                rows.map(|rows| (loaded.contents, rows))
            };
            let read = |file| step("reading", load(file)).hinted(READ_PATH);
            let is_same = read(found)? == read(expected)?;
            self.checks.expect(Symptom::UndetectedDamage, is_same, || {
                "a member accepted a damaged checkpoint".to_owned()
            })?;
        }
        let view = startup.recovered.view();
        state::check_content(&mut self.checks.facts, &self.checks.ledger, spare.id, &view)
            .hinted(OFFLINE_TOOL)
    }

    /// Returns the contents of the WAL directory's files and of the checkpoint.
    fn files(&self, disk: &SimDisk) -> Vec<Option<Bytes>> {
        let directory = self.setup.wal_options().directory;
        let names = disk.list(&directory).expect(NO_FAULTS);
        let paths = names.iter().map(|name| format!("{directory}/{name}"));
        let paths = paths.chain([DATABASE.to_owned()]);
        paths.map(|path| disk.read_file(&path)).collect()
    }
}

fn describe(log: &LogContents) -> String {
    let (state, entries, snapshot) = (log.hard_state, log.entries.len(), log.snapshot_index.0);
    format!(
        "{entries} entries after index {snapshot} (term {}, commit index {})",
        state.term, state.commit
    )
}

/// Recreates a crash of etcd after it has recorded a received snapshot in its WAL, but before it has
/// renamed the file.
fn interrupt_install(disk: &mut SimDisk, log: &LogContents) -> Damage {
    let received = format!("{DIRECTORY}/{:016x}.snap.db", log.snapshot_index.0);
    disk.rename(DATABASE, &received).expect(NO_FAULTS);
    Damage {
        description: format!("renaming the checkpoint to {received}"),
        must_start: true,
    }
}

/// Damages the checkpoint `file`, or separates it from its WAL. Returns a description.
pub(super) fn damage_checkpoint(
    disk: &mut SimDisk,
    file: &[u8],
    segments: &Segments,
    stream: &mut Stream,
) -> String {
    let length = file.len() as u64;
    let page_start = stream.below(length / PAGE_SIZE as u64) * PAGE_SIZE as u64;
    let offset = match stream.below(20) {
        0 => {
            disk.remove(DATABASE).expect(NO_FAULTS);
            return "deleting the checkpoint".to_owned();
        }
        1 => {
            segments.remove_all(disk);
            return "deleting the WAL".to_owned();
        }
        2 => {
            let length = stream.below(length);
            truncate(disk, DATABASE, length);
            return format!("truncating the checkpoint to {length} bytes");
        }
        3..=8 => page_start + stream.below(16),
        9..=13 => page_start + stream.below(PAGE_START_BYTES),
        _ => {
            let used = &file[page_start as usize..][..PAGE_SIZE];
            let used = used.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            page_start + stream.between(0, used as u64)
        }
    };
    flip_bit(disk, DATABASE, offset, stream)
}
