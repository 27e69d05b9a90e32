//! Tests the reference model against etcd's documented behavior for revisions, transactions,
//! compaction and leases.

use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::response_op::Response::ResponseRange;

use super::requests::*;
use super::*;

fn apply(model: &mut Model, request: pb::InternalRaftRequest) -> Applied {
    model.apply_request(1, &request)
}

/// Returns the number of keys in the range `a..z` at `revision`.
fn count_at(model: &Model, revision: i64) -> Result<i64, RequestError> {
    let mut request = range("a", "z").range.unwrap();
    request.revision = revision;
    let response = model.range(&request, model.revision(), model.compacted());
    response.map(|it| it.count)
}

fn keys_changed_from(model: &Model, revision: i64) -> Vec<&Bytes> {
    let changes = model.changes_from(revision).iter();
    changes.map(|change| &change.kv.key).collect()
}

fn populated_model() -> Model {
    let mut model = Model::new(2);
    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
        apply(&mut model, put(key, value)).unwrap();
    }
    model
}

#[test]
fn versions_and_revisions_match_etcd() {
    let model = populated_model();
    assert_eq!(model.revision(), 4);
    let a = model.get(b"a", 4).unwrap();
    assert_eq!((a.create_revision, a.mod_revision, a.version), (2, 4, 2));
    assert_eq!(model.get(b"a", 3).unwrap().value, "1");
    assert_eq!(model.get(b"b", 2), None);
    assert_eq!(model.changes_from(3).len(), 2);
    assert_eq!(model.changes_from(5), []);
}

#[test]
fn empty_delete_creates_no_revision() {
    let mut model = populated_model();
    apply(&mut model, delete("x", "")).unwrap();
    assert_eq!(model.revision(), 4);
    apply(&mut model, delete("a", "z")).unwrap();
    assert_eq!(model.revision(), 5);
    assert_eq!(keys_changed_from(&model, 5), ["a", "b"]);
    assert_eq!((count_at(&model, 0), count_at(&model, 4)), (Ok(0), Ok(2)));
}

#[test]
fn transaction_creates_one_revision_and_reads_its_own_writes() {
    let mut model = populated_model();
    let compare = version_is("a", CompareResult::Equal, 2);
    let success = [range("c", ""), put("c", "4"), range("c", "")];
    let Ok(Response::Txn(response)) = apply(&mut model, txn(&[compare], &success, &[])) else {
        panic!("a transaction returns a transaction response");
    };
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 5);
    let seen = response
        .responses
        .iter()
        .filter_map(|it| match &it.response {
            Some(ResponseRange(range)) => Some((range.header?.revision, range.count)),
            _ => None,
        });
    assert_eq!(seen.collect::<Vec<_>>(), [(4, 0), (5, 1)]);
}

#[test]
fn compaction_rejects_older_revisions() {
    let mut model = populated_model();
    assert_eq!(apply(&mut model, compact(9)), Err(RequestError::FutureRev));
    apply(&mut model, compact(3)).unwrap();
    assert_eq!(apply(&mut model, compact(3)), Err(RequestError::Compacted));
    assert_eq!(count_at(&model, 2), Err(RequestError::Compacted));
    assert_eq!(count_at(&model, 3), Ok(2));
    assert_eq!(count_at(&model, 5), Err(RequestError::FutureRev));
}

#[test]
fn lease_revocation_deletes_its_keys_in_one_revision() {
    let mut model = populated_model();
    let granted = apply(&mut model, grant(7, 1));
    assert!(matches!(granted, Ok(Response::LeaseGrant(grant)) if grant.ttl == 2));
    for key in ["y", "x", "a"] {
        apply(&mut model, put_with_lease(key, "", 7)).unwrap();
    }
    apply(&mut model, put("a", "detached")).unwrap();
    apply(&mut model, revoke(7)).unwrap();
    assert_eq!(keys_changed_from(&model, 9), ["x", "y"]);
    assert_eq!(model.revision(), 9);
    let late = apply(&mut model, put_with_lease("z", "", 7));
    assert_eq!(late, Err(RequestError::LeaseNotFound));
}

#[test]
fn auth_changes_take_effect_after_a_restore_resets_the_index() {
    let mut model = Model::new(2);
    let add = |name: &str| {
        request(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: name.into() }))
    };
    model.apply_request(100, &add("before")).unwrap();
    model.apply_request(5, &add("after")).unwrap();
    for name in ["before", "after"] {
        assert_eq!(
            model.apply_request(6, &add(name)),
            Err(RequestError::RoleAlreadyExist)
        );
    }
}
