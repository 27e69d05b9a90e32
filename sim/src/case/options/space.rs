//! The sizes of the members' volumes, and the themes in which space or memory runs out.

use super::Options;
use crate::case::load::Work;
use crate::case::plan::{Action, Target, Trigger};
use crate::runtime::random::{Purpose, Stream};

/// The fraction of runs with volumes that grow with the data, in parts per million.
const FINITE_DISKS_PPM: u32 = 750_000;
/// Their sizes, in percent of the data. A member under pressure is exempt from the deadlines, so
/// only some volumes are as small as the documented minimum.
const PERCENTS: [u64; 6] = [220, 300, 600, 1_500, 5_000, 5_000];
/// The plan for disk space needs entries of at most half its reserve, which is only 32 KiB with the
/// simulator's WAL segments.
const VALUE_BYTES_MAX: u64 = 16 << 10;
/// The fraction of runs in which the workload fills some volumes, in parts per million.
const SMALL_DISKS_PPM: u32 = 70_000;
/// The fraction of runs with memory pressure, in parts per million.
const LOW_MEMORY_PPM: u32 = 50_000;

impl Options {
    pub(super) fn add_finite_disks(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 34);
        let fits = self
            .load
            .groups
            .iter()
            .all(|it| it.value_bytes_max <= VALUE_BYTES_MAX);
        if stream.chance(FINITE_DISKS_PPM) && fits {
            let percent = *stream.pick(&PERCENTS);
            self.add_setting(Action::FiniteDisks { percent });
        }
    }

    pub(super) fn add_shortages(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 35);
        // The operator would need too many polls in a long run, and does not delete a burst's keys.
        let has_bursts = self.load.groups.iter().any(|it| it.work == Work::Bulk);
        if stream.chance(SMALL_DISKS_PPM) && self.safety_ns <= 100 * super::SECOND && !has_bursts {
            let room = *stream.pick(&[16_000, 30_000]);
            let members = *stream.pick(&[1, self.members / 2 + 1, 7, 7]);
            self.add_setting(Action::SmallDisks { room, members });
            self.add_client(Work::Put, 700, 160);
            if members < self.members && stream.chance(600_000) {
                self.need_full_member();
            }
        }
        if stream.chance(LOW_MEMORY_PPM) {
            let (level, from_ns) = (stream.between(1, 3), stream.below(self.safety_ns));
            let target = stream.pick(&[Target::Any, Target::Leader]).clone();
            let length_ns = stream.with_tail(self.safety_ns / 3);
            self.add_fault(
                Action::LowMemory { level },
                target,
                Trigger::At(from_ns),
                length_ns,
            );
        }
    }

    /// Makes the data outgrow the small volumes by far, and then makes the quorum need one of them.
    fn need_full_member(&mut self) {
        self.storage.segment_bytes = 4_096;
        (0..4).for_each(|_| self.add_client(Work::Put, 700, 400));
        let (at_most_ns, length_ns) = (self.safety_ns * 3 / 4, 12 * self.election_ns());
        for last in (self.members / 2 + 2)..=self.members {
            let from = Trigger::after("space.aside", 1, at_most_ns);
            self.add_fault(Action::Crash, Target::Member(last), from, length_ns);
        }
    }

    pub(crate) fn can_raise_no_space(&self) -> bool {
        let is_shortage = |it| matches!(it, Action::FullDisk(_) | Action::LowMemory { .. });
        self.can_fill_up() || self.actions().any(is_shortage)
    }

    /// Returns whether the workload can exhaust a quota or a volume, so that it needs an operator.
    pub(crate) fn can_fill_up(&self) -> bool {
        self.quota_room_bytes.is_some()
            || self
                .actions()
                .any(|it| matches!(it, Action::SmallDisks { .. }))
    }
}
