//! White-box linearizability checker. It can see the committed Raft log, which defines the order of
//! operations, so it does not have to search for a valid order.

use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::ledger::Ledger;
use super::outcome::Checked;
use super::symptoms::Symptom;
use super::{Facts, auth, show};
use crate::runtime::record::summary;

/// Returns whether `error` comes from applying a committed Raft entry to the store. Other errors,
/// such as timeouts, do not reveal whether the request was applied or with what result.
pub(crate) fn is_apply_error(error: &RequestError) -> bool {
    auth::is_auth_error(error)
        || matches!(
            error,
            RequestError::Compacted
                | RequestError::FutureRev
                | RequestError::LeaseNotFound
                | RequestError::LeaseExist
                | RequestError::KeyNotFound
                | RequestError::NoSpace
                | RequestError::Corrupt
        )
}

/// Checks the response to the write request `id`. The response must match the result that the
/// reference model gave for the request's Raft entry. `arrival_index` is the last committed index
/// when the request arrived.
pub(crate) fn check_write(
    facts: &mut Facts,
    ledger: &Ledger,
    id: u64,
    arrival_index: u64,
    result: &Result<Response, RequestError>,
) -> Checked {
    if result.as_ref().is_err_and(|error| !is_apply_error(error)) {
        return Ok(());
    }
    let indexes = ledger.indexes_of(id);
    let applied = |index: &u64| ledger.at(*index).applied.as_ref().map(|(_, result)| result);
    // Several entries can have this request ID, because a member whose clock moved backward can
    // reuse an ID. Consider only the entries that were committed after this request arrived.
    let fits = |index: &u64| *index > arrival_index && applied(index) == Some(result);
    let symptom = match indexes.last() {
        Some(index) if *index > arrival_index && applied(index).is_some() => {
            Symptom::WrongWriteResponse
        }
        Some(_) => Symptom::ResponseOfOldEntry,
        None => Symptom::UncommittedWrite,
    };
    facts.check(symptom, indexes.iter().any(fits), || {
        let outcome = show::outcome(result);
        match indexes.last().map(|index| (index, applied(index))) {
            Some((index, Some(expected))) if *index > arrival_index => {
                let difference = show::result_difference(result, expected, show::difference);
                format!(
                    "the response to request {id:x} does not match the result of entry {index}: \
                     {difference}"
                )
            }
            Some((index, _)) => format!(
                "an old entry was reported as the result of request {id:x}: the response was \
                 {outcome}, but entry {index} was committed before the request arrived"
            ),
            None => format!(
                "request {id:x} is not in the committed log, but the response was {outcome}"
            ),
        }
    })
}

/// A read request and the member's response.
#[derive(Debug)]
pub enum Reading<'a> {
    /// A range request and its response.
    Range(
        &'a pb::RangeRequest,
        &'a Result<pb::RangeResponse, RequestError>,
    ),
    /// A read-only transaction and its response.
    Txn(
        &'a pb::TxnRequest,
        &'a Result<pb::TxnResponse, RequestError>,
    ),
}

/// A range request, its response, and the state of the store that served it.
#[derive(Debug)]
pub struct Read<'a> {
    /// The client's request.
    pub request: &'a pb::RangeRequest,
    /// The member's response.
    pub result: &'a Result<pb::RangeResponse, RequestError>,
    /// The store's revision when it served the read.
    pub revision: i64,
    /// The store's compact revision when it served the read.
    pub compacted: i64,
}

/// Checks a range response against the reference model. Also checks that the read is not stale: the
/// store's revision must have been at least `floor_revision` when it served the read.
pub fn check_range(
    facts: &mut Facts,
    property: &'static str,
    ledger: &Ledger,
    read: &Read<'_>,
    floor_revision: i64,
) -> Checked {
    let observed = ObservedRead {
        reading: Reading::Range(read.request, read.result),
        revision: read.revision,
        compacted: read.compacted,
    };
    check_read(facts, property, ledger, &observed, floor_revision)
}

/// A range request or read-only transaction, and the state of the store that served it.
#[derive(Debug)]
pub struct ObservedRead<'a> {
    /// The request and its response.
    pub reading: Reading<'a>,
    /// The store's revision when it served the read.
    pub revision: i64,
    /// The store's compact revision when it served the read.
    pub compacted: i64,
}

