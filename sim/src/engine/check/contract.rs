//! Checks two guarantees to clients: a request executes at most once, and a failed request returns
//! an appropriate error.
//!
//! This module verifies only two things about an error: that this kind of request can return it,
//! and that a timeout is not reported too early. The linearizability checker does a stricter check
//! for an error that comes from applying a Raft entry: the reference model must return the same
//! error.

use std::ops::Range;
use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;

use super::ledger::Ledger;
use super::{Checked, Facts, auth, show};

/// The tolerance for timeouts that fire early. Simulated clocks drift by at most 10%, so a timeout
/// can fire up to `timeout / CLOCK_DRIFT_DIVISOR` early.
const CLOCK_DRIFT_DIVISOR: u32 = 10;

/// The kind of a request, which determines the errors that it may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestCategory {
    /// A request that goes through the Raft log.
    Proposal {
        /// Whether the request puts keys, directly or in a transaction.
        puts: bool,
        /// Whether the request reads or compacts at a specific revision, directly or in a
        /// transaction.
        has_revision: bool,
        /// Whether the request grants a lease.
        grants: bool,
        /// Whether the request revokes a lease.
        revokes: bool,
    },
    /// A linearizable read.
    Read,
    /// A request that only the leader serves, such as a lease renewal.
    OfLeader,
    /// Any other request. The checker accepts every error for it.
    Other,
}

/// Checks that no request was committed twice. Only the requests at Raft index `from` or later are
/// checked.
///
/// Two entries with the same request ID and payload are not always duplicates. After a restart, a
/// member can reuse an ID that is no longer in its Raft log. The payload can repeat too, because a
/// member proposes the same few requests at every startup.
///
/// The check therefore ignores a matching entry that had already left the member's log when the ID
/// was assigned. `log_start_of(id)` returns the index at which the member's log started when the
/// member assigned `id`.
pub(crate) fn check_once(
    facts: &mut Facts,
    ledger: &Ledger,
    from: u64,
    log_start_of: impl Fn(u64) -> u64,
) -> Checked {
    for index in from..=ledger.last() {
        let committed = ledger.at(index);
        let Some((id, _)) = &committed.applied else {
            continue;
        };
        let payload = committed.entry.payload();
        let first = log_start_of(*id);
        let is_same =
            |other: &&u64| **other >= first && ledger.at(**other).entry.payload() == payload;
        let indexes: Vec<_> = ledger.indexes_of(*id).iter().filter(is_same).collect();
        facts.check("contract.once", indexes.len() <= 1, || {
            let locations = indexes.iter().map(|index| format!("index {index}"));
            format!(
                "request {id:x} was committed more than once, at {}",
                locations.collect::<Vec<_>>().join(" and ")
            )
        })?;
    }
    Ok(())
}

/// Checks that `member` did not reuse a request ID from before its restart. `id` is the ID that the
/// member has just assigned, and `log_at_startup` is the range of indexes that its Raft log held
/// when it started. No committed entry in that range may have the same ID.
pub(crate) fn check_id(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    id: u64,
    log_at_startup: &Range<u64>,
) -> Checked {
    let mut indexes = ledger.indexes_of(id).iter();
    let reused_at = indexes.find(|index| log_at_startup.contains(index));
    facts.check("contract.id", reused_at.is_none(), || {
        format!(
            "{} reused the ID of request {id:x}, which is already in its log at index {}",
            show::member(member),
            reused_at.unwrap_or(&0)
        )
    })
}

