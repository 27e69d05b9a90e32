//! Checks responses to `LeaseLeases` and `LeaseTimeToLive`. A response must report every lease that
//! existed for the whole duration of the request. It must not report a lease that was gone before
//! the request arrived.

use std::collections::BTreeSet;

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::store::mvcc::View;
use quorate_proto::etcdserverpb as pb;

use super::ledger::Ledger;
use super::state::everything;
use super::{Checked, Facts, show};

/// Checks `reported`, the lease IDs that a member returned for a query. The list must neither omit
/// an existing lease nor include a nonexistent one. A lease that was granted or revoked after the
/// query arrived may be either present or absent.
///
/// The query covers the lease `queried_id`, or all leases if `queried_id` is `None`.
/// `arrival_index` is the commit index at the time when the query arrived.
pub(crate) fn check_listed(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    arrival_index: u64,
    queried_id: Option<i64>,
    reported: &[i64],
) -> Checked {
    let (mut granted, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    for index in arrival_index + 1..=ledger.last() {
        let committed = ledger.at(index);
        match committed.response() {
            Some(Response::LeaseGrant(new)) => _ = granted.insert(new.id),
            Some(Response::LeaseRevoke(_)) => revoked.extend(committed.revoked()),
            _ => {}
        }
    }
    let existing: BTreeSet<_> = ledger.model().leases().collect();
    let is_queried = |id: &&i64| queried_id.is_none_or(|queried_id| queried_id == **id);
    let is_missing = |id: &i64| !granted.contains(id) && !reported.contains(id);
    let missing = existing.iter().filter(is_queried).find(|id| is_missing(id));
    let is_phantom = |id: &&i64| !existing.contains(id) && !revoked.contains(id);
    let wrong = missing.or(reported.iter().find(is_phantom));
    facts.check("lease.known", wrong.is_none(), || {
        let (member, lease) = (show::member(member), wrong.unwrap_or(&0));
        let problem = match missing {
            Some(_) => format!("did not report lease {lease}, which existed"),
            None => format!("reported lease {lease}, which did not exist"),
        };
        format!("{member} {problem} when the request arrived at commit index {arrival_index}")
    })
}

/// Checks that the keys in a `LeaseTimeToLive` response are exactly the keys attached to the lease
/// in the member's store.
pub(crate) fn check_attached(
    facts: &mut Facts,
    member: MemberId,
    response: &pb::LeaseTimeToLiveResponse,
    view: &View,
) -> Checked {
    let stored = match view.range(&everything()) {
        Err(RequestError::DamagedValue { .. }) => return Ok(()),
        read => read.map_or(Vec::new(), |all| all.kvs),
    };
    let attached = stored.into_iter().filter(|kv| kv.lease == response.id);
    let expected: BTreeSet<_> = attached.map(|kv| kv.key).collect();
    let keys: BTreeSet<_> = response.keys.iter().cloned().collect();
    facts.check("lease.known", keys == expected, || {
        let lease = response.id;
        let [keys, expected] =
            [&keys, &expected].map(|keys| show::list(keys.iter().map(|key| show::quoted(key))));
        format!(
            "{} reported the keys {keys} for lease {lease}, but its store has {expected} attached \
             to that lease",
            show::member(member)
        )
    })
}

/// Checks that the TTLs in a `LeaseTimeToLive` response are plausible. `granted` is the TTL of the
/// committed lease grant, if known. `elapsed_ns` is the time since the run started.
///
/// The remaining TTL is allowed to exceed the granted TTL, for two reasons:
///
/// - A new leader extends all leases by an election timeout.
/// - A leader that was paused extends all leases by the length of the pause. The leader measures
///   the pause on its own clock, which may run fast.
pub(crate) fn check_remaining_ttl(
    facts: &mut Facts,
    member: MemberId,
    response: &pb::LeaseTimeToLiveResponse,
    granted: Option<i64>,
    elapsed_ns: u64,
) -> Checked {
    const CLOCK_RATE_MAX: i64 = 2;
    const ELECTION_S_MAX: i64 = 60;
    let elapsed = (elapsed_ns / 1_000_000_000) as i64;
    let tolerance = CLOCK_RATE_MAX * elapsed + ELECTION_S_MAX;
    let is_granted = granted.is_none_or(|ttl| [0, ttl].contains(&response.granted_ttl));
    let is_possible =
        is_granted && (-tolerance..=response.granted_ttl + tolerance).contains(&response.ttl);
    facts.check("lease.known", is_possible, || {
        let (lease, remaining, total) = (response.id, response.ttl, response.granted_ttl);
        let actual = granted.map_or(String::new(), |ttl| format!(" (granted TTL: {ttl} s)"));
        format!(
            "{} reported an impossible TTL for lease {lease}{actual}: {remaining} s of {total} s \
             remaining, {elapsed} s into the run",
            show::member(member)
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::store::mvcc::Store;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_impossible_remaining_ttl() {
        let check_granted = |ttl, granted| {
            let response = pb::LeaseTimeToLiveResponse {
                ttl,
                granted_ttl: 5,
                ..pb::LeaseTimeToLiveResponse::default()
            };
            check_remaining_ttl(&mut Facts::new(), A, &response, granted, 3_000_000_000).is_ok()
        };
        let check = |ttl| check_granted(ttl, Some(5));
        assert!(check_granted(5, None) && !check_granted(5, Some(4)));
        assert!(check(5) && check(0) && check(-1) && check(71));
        assert!(!check(72) && !check(5_000_000_000) && !check(-67));
    }

    #[test]
    fn detects_wrong_attached_keys() {
        let mut store = Store::new();
        store_put(&mut store, "k", "", 7);
        let check = |keys: &[&'static str]| {
            let response = pb::LeaseTimeToLiveResponse {
                id: 7,
                keys: keys.iter().map(|key| (*key).into()).collect(),
                ..pb::LeaseTimeToLiveResponse::default()
            };
            check_attached(&mut Facts::new(), A, &response, &store.view()).is_ok()
        };
        assert!(check(&["k"]) && !check(&[]) && !check(&["k", "l"]));
    }

    #[test]
    fn detects_missing_and_revoked_leases() {
        let ledger = ledger_of([grant(7, 2), grant(8, 2), revoke(7)]);
        let mut facts = Facts::new();
        let mut check = |arrival_index, queried_id, response: &[i64]| {
            check_listed(&mut facts, &ledger, A, arrival_index, queried_id, response).is_ok()
        };
        assert!(check(3, None, &[8]));
        assert!(!check(3, None, &[]), "lease 8 is missing");
        assert!(!check(3, None, &[7, 8]), "lease 7 was already revoked");
        // This request arrived when only entry 1 (the grant of lease 7) was committed. The grant of
        // lease 8 and the revocation of lease 7 are concurrent with it, so the response may reflect
        // either, both or neither.
        assert!(check(1, None, &[7]) && check(1, None, &[7, 8]) && check(1, None, &[]));
        assert!(!check(2, None, &[7]), "lease 8 is missing");
        assert!(check(3, Some(7), &[]) && check(3, Some(8), &[8]));
        assert!(!check(2, Some(8), &[]) && !check(3, Some(7), &[7]));
        assert!(!check(0, None, &[9]), "lease 9 was never granted");
    }
}
