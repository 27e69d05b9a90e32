//! Copies the directories of a running member one after the other, with checkpoints in between.

use std::time::Duration;

use quorate_core::files::checkpoint::DIRECTORY;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::protocol::interface::{PurgeDelay, Request};

use super::administration::succeed;
use super::tampering::NO_FAULTS;
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::{probe_key, put_key};
use crate::engine::recovery::solo::Solo;
use crate::runtime::disk::SimDisk;

impl Drill<'_> {
    /// In either order, the copy must start with every write from before the second directory.
    pub(super) fn copy_while_running(&mut self, solo: &mut Solo) -> Checked {
        solo.machine.set_purge_delay(PurgeDelay {
            time: Duration::from_secs(600),
            bytes: u64::MAX,
        });
        self.restart(solo)?;
        write_and_checkpoint(solo)?;
        let earlier = solo.machine.disk.durable_copy();
        for _ in 0..self.stream.between(2, 6) {
            write_and_checkpoint(solo)?;
        }
        let revision = write_and_checkpoint(solo)?;
        let later = solo.machine.disk.durable_copy();
        let mut spare = match self.stream.chance(300_000) {
            true => self.spare(with_snap_directory(earlier, &later)),
            false => self.spare(with_snap_directory(later, &earlier)),
        };
        let (startup, mut copy) = (self.open(&mut spare)?, Solo::new(spare));
        step("a start from a copy", copy.start(startup))?;
        let is_complete = copy.node().view().revision().0 >= revision;
        self.expect(is_complete, "the copy of a running member lost writes")
    }
}

/// Returns a revision that the checkpoint includes. A put that an alarm rejects is an entry too.
fn write_and_checkpoint(solo: &mut Solo) -> Checked<i64> {
    let put = put_key(probe_key(), vec![b'v'; 1000], 0);
    let _ = step("a put", solo.propose(|it| it.put = Some(put)))?;
    let revision = solo.node().view().revision().0;
    succeed("a checkpoint", solo.request(Request::Checkpoint))?;
    Ok(revision)
}

fn with_snap_directory(mut disk: SimDisk, source: &SimDisk) -> SimDisk {
    let paths = |disk: &SimDisk| {
        let names = disk.list(DIRECTORY).expect(NO_FAULTS).into_iter();
        names.map(|name| format!("{DIRECTORY}/{name}"))
    };
    for path in paths(&disk) {
        disk.remove(&path).expect(NO_FAULTS);
    }
    for path in paths(source) {
        let bytes = source.read_file(&path).expect(NO_FAULTS);
        let written = disk
            .create(&path, 0)
            .and_then(|mut it| it.write_at(0, &bytes));
        written.expect(NO_FAULTS);
    }
    disk
}
