//! Serves simulated reads from a member's store and checks their results.
//!
//! As in the server, a linearizable read waits for ReadIndex, and a serializable read accesses the
//! store immediately. The checkers decide independently which consistency level a request requires,
//! so a misclassified read is caught.

use quorate_core::boundary::Response;
use quorate_core::request::is_serializable;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::World;
use super::clients::ClientResult;
use super::machine::PendingRequest;
use super::workload::Call;
use crate::check::linearizability::{self, Reading, may_be_stale};
use crate::check::{Violation, show};

/// The response to a successful range read or read-only transaction.
#[derive(Debug)]
pub(super) enum ReadResult {
    Range(pb::RangeResponse),
    Txn(Response),
}

impl ReadResult {
    pub(super) fn client_result(&self) -> ClientResult<'_> {
        match self {
            Self::Range(response) => ClientResult::Read(response),
            Self::Txn(response) => ClientResult::Response(response),
        }
    }
}

/// Returns whether a member serves `call` from its local store, without ReadIndex.
pub(super) fn is_local(call: &Call) -> bool {
    match call {
        Call::SerializableRead(_) => true,
        Call::ReadTxn(txn) => is_serializable(txn),
        _ => false,
    }
}

impl World {
    /// Serves a read from the member's local store without ReadIndex, and passes the result to the
    /// client.
    pub(super) fn local_read(
        &mut self,
        member: MemberId,
        client: usize,
        call: &Call,
    ) -> Result<(), Violation> {
        if self.machines[&member].is_paused {
            return self.finish_client_operation(client, call, &ClientResult::Failed);
        }
        let identity = self.identity(member, client);
        if !self.may_read(member, &identity, call)? {
            return self.finish_client_operation(client, call, &ClientResult::Failed);
        }
        let must_be_linearizable = matches!(call, Call::ReadTxn(txn) if !may_be_stale(txn));
        let committed = self.revision_at(self.ledger.last());
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        let revision = process.node.view().revision().0;
        let last_read_revision = std::mem::replace(&mut process.last_read_revision, revision);
        let result = if must_be_linearizable {
            self.read(member, call, "linearizable.read", committed)?
        } else {
            self.read(member, call, "serializable.read", last_read_revision)?
        };
        let client_result = result
            .as_ref()
            .map_or(ClientResult::Failed, ReadResult::client_result);
        self.finish_client_operation(client, call, &client_result)
    }

    /// Serves a linearizable read after ReadIndex has completed. Returns `None` if the read is
    /// denied or fails.
    pub(super) fn linearizable_read(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
    ) -> Result<Option<ReadResult>, Violation> {
        if !self.may_read(member, &open.identity, &open.call)? {
            return Ok(None);
        }
        let min_revision = self.revision_at(open.commit_at_arrival);
        let result = self.read(member, &open.call, "linearizable.read", min_revision)?;
        self.count_served(member, false);
        if result.is_none() && matches!(&open.call, Call::Read(range) if range.revision > 0) {
            self.count("read of a compacted revision refused");
        }
        Ok(result)
    }

    /// Reads from the member's store and checks the result, which must reflect at least
    /// `min_revision`. Returns `None` if the store returns an error.
    fn read(
        &mut self,
        member: MemberId,
        call: &Call,
        property: &'static str,
        min_revision: i64,
    ) -> Result<Option<ReadResult>, Violation> {
        let process = self.machines[&member].process.as_ref();
        let view = process.expect("the member is running").node.view();
        let (revision, compacted) = (view.revision().0, view.compact_revision().0);
        let mut check = |reading| {
            if self.corruption.is_altered(member) {
                return Ok(());
            }
            let read = linearizability::ObservedRead {
                reading,
                revision,
                compacted,
            };
            linearizability::on_observed_read(
                &mut self.facts,
                property,
                &self.ledger,
                &read,
                min_revision,
            )
            .map_err(|it| it.with_context(&format!("served by {}", show::member(member))))
        };
        match call {
            Call::Read(request) | Call::SerializableRead(request) => {
                let result = view.range(request);
                check(Reading::Range(request, &result))?;
                Ok(result.ok().map(ReadResult::Range))
            }
            Call::ReadTxn(request) => {
                let result = view.read_txn(request);
                check(Reading::Txn(request, &result))?;
                if request.success.is_empty() && request.failure.is_empty() {
                    self.count("transaction without operations");
                }
                Ok(result.ok().map(|txn| ReadResult::Txn(Response::Txn(txn))))
            }
            _ => unreachable!("the call is not a read"),
        }
    }

    /// Returns whether `identity` may read every range in `call`.
    fn may_read(
        &mut self,
        member: MemberId,
        identity: &quorate_core::auth::Identity,
        call: &Call,
    ) -> Result<bool, Violation> {
        for range in ranges(call) {
            if self
                .check_read_permission(member, identity, &range)?
                .is_err()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn revision_at(&self, index: u64) -> i64 {
        let revisions = self.ledger.revisions_at(index);
        revisions.expect("the index is committed").0
    }
}

/// Returns the key ranges that a read accesses, including those in a transaction's comparisons.
fn ranges(call: &Call) -> Vec<pb::RangeRequest> {
    match call {
        Call::Read(range) | Call::SerializableRead(range) => vec![range.clone()],
        Call::ReadTxn(txn) => {
            let compared = txn.compare.iter().map(|compare| pb::RangeRequest {
                key: compare.key.clone(),
                range_end: compare.range_end.clone(),
                ..pb::RangeRequest::default()
            });
            let operations = txn.success.iter().chain(&txn.failure);
            let read = operations.filter_map(|operation| match &operation.request {
                Some(Request::RequestRange(range)) => Some(range.clone()),
                _ => None,
            });
            compared.chain(read).collect()
        }
        _ => Vec::new(),
    }
}
