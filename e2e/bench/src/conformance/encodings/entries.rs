//! Round-trip test that needs no server. If a fuzzed request passes validation, then storing it in
//! a Raft entry and decoding that entry must yield the same request.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::state::apply::entry;
use quorate_core::store::request::{check_delete_range, check_put, check_txn};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::read::Fields;
use quorate_proto::{decode, encode_entry};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::calls::Call;
use super::schema::methods;
use super::wire::{Field, Value, encode};

/// The field number of the header in `InternalRaftRequest`.
const HEADER_FIELD_NUMBER: u32 = 100;
/// etcd's default for `--max-txn-ops`.
const TXN_OPERATIONS_MAX: usize = 128;

/// Wraps a request in a Raft entry, and asserts that decoding the entry yields the same request.
/// The entry is encoded twice: as Quorate does it, and as etcd does it. Unlike Quorate, etcd keeps
/// any unknown fields that the client sent. Returns `false` if the request fails validation.
///
/// `number` is the request's field number in `InternalRaftRequest`, and `field` returns a reference
/// to that field.
fn check_round_trip<M: Fields>(
    call: &Call,
    number: u32,
    field: impl FnOnce(&mut pb::InternalRaftRequest) -> &mut Option<M>,
    is_valid: impl FnOnce(&M) -> bool,
) -> bool {
    let Ok(request) = decode::<M>(call.message.clone()) else {
        return false;
    };
    if !is_valid(&request) {
        return false;
    }
    let mut internal = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader::default()),
        ..Default::default()
    };
    *field(&mut internal) = Some(request);
    let entry = Bytes::from(encode_entry(internal.clone()));
    if entry::check(&entry).is_err() {
        return false;
    }
    assert_eq!(entry::read(entry), Ok(Some(internal.clone())), "{call}");
    let fields = [
        Field::new(HEADER_FIELD_NUMBER, Value::Bytes(Vec::new())),
        Field::new(number, Value::Bytes(call.message.to_vec())),
    ];
    let entry = Bytes::from(encode(&fields));
    assert_eq!(
        entry::read(entry),
        Ok(Some(internal)),
        "{call}, as proposed by etcd"
    );
    true
}

fn check_call_round_trip(call: &Call) -> bool {
    /// Calls `check_round_trip` with the number and name of a field of `InternalRaftRequest`. The
    /// optional third argument validates the request.
    macro_rules! field {
        ($number:literal, $field:ident) => {
            field!($number, $field, |_| true)
        };
        ($number:literal, $field:ident, $is_valid:expr) => {
            check_round_trip(call, $number, |entry| &mut entry.$field, $is_valid)
        };
    }
    match call.method.as_str() {
        "KV/Put" => field!(4, put, |it| check_put(it).is_ok()),
        "KV/DeleteRange" => field!(5, delete_range, |it| check_delete_range(it).is_ok()),
        "KV/Txn" => field!(6, txn, |it| check_txn(it, TXN_OPERATIONS_MAX).is_ok()),
        "Lease/LeaseGrant" => field!(8, lease_grant),
        "Lease/LeaseRevoke" => field!(9, lease_revoke),
        // Skip requests with a plaintext password. They never reach the Raft log in this form,
        // because the server replaces the password with its hash before proposing the request.
        "Auth/UserAdd" => field!(1100, auth_user_add, |it| it.password.is_empty()),
        "Auth/UserDelete" => field!(1101, auth_user_delete),
        "Auth/UserGrantRole" => field!(1104, auth_user_grant_role),
        "Auth/UserRevokeRole" => field!(1105, auth_user_revoke_role),
        "Auth/RoleAdd" => field!(1200, auth_role_add),
        "Auth/RoleDelete" => field!(1201, auth_role_delete),
        "Auth/RoleGrantPermission" => field!(1203, auth_role_grant_permission),
        "Auth/RoleRevokePermission" => field!(1204, auth_role_revoke_permission),
        _ => false,
    }
}

#[test]
fn accepted_requests_round_trip_through_raft_entries() {
    let methods = methods();
    let mut random = SmallRng::seed_from_u64(1);
    let mut counts = BTreeMap::<String, usize>::new();
    for _ in 0..20_000 {
        let call = super::random_call(&mut random, &methods, false);
        if check_call_round_trip(&call) {
            *counts.entry(call.method).or_default() += 1;
        }
    }
    assert_eq!(
        counts.len(),
        13,
        "every request type is covered: {counts:?}"
    );
    assert!(
        counts["KV/Txn"] > 1000 && counts["KV/Put"] > 1000,
        "{counts:?}"
    );
}