/// Checks that a request in `category` is allowed to fail with `error`. `waited` is the time that
/// passed before the request failed.
pub fn check_error(
    facts: &mut Facts,
    category: RequestCategory,
    error: &RequestError,
    waited: Duration,
    timeout: Duration,
) -> Checked {
    let has_waited = waited + timeout / CLOCK_DRIFT_DIVISOR >= timeout;
    let is_allowed = match (error, category) {
        (_, RequestCategory::Other) => true,
        (RequestError::Timeout | RequestError::TimeoutDueToLeaderFail, _) => has_waited,
        (RequestError::NotLeader | RequestError::LeaderChanged, category) => {
            category == RequestCategory::OfLeader
        }
        (
            RequestError::Compacted | RequestError::FutureRev,
            RequestCategory::Proposal { has_revision, .. },
        ) => has_revision,
        (RequestError::LeaseNotFound, RequestCategory::Proposal { puts, revokes, .. }) => {
            puts || revokes
        }
        (
            RequestError::LeaseExist | RequestError::LeaseTTLTooLarge,
            RequestCategory::Proposal { grants, .. },
        ) => grants,
        (RequestError::KeyNotFound, RequestCategory::Proposal { puts, .. }) => puts,
        (RequestError::NoSpace, RequestCategory::Proposal { puts, grants, .. }) => puts || grants,
        (RequestError::RequestTooManyRequests, _) => true,
        // Accept the `Corrupt` error for any proposal here. The linearizability checker separately
        // verifies that this error is the correct result of applying the proposal.
        (RequestError::Corrupt, RequestCategory::Proposal { .. }) => true,
        (error, RequestCategory::Proposal { .. }) => auth::is_auth_error(error),
        _ => false,
    };
    facts.check("contract.error", is_allowed, || {
        let request = match category {
            RequestCategory::Proposal { .. } => "a write",
            RequestCategory::Read => "a linearizable read",
            RequestCategory::OfLeader => "a leader-only request",
            RequestCategory::Other => "a request",
        };
        format!(
            "{request} failed with an error that is not valid for it: {} after {waited:?}, with a \
             request timeout of {timeout:?}",
            show::error(error)
        )
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_request_committed_twice() {
        let (mut ledger, mut facts, mut results) = (ledger_of([]), Facts::new(), Vec::new());
        for (index, id, key) in [(1, 7, "a"), (2, 8, "a"), (3, 7, "b"), (4, 7, "a")] {
            commit(&mut ledger, with_id(id, put(key, "")));
            results.push(check_once(&mut facts, &ledger, index, |_| 0).is_ok());
        }
        assert_eq!(results, [true, true, true, false]);
        // Entries 1 and 4 have the same request ID and payload. Now suppose that the log of the
        // member that proposed entry 4 started at index 2. That member did not have entry 1, so it
        // could not know that the ID had been used. The check must then pass.
        check_once(&mut facts, &ledger, 4, |_| 2).unwrap();
    }

    #[test]
    fn detects_reuse_of_request_id_from_own_log() {
        let ledger = ledger_of([7, 8, 9].map(|id| with_id(id, put("k", ""))));
        let mut facts = Facts::new();
        let mut check = |id| check_id(&mut facts, &ledger, A, id, &(2..3)).is_ok();
        assert_eq!([7, 8, 9, 10].map(&mut check), [true, false, true, true]);
    }

    #[test]
    fn detects_errors_invalid_for_the_request() {
        let put = RequestCategory::Proposal {
            puts: true,
            has_revision: false,
            grants: false,
            revokes: false,
        };
        let timeout = Duration::from_secs(5);
        let check = |category, error, seconds| {
            let waited = Duration::from_secs(seconds);
            check_error(&mut Facts::new(), category, &error, waited, timeout).is_ok()
        };
        assert!(check(put, RequestError::Timeout, 5));
        assert!(!check(put, RequestError::Timeout, 3), "too early");
        assert!(check(put, RequestError::LeaseNotFound, 0));
        assert!(!check(put, RequestError::Compacted, 0));
        assert!(!check(put, RequestError::LeaseExist, 0));
        assert!(check(RequestCategory::OfLeader, RequestError::NotLeader, 0));
        assert!(!check(RequestCategory::Read, RequestError::NotLeader, 0));
        assert!(!check(RequestCategory::Read, RequestError::Corrupt, 0));
    }
}