/// Checks the response to a range request or read-only transaction. The response must contain only
/// committed data, and must match the reference model, which `ledger` builds from the committed
/// Raft log. `floor_revision` is the lowest revision at which the member was allowed to serve the
/// read.
pub fn check_read(
    facts: &mut Facts,
    property: &'static str,
    ledger: &Ledger,
    read: &ObservedRead<'_>,
    floor_revision: i64,
) -> Checked {
    use Symptom::*;
    let other = Other(property);
    let [stale, dirty, wrong_range, wrong_txn] = match property {
        "linearizable.read" => [StaleRead, DirtyRead, WrongRange, WrongTxn],
        "serializable.read" => [
            NonMonotonicRead,
            other,
            WrongSerializableRange,
            WrongSerializableTxn,
        ],
        _ => [other; 4],
    };
    facts.check(stale, read.revision >= floor_revision, || {
        let reason = match property {
            "serializable.read" => "had already been served",
            _ => "was already committed when the read arrived",
        };
        format!(
            "a read was served from old data: it saw revision {}, but revision {floor_revision} \
             {reason}",
            read.revision
        )
    })?;
    let newest = ledger.model().revision();
    facts.check(dirty, read.revision <= newest, || {
        format!(
            "a read saw uncommitted data at revision {}, but the latest committed revision is \
             {newest}",
            read.revision
        )
    })?;
    let (model, revision, compacted) = (ledger.model(), read.revision, read.compacted);
    match read.reading {
        Reading::Range(request, result) => {
            let expected = model.range(request, revision, compacted);
            facts.check(wrong_range, *result == expected, || {
                let difference = show::result_difference(result, &expected, show::range_difference);
                format!(
                    "a read returned the wrong result for {} at revision {revision}: {difference}",
                    show::keys(&request.key, &request.range_end)
                )
            })
        }
        Reading::Txn(request, result) => {
            let expected = model.read_txn(request, revision, compacted);
            facts.check(wrong_txn, *result == expected, || {
                let difference = show::result_difference(result, &expected, show::difference);
                format!(
                    "a read-only transaction returned the wrong result at revision {revision} \
                     ({}): {difference}",
                    summary::txn(request).text
                )
            })
        }
    }
}

/// Returns whether a read-only transaction may be served from possibly stale local state. The
/// transaction must have at least one operation, and all of its operations must be serializable
/// ranges. A transaction with only comparisons is linearizable, because a comparison has no
/// `serializable` flag.
pub fn may_be_stale(txn: &pb::TxnRequest) -> bool {
    let operations = || txn.success.iter().chain(&txn.failure);
    let is_serializable_range = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => range.serializable,
        _ => false,
    };
    operations().next().is_some() && operations().all(is_serializable_range)
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::compare::CompareResult;

    use super::*;
    use crate::engine::check::fixtures::*;
    use crate::engine::check::state::everything;

    /// Returns a committed Raft log with one put, which has request ID 9 and index 1.
    fn ledger() -> Ledger {
        ledger_of([with_id(9, put("k", "v"))])
    }

    /// Returns whether the checker accepts a linearizable read that was served at `revision`, given
    /// that revision `floor` was already committed when the read arrived.
    fn accepts(reading: Reading<'_>, revision: i64, floor: i64) -> bool {
        let read = ObservedRead {
            reading,
            revision,
            compacted: -1,
        };
        let facts = &mut Facts::new();
        check_read(facts, "linearizable.read", &ledger(), &read, floor).is_ok()
    }

    fn put_response(revision: i64) -> Result<Response, RequestError> {
        Ok(Response::Put(pb::PutResponse {
            header: Some(crate::oracle::model::header(revision)),
            prev_kv: None,
        }))
    }

    #[test]
    fn detects_response_that_does_not_match_its_entry() {
        let (ledger, mut facts) = (ledger(), Facts::new());
        check_write(&mut facts, &ledger, 9, 0, &put_response(2)).unwrap();
        check_write(&mut facts, &ledger, 5, 0, &Err(RequestError::Timeout)).unwrap();
        for (id, floor, result) in [
            (9, 0, put_response(3)),
            (9, 1, put_response(2)),
            (5, 0, put_response(2)),
            (9, 0, Err(RequestError::LeaseNotFound)),
        ] {
            let checked = check_write(&mut facts, &ledger, id, floor, &result);
            assert_eq!(violated(checked), "linearizable.write");
        }
    }

    #[test]
    fn detects_stale_uncommitted_and_wrong_reads() {
        let (ledger, request) = (ledger(), everything());
        let old = ledger.model().range(&request, 1, -1);
        let new = ledger.model().range(&request, 2, -1);
        let check =
            |result, revision, floor| accepts(Reading::Range(&request, result), revision, floor);
        assert!(check(&new, 2, 2));
        assert!(check(&old, 1, 1));
        assert!(!check(&old, 1, 2), "stale");
        assert!(!check(&new, 3, 2), "uncommitted revision");
        assert!(!check(&old, 2, 2), "wrong data for the revision");
    }

    #[test]
    fn compare_only_transaction_is_a_linearizable_read() {
        let key_exists = version_is("k", CompareResult::Greater, 0);
        let (ledger, request) = (ledger(), txn(&[key_exists], &[], &[]).txn.unwrap());
        assert!(!may_be_stale(&request));
        let old = ledger.model().read_txn(&request, 1, -1);
        let new = ledger.model().read_txn(&request, 2, -1);
        assert!(!old.as_ref().unwrap().succeeded && new.as_ref().unwrap().succeeded);
        let check =
            |result, revision, floor| accepts(Reading::Txn(&request, result), revision, floor);
        assert!(check(&new, 2, 2));
        assert!(!check(&old, 1, 2), "stale");
        assert!(!check(&old, 2, 2), "wrong data for the revision");
    }
}
