//! The scrubber thread, and the path on which damage reports reach the node.
//!
//! The scrubber runs during node steps. It therefore adds no events and consumes no random values,
//! and a run without damage is the same with or without it.

use quorate_core::node::Node;
use quorate_core::repair::FileDamage;
use quorate_core::scrub::Scrubber;
use quorate_core::types::Time;

use super::Machine;
use crate::disk::SimDisk;
use crate::random::mix;

/// The sizes of one read. With the smaller ones, files are replaced in the middle of a scan.
const READ_BYTES: [usize; 3] = [1 << 10, 8 << 10, 256 << 10];
/// The number of reads per node step. An idle node takes only one step per heartbeat interval.
const READS_PER_STEP: usize = 16;

/// The search for damage in the files of a running member.
pub(crate) struct DamageSearch {
    scrubber: Scrubber<SimDisk>,
    due: Time,
    /// The damage that the node has not been told about yet.
    pub(super) found: Vec<FileDamage>,
    /// The damage that the node was told about in its latest step.
    pub(crate) reported: Vec<FileDamage>,
}

impl DamageSearch {
    pub(super) fn new<S, E>(machine: &Machine<S, E>, now: Time) -> Self {
        let settings = &machine.settings;
        let choice = mix(settings.seed ^ mix(machine.number)) % READ_BYTES.len() as u64;
        let (disk, wal) = (machine.disk.clone(), machine.wal_options());
        let scrubber = Scrubber::new(disk, wal, settings.scrub_interval);
        Self {
            due: now.after(scrubber.pause()),
            scrubber: scrubber.with_step_bytes(READ_BYTES[choice as usize]),
            found: Vec::new(),
            reported: Vec::new(),
        }
    }

    /// Scrubs if that is due, and reports all new damage to `node`. Fails if the store reads a
    /// damaged value from a file, because the process must then exit.
    pub(super) fn step(&mut self, now: Time, node: &mut Node) -> Result<(), FileDamage> {
        if self.due <= now {
            self.scrub(now);
        }
        self.reported = std::mem::take(&mut self.found);
        for damage in &self.reported {
            node.view().find_damaged_value().map_or(Ok(()), Err)?;
            node.on_damage(damage.clone());
        }
        Ok(())
    }

    fn scrub(&mut self, now: Time) {
        for _ in 0..READS_PER_STEP {
            let progress = self.scrubber.step();
            self.found.extend(progress.damage);
            self.due = now.after(progress.delay);
            if progress.is_pass_finished {
                return;
            }
        }
    }
}
