//! Rehearses power losses: recovers a copy of a running member's disk, and compares the result with
//! the state that the member believes to be durable.
//!
//! A real power loss exposes a missing fsync only if it hits a quorum within milliseconds. A
//! rehearsal needs no such luck, and does not disturb the run.

use quorate_core::files::wal;
use quorate_core::machine::replica::{self, Opened};
use quorate_core::maintenance::offline::Replay;
use quorate_core::store::lease;
use quorate_sim::runtime::disk::SimDisk;

use crate::promises::Promises;
use crate::world;

/// The n-th occasion of a kind is rehearsed with probability `EAGERNESS / n`. Rare occasions are
/// thus always checked, and the cost of frequent ones is logarithmic.
const EAGERNESS: u64 = 6;

pub(crate) fn rehearse_sometimes(machine: usize, occasion: &'static str) {
    let result = world::with(|world| {
        let (disk, promises) = (&world.disks[machine], &world.members[machine].promises);
        let seen = world.occasions.entry(occasion).or_default();
        *seen += u64::from(!promises.is_empty());
        if promises.is_empty() || world.work.below(*seen) >= EAGERNESS {
            return None;
        }
        if disk.is_corrupted() {
            world.count("exempt: one check of damaged data");
            return None;
        }
        // Losing all unsynced changes exposes a missing sync. Losing some exposes a wrong order.
        let copy = match occasion {
            "unlink" => disk.copy_after_power_loss(),
            _ => disk.durable_copy(),
        };
        Some(recover(copy, world.options.tuning.segment_bytes, promises))
    });
    if let Some(result) = result {
        let context = |it| format!("if m{machine} lost power now, it would find that {it}");
        world::check("durable.platter", result.map_err(context));
    }
}

fn recover(disk: SimDisk, segment_bytes: u64, promises: &Promises) -> Result<(), String> {
    let failed = |error: &dyn std::fmt::Display| format!("recovery fails: {error}");
    let options = wal::Options {
        segment_bytes,
        ..wal::Options::default()
    };
    let (Opened::Ready(found) | Opened::Begun(found)) =
        replica::open(disk, options).map_err(|it| failed(&it))?
    else {
        return Err("the WAL is missing".to_owned());
    };
    promises.check(&found.log)?;
    let loaded = Replay::begin(found.checkpoint, lease::Config::default(), usize::MAX);
    let index = loaded.map_err(|it| failed(&it))?.index().0;
    let promised = promises.checkpoint.max(found.log.snapshot_index.0);
    if index < promised {
        return Err(format!(
            "the checkpoint is at index {index}, but index {promised} was reported as durable"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_core::machine::replica::Work;
    use quorate_core::primitives::types::{ClusterId, MemberId, WriteNumber};
    use quorate_core::protocol::interface::Write;
    use quorate_proto::raftpb::{Entry, HardState};
    use quorate_sim::runtime::random::{Purpose, Stream};

    use super::*;

    #[test]
    fn acknowledgment_before_the_fsync_is_detected() {
        let disk = SimDisk::new(Stream::new(1, Purpose::Disk, 0), Default::default());
        let options = wal::Options {
            segment_bytes: 4096,
            ..wal::Options::default()
        };
        let Ok(Opened::Empty(empty)) = replica::open(disk.clone(), options) else {
            panic!("the disk is empty");
        };
        let mut replica = empty
            .begin(wal::Metadata {
                member: MemberId(1),
                cluster: ClusterId(1),
            })
            .unwrap();
        let write = Write {
            number: WriteNumber(1),
            entries: vec![Entry {
                term: 1,
                index: 1,
                ..Entry::default()
            }],
            hard_state: Some(HardState {
                term: 1,
                ..HardState::default()
            }),
            must_sync: true,
            ..Write::default()
        };
        let mut promises = Promises::default();
        promises.on_write(&write);
        promises.on_written(write.number);
        replica.append(&mut vec![Work::Append(write)]).unwrap();
        assert!(recover(disk.durable_copy(), 4096, &promises).is_err());
        replica.finish_batch(&mut Vec::new()).unwrap();
        assert_eq!(recover(disk.durable_copy(), 4096, &promises), Ok(()));
    }
}
