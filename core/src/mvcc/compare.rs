//! Evaluates transaction compares, and validates the revisions of ranges in transactions.
//!
//! Both use the state before the transaction, even for nested transactions.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::mvccpb::KeyValue;

use super::range::Scan;
use super::state::{KeyRange, Shared};
use super::stored_record::StoredRecord;
use crate::error::RequestError;

/// Returns whether all `compares` are true at `revision`.
pub(super) fn all_hold(shared: &Shared, revision: i64, compares: &[pb::Compare]) -> bool {
    compares
        .iter()
        .all(|compare| holds(shared, revision, compare).unwrap_or(false))
}

fn holds(shared: &Shared, revision: i64, compare: &pb::Compare) -> Result<bool, RequestError> {
    let mut scan = Scan::new(
        shared,
        KeyRange::new(&compare.key, &compare.range_end),
        revision,
    );
    let decode = if is_target(compare, CompareTarget::Value) {
        StoredRecord::decode
    } else {
        StoredRecord::decode_without_value
    };
    let mut records = Vec::new();
    let mut found = false;
    while !scan.is_done() {
        scan.collect(&shared.read(), usize::MAX, &mut records)?;
        found |= !records.is_empty();
        if !records
            .drain(..)
            .all(|record| holds_for(compare, &decode(record)))
        {
            return Ok(false);
        }
    }
    // If no key matched, a value compare always fails, and other targets compare as zero.
    Ok(found
        || (!is_target(compare, CompareTarget::Value) && holds_for(compare, &KeyValue::default())))
}

fn is_target(compare: &pb::Compare, target: CompareTarget) -> bool {
    compare.target == target as i32
}

fn holds_for(compare: &pb::Compare, kv: &KeyValue) -> bool {
    let union = compare.target_union.as_ref();
    // An operand whose type does not match the target is treated as zero.
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let operand = if let Some(TargetUnion::Value(value)) = union {
                &value[..]
            } else {
                &[]
            };
            kv.value[..].cmp(operand)
        }
        Ok(CompareTarget::Create) => {
            let operand = if let Some(TargetUnion::CreateRevision(number)) = union {
                *number
            } else {
                0
            };
            kv.create_revision.cmp(&operand)
        }
        Ok(CompareTarget::Mod) => {
            let operand = if let Some(TargetUnion::ModRevision(number)) = union {
                *number
            } else {
                0
            };
            kv.mod_revision.cmp(&operand)
        }
        Ok(CompareTarget::Version) => {
            let operand = if let Some(TargetUnion::Version(number)) = union {
                *number
            } else {
                0
            };
            kv.version.cmp(&operand)
        }
        Ok(CompareTarget::Lease) => {
            let operand = if let Some(TargetUnion::Lease(number)) = union {
                *number
            } else {
                0
            };
            kv.lease.cmp(&operand)
        }
        Err(_) => std::cmp::Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

/// Validates the revision of a range request inside a transaction. A negative revision can fail as
/// compacted here, whereas a standalone range treats it as the current revision.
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
