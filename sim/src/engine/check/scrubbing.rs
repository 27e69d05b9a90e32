//! Checks that the scrubber reports every injected corruption that recovery would reject.
//!
//! A member often replaces a damaged file before its own scrubber gets there, which would hide a
//! blind spot. So this checker runs another scrubber at once, on a copy of the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::files::wal;
use quorate_core::maintenance::repair::scrub::Scrubber;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::primitives::types::MemberId;

use super::outcome::Checked;
use super::{Facts, show};
use crate::runtime::disk::SimDisk;

const NO_FAULTS: &str = "a copy of a disk has no faults";

#[derive(Debug, Default)]
pub(crate) struct Scrubbing {
    /// For each member, the number of injected corruptions at its last check, and the segment that
    /// was active then, until it has been checked too.
    checked: BTreeMap<MemberId, (u64, Option<String>)>,
}

impl Scrubbing {
    /// Checks the checkpoint and the closed WAL segments, if they may have new damage.
    pub(crate) fn check(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        disk: &SimDisk,
        options: impl FnOnce() -> wal::Options,
    ) -> Checked {
        let counts = disk.counts();
        let injected = counts.rotted + counts.lost + counts.misdirected;
        let (checked, unchecked) = self.checked.entry(member).or_default();
        let is_new = std::mem::replace(checked, injected) != injected;
        if !is_new && unchecked.is_none() || !disk.is_corrupted() {
            return Ok(());
        }
        let options = options();
        let mut names = disk.list(&options.directory).unwrap_or_default();
        names.retain(|name| name.ends_with(".wal"));
        let active = names.pop();
        if !is_new && active == *unchecked {
            return Ok(());
        }
        *unchecked = active.filter(|_| is_new);
        let intact = disk.durable_copy();
        let closed = names
            .iter()
            .map(|name| format!("{}/{name}", options.directory));
        for path in closed.chain([DATABASE.to_owned()]) {
            if let Some(damaged) = with_damage(&intact, disk, &path) {
                let holds = is_reported(&damaged, &options)
                    || is_readable(&damaged, &path, &options)
                    || !is_readable(&intact, &path, &options);
                facts.check("repair.detects", holds, || {
                    format!(
                        "the scrubber accepts a file that recovery rejects: {path} on {}",
                        show::member(member)
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// Returns a copy of `intact` with the file at `path` from `disk`, if that file differs.
fn with_damage(intact: &SimDisk, disk: &SimDisk, path: &str) -> Option<SimDisk> {
    let bytes = disk.clone().read_uncached(path, 0, usize::MAX).ok()?;
    intact.read_file(path).filter(|it| *it != bytes)?;
    let mut copy = intact.durable_copy();
    let mut file = copy.open(path).expect(NO_FAULTS);
    file.write_at(0, &bytes).expect(NO_FAULTS);
    file.sync().expect(NO_FAULTS);
    Some(copy)
}

fn is_reported(disk: &SimDisk, options: &wal::Options) -> bool {
    let mut scrubber = Scrubber::new(disk.clone(), options.clone(), Duration::ZERO);
    loop {
        let progress = scrubber.step();
        if progress.damage.is_some() || progress.is_pass_finished {
            return progress.damage.is_some();
        }
    }
}

fn is_readable(disk: &SimDisk, path: &str, options: &wal::Options) -> bool {
    match path {
        DATABASE => disk
            .read_file(path)
            .is_some_and(|it| checkpoint::load(it).is_ok()),
        _ => wal::recover(disk.durable_copy(), options.clone()).is_ok(),
    }
}
