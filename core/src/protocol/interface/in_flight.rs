//! A record of the operations that are open between a node and its driver, for simulations.

use std::collections::BTreeSet;

use super::{Input, Output};
use crate::primitives::repair::ValueId;
use crate::primitives::types::{Index, MemberId, Ticket};

/// The operations in flight, derived only from a node's inputs and outputs. `Node::check_flushed`
/// compares the node's own bookkeeping with them.
#[derive(Clone, Debug, Default)]
pub struct InFlight {
    /// The requests that have no reply yet.
    pub(crate) requests: BTreeSet<Ticket>,
    pub(crate) last_write: u64,
    pub(crate) last_durable_write: u64,
    pub(crate) is_reading_wal: bool,
    pub(crate) checkpoint: Option<Index>,
    pub(crate) snapshots_to: BTreeSet<MemberId>,
    /// The number of received snapshots that are neither installed nor discarded.
    pub(crate) snapshots_received: usize,
    pub(crate) hash_request: Option<u64>,
    pub(crate) value_queries: Vec<ValueId>,
}

impl InFlight {
    /// Records an input that the node is about to handle.
    pub fn on_input(&mut self, input: &Input) {
        match input {
            Input::Request { ticket, .. } => _ = self.requests.insert(*ticket),
            Input::Written(number) => self.last_durable_write = number.0,
            Input::EntriesRead { .. } => self.is_reading_wal = false,
            Input::Checkpointed { .. } => self.checkpoint = None,
            Input::SnapshotSent { to, .. } => _ = self.snapshots_to.remove(to),
            Input::SnapshotReceived { .. } => self.snapshots_received += 1,
            Input::HashesGathered(hashes) => {
                _ = self.hash_request.take_if(|it| *it == hashes.number)
            }
            Input::ValueFetched(id, _) => {
                let at = self.value_queries.iter().position(|it| it == id);
                self.value_queries
                    .swap_remove(at.expect("a fetched value was requested"));
            }
            _ => {}
        }
    }

    /// Records an output of the node. Panics if it conflicts with an operation in flight.
    pub fn on_output(&mut self, output: &Output) {
        match output {
            Output::Reply { ticket, .. } => {
                assert!(self.requests.remove(ticket), "request_gets_one_reply")
            }
            Output::Write(write) => {
                self.last_write += 1;
                assert_eq!(write.number.0, self.last_write, "writes_are_consecutive");
                if write.install.is_some() {
                    self.on_snapshot_consumed();
                }
            }
            Output::Discard(_) => self.on_snapshot_consumed(),
            Output::ReadEntries { first, last, .. } => {
                assert!(first <= last, "wal_read_is_not_empty");
                assert!(!self.is_reading_wal, "one_wal_read_at_a_time");
                self.is_reading_wal = true;
            }
            Output::Checkpoint(job) => self.checkpoint = Some(job.index()),
            Output::SendSnapshot { to, .. } => _ = self.snapshots_to.insert(*to),
            Output::GatherHashes { number, .. } => {
                assert_eq!(self.hash_request, None, "one_hash_request_at_a_time");
                self.hash_request = Some(*number);
            }
            Output::FetchValue(query) => self.value_queries.push(query.id),
            _ => {}
        }
    }

    fn on_snapshot_consumed(&mut self) {
        assert!(self.snapshots_received > 0, "snapshot_is_consumed_once");
        self.snapshots_received -= 1;
    }
}
