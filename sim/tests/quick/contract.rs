//! Tests the client contract that both simulator tiers share. Times are in seconds.

use quorate_sim::engine::check::client::{Condition, Contract, Failure, Overdue, Scope, Topology};

const SECOND: u64 = 1_000_000_000;
const MEMBERS: &[u64] = &[1, 2, 3];

/// Runs three members for a minute, with the `conditions` from second 10 until `until`.
fn run(
    conditions: &[(Condition, Scope)],
    until: u64,
    leader: fn(u64) -> Option<u64>,
) -> Result<Contract, Overdue> {
    let mut contract = Contract::new(SECOND, 2 * SECOND);
    for second in 0..60 {
        for (condition, scope) in conditions.iter().filter(|_| (10..until).contains(&second)) {
            contract.hold(*condition, *scope, second * SECOND..=second * SECOND);
        }
        let leader = leader(second).map(|it| (it, it));
        contract.observe(
            second * SECOND,
            &Topology {
                members: MEMBERS,
                voters: MEMBERS,
                leader,
                is_leader_throttled: false,
                caught_up: MEMBERS,
            },
        )?;
    }
    Ok(contract)
}

fn cause(contract: &Contract, failure: Failure, member: u64, second: u64) -> Option<Condition> {
    contract.explain(failure, None, member, second * SECOND..=second * SECOND)
}

#[test]
fn each_condition_explains_only_its_documented_failures_and_only_while_it_holds() {
    use Failure::*;
    let manual = std::fs::read_to_string("../docs/reference/guarantees.md")
        .unwrap()
        .to_lowercase();
    let healthy = run(&[], 0, |_| Some(1)).unwrap();
    for &condition in Condition::ALL {
        let row = manual
            .lines()
            .find(|it| it.starts_with(&format!("| {} |", condition.name())));
        let faulty = run(&[(condition, Scope::Member(3))], 20, |_| Some(1)).unwrap();
        for (failure, word) in [
            (Unavailable, "outage"),
            (LostLease, "lease"),
            (NoSpace, "nospace"),
            (EndedWatch, "watch"),
            (Throttled, "outage"),
            (RejectedToken, "token"),
        ] {
            let expected = row
                .unwrap()
                .rsplit('|')
                .nth(1)
                .unwrap()
                .contains(word)
                .then_some(condition);
            assert_eq!(
                [5, 15, 30].map(|at| cause(&faulty, failure, 3, at)),
                [None, expected, None],
                "{condition:?} {failure:?}"
            );
            assert_eq!(
                cause(&faulty, failure, 2, 15),
                expected.filter(|_| failure == NoSpace)
            );
            assert_eq!(cause(&healthy, failure, 3, 15), None);
        }
    }
}

#[test]
fn a_condition_elsewhere_must_hit_the_leader_or_the_quorum() {
    for (scopes, is_explained) in [
        (&[Scope::Member(1)][..], [true, true]),
        (&[Scope::Link(2, 1)], [false, true]),
        (&[Scope::Link(2, 3), Scope::Client(2)], [false, false]),
        (&[Scope::Member(2), Scope::Member(3)], [true, true]),
    ] {
        let conditions: Vec<_> = scopes.iter().map(|it| (Condition::SlowLink, *it)).collect();
        let contract = run(&conditions, 20, |_| Some(1)).unwrap();
        assert_eq!(
            [1, 2].map(|it| cause(&contract, Failure::Unavailable, it, 15).is_some()),
            is_explained,
            "{scopes:?}"
        );
    }
}

#[test]
fn a_dead_leader_explains_one_failover_and_no_lost_lease() {
    let down = [(Condition::Down, Scope::Member(1))];
    let contract = run(&down, 60, |at| Some(if at < 10 { 1 } else { 2 })).unwrap();
    assert_eq!(
        [11, 20].map(|at| cause(&contract, Failure::Unavailable, 3, at)),
        [Some(Condition::Down), None]
    );
    assert_eq!(cause(&contract, Failure::LostLease, 3, 11), None);
    let leaderless = |at| (at < 10).then_some(1);
    assert!(!run(&down, 60, leaderless).unwrap_err().has_leader);
    assert!(
        run(
            &[down[0], (Condition::Partition, Scope::Link(2, 3))],
            60,
            leaderless
        )
        .is_ok()
    );
}
