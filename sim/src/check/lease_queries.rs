//! What members tell of leases: a client that asks is told of each that was there when it asked, and of none that was
//! over by then.

use std::collections::BTreeSet;

use quorate_core::boundary::Response;
use quorate_core::mvcc::View;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::ledger::Ledger;
use super::state::everything;
use super::{Facts, Violation, show};
pub use crate::compat::check_lease_queries::*;

/// A member tells of some leases; of all that there are, or, asked about one, of that one if it knows it. `floor` is the
/// last committed index when it was asked.
pub fn check_listed(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    floor: u64,
    queried_id: Option<i64>,
    reported: &[i64],
) -> Result<(), Violation> {
    let (mut granted, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    for index in floor + 1..=ledger.last() {
        let committed = ledger.get(index).expect("an index of the ledger");
        match &committed.applied {
            Some((_, Ok(Response::LeaseGrant(new)))) => _ = granted.insert(new.id),
            Some((_, Ok(Response::LeaseRevoke(_)))) => revoked.extend(committed.revoked()),
            _ => {}
        }
    }
    let existing: BTreeSet<_> = ledger.model().leases().collect();
    let is_queried = |id: &&i64| queried_id.is_none_or(|queried_id| queried_id == **id);
    let is_missing = |id: &i64| !granted.contains(id) && !reported.contains(id);
    let missing = existing.iter().filter(is_queried).find(|id| is_missing(id));
    let phantom = reported
        .iter()
        .find(|id| !existing.contains(id) && !revoked.contains(id));
    facts.expect(
        "lease.known",
        missing.is_none() && phantom.is_none(),
        || match (missing, phantom) {
            (Some(lease), _) => format!(
                "{} did not report lease {lease}, which existed when the request arrived at \
                 commit index {floor}",
                show::member(member)
            ),
            (None, phantom) => format!(
                "{} reported lease {}, which did not exist when the request arrived at commit \
                 index {floor}",
                show::member(member),
                phantom.unwrap_or(&0)
            ),
        },
    )
}

/// A member tells which keys a lease has: those that its store has with it.
pub fn check_attached(
    facts: &mut Facts,
    member: MemberId,
    response: &pb::LeaseTimeToLiveResponse,
    view: &View,
) -> Result<(), Violation> {
    let stored = view.range(&everything()).map_or(Vec::new(), |all| all.kvs);
    let attached = stored.into_iter().filter(|kv| kv.lease == response.id);
    let expected: BTreeSet<_> = attached.map(|kv| kv.key).collect();
    let keys: BTreeSet<_> = response.keys.iter().cloned().collect();
    facts.expect("lease.known", keys == expected, || {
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

/// A leader tells how long a lease still lasts, when a run has lasted for `elapsed_ns`. Leaders that are new, or stood still,
/// may have given it more than its TTL, which was `granted` if the log is known to say so: an election timeout, and the time for which they stood still, by whatever clock.
pub fn check_remaining_ttl(
    facts: &mut Facts,
    member: MemberId,
    response: &pb::LeaseTimeToLiveResponse,
    granted: Option<i64>,
    elapsed_ns: u64,
) -> Result<(), Violation> {
    const CLOCK_RATE_MAX: i64 = 2;
    const ELECTION_S_MAX: i64 = 60;
    let elapsed = (elapsed_ns / 1_000_000_000) as i64;
    let tolerance = CLOCK_RATE_MAX * elapsed + ELECTION_S_MAX;
    let is_granted = granted.is_none_or(|ttl| [0, ttl].contains(&response.granted_ttl));
    let is_possible =
        is_granted && (-tolerance..=response.granted_ttl + tolerance).contains(&response.ttl);
    facts.expect("lease.known", is_possible, || {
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
    use bytes::Bytes;
    use prost::Message as _;
    use quorate_core::mvcc::Store;
    use quorate_core::types::LeaseId;
    use quorate_proto::raftpb::Entry;

    use super::*;
    use crate::model::Model;

    /// Leases 7 and 8 are granted by the entries 1 and 2, and 7 ends with the third.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(Model::new(1));
        let grant = |id| pb::InternalRaftRequest {
            id: 100,
            lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 2 }),
            ..pb::InternalRaftRequest::default()
        };
        let revoke = pb::InternalRaftRequest {
            id: 101,
            lease_revoke: Some(pb::LeaseRevokeRequest { id: 7 }),
            ..pb::InternalRaftRequest::default()
        };
        for (index, request) in (1..).zip([grant(7), grant(8), revoke]) {
            let payload = Bytes::from(request.encode_to_vec());
            ledger.push(Entry::normal(1, index, payload));
        }
        ledger
    }

    #[test]
    fn detects_impossible_remaining_ttl() {
        let check_granted = |ttl, granted| {
            let response = pb::LeaseTimeToLiveResponse {
                ttl,
                granted_ttl: 5,
                ..pb::LeaseTimeToLiveResponse::default()
            };
            check_remaining_ttl(
                &mut Facts::new(),
                MemberId(1),
                &response,
                granted,
                3_000_000_000,
            )
            .is_ok()
        };
        let check = |ttl| check_granted(ttl, Some(5));
        assert!(check_granted(5, None) && !check_granted(5, Some(4)));
        assert!(check(5) && check(0) && check(-1) && check(71));
        assert!(!check(72) && !check(5_000_000_000) && !check(-67));
    }

    #[test]
    fn detects_wrong_attached_keys() {
        let mut store = Store::new();
        let mut write = store.begin();
        write.put(b"k", b"", LeaseId(7));
        write.end();
        let check = |keys: &[&'static str]| {
            let response = pb::LeaseTimeToLiveResponse {
                id: 7,
                keys: keys.iter().map(|key| (*key).into()).collect(),
                ..pb::LeaseTimeToLiveResponse::default()
            };
            check_attached(&mut Facts::new(), MemberId(1), &response, &store.view()).is_ok()
        };
        assert!(check(&["k"]) && !check(&[]) && !check(&["k", "l"]));
    }

    #[test]
    fn detects_missing_and_revoked_leases() {
        let (ledger, mut facts) = (ledger(), Facts::new());
        let mut check = |floor, queried_id, response: &[i64]| {
            check_listed(
                &mut facts,
                &ledger,
                MemberId(1),
                floor,
                queried_id,
                response,
            )
            .is_ok()
        };
        assert!(check(3, None, &[8]));
        assert!(!check(3, None, &[]), "8 was there");
        assert!(!check(3, None, &[7, 8]), "7 was over");
        // Asked after the first entry, each answer is one of some moment since.
        assert!(check(1, None, &[7]) && check(1, None, &[7, 8]) && check(1, None, &[]));
        assert!(!check(2, None, &[7]), "8 was there");
        assert!(check(3, Some(7), &[]) && check(3, Some(8), &[8]));
        assert!(!check(2, Some(8), &[]) && !check(3, Some(7), &[7]));
        assert!(!check(0, None, &[9]), "it never was");
    }
}
