//! Unit tests for the lessor.

use super::*;

/// The election timeout. A new leader extends the expiry time of every lease by this much.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn at(ms: u64) -> Time {
    Time(ms * 1_000_000)
}

pub(super) fn leader(checkpoint: bool) -> Lessor {
    let mut lessor = Lessor::new(Config {
        ttl_min: 2,
        checkpoint,
    });
    lessor.promote(at(0), ELECTION_TIMEOUT);
    lessor
}

/// A lease whose TTL is long enough that the leader records its remaining TTL in lease checkpoints.
const LONG: LeaseId = LeaseId(3);
const CLEAR_FIRST: Renewal = Renewal::ClearFirst(pb::LeaseCheckpoint {
    id: LONG.0,
    remaining_ttl: 0,
});

/// Returns a leader with lease checkpoints enabled, on which [`LONG`] was granted for 1000 s at
/// time 0.
fn leader_with_long_lease() -> Lessor {
    let mut lessor = leader(true);
    lessor.grant(at(0), LONG, 1000).unwrap();
    lessor
}

fn ttl_at(lessor: &Lessor, ms: u64, id: LeaseId) -> i64 {
    lessor.time_to_live(at(ms), id, false).unwrap().ttl
}

fn expired_ids(lessor: &mut Lessor, ms: u64) -> Vec<i64> {
    let expired = lessor.expired(at(ms), usize::MAX);
    expired.iter().map(|id| id.0).collect()
}

#[test]
fn ttl_min_is_one_and_a_half_elections_rounded_up() {
    assert_eq!(Config::default().ttl_min, 2);
    for (tick_ms, election_ticks, ttl_min) in [(100, 11, 2), (500, 10, 8), (10, 10, 1)] {
        let config = Config::new(Duration::from_millis(tick_ms), election_ticks, false);
        assert_eq!(config.ttl_min, ttl_min);
    }
}

#[test]
fn grant_results_match_etcd() {
    let mut lessor = Lessor::default();
    let mut grant = |id, ttl| lessor.grant(at(0), LeaseId(id), ttl);
    assert_eq!(grant(0, 10), Err(RequestError::LeaseNotFound));
    assert_eq!(grant(1, TTL_MAX + 1), Err(RequestError::LeaseTTLTooLarge));
    assert_eq!(grant(1, TTL_MAX), Ok(TTL_MAX));
    assert_eq!(grant(1, 10), Err(RequestError::LeaseExist));
    assert_eq!(grant(1, TTL_MAX + 1), Err(RequestError::LeaseTTLTooLarge));
    assert_eq!(grant(-5, -7), Ok(2));
    assert_eq!(grant(i64::MAX, 0), Ok(2));
}

#[test]
fn revoke_returns_only_the_attached_keys_in_byte_order() {
    let mut lessor = Lessor::default();
    for id in [i64::MIN, -1, 1, 2, i64::MAX] {
        lessor.grant(at(0), LeaseId(id), 10).unwrap();
        for key in ["b", "a", "ab", "\u{ff}", "c"] {
            assert!(lessor.attach(LeaseId(id), format!("{key}{id}")));
        }
        lessor.detach(LeaseId(id), format!("c{id}").as_bytes());
        lessor.detach(LeaseId(id), b"never attached");
    }
    for id in [1, i64::MAX, -1, i64::MIN, 2] {
        let expected = ["a", "ab", "b", "\u{ff}"].map(|key| format!("{key}{id}").into_bytes());
        assert_eq!(lessor.keys(LeaseId(id)).collect::<Vec<_>>(), expected);
        assert_eq!(lessor.revoke(LeaseId(id)).unwrap(), expected);
        assert_eq!(lessor.revoke(LeaseId(id)), Err(RequestError::LeaseNotFound));
        lessor.check();
    }
    assert!(
        !lessor.attach(LeaseId(1), "a"),
        "a key cannot be attached to a revoked lease"
    );
    lessor.check();
}

#[test]
fn leases_expire_only_on_the_leader() {
    let mut lessor = Lessor::default();
    lessor.grant(at(0), LeaseId(1), 5).unwrap();
    assert_eq!(lessor.deadline(), Time::NEVER);
    assert!(expired_ids(&mut lessor, 1_000_000).is_empty());
    assert_eq!(lessor.renew(at(0), LeaseId(1)), Renewal::NotLeader);
    assert_eq!(
        lessor.time_to_live(at(0), LeaseId(1), false),
        Err(RequestError::LeaderChanged)
    );

    lessor.promote(at(1_000_000), ELECTION_TIMEOUT);
    assert_eq!(
        lessor.deadline(),
        at(1_006_000),
        "the full TTL plus an election timeout"
    );
    assert!(expired_ids(&mut lessor, 1_005_999).is_empty());
    assert_eq!(expired_ids(&mut lessor, 1_006_000), [1]);

    lessor.demote();
    assert_eq!(lessor.deadline(), Time::NEVER);
    assert!(expired_ids(&mut lessor, 2_000_000).is_empty());
    lessor.promote(at(3_000_000), ELECTION_TIMEOUT);
    assert!(expired_ids(&mut lessor, 3_005_999).is_empty());
    lessor.check();
}

