//! Salvages damaged copies of a data directory, alone or with the directory of another member.
//!
//! Salvage may fail or report doubts. A result without doubts must hold the committed data.
//! It must succeed if each damaged value has an intact copy.

use bytes::Bytes;
use quorate_core::files::checkpoint::{self, DATABASE, DIRECTORY};
use quorate_core::maintenance::repair::salvage::{Doubt, SalvageSource, salvage};

use super::damage::damage_checkpoint;
use super::tampering::flip_bit;
use super::wal_damage::Segments;
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::runtime::disk::SimDisk;

/// The number of copies in one drill. The first stays intact.
const COPIES: u64 = 6;
/// A value of this length is found only where it is stored.
const VALUE_BYTES_MIN: usize = 32;
/// The number of values to look for. Each search reads the file.
const VALUES_MAX: usize = 20;
/// Two short values that are this far apart share no page of a checkpoint.
const DISTANCE_MIN: usize = 20 << 10;

impl Drill<'_> {
    pub(super) fn salvage(&mut self, peer: Option<&SimDisk>) -> Checked {
        let mut spare = self.spare(self.original.disk.durable_copy());
        let log = self.open(&mut spare)?.wal_contents.unwrap_or_default();
        let revisions = self.checks.ledger.revisions_at(log.hard_state.commit);
        let Some((file, (revision, _))) = spare.disk.read_file(DATABASE).zip(revisions) else {
            return Ok(());
        };
        let directory = self.setup.wal_options().directory;
        let segments = Segments::read(&spare.disk, &directory);
        for copy in 0..COPIES {
            let mut disk = spare.disk.durable_copy();
            let damage = match copy {
                0 => "no damage".to_owned(),
                _ => damage_checkpoint(&mut disk, &file, &segments, &mut self.stream),
            };
            let mut sources = vec![source(&disk, &directory)];
            // Without this member's WAL, nothing would show that the peer lags.
            let with_peer = !sources[0].segments.is_empty() && self.stream.chance(500_000);
            let peer = peer.filter(|_| with_peer);
            sources.extend(peer.map(|it| source(&it.durable_copy(), &directory)));
            let salvaged = match salvage(&sources, &mut disk, DIRECTORY) {
                Err(_) if copy > 0 => continue,
                result => step("salvage", result)?,
            };
            if copy == 0 || salvaged.doubts.is_empty() {
                let symptoms = [Symptom::DataLossInSalvage; 2];
                self.check_committed("salvage", symptoms, &salvaged.state.view(), revision)
                    .map_err(|it| it.with_context(&format!("after {damage}")))?;
            }
        }
        self.combine_copies(&spare.disk, &file, revision)
    }

    /// Damages one value in each of two copies of the checkpoint `file`, far from each other.
    fn combine_copies(&mut self, disk: &SimDisk, file: &Bytes, revision: i64) -> Checked {
        let current = self.checks.ledger.model().keys_at(revision);
        let find = |value: &[u8]| file.windows(value.len()).position(|it| it == value);
        let values = current.filter(|it| it.value.len() >= VALUE_BYTES_MIN);
        let offsets = Vec::from_iter(values.take(VALUES_MAX).filter_map(|it| find(&it.value)));
        let Some((first, last)) = offsets.iter().min().zip(offsets.iter().max()) else {
            return Ok(());
        };
        // A row that reaches from one damaged block to the other would have no intact copy.
        let rows = step("reading the checkpoint", checkpoint::load(file.clone()))?.rows;
        let longest = rows.flatten().map(|it| it.key_value.len()).max();
        if last - first < DISTANCE_MIN + longest.unwrap_or(0) {
            return Ok(());
        }
        let directory = self.setup.wal_options().directory;
        let mut sources = [first, last].map(|offset| {
            let mut copy = disk.durable_copy();
            flip_bit(&mut copy, DATABASE, *offset as u64, &mut self.stream);
            source(&copy, &directory)
        });
        // Salvage refuses two WALs of one member.
        sources[1].segments.clear();
        let salvaged = salvage(&sources, &mut disk.durable_copy(), DIRECTORY);
        let salvaged = step("salvage", salvaged)?;
        let is_exact = !salvaged
            .doubts
            .iter()
            .any(|it| matches!(it, Doubt::Checkpoint(..)));
        self.checks
            .coverage
            .count("checkpoint rebuilt from two copies");
        self.expect(is_exact, "salvage did not use the intact copy of a value")?;
        let symptoms = [Symptom::DataLossInSalvage; 2];
        self.check_committed("salvage", symptoms, &salvaged.state.view(), revision)
    }
}

fn source(disk: &SimDisk, directory: &str) -> SalvageSource {
    let mut source = SalvageSource::default();
    source.checkpoint = disk.read_file(DATABASE);
    let paths = Segments::paths(disk, directory);
    source.segments = paths.iter().filter_map(|it| disk.read_file(it)).collect();
    source
}
