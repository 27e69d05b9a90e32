//! Starts and stops a member as far as its checkpoint's stamp shows. The offline tools trust a
//! checkpoint without its WAL only if that stamp says that it is complete.

use quorate_core::files::checkpoint::{self, DATABASE, Freshness};

use super::tampering::flip_bit;
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::runtime::disk::SimDisk;

/// The stamp's place in the file, as the format describes it.
const STAMP_AT: u64 = 4096 - 512;
const STAMP_BYTES: u64 = 32;

impl Drill<'_> {
    /// `disk` must have a checkpoint.
    pub(super) fn stamp_checkpoint(&mut self, mut disk: SimDisk) -> Checked {
        let stopped_ms = self.stream.between(1, 1 << 40) as i64;
        step("a stop", checkpoint::stamp_complete(&mut disk, stopped_ms))?;
        let unix_ms = Some(stopped_ms);
        let is_complete = durable_freshness(&disk)? == Freshness::Complete { unix_ms };
        self.expect(is_complete, "a checkpoint does not record a clean stop")?;

        step(
            "a start",
            checkpoint::stamp_in_use(&mut disk, stopped_ms + 1),
        )?;
        let unix_ms = stopped_ms;
        let is_in_use = durable_freshness(&disk)? == Freshness::InUse { unix_ms };
        self.expect(is_in_use, "a checkpoint does not record that it is in use")?;

        let offset = STAMP_AT + self.stream.below(STAMP_BYTES);
        let damage = flip_bit(&mut disk, DATABASE, offset, &mut self.stream);
        let is_unknown = freshness(&disk)? == Freshness::Unknown;
        self.expect(is_unknown, &format!("a stamp was trusted after {damage}"))
    }
}

fn durable_freshness(disk: &SimDisk) -> Checked<Freshness> {
    freshness(&disk.durable_copy())
}

fn freshness(disk: &SimDisk) -> Checked<Freshness> {
    let file = disk.read_file(DATABASE).unwrap_or_default();
    step("reading a stamp", checkpoint::freshness(file))
}