#[test]
fn renewal_resets_the_ttl() {
    let mut lessor = leader(false);
    lessor.grant(at(0), LeaseId(1), 5).unwrap();
    assert_eq!(lessor.renew(at(4_999), LeaseId(1)), Renewal::Renewed(5));
    assert_eq!(lessor.renew(at(0), LeaseId(2)), Renewal::Unknown);
    assert!(expired_ids(&mut lessor, 9_998).is_empty());
    assert_eq!(expired_ids(&mut lessor, 9_999), [1]);
    assert_eq!(lessor.renew(at(9_999), LeaseId(1)), Renewal::Expired);
    lessor.check();
    lessor.revoke(LeaseId(1)).unwrap();
    assert_eq!(lessor.renew(at(9_999), LeaseId(1)), Renewal::Unknown);
    lessor.check();
}

#[test]
fn expired_lease_cannot_be_renewed_before_its_revocation_is_proposed() {
    let mut lessor = leader(false);
    lessor.grant(at(0), LeaseId(1), 5).unwrap();
    assert_eq!(lessor.renew(at(5_000), LeaseId(1)), Renewal::Expired);
}

#[test]
fn time_to_live_is_truncated_and_unknown_is_minus_one() {
    let mut lessor = leader(false);
    lessor.grant(at(0), LeaseId(7), 10).unwrap();
    lessor.attach(LeaseId(7), "k");
    let query = |ms, keys| {
        let response = lessor.time_to_live(at(ms), LeaseId(7), keys).unwrap();
        (response.ttl, response.granted_ttl, response.keys)
    };
    assert_eq!(query(0, false), (10, 10, vec![]));
    assert_eq!(query(1, true), (9, 10, vec![Bytes::from_static(b"k")]));
    assert_eq!(query(9_999, false).0, 0);
    assert_eq!(query(10_999, false).0, 0);
    assert_eq!(query(11_000, false).0, -1);
    let unknown = lessor.time_to_live(at(0), LeaseId(8), true).unwrap();
    assert_eq!(
        unknown,
        pb::LeaseTimeToLiveResponse {
            id: 8,
            ttl: -1,
            ..Default::default()
        }
    );
}

#[test]
fn leases_are_ordered_by_remaining_time_on_the_leader_and_by_id_elsewhere() {
    let mut lessor = leader(false);
    for (id, ttl) in [(1, 30), (2, 10), (3, 20), (4, 10)] {
        lessor.grant(at(0), LeaseId(id), ttl).unwrap();
    }
    assert_eq!(lessor.leases(), [2, 4, 3, 1].map(LeaseId));
    lessor.renew(at(9_000), LeaseId(2));
    assert_eq!(
        expired_ids(&mut lessor, 10_000),
        [4],
        "lease 4 is being revoked, and must still be listed"
    );
    assert_eq!(lessor.leases(), [4, 2, 3, 1].map(LeaseId));
    lessor.demote();
    assert_eq!(lessor.leases(), [1, 2, 3, 4].map(LeaseId));
}

#[test]
fn revocations_are_rate_limited_and_retried() {
    let mut lessor = leader(false);
    let in_flight = REVOKES_IN_FLIGHT_MAX as i64;
    for id in 1..=REVOKES_PER_WINDOW as i64 + 10 {
        lessor.grant(at(0), LeaseId(id), 2).unwrap();
    }
    assert_eq!(expired_ids(&mut lessor, 2_000).len(), REVOKES_IN_FLIGHT_MAX);
    assert_eq!(expired_ids(&mut lessor, 2_000).len(), 0);
    assert_eq!(
        lessor.deadline(),
        at(5_000),
        "only a retry is due while the in-flight limit is reached"
    );
    assert_eq!(
        expired_ids(&mut lessor, 5_000),
        (1..=in_flight).collect::<Vec<_>>(),
        "unapplied revocations are retried"
    );

    // From here on, the test applies each revocation immediately. The limit on revocations in
    // flight therefore never stops the loop; only the rate limit does.
    let mut proposed = REVOKES_IN_FLIGHT_MAX;
    for id in 1..=in_flight {
        lessor.revoke(LeaseId(id)).unwrap();
    }
    loop {
        let due = lessor.expired(at(5_001), usize::MAX);
        if due.is_empty() {
            break;
        }
        proposed += due.len();
        for id in due {
            lessor.revoke(id).unwrap();
        }
        lessor.check();
    }
    assert_eq!(proposed, REVOKES_PER_WINDOW);
    assert_eq!(lessor.deadline(), at(5_500));
    assert_eq!(
        lessor.expired(at(5_500), 7).len(),
        7,
        "the caller's limit also applies"
    );
}

