//! Repairs damaged file-backed values with copies from other members.
//!
//! The member keeps voting meanwhile, and only the requests that need such a value fail. A committed
//! entry cannot fail, so applying stalls until the copy arrives (see `backlog`).
//!
//! The copies stay in memory until a checkpoint holds them. Once they reach a limit, the damage is
//! *wide*, and the checkpoint fetches the remaining values as it writes them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::files::checkpoint::DATABASE;
use crate::machine::node::context::Context;
use crate::primitives::error::RequestError;
use crate::primitives::repair::{Cause, DamagedData, FileDamage, ValueCopy, ValueId, ValueQuery};
use crate::primitives::sizes::Size;
use crate::primitives::types::{MemberId, Time};
use crate::protocol::interface::{InFlight, StopReason};
use crate::state::apply::entry;
use crate::state::member::quorum;
use crate::store::mvcc::DamagedValue;
use crate::store::request::value_reads::ValueReads;

/// The limit on concurrent queries, each of which holds one value per member in memory.
const QUERIES_MAX: Size = Size::new("values queries", 16);
/// The limit on the copies in memory.
const COPIED_BYTES_MAX: Size = Size::new("values copied bytes", 32 << 20);
/// A copy counts as at least this large, because storing it rewrites a chunk of the store.
const COPY_BYTES_MIN: usize = 32 << 10;
/// No further values are requested while this many are missing on all members.
const MISSING_MAX: usize = 1024;
/// A cluster's only member stops once an entry has waited this long for a value.
const SOLE_MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

/// The schedule of the queries for damaged values.
#[derive(Debug, Default)]
pub(in crate::machine::node) struct ValueRepairs {
    /// The size of the copies that were fetched since the last checkpoint.
    copied_bytes: usize,
    in_flight: usize,
    /// The values that no member could supply, and the order and time of their next attempts.
    missing: BTreeMap<ValueId, DamagedValue>,
    retries: VecDeque<ValueId>,
    retry_due: Time,
}

impl ValueRepairs {
    /// Returns the next queries. `stalled_on` is the value that a committed entry waits for.
    pub(in crate::machine::node) fn take_queries(
        &mut self,
        cx: &Context,
        stalled_on: Option<&FileDamage>,
    ) -> Vec<ValueQuery> {
        let damage = cx.state.store.damage();
        if damage.count() == 0 {
            return Vec::new();
        }
        let has_room = !self.is_wide() && self.missing.len() < MISSING_MAX;
        let is_retry_due = self.retry_due <= cx.now;
        let next = || {
            let urgent = || damage.take_new(|it| Some(it) == stalled_on);
            stalled_on
                .and_then(|_| urgent())
                .or_else(|| has_room.then(|| damage.take_new(|_| true))?)
                .or_else(|| self.retries.pop_front_if(|_| is_retry_due))
        };
        let ids = std::iter::from_fn(next).take(QUERIES_MAX.get() - self.in_flight);
        let query = |id| {
            let new = damage.get(id).filter(|_| !self.missing.contains_key(&id));
            ValueQuery {
                id,
                members: cx.state.membership.members().map(|it| it.id).collect(),
                discovery: new.map(|it| (it.key, it.damage)),
            }
        };
        let queries: Vec<_> = ids.map(query).collect();
        self.in_flight += queries.len();
        queries
    }

    pub(in crate::machine::node) fn is_wide(&self) -> bool {
        self.copied_bytes >= COPIED_BYTES_MAX.get()
    }

    /// Records that a checkpoint holds the copies, and all values that it fetched itself.
    pub(in crate::machine::node) fn on_checkpoint(&mut self, cx: &Context) {
        if self.is_wide() {
            cx.state.store.damage().clear();
            self.missing.clear();
            self.retries.clear();
        }
        self.copied_bytes = 0;
    }

    pub(in crate::machine::node) fn is_missing(&self, id: ValueId) -> bool {
        self.missing.contains_key(&id)
    }

