//! `backup restore`: any state that is backed up becomes the first data directory of a member of a new cluster.

use std::path::Path;
use std::time::Instant;

use quorate_core::offline::{Overseer, Plan};
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_server::disk::MmapDisk;

use super::rebuild::{Rebuilt, rebuild};
use super::{CLUSTER, REVISION, Source, TIME, TIMELINE, plan, target, wait, warn};
use crate::destination::Destination;
use crate::failure::Failure;
use crate::output;
use crate::progress::{Progress, Unit};
use crate::restore::{self, bind_to_state, bumped, check_bump, cluster};

pub(crate) const FLAGS: &[Flag] = &[
    restore::BUMP_REVISION,
    CLUSTER,
    restore::DATA_DIR,
    restore::INITIAL_ADVERTISE_PEER_URLS,
    restore::INITIAL_CLUSTER,
    restore::INITIAL_CLUSTER_TOKEN,
    restore::INITIAL_MEMORY_MAP_SIZE,
    restore::MARK_COMPACTED,
    restore::NAME,
    REVISION,
    TIME,
    TIMELINE,
    restore::WAL_DIR,
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    check_bump(arguments)?;
    let target = target(arguments)?;
    let (members, own) = cluster(arguments).map_err(Failure::general)?;
    let destination = Destination::free(arguments)?;
    let begun = Instant::now();
    let data = destination.data.as_path();
    let restored = wait(async {
        let source = Source::open(arguments).await?;
        let plan = plan(source.cluster(arguments)?, target, arguments)?;
        // Made only now: who has named no backup leaves nothing behind.
        std::fs::create_dir_all(data).map_err(Failure::general)?;
        let rebuilt = rebuild(&source.place, plan, target, data).await?;
        warn(&rebuilt.warnings);
        let revision = rebuilt.replay.revision();
        let bumped = match arguments.uint("bump-revision") {
            0 => None,
            bump => Some(bumped(revision, bump)?),
        };
        let words = reached(&rebuilt);
        let mut plan = Plan {
            members,
            own,
            log: destination.wal_options(),
            bumped,
        };
        bind_to_state(&mut plan, rebuilt.replay.fingerprint());
        write(rebuilt, data, &plan)?;
        Ok(words)
    });
    let words = restored.inspect_err(|_| destination.clear())?;
    output::write(&format!(
        "Restored {words}\nin {} to {}.\n",
        duration::format(begun.elapsed()),
        data.display()
    ));
    Ok(())
}

/// What the state is, and what it was made of.
pub(super) fn reached(rebuilt: &Rebuilt) -> String {
    let Rebuilt {
        replay,
        time,
        image,
        entries,
        ..
    } = rebuilt;
    format!(
        "revision {} as of {time}, from the full snapshot of {} and {entries} log entries",
        replay.revision().0,
        image.time,
    )
}

/// Writes the data directory.
pub(super) fn write(rebuilt: Rebuilt, data: &Path, plan: &Plan) -> Result<(), Failure> {
    let bytes = rebuilt.replay.size_bytes();
    let mut writing = Writing(Progress::begin(
        "writing the data directory",
        Unit::Bytes,
        bytes,
    ));
    let disk = MmapDisk::open(data).map_err(Failure::general)?;
    let written = rebuilt.replay.restore(disk, plan, &mut writing);
    written.map_err(Failure::general)
}

struct Writing(Progress);

impl Overseer for Writing {
    fn on_read(&mut self, bytes: usize) {
        self.0.add(bytes as u64);
    }

    fn may_end(&mut self) -> bool {
        true
    }
}
