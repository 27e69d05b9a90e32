//! Round-trip test: a fuzzed request that the API accepts must decode to the same value from a Raft
//! entry. It needs no server.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::apply::entry;
use quorate_core::request::{check_delete_range, check_put, check_txn};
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

/// Asserts that a request decodes unchanged from a Raft entry, both as Quorate encodes it and as
/// etcd does, which preserves unknown fields. Returns `false` if the API rejects the request.
///
/// `number` is the request's field number in `InternalRaftRequest`, and `fill` sets that field.
fn check_round_trip<M: Fields>(
    call: &Call,
    number: u32,
    is_valid: impl FnOnce(&M) -> bool,
    fill: impl FnOnce(&mut pb::InternalRaftRequest, M),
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
    fill(&mut internal, request);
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
    match call.method.as_str() {
        "KV/Put" => check_round_trip(
            call,
            4,
            |put| check_put(put).is_ok(),
            |entry, put| entry.put = Some(put),
        ),
        "KV/DeleteRange" => {
            let is_valid = |delete: &pb::DeleteRangeRequest| check_delete_range(delete).is_ok();
            check_round_trip(call, 5, is_valid, |entry, delete| {
                entry.delete_range = Some(delete)
            })
        }
        "KV/Txn" => {
            let is_valid = |txn: &pb::TxnRequest| check_txn(txn, TXN_OPERATIONS_MAX).is_ok();
            check_round_trip(call, 6, is_valid, |entry, txn| entry.txn = Some(txn))
        }
        "Lease/LeaseGrant" => check_round_trip(
            call,
            8,
            |_| true,
            |entry, grant| entry.lease_grant = Some(grant),
        ),
        "Lease/LeaseRevoke" => check_round_trip(
            call,
            9,
            |_| true,
            |entry, revoke| entry.lease_revoke = Some(revoke),
        ),
        "Auth/UserAdd" => {
            // Skip requests with a plaintext password, because the API replaces it with a hash.
            let fill = |entry: &mut pb::InternalRaftRequest, add| entry.auth_user_add = Some(add);
            check_round_trip(
                call,
                1100,
                |add: &pb::AuthUserAddRequest| add.password.is_empty(),
                fill,
            )
        }
        "Auth/UserDelete" => check_round_trip(
            call,
            1101,
            |_| true,
            |entry, request| entry.auth_user_delete = Some(request),
        ),
        "Auth/UserGrantRole" => check_round_trip(
            call,
            1104,
            |_| true,
            |entry, request| entry.auth_user_grant_role = Some(request),
        ),
        "Auth/UserRevokeRole" => check_round_trip(
            call,
            1105,
            |_| true,
            |entry, request| entry.auth_user_revoke_role = Some(request),
        ),
        "Auth/RoleAdd" => check_round_trip(
            call,
            1200,
            |_| true,
            |entry, request| entry.auth_role_add = Some(request),
        ),
        "Auth/RoleDelete" => check_round_trip(
            call,
            1201,
            |_| true,
            |entry, request| entry.auth_role_delete = Some(request),
        ),
        "Auth/RoleGrantPermission" => check_round_trip(
            call,
            1203,
            |_| true,
            |entry, request| entry.auth_role_grant_permission = Some(request),
        ),
        "Auth/RoleRevokePermission" => check_round_trip(
            call,
            1204,
            |_| true,
            |entry, request| entry.auth_role_revoke_permission = Some(request),
        ),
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
