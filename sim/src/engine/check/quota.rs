//! Checks quota enforcement: a member rejects a write for lack of space if, and only if, the write
//! would exceed its quota.
//!
//! The checker computes the cost of a request and a lower bound on the database size without using
//! any code from `quorate_core`. It therefore detects wrong accounting as well as a skipped quota
//! check.

use quorate_core::primitives::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::{Checked, Facts, show};

/// The fixed number of bytes that etcd counts against the quota for a put, in addition to its key
/// and value.
const PUT_BYTES: u64 = 256;
/// The number of bytes that etcd counts against the quota for a lease grant.
const LEASE_BYTES: u64 = 64;

/// A member's quota and its database size while it handled a request.
#[derive(Clone, Copy, Debug)]
pub struct QuotaUsage {
    /// The member's database quota.
    pub quota_bytes: u64,
    /// The database size when the request arrived at the member.
    pub came_bytes: u64,
    /// A lower bound on how large the database was when the member applied the request. `None` if
    /// no bound is known.
    pub applied_bytes: Option<u64>,
}

/// Checks that a successful request fit within the quota, both on arrival and when it was applied.
pub(crate) fn check_success(
    facts: &mut Facts,
    member: MemberId,
    request: &pb::InternalRaftRequest,
    usage: QuotaUsage,
) -> Checked {
    let cost_bytes = cost_bytes(request);
    if cost_bytes == 0 {
        return Ok(());
    }
    let quota_bytes = usage.quota_bytes;
    let mut check = |when: &str, bytes: u64| {
        let fits = bytes + cost_bytes < quota_bytes;
        facts.check("quota.refused", fits, || {
            format!(
                "{} acknowledged a write of {cost_bytes} bytes, but its database already used \
                 {bytes} of its {quota_bytes}-byte quota when the request {when}",
                show::member(member)
            )
        })
    };
    check("arrived", usage.came_bytes)?;
    match usage.applied_bytes {
        Some(bytes) => check("was applied", bytes),
        None => Ok(()),
    }
}

/// Checks that a no-space error from applying `request` was justified: the request's size plus the
/// database size could have reached the quota. `peak_bytes` is an upper bound on the database size
/// at the time that the member applied the request.
pub(crate) fn check_no_space(
    facts: &mut Facts,
    member: MemberId,
    request: &pb::InternalRaftRequest,
    peak_bytes: u64,
    quota_bytes: u64,
) -> Checked {
    let cost_bytes = cost_bytes(request);
    let exceeds_quota = cost_bytes > 0 && peak_bytes + cost_bytes >= quota_bytes;
    facts.check("quota.space", exceeds_quota, || {
        format!(
            "{} rejected a write of {cost_bytes} bytes for lack of space, but its database used \
             at most {peak_bytes} of its {quota_bytes}-byte quota",
            show::member(member)
        )
    })
}

/// Checks that the database size that a member reports, `size_bytes`, is at least the size of an
/// empty database (`empty_bytes`) plus the keys and values in `kvs`.
pub fn check_size(
    facts: &mut Facts,
    member: MemberId,
    (size_bytes, empty_bytes): (u64, u64),
    kvs: &[quorate_proto::mvccpb::KeyValue],
) -> Checked {
    let held_bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    let least_bytes = empty_bytes + held_bytes as u64;
    facts.check("quota.refused", size_bytes >= least_bytes, || {
        format!(
            "{} reports a database size of {size_bytes} bytes, but its keys and values need at \
             least {least_bytes} bytes",
            show::member(member)
        )
    })
}

/// Returns the quota cost of a request, as etcd computes it. A transaction costs as much as its
/// more expensive branch.
pub fn cost_bytes(request: &pb::InternalRaftRequest) -> u64 {
    let put = request.put.as_ref().map_or(0, cost_of_put);
    let txn = request.txn.as_ref().map_or(0, cost_of_txn);
    let grant = request.lease_grant.as_ref().map_or(0, |_| LEASE_BYTES);
    put + txn + grant
}

fn cost_of_put(put: &pb::PutRequest) -> u64 {
    PUT_BYTES + put.key.len() as u64 + put.value.len() as u64
}

fn cost_of_txn(txn: &pb::TxnRequest) -> u64 {
    let branches = [&txn.success, &txn.failure].map(|branch| {
        let costs = branch.iter().map(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => cost_of_put(put),
            Some(Request::RequestTxn(txn)) => cost_of_txn(txn),
            _ => 0,
        });
        costs.sum::<u64>()
    });
    branches[0].max(branches[1])
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_put_accepted_over_quota() {
        let mut facts = Facts::new();
        let mut check = |arrival_bytes, applied_bytes| {
            let usage = QuotaUsage {
                quota_bytes: 1000,
                came_bytes: arrival_bytes,
                applied_bytes,
            };
            let result = check_success(&mut facts, A, &put("k", "v"), usage);
            result.map_err(|violation| violation.property())
        };
        // The put costs 258 bytes (256 plus its key and value), and the total must stay below the
        // quota of 1000. The put therefore fits in a database of 741 bytes, but not in one of 742.
        assert_eq!(check(741, None), Ok(()));
        assert_eq!(check(741, Some(741)), Ok(()));
        assert_eq!(check(742, None), Err("quota.refused"));
        assert_eq!(check(0, Some(742)), Err("quota.refused"));
        assert!(facts.iter().any(|fact| fact == ("quota.refused", 6)));
    }

    #[test]
    fn delete_is_allowed_over_quota() {
        let mut facts = Facts::new();
        let usage = QuotaUsage {
            quota_bytes: 1000,
            came_bytes: 5000,
            applied_bytes: Some(5000),
        };
        check_success(&mut facts, A, &delete("k", ""), usage).unwrap();
        assert!(facts.iter().any(|fact| fact == ("quota.refused", 0)));
    }

    #[test]
    fn detects_nospace_error_under_quota() {
        let mut facts = Facts::new();
        let mut check =
            |peak_bytes, request| check_no_space(&mut facts, A, request, peak_bytes, 1000).is_ok();
        let (write, empty) = (put("k", "v"), pb::InternalRaftRequest::default());
        assert!(check(742, &write));
        assert!(!check(741, &write));
        assert!(!check(5000, &empty), "an empty request needs no space");
    }

    #[test]
    fn detects_underreported_database_size() {
        let kv = KeyValue {
            key: "key".into(),
            value: "value".into(),
            ..KeyValue::default()
        };
        let mut facts = Facts::new();
        let kvs = [kv];
        check_size(&mut facts, A, (108, 100), &kvs).unwrap();
        assert!(check_size(&mut facts, A, (107, 100), &kvs).is_err());
    }

    #[test]
    fn transaction_costs_its_larger_branch_including_nested_transactions() {
        let inner = txn(&[], &[put("k", "1234")], &[]);
        let outer = txn(&[], &[put("k", "")], &[inner, range("k", "")]);
        assert_eq!(cost_bytes(&outer), 261);
        assert_eq!(cost_bytes(&grant(7, 2)), 64);
    }
}
