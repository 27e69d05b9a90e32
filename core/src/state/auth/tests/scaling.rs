//! Tests that the cost of auth changes and permission checks does not grow with unrelated state.

use std::cell::Cell;
use std::sync::Arc;

use quorate_proto::etcdserverpb::request_op::Request;

use super::*;
use crate::primitives::types::{LeaseId, Time};
use crate::state::auth::permit;
use crate::store::lease::Lessor;
use crate::testing::requests::{op, put_request, txn_request};

const SIZE: usize = 200;

thread_local! {
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Records work: ranges merged, binary searches, or users modified.
pub(in crate::state::auth) fn count_steps(steps: usize) {
    STEPS.set(STEPS.get() + steps);
}

fn steps_of(work: impl FnOnce()) -> usize {
    let before = STEPS.get();
    work();
    STEPS.get() - before
}

/// Applies a request without checking the invariants, because that check would count as steps.
fn change(auth: &mut Auth, request: RaftRequest) {
    let applied = auth.apply(Index(28), pb::ResponseHeader::default(), &request);
    applied.unwrap().unwrap();
}

fn name(number: usize) -> String {
    format!("{number:04}")
}

fn may_read(auth: &Auth, user: &str, key: &str, range_end: &str) -> bool {
    let (rules, identity) = (auth.rules(), identity_of(auth, user));
    let permitted = rules.permit_range(&identity, key.as_bytes(), range_end.as_bytes());
    permitted.is_ok()
}

/// Returns a store in which each of `SIZE` users holds its own role and the role `shared`.
fn many_users() -> Auth {
    let mut auth = enabled();
    change(&mut auth, add_role("shared"));
    for user in (0..SIZE).map(name) {
        change(&mut auth, add_user(&user));
        change(&mut auth, add_role(&user));
        change(&mut auth, grant(&user, Type::Read, b"own", b""));
        change(&mut auth, grant_role(&user, &user));
        change(&mut auth, grant_role(&user, "shared"));
    }
    auth
}

#[test]
fn rules_change_in_place_while_no_reader_holds_them() {
    let mut auth = many_users();
    let view = auth.view();
    let before = Arc::as_ptr(&view.rules());
    for request in [add_user("alice"), delete_role("shared"), disable()] {
        change(&mut auth, request);
        assert_eq!(Arc::as_ptr(&view.rules()), before);
    }
}

#[test]
fn other_requests_do_not_copy_rules_that_a_reader_holds() {
    let mut auth = enabled();
    let held = auth.view().rules();
    let header = pb::ResponseHeader::default();
    assert_eq!(auth.apply(Index(28), header, &RaftRequest::default()), None);
    assert!(Arc::ptr_eq(&held, &auth.view().rules()));
}

#[test]
fn old_and_new_rules_do_not_share_cached_ranges() {
    let mut auth = many_users();
    let (held, user) = (auth.view().rules(), identity_of(&auth, "0000"));
    change(&mut auth, revoke("0000", b"own", b""));
    assert_eq!(held.permit_range(&user, b"own", b""), Ok(()));
    assert!(!may_read(&auth, "0000", "own", ""));
    held.check();
    auth.check();
}

#[test]
fn holders_share_the_ranges_of_a_role() {
    let mut auth = many_users();
    assert!(may_read(&auth, "0000", "own", ""));
    let granting = steps_of(|| {
        for key in (0..SIZE).map(name) {
            change(&mut auth, grant("shared", Type::Read, key.as_bytes(), b""));
        }
    });
    assert_eq!(granting, SIZE, "each holder's cache is cleared once");
    let checking = steps_of(|| {
        for user in (0..SIZE).map(name) {
            assert!(may_read(&auth, &user, "0007", ""));
        }
    });
    assert!(checking <= 4 * SIZE, "{checking} steps");
    auth.check();
}

#[test]
fn changing_a_role_visits_only_its_holders() {
    let mut auth = many_users();
    assert!(may_read(&auth, "0007", "own", ""));
    for request in [revoke("0007", b"own", b""), delete_role("0007")] {
        assert_eq!(steps_of(|| change(&mut auth, request)), 1);
    }
}

#[test]
fn check_searches_few_sets_however_many_roles_the_user_has() {
    let mut auth = enabled();
    change(&mut auth, add_user("alice"));
    let granting = steps_of(|| {
        for number in 0..SIZE {
            let (role, end) = (name(number), name(number + 1));
            change(&mut auth, add_role(&role));
            change(
                &mut auth,
                grant(&role, Type::Read, role.as_bytes(), end.as_bytes()),
            );
            change(&mut auth, grant_role("alice", &role));
        }
    });
    assert_eq!(granting, SIZE);
    assert!(may_read(&auth, "alice", "0000", &name(SIZE)));
    assert!(!may_read(&auth, "alice", "0000", &name(SIZE + 1)));
    assert_eq!(
        steps_of(|| assert!(may_read(&auth, "alice", "0100", "0150"))),
        5
    );
    apply_all(&mut auth, &[revoke("0120", b"0120", b"0121")]);
    assert!(!may_read(&auth, "alice", "0100", "0150"));
}

#[test]
fn txn_checks_a_lease_once_per_permitted_range() {
    let mut auth = enabled();
    let requests = [
        add_user("alice"),
        add_role("writer"),
        grant("writer", Type::Write, b"a", b"b"),
        grant("writer", Type::Write, b"c", b"d"),
        grant_role("alice", "writer"),
    ];
    apply_all(&mut auth, &requests);
    let (mut lessor, lease) = (Lessor::default(), LeaseId(1));
    lessor.grant(Time(0), lease, 10).unwrap();
    for number in 0..SIZE {
        lessor.attach(lease, format!("a{number}"));
        lessor.attach(lease, format!("c{number}"));
    }
    let put = op::of(Request::RequestPut(put_request("a", "", lease.0)));
    let txn = raft_request!(txn: txn_request(vec![put; 10], vec![]));
    let check = |lessor: &Lessor| permit(auth.rules(), lessor, &identity_of(&auth, "alice"), &txn);
    assert_eq!(check(&lessor), Ok(()));
    assert_eq!(steps_of(|| check(&lessor).unwrap()), 10 + 2);
    for forbidden in ["0", "b", "bz", "d"] {
        lessor.attach(lease, forbidden);
        assert_eq!(check(&lessor), Err(PermissionDenied), "{forbidden}");
        lessor.detach(lease, forbidden.as_bytes());
    }
}
