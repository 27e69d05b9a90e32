//! Serves reads from a member's store and checks their results.
//!
//! As in the server, a linearizable read waits for ReadIndex, and a serializable read accesses the
//! store immediately. The checkers determine each request's required consistency level
//! independently of the server code. They can therefore detect a bug in which the server code
//! treats a linearizable read as serializable.

use quorate_core::protocol::interface::Response;

use super::Checkers;
use crate::engine::check::linearizability::{self, Reading, may_be_stale};
use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::clients::workload::call::Call;
use crate::engine::clients::workload::client::ReadResult;
use crate::engine::world::machine::{PendingRequest, Process};

impl Checkers {
    /// Serves a read directly from the member's store without ReadIndex, and checks the result.
    /// Returns `None` if the store rejects the read.
    ///
    /// `last_read_revision` is the revision of the previous read that this member served without
    /// ReadIndex. A serializable read must not return an older revision.
    pub(crate) fn local_read(
        &mut self,
        process: &Process,
        call: &Call,
        last_read_revision: i64,
    ) -> Checked<Option<ReadResult>> {
        if matches!(call, Call::ReadTxn(txn) if !may_be_stale(txn)) {
            return self.immediate_read(process, call);
        }
        self.read(process, call, "serializable.read", last_read_revision)
    }

    /// Serves a read that must be linearizable without ReadIndex, and checks the result.
    pub(crate) fn immediate_read(
        &mut self,
        process: &Process,
        call: &Call,
    ) -> Checked<Option<ReadResult>> {
        let committed = self.revision_at(self.ledger.last());
        self.read(process, call, "linearizable.read", committed)
    }

    /// Serves a linearizable read after ReadIndex has completed, and checks the result. Returns
    /// `None` if the store rejects the read, or a `Violation` if the result is wrong.
    pub(crate) fn linearizable_read(
        &mut self,
        process: &Process,
        pending: &PendingRequest,
    ) -> Checked<Option<ReadResult>> {
        let min_revision = self.revision_at(pending.commit_at_arrival);
        let result = self.read(process, &pending.call, "linearizable.read", min_revision)?;
        if result.is_none() && matches!(&pending.call, Call::Read(range) if range.revision > 0) {
            self.count("read rejected: revision compacted");
        }
        Ok(result)
    }

    /// Reads from the member's store and checks the result, which must reflect at least
    /// `min_revision`. Returns `None` if the store returns an error.
    fn read(
        &mut self,
        process: &Process,
        call: &Call,
        property: &'static str,
        min_revision: i64,
    ) -> Checked<Option<ReadResult>> {
        let member = process.member;
        let view = process.node.view();
        let (revision, compacted) = (view.revision().0, view.compact_revision().0);
        let mut check = |reading| {
            if self.exempts_altered(member) {
                return Ok(());
            }
            let read = linearizability::ObservedRead {
                reading,
                revision,
                compacted,
            };
            let (facts, ledger) = (&mut self.facts, &self.ledger);
            linearizability::check_read(facts, property, ledger, &read, min_revision)
                .map_err(|it| it.with_context(&format!("served by {}", show::member(member))))
        };
        match call {
            Call::Read(request) | Call::SerializableRead(request) => {
                let cached = view.range_if_cached(request).transpose();
                let result = cached.unwrap_or_else(|| view.range(request));
                if result.as_ref().is_err_and(|it| process.is_excused(it)) {
                    return Ok(None);
                }
                check(Reading::Range(request, &result))?;
                Ok(result.ok().map(ReadResult::Range))
            }
            Call::ReadTxn(request) => {
                let result = view.read_txn(request);
                if result.as_ref().is_err_and(|it| process.is_excused(it)) {
                    return Ok(None);
                }
                check(Reading::Txn(request, &result))?;
                if request.success.is_empty() && request.failure.is_empty() {
                    self.count("transaction without operations");
                }
                Ok(result.ok().map(|txn| ReadResult::Txn(Response::Txn(txn))))
            }
            _ => unreachable!("the call is not a read"),
        }
    }

    fn revision_at(&self, index: u64) -> i64 {
        let revisions = self.ledger.revisions_at(index);
        revisions.expect("the index is committed").0
    }
}
