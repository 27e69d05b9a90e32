//! The released checkers that can report several symptoms. Their violations have no diagnosis.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::internal::interface::{Response, Write};
use quorate_core::mvcc::{HashKv, View};
use quorate_core::{error::RequestError, types::MemberId};
use quorate_proto::etcdserverpb as pb;

use crate::check::convergence::FinalState;
use crate::check::durability::RecoveredLog;
use crate::check::history::TamperVerdict;
use crate::check::lease::{Leases, Promise};
use crate::check::linearizability::{ObservedRead, Read};
use crate::check::lock::{LockAcquisition, Locks};
use crate::check::outcome::DiagnosedViolation as Diagnosed;
use crate::check::raft::{Position, Raft};
use crate::check::watch::{WatchChecker, WatchOutcome};
use crate::check::{Facts, Violation, ledger::Ledger, members::MembershipHistory};
use crate::check::{purging::CheckpointIndexes, snapshot::CheckpointChecker, state::Hashes};
use crate::{history::History, random::Stream};

#[rustfmt::skip]
pub(crate) mod convergence {
    use super::*;

    /// Checks that all members have ended in the same state.
    pub fn check(facts: &mut Facts, states: &BTreeMap<MemberId, FinalState>) -> Result<(), Violation> { crate::check::convergence::compare_states(facts, states).map_err(Diagnosed::into_plain) }
    /// Checks that the final checkpoints of all members are byte-identical.
    pub fn check_checkpoints(facts: &mut Facts, checkpoints: &BTreeMap<MemberId, Bytes>) -> Result<(), Violation> { crate::check::convergence::compare_checkpoints(facts, checkpoints).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
pub(crate) mod history {
    use super::*;

    /// Checks `history` against the committed Raft log, and for linearizability.
    pub fn check(facts: &mut Facts, ledger: &Ledger, history: &History, stream: &mut Stream) -> Result<TamperVerdict, Violation> { crate::check::history::diagnose(facts, ledger, history, stream).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl Leases {
    /// Checks and records a lease renewal that a member acknowledged.
    pub fn on_renewed(&mut self, facts: &mut Facts, promise: Promise) -> Result<(), Violation> { self.check_renewal(facts, promise).map_err(Diagnosed::into_plain) }
    /// Checks and records a lease grant that a member acknowledged.
    pub fn on_granted(&mut self, facts: &mut Facts, promise: Promise) -> Result<(), Violation> { self.on_promise(facts, promise).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
pub(crate) mod linearizability {
    use super::*;

    /// Checks the response to a write against the committed Raft log.
    pub fn on_write(facts: &mut Facts, ledger: &Ledger, id: u64, arrival_index: u64, result: &Result<Response, RequestError>) -> Result<(), Violation> { crate::check::linearizability::check_write(facts, ledger, id, arrival_index, result).map_err(Diagnosed::into_plain) }
    /// Checks a range response against the reference model, and that it is not stale.
    pub fn on_read(facts: &mut Facts, property: &'static str, ledger: &Ledger, read: &Read<'_>, floor_revision: i64) -> Result<(), Violation> { crate::check::linearizability::check_range(facts, property, ledger, read, floor_revision).map_err(Diagnosed::into_plain) }
    /// Like [`on_read`], for a range request or a read-only transaction.
    pub fn on_observed_read(facts: &mut Facts, property: &'static str, ledger: &Ledger, read: &ObservedRead<'_>, floor_revision: i64) -> Result<(), Violation> { crate::check::linearizability::check_read(facts, property, ledger, read, floor_revision).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl Locks {
    /// Checks that `client` may hold the lock that it has acquired.
    pub fn on_acquired(&mut self, facts: &mut Facts, ledger: &Ledger, client: u64, acquisition: &LockAcquisition) -> Result<(), Violation> { self.check_acquisition(facts, ledger, client, acquisition).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl CheckpointIndexes {
    /// Checks that a WAL write relies on no checkpoint that the member lacks.
    pub fn check_write(&self, facts: &mut Facts, member: MemberId, write: &Write) -> Result<(), Violation> { self.check_wal_write(facts, member, write).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl Raft {
    /// Checks and records a member's Raft state after a step.
    pub fn on_position(&mut self, facts: &mut Facts, ledger: &mut Ledger, member: MemberId, position: Position) -> Result<(), Violation> { self.check_position(facts, ledger, member, position).map_err(Diagnosed::into_plain) }
    /// Checks and records the log that a member has recovered from its disk.
    pub fn on_restart(&mut self, facts: &mut Facts, ledger: &Ledger, member: MemberId, found: &RecoveredLog<'_>) -> Result<(), Violation> { self.check_restart(facts, ledger, member, found).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl CheckpointChecker {
    /// Checks a member's checkpoint at `index` against the committed Raft log.
    pub fn check(&mut self, facts: &mut Facts, known: (&Ledger, &MembershipHistory), member: MemberId, index: u64, checkpoint_bytes: Bytes) -> Result<(), Violation> { self.check_file(facts, known, member, index, checkpoint_bytes).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl Hashes {
    /// Computes `HashKV` at `revision`, and compares it with earlier results.
    pub fn check(&mut self, facts: &mut Facts, member: MemberId, view: &View, revision: i64) -> Result<Option<HashKv>, Violation> { self.compute(facts, member, view, revision).map_err(Diagnosed::into_plain) }
    /// Compares a `HashKV` result with earlier ones for the same revisions.
    pub fn record(&mut self, facts: &mut Facts, member: MemberId, found: HashKv) -> Result<(), Violation> { self.compare(facts, member, found).map_err(Diagnosed::into_plain) }
}

#[rustfmt::skip]
impl WatchChecker {
    /// Checks a watch response and advances [`Self::next`].
    pub fn on_response(&mut self, facts: &mut Facts, ledger: &Ledger, response: &pb::WatchResponse) -> Result<WatchOutcome, Violation> { self.check_response(facts, ledger, response).map_err(Diagnosed::into_plain) }
}
