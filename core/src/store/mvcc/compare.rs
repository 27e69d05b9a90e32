//! Evaluates a transaction's comparisons, and validates the revisions of the transaction's range
//! requests.
//!
//! Both steps read the store as it was before the outermost transaction began. The comparisons in a
//! nested transaction therefore do not see earlier writes of the same request.

use std::sync::Arc;
use std::task::Poll;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::mvccpb::KeyValue;

use super::View;
use super::budget::Budget;
use super::scan::{Locked, Scan};
use super::state::{KeyRange, Shared};
use super::stored_record::StoredRecord;
use crate::primitives::error::RequestError;

/// An unfinished comparison of a key range. Every call must pass the same comparison.
#[derive(Debug)]
pub(crate) struct PausedCompare {
    scan: Scan,
    has_found_key: bool,
    /// The records that the scan has found, and that are not compared yet.
    records: std::vec::IntoIter<StoredRecord>,
}

/// Returns whether all `compares` are true at `revision`.
pub(super) fn all_hold(
    shared: &Arc<Shared>,
    revision: i64,
    compares: &[pb::Compare],
) -> Result<bool, RequestError> {
    for compare in compares {
        if !Budget::unlimited(|budget| poll_compare(shared, revision, compare, &mut None, budget))?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether `compare` is true at `revision`. Pauses once `budget` is spent, and leaves the
/// progress in `paused`. Fails on a damaged value.
pub(super) fn poll_compare(
    shared: &Arc<Shared>,
    revision: i64,
    compare: &pb::Compare,
    paused: &mut Option<PausedCompare>,
    budget: &mut Budget,
) -> Poll<Result<bool, RequestError>> {
    let keys = KeyRange::new(&compare.key, &compare.range_end);
    let by_value = is_target(compare, CompareTarget::Value);
    if compare.range_end.is_empty() && !by_value {
        budget.spend(1);
        return Poll::Ready(Ok(metadata_holds(shared, revision, compare)));
    }
    let decode = |record: StoredRecord| match by_value {
        true => shared.damage.check(record.decode()),
        false => Ok(record.decode_without_value()),
    };
    let mut progress = paused.take().unwrap_or_else(|| PausedCompare {
        scan: Scan::new(revision),
        has_found_key: false,
        records: Default::default(),
    });
    loop {
        while let Some(next) = progress.records.as_slice().first() {
            if by_value && budget.pauses_for(next) {
                *paused = Some(progress);
                return Poll::Pending;
            }
            let kv = decode(progress.records.next().expect("a record is left"))?;
            budget.spend_bytes(kv.value.len());
            if !holds_for(compare, &kv) {
                return Poll::Ready(Ok(false));
            }
        }
        if progress.scan.is_done() {
            break;
        }
        if budget.is_spent() {
            *paused = Some(progress);
            return Poll::Pending;
        }
        let state = shared.read();
        let store = Locked {
            shared,
            state: &state,
        };
        let (scan, mut records) = (&mut progress.scan, Vec::new());
        let collected = scan.collect(store, keys, usize::MAX, &mut records, budget);
        drop(state);
        progress.has_found_key |= !records.is_empty();
        if collected.is_err() {
            return Poll::Ready(Ok(false));
        }
        progress.records = records.into_iter();
    }
    Poll::Ready(Ok(progress.has_found_key || holds_without_key(compare)))
}

/// Evaluates a comparison of one key's revisions, version or lease. Every Kubernetes write has one,
/// so this neither allocates nor copies the record.
fn metadata_holds(shared: &Shared, revision: i64, compare: &pb::Compare) -> bool {
    let state = shared.read();
    if revision < state.floor {
        // As in a scan, a snapshot has replaced the store.
        return false;
    }
    let row = state.get(&compare.key, revision);
    if row.is_tombstone() {
        return holds_without_key(compare);
    }
    let fields = state.arena.metadata(row);
    let kv = KeyValue {
        create_revision: fields.create,
        mod_revision: fields.modified,
        version: fields.version,
        lease: fields.lease,
        ..KeyValue::default()
    };
    holds_for(compare, &kv)
}

impl View {
    /// Returns whether `compare` is true now, or `None` if that would wait for the disk.
    pub(crate) fn holds_if_cached(&self, compare: &pb::Compare) -> Option<bool> {
        let needs_record = [CompareTarget::Value, CompareTarget::Lease];
        let request = pb::RangeRequest {
            key: compare.key.clone(),
            range_end: compare.range_end.clone(),
            keys_only: !needs_record.contains(&compare.target()),
            ..Default::default()
        };
        let kvs = self.range_if_cached(&request).ok()??.kvs;
        let all_hold = kvs.iter().all(|kv| holds_for(compare, kv));
        Some(all_hold && (!kvs.is_empty() || holds_without_key(compare)))
    }
}

/// If the compare's range contains no key, a compare of the value always fails. For any other
/// target, such as the version, the missing key's field counts as zero.
fn holds_without_key(compare: &pb::Compare) -> bool {
    !is_target(compare, CompareTarget::Value) && holds_for(compare, &KeyValue::default())
}

fn is_target(compare: &pb::Compare, target: CompareTarget) -> bool {
    compare.target == target as i32
}

fn holds_for(compare: &pb::Compare, kv: &KeyValue) -> bool {
    use {CompareTarget as Target, TargetUnion as Operand};

    // An operand whose type does not match the target is treated as zero.
    let ordering = match (Target::try_from(compare.target), &compare.target_union) {
        (Ok(Target::Value), Some(Operand::Value(value))) => kv.value.cmp(value),
        (Ok(Target::Value), _) => kv.value[..].cmp(&[]),
        (Ok(Target::Create), Some(Operand::CreateRevision(it))) => kv.create_revision.cmp(it),
        (Ok(Target::Create), _) => kv.create_revision.cmp(&0),
        (Ok(Target::Mod), Some(Operand::ModRevision(it))) => kv.mod_revision.cmp(it),
        (Ok(Target::Mod), _) => kv.mod_revision.cmp(&0),
        (Ok(Target::Version), Some(Operand::Version(it))) => kv.version.cmp(it),
        (Ok(Target::Version), _) => kv.version.cmp(&0),
        (Ok(Target::Lease), Some(Operand::Lease(it))) => kv.lease.cmp(it),
        (Ok(Target::Lease), _) => kv.lease.cmp(&0),
        (Err(_), _) => std::cmp::Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

/// Validates the revision of a range request inside a transaction.
///
/// A negative revision is compared with the compact revision like any other, so it can fail with
/// `Compacted`. The compact revision is -1 until the first compaction. A range request outside a
/// transaction behaves differently: it treats every negative revision as the current revision.
pub(super) fn check_range(
    shared: &Shared,
    current: i64,
    request: &pb::RangeRequest,
) -> Result<(), RequestError> {
    match request.revision {
        0 => Ok(()),
        requested if requested > current => Err(RequestError::FutureRev),
        requested if requested < shared.read().compacted => Err(RequestError::Compacted),
        _ => Ok(()),
    }
}
