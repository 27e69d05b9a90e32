//! The progress of a plan. Once the history is compacted, only this record tells a key that was
//! never restored from one that was restored and then deleted on purpose.

use std::collections::{HashMap, HashSet};

use prost::Message;

/// A step of a run. It names each key by its ID in the plan.
#[derive(Message)]
pub(super) struct Record {
    /// The keys that were written, or that another client has changed.
    #[prost(uint64, repeated, tag = "1")]
    pub(super) settled: Vec<u64>,
    /// The keys whose write the cluster has rejected.
    #[prost(uint64, repeated, tag = "2")]
    pub(super) rejected: Vec<u64>,
    /// The keys whose writes are sent once this record is durable.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) sent: Vec<u64>,
    /// A revision that precedes those writes.
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
}

/// The sum of all records.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) settled: HashSet<u64>,
    /// The keys whose writes have an unknown outcome, each with a revision before its write.
    pub(super) in_doubt: HashMap<u64, i64>,
}

impl Progress {
    pub(super) fn add(&mut self, record: Record) {
        for id in record.settled.iter().chain(&record.rejected) {
            self.in_doubt.remove(id);
        }
        self.settled.extend(record.settled);
        for id in record.sent {
            self.in_doubt.entry(id).or_insert(record.revision);
        }
    }
}
