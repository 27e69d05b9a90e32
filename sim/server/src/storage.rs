//! The size of the data, from the reference model, so a member that miscounts it has no excuse.

use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_sim::oracle::model::{Change, Model};
use quorate_sim_clients::member_log::MemberLog;

use crate::features::NOISY_PREFIX;

/// The size of an empty store, with an allowance for leases.
const EMPTY_BYTES: u64 = 22 << 10;
const ROW_OVERHEAD_BYTES: u64 = 33;

#[derive(Debug)]
pub(crate) struct Storage {
    pub(crate) model: Model,
    /// The time at which each entry was committed.
    commits: Vec<Duration>,
    /// The size of all rows, and of the noisy client's.
    pub(crate) bytes: [u64; 2],
    /// The largest sizes that writes have led to since the last observation.
    pub(crate) peaks: [u64; 2],
    /// Whether the storage quota has been reached, and its alarm has not been disarmed since.
    pub(crate) is_over_quota: bool,
    pub(crate) noisy_client: u64,
}

impl Storage {
    pub(crate) fn new() -> Self {
        Self {
            model: Model::new(1),
            commits: Vec::new(),
            bytes: [0; 2],
            peaks: [0; 2],
            is_over_quota: false,
            noisy_client: 0,
        }
    }

    /// Applies the entries that a leader has `committed`.
    pub(crate) fn follow(&mut self, log: &MemberLog, committed: u64, now: Duration) {
        for entry in (self.commits.len() as u64 + 1..=committed).map_while(|it| log.get(it)) {
            let (revision, compacted) = (self.model.revision(), self.model.compacted());
            self.model.apply(entry);
            self.commits.push(now);
            if self.model.compacted() != compacted {
                self.bytes = measure(
                    self.model
                        .kept(revision, self.model.compacted())
                        .map(|it| it.2),
                );
            }
            let added = measure(self.model.changes_from(revision + 1).iter());
            for (part, bytes) in added.into_iter().enumerate().filter(|it| it.1 > 0) {
                self.bytes[part] += bytes;
                self.peaks[part] = self.peaks[part].max(self.bytes[part]);
            }
        }
    }

    pub(crate) fn auth_revision(&self) -> u64 {
        self.model.auth_at(u64::MAX).revision
    }

    pub(crate) fn committed_at(&self, time: Duration) -> u64 {
        self.commits.partition_point(|it| *it <= time) as u64
    }

    pub(crate) fn has_alarm(&self) -> bool {
        self.model.has_alarm(AlarmType::Nospace)
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        EMPTY_BYTES + self.bytes[0].max(self.peaks[0]) * 21 / 20
    }
}

fn measure<'a>(rows: impl Iterator<Item = &'a Change>) -> [u64; 2] {
    rows.fold([0; 2], |[all, noisy], Change { kv, .. }| {
        let bytes = ROW_OVERHEAD_BYTES + kv.encoded_len() as u64;
        [
            all + bytes,
            noisy + bytes * u64::from(kv.key.starts_with(NOISY_PREFIX.as_bytes())),
        ]
    })
}