#[test]
fn applied_revocation_frees_an_in_flight_slot() {
    let mut lessor = leader(false);
    let last = REVOKES_IN_FLIGHT_MAX as i64 + 1;
    for id in 1..=last {
        lessor.grant(at(0), LeaseId(id), 2).unwrap();
    }
    assert_eq!(expired_ids(&mut lessor, 2_000).len(), REVOKES_IN_FLIGHT_MAX);
    assert_eq!(lessor.deadline(), at(5_000));
    lessor.revoke(LeaseId(3)).unwrap();
    assert!(lessor.deadline() <= at(2_000));
    assert_eq!(expired_ids(&mut lessor, 2_000), [last]);
}

#[test]
fn leases_of_one_ttl_are_spread_after_an_election_and_never_shortened() {
    let mut lessor = Lessor::default();
    for id in 1..=3000 {
        lessor.grant(at(0), LeaseId(id), 60).unwrap();
    }
    lessor.promote(at(0), ELECTION_TIMEOUT);
    lessor.check();
    let expiries: Vec<_> = lessor.leases.values().map(|lease| lease.expiry).collect();
    assert!(expiries.iter().all(|expiry| *expiry >= at(61_000)));
    for second in 61..=64 {
        let within = expiries
            .iter()
            .filter(|expiry| (at(second * 1000)..at(second * 1000 + 1000)).contains(expiry));
        assert_eq!(within.count(), EXPIRIES_PER_SECOND);
    }
    assert_eq!(lessor.renew(at(1_000), LeaseId(3000)), Renewal::Renewed(60));
    assert_eq!(
        ttl_at(&lessor, 1_000, LeaseId(3000)),
        60,
        "a renewal removes the extra delay"
    );
}

#[test]
fn checkpoints_record_the_remaining_ttl_of_long_leases() {
    let mut lessor = leader(true);
    lessor.grant(at(0), LeaseId(1), 300).unwrap();
    lessor.grant(at(0), LeaseId(2), 301).unwrap();
    lessor.grant(at(0), LeaseId(3), 1000).unwrap();
    assert_eq!(lessor.renew(at(1_000), LeaseId(1)), Renewal::Renewed(300));
    assert_eq!(lessor.deadline(), at(300_000));
    assert_eq!(lessor.due_checkpoints(at(299_999)), []);
    let checkpoint = |id, remaining_ttl| pb::LeaseCheckpoint { id, remaining_ttl };
    assert_eq!(
        lessor.due_checkpoints(at(300_000)),
        [checkpoint(2, 1), checkpoint(3, 700)]
    );
    assert_eq!(lessor.due_checkpoints(at(300_000)), []);
    lessor.check();

    // Apply the lease checkpoints. Lease 2 has only 1 s left, so it expires before its next
    // checkpoint would be due. Lease 99 does not exist, and is ignored.
    lessor.checkpoint(at(300_001), LeaseId(2), 1);
    lessor.checkpoint(at(300_001), LeaseId(3), 700);
    lessor.checkpoint(at(300_001), LeaseId(99), 700);
    lessor.check();
    let remaining: Vec<_> = lessor.export().map(|lease| lease.remaining_ttl).collect();
    assert_eq!(remaining, [0, 1, 700]);
    assert_eq!(expired_ids(&mut lessor, 301_000), [1, 2]);
    assert_eq!(lessor.due_checkpoints(at(600_001)), [checkpoint(3, 400)]);
}

#[test]
fn checkpoint_is_skipped_right_after_a_renewal() {
    let mut lessor = leader_with_long_lease();
    assert_eq!(lessor.renew(at(300_000), LONG), Renewal::Renewed(1000));
    assert_eq!(lessor.due_checkpoints(at(300_000)), []);
    assert_eq!(lessor.deadline(), at(600_000));
    assert_eq!(lessor.due_checkpoints(at(600_000)).len(), 1);
}

#[test]
fn renewal_clears_an_applied_checkpoint_first() {
    let mut lessor = leader_with_long_lease();
    lessor.checkpoint(at(300_000), LONG, 700);
    assert_eq!(ttl_at(&lessor, 300_000, LONG), 700);

    assert_eq!(lessor.renew(at(400_000), LONG), CLEAR_FIRST);
    assert_eq!(ttl_at(&lessor, 400_000, LONG), 600, "not renewed yet");
    lessor.checkpoint(at(400_001), LONG, 0);
    assert_eq!(lessor.renew(at(400_001), LONG), Renewal::Renewed(1000));
    lessor.check();
}