    /// Ends a query. Returns the damaged file if the store no longer needs it for this value.
    pub(in crate::machine::node) fn on_copies(
        &mut self,
        cx: &mut Context,
        id: ValueId,
        copies: &[(MemberId, ValueCopy)],
    ) -> Option<FileDamage> {
        let store = &mut cx.state.store;
        self.in_flight = self.in_flight.saturating_sub(1);
        match copies.iter().find(|(_, copy)| id.is_repaired_by(copy)) {
            Some((_, ValueCopy::Found(record))) => {
                self.copied_bytes += record.len().max(COPY_BYTES_MIN);
                store.repair_value(id, record);
            }
            _ if store.has_value(id) => {
                self.missing.insert(id, store.damage().get(id)?);
                self.retries.push_back(id);
                self.retry_due = cx.now.after(cx.config.election_timeout());
                return None;
            }
            _ => {}
        }
        self.missing.remove(&id);
        let damage = store.damage().remove(id)?.damage;
        let data = match damage.path.as_str() {
            DATABASE => DamagedData::Checkpoint,
            _ => DamagedData::Segment(cx.state.index),
        };
        Some(FileDamage { data, ..damage })
    }

    /// Rejects a proposal that needs a value which no member could supply. Once committed, it would
    /// stall all later entries, or lose its response.
    pub(in crate::machine::node) fn check_proposal(
        &self,
        cx: &Context,
        data: &Bytes,
    ) -> Result<(), RequestError> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let reads = entry::with_request(data, ValueReads::with_responses);
        for (start, end) in reads.ok().flatten().unwrap_or_default().ranges() {
            let is_read = |value: &&DamagedValue| match &end[..] {
                [] => value.key == start,
                [0] => value.key >= *start,
                _ => (start..end).contains(&&value.key),
            };
            let mut read = self.missing.values().filter(is_read);
            if let Some(value) = read.find(|it| cx.state.store.is_current(it)) {
                return Err(value.to_error());
            }
        }
        Ok(())
    }

    pub(in crate::machine::node) fn check(&self, cx: &Context, in_flight: &InFlight) {
        let (queries, damage) = (&in_flight.value_queries, cx.state.store.damage());
        assert_eq!(self.in_flight, queries.len(), "value_queries_are_counted");
        assert!(
            queries.len() <= QUERIES_MAX.get(),
            "value_queries_are_bounded"
        );
        assert!(
            self.retry_due <= cx.now.after(cx.config.election_timeout()),
            "value_retry_is_scheduled"
        );
        let is_requested = |id: &ValueId| queries.contains(id) || self.retries.contains(id);
        assert!(
            self.missing.keys().all(is_requested),
            "missing_value_is_retried"
        );
        damage.check_requested(is_requested);
    }
}

/// Handles a failed query on a stalled member. If the peers have moved on, waiting cannot help. The
/// member then stops, but only if a quorum without it has just responded and is undamaged. A member
/// without peers stops once it has `waited` too long for its own disk to recover.
pub(in crate::machine::node) fn give_up_if_gone(
    cx: &mut Context,
    id: ValueId,
    copies: &[(MemberId, ValueCopy)],
    waited: Duration,
) {
    let voters: Vec<_> = cx.state.membership.voters().map(|it| it.id).collect();
    let is_ahead = |voter: &&MemberId| copies.contains(&(**voter, ValueCopy::Gone));
    let ahead: Vec<_> = voters.iter().filter(is_ahead).collect();
    let is_alone = cx.state.membership.members().count() == 1;
    if (ahead.len() >= quorum(voters.len()) || is_alone && waited >= SOLE_MEMBER_TIMEOUT)
        && let Some(value) = cx.state.store.damage().get(id)
    {
        let cause = format!("{}, and no other member can supply it", value.damage);
        cx.lifecycle
            .stop(StopReason::LostState(Cause::Damaged(cause)), &mut cx.out);
    } else if let Some(successor) = ahead.first().filter(|_| cx.consensus.is_leader()) {
        // A stalled leader renews no leases.
        cx.consensus.transfer_leader(**successor);
    }
}