#[test]
fn new_leader_uses_the_checkpointed_ttl() {
    let mut lessor = Lessor::new(Config {
        ttl_min: 2,
        checkpoint: true,
    });
    lessor.grant(at(0), LONG, 1000).unwrap();
    lessor.checkpoint(at(0), LONG, 400);
    lessor.promote(at(0), ELECTION_TIMEOUT);
    assert_eq!(ttl_at(&lessor, 0, LONG), 401);
    assert_eq!(
        lessor.deadline(),
        at(300_000),
        "the next checkpoint is scheduled"
    );
    lessor.check();
}

#[test]
fn restored_lessor_equals_the_exported_one() {
    let mut lessor = Lessor::default();
    for id in [5, -3, 1] {
        lessor.grant(at(0), LeaseId(id), id * 10).unwrap();
    }
    lessor.checkpoint(at(0), LeaseId(5), 20);
    lessor.attach(LeaseId(5), "k");
    let rows: Vec<_> = lessor.export().collect();
    let fields = rows.iter().map(|row| (row.id, row.ttl, row.remaining_ttl));
    assert!(fields.eq([(-3, 2, 0), (1, 10, 0), (5, 50, 20)]), "{rows:?}");
    let keys = [
        (LeaseId(5), Bytes::from_static(b"k")),
        (LeaseId(9), Bytes::from_static(b"orphan")),
    ];
    let restored = Lessor::restore(Config::default(), rows.clone(), keys);
    restored.check();
    assert!(!restored.is_leader());
    assert_eq!(restored.export().collect::<Vec<_>>(), rows);
    assert_eq!(restored.keys(LeaseId(5)).collect::<Vec<_>>(), [b"k"]);
}

#[test]
fn renewal_waits_for_an_in_flight_checkpoint() {
    let mut lessor = leader_with_long_lease();
    assert_eq!(lessor.due_checkpoints(at(300_000)).len(), 1);
    // The leader has proposed a lease checkpoint, a Raft entry that stores the remaining TTL of 700
    // s. A renewal must wait until that stored TTL is cleared. Otherwise, after a leader change,
    // the new leader would cut the renewed lease back to 700 s.
    assert_eq!(lessor.renew(at(300_001), LONG), CLEAR_FIRST);
    lessor.checkpoint(at(300_002), LONG, 700);
    assert_eq!(lessor.renew(at(300_003), LONG), CLEAR_FIRST);
    lessor.checkpoint(at(300_004), LONG, 0);
    assert_eq!(lessor.renew(at(300_005), LONG), Renewal::Renewed(1000));
}

/// A renewal must clear the lease's saved remaining TTL, so it proposes a lease checkpoint with a
/// TTL of 0 (a "clear"). Here, a periodic checkpoint is proposed after the clear, and will save a
/// remaining TTL again. The renewal must therefore propose a second clear.
#[test]
fn renewal_waits_for_a_checkpoint_proposed_after_a_clear() {
    let mut lessor = leader_with_long_lease();
    assert_eq!(lessor.due_checkpoints(at(300_000)).len(), 1);
    lessor.checkpoint(at(300_001), LONG, 700);

    assert_eq!(lessor.renew(at(599_999), LONG), CLEAR_FIRST);
    assert!(lessor.is_clearing(LONG));
    assert_eq!(lessor.due_checkpoints(at(600_001)).len(), 1);
    assert!(
        !lessor.is_clearing(LONG),
        "the clear precedes the new checkpoint"
    );
    lessor.checkpoint(at(600_002), LONG, 0);
    assert_eq!(lessor.renew(at(600_003), LONG), CLEAR_FIRST);
    assert!(lessor.is_clearing(LONG));
    lessor.checkpoint(at(600_004), LONG, 400);
    lessor.checkpoint(at(600_005), LONG, 0);
    assert_eq!(lessor.renew(at(600_006), LONG), Renewal::Renewed(1000));
}

#[test]
fn dropped_checkpoints_do_not_block_renewals() {
    let mut lessor = leader_with_long_lease();
    assert_eq!(lessor.due_checkpoints(at(300_000)).len(), 1);
    // The checkpoint above would record the lease's remaining TTL. Before a renewal can succeed,
    // another lease checkpoint must clear that value. This test drops three proposals: the periodic
    // checkpoint above, the checkpoint that the renewal below needs, and the next periodic
    // checkpoint. A later renewal must still succeed.
    assert_eq!(lessor.renew(at(300_001), LONG), CLEAR_FIRST);
    assert_eq!(lessor.due_checkpoints(at(600_000)).len(), 1);
    let mut clears = 0;
    while let Renewal::ClearFirst(checkpoint) = lessor.renew(at(600_001), LONG) {
        lessor.checkpoint(at(600_001), LONG, checkpoint.remaining_ttl);
        clears += 1;
    }
    assert_eq!(clears, 2);
}
