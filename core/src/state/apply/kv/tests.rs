//! Tests for applying key-value requests, one rule per test.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareResult::{self, Equal, Greater, Less, NotEqual};
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::compare::TargetUnion::{
    self, CreateRevision, Lease, ModRevision, Value, Version,
};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;

use super::*;
use crate::primitives::types::Time;
use crate::store::lease::Lessor;
use crate::store::mvcc::Budget;
use crate::testing::requests::{compare_request, delete_request, op, put_request, txn_request};

fn in_one_step<T>(
    lessor: &mut Lessor,
    mode: ResponseMode,
    poll: impl FnOnce(&mut Step<'_>) -> Poll<Result<T, RequestError>>,
) -> Result<T, RequestError> {
    Budget::unlimited(|budget| {
        poll(&mut Step {
            lessor,
            mode,
            progress: &mut Progress::default(),
            budget,
        })
    })
}

pub(super) fn put(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::PutRequest,
) -> Result<pb::PutResponse, RequestError> {
    in_one_step(lessor, ResponseMode::Wanted, |step| {
        poll_put(store, step, request)
    })
}

fn delete_range(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::DeleteRangeRequest,
    response_mode: ResponseMode,
) -> Result<pb::DeleteRangeResponse, RequestError> {
    in_one_step(lessor, response_mode, |step| {
        poll_delete_range(store, step, request)
    })
}

pub(in crate::state::apply) fn txn(
    store: &mut Store,
    lessor: &mut Lessor,
    request: &pb::TxnRequest,
    response_mode: ResponseMode,
) -> Result<pb::TxnResponse, RequestError> {
    in_one_step(lessor, response_mode, |step| poll_txn(store, step, request))
}

type TxnResult = Result<pb::TxnResponse, RequestError>;

#[derive(Default)]
struct State {
    store: Store,
    lessor: Lessor,
}

impl State {
    fn with_lease(id: i64) -> Self {
        let mut state = Self::default();
        state.grant(id);
        state
    }

    fn grant(&mut self, id: i64) {
        self.lessor.grant(Time(0), LeaseId(id), 60).unwrap();
    }

    /// Returns the revision after the revocation.
    fn revoke(&mut self, id: i64) -> Revision {
        let revoked = in_one_step(&mut self.lessor, ResponseMode::Wanted, |step| {
            poll_revoke(&mut self.store, step, LeaseId(id))
        });
        Revision(revoked.unwrap().header.unwrap().revision)
    }

    fn put(&mut self, request: pb::PutRequest) -> Result<pb::PutResponse, RequestError> {
        put(&mut self.store, &mut self.lessor, &request)
    }

    fn delete(&mut self, key: &str, range_end: &str) -> pb::DeleteRangeResponse {
        let (request, mode) = (delete_request(key, range_end, true), ResponseMode::Wanted);
        delete_range(&mut self.store, &mut self.lessor, &request, mode).unwrap()
    }

    fn txn(&mut self, request: &pb::TxnRequest) -> TxnResult {
        self.txn_in_mode(request, ResponseMode::Wanted)
    }

    fn txn_in_mode(&mut self, request: &pb::TxnRequest, mode: ResponseMode) -> TxnResult {
        txn(&mut self.store, &mut self.lessor, request, mode)
    }

    fn value(&self, key: &str) -> Option<String> {
        let kv = self.store.view().get(key.as_bytes()).unwrap()?;
        Some(String::from_utf8_lossy(&kv.value).into_owned())
    }

    fn leased(&self, id: i64) -> Vec<Vec<u8>> {
        self.lessor.keys(LeaseId(id)).map(<[u8]>::to_vec).collect()
    }
}

/// Returns a compare whose target matches the type of `operand`.
fn compare(key: &str, result: CompareResult, operand: TargetUnion) -> pb::Compare {
    let target = match operand {
        Version(_) => CompareTarget::Version,
        CreateRevision(_) => CompareTarget::Create,
        ModRevision(_) => CompareTarget::Mod,
        Value(_) => CompareTarget::Value,
        Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.to_owned().into(),
        target_union: Some(operand),
        range_end: Bytes::new(),
    }
}

fn success(operations: Vec<pb::RequestOp>) -> pb::TxnRequest {
    txn_request(operations, vec![])
}

fn header_revision(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().unwrap().revision
}

#[test]
fn lease_not_found_takes_precedence_over_key_not_found() {
    let mut state = State::default();
    let put = pb::PutRequest {
        ignore_value: true,
        ..put_request("k", "", 9)
    };
    assert_eq!(state.put(put.clone()), Err(RequestError::LeaseNotFound));
    assert_eq!(
        state.put(pb::PutRequest { lease: 0, ..put }),
        Err(RequestError::KeyNotFound)
    );
    assert_eq!(state.store.revision(), Revision(1));
}

#[test]
fn ignore_flags_keep_value_or_lease_and_increment_version() {
    let mut state = State::with_lease(7);
    state.put(put_request("k", "v", 7)).unwrap();
    state
        .put(pb::PutRequest {
            ignore_lease: true,
            ..put_request("k", "w", 0)
        })
        .unwrap();
    let response = state.put(pb::PutRequest {
        ignore_value: true,
        prev_kv: true,
        ..put_request("k", "", 0)
    });
    let response = response.unwrap();
    let previous = response.prev_kv.unwrap();
    assert_eq!(
        (&previous.value[..], previous.lease, previous.version),
        (&b"w"[..], 7, 2)
    );
    assert_eq!(header_revision(&response.header), 4);
    let kv = state.store.view().get(b"k").unwrap().unwrap();
    assert_eq!((&kv.value[..], kv.lease, kv.version), (&b"w"[..], 0, 3));
    assert!(state.leased(7).is_empty(), "the put detaches the key");
}

#[test]
fn put_and_delete_update_lease_attachments() {
    let mut state = State::with_lease(7);
    state.grant(8);
    state.put(put_request("a", "", 7)).unwrap();
    state.put(put_request("b", "", 7)).unwrap();
    state.put(put_request("a", "", 8)).unwrap();
    assert_eq!(state.leased(7), [b"b"]);
    assert_eq!(state.leased(8), [b"a"]);
    assert_eq!(state.delete("a", "").deleted, 1);
    assert_eq!(state.leased(8), Vec::<Vec<u8>>::new());
}

#[test]
fn revoked_lease_deletes_its_keys_in_byte_order_in_one_revision() {
    let mut state = State::with_lease(7);
    for key in ["b", "c", "a"] {
        state.put(put_request(key, "", 7)).unwrap();
    }
    assert_eq!(state.revoke(7), Revision(5));
    let rows = state.store.view().history((5, 0), 10).unwrap();
    let deleted: Vec<_> = rows
        .iter()
        .map(|row| (row.sub, &row.key_value[2..]))
        .collect();
    assert_eq!(deleted, [(0, &b"a"[..]), (1, b"b"), (2, b"c")]);
    assert_eq!(state.leased(7), Vec::<Vec<u8>>::new());
    state.grant(8);
    assert_eq!(state.revoke(8), Revision(5), "no keys, so no new revision");
}

#[test]
fn empty_delete_creates_no_revision() {
    let mut state = State::default();
    let response = state.delete("a", "z");
    assert_eq!(response.deleted, 0);
    assert_eq!(header_revision(&response.header), 1);
    state.put(put_request("k", "v", 0)).unwrap();
    let response = state.delete("a", "z");
    assert_eq!(response.deleted, 1);
    assert_eq!(header_revision(&response.header), 3);
    assert_eq!(&response.prev_kvs[0].value[..], b"v");
}

#[test]
fn txn_operations_see_earlier_writes_and_report_their_revision() {
    let mut state = State::default();
    state.put(put_request("old", "", 0)).unwrap();
    let inner = success(vec![op::put("c", "3")]);
    let request = success(vec![
        op::get("a"),
        op::delete("absent", ""),
        op::put("a", "1"),
        op::get("a"),
        op::delete("absent", ""),
        op::of(Request::RequestTxn(inner)),
        op::get_at("old", 2),
    ]);
    let response = state.txn(&request).unwrap();
    assert_eq!(header_revision(&response.header), 3);
    let results: Vec<_> = response
        .responses
        .iter()
        .map(|response| match response.response.as_ref().unwrap() {
            Response::ResponseRange(range) => (header_revision(&range.header), range.kvs.len()),
            Response::ResponsePut(put) => (header_revision(&put.header), 0),
            Response::ResponseDeleteRange(delete) => (header_revision(&delete.header), 0),
            Response::ResponseTxn(txn) => (header_revision(&txn.header), txn.responses.len()),
        })
        .collect();
    assert_eq!(
        results,
        [(2, 0), (2, 0), (3, 0), (3, 1), (3, 0), (0, 1), (3, 1)]
    );
    let rows = state.store.view().history((3, 0), 10).unwrap();
    let subs: Vec<_> = rows.iter().map(|row| row.sub).collect();
    assert_eq!(subs, [0, 1], "two changes in one revision");
}

#[test]
fn txn_checks_use_the_initial_state_and_fail_atomically() {
    let mut state = State::default();

    let created_before = success(vec![op::put("new", "1"), op::touch("new")]);
    assert_eq!(state.txn(&created_before), Err(RequestError::KeyNotFound));
    let unknown_lease = success(vec![
        op::put("x", "1"),
        op::of(Request::RequestPut(put_request("y", "", 5))),
    ]);
    assert_eq!(state.txn(&unknown_lease), Err(RequestError::LeaseNotFound));
    let future = success(vec![op::put("x", "1"), op::get_at("x", 2)]);
    assert_eq!(state.txn(&future), Err(RequestError::FutureRev));
    let negative = success(vec![op::put("x", "1"), op::get_at("x", -2)]);
    assert_eq!(state.txn(&negative), Err(RequestError::Compacted));
    assert_eq!(
        (state.store.revision(), state.value("x")),
        (Revision(1), None)
    );
}

#[test]
fn only_the_chosen_branch_is_checked() {
    let mut state = State::default();
    let request = txn_request(vec![op::put("k", "1")], vec![op::get_at("k", 99)]);
    assert!(state.txn(&request).unwrap().succeeded);
}

#[test]
fn nested_compares_use_the_initial_state() {
    let mut state = State::default();
    let inner = pb::TxnRequest {
        compare: vec![compare("k", Equal, Version(0))],
        success: vec![op::put("was-absent", "")],
        failure: vec![op::put("was-there", "")],
    };
    let request = success(vec![op::put("k", ""), op::of(Request::RequestTxn(inner))]);
    state.txn(&request).unwrap();
    assert_eq!(
        (state.value("was-absent"), state.value("was-there")),
        (Some(String::new()), None)
    );
}

#[test]
fn compares_match_etcd() {
    let mut state = State::with_lease(7);
    state.put(put_request("k", "b", 7)).unwrap();
    state.put(put_request("k2", "b", 0)).unwrap();
    let mut holds = |compare| state.txn(&compare_request(compare)).unwrap().succeeded;
    assert!(holds(compare("k", Equal, Value("b".into()))));
    assert!(holds(compare("k", Greater, Value("a".into()))));
    assert!(holds(compare("k", Less, Value("c".into()))));
    assert!(!holds(compare("k", NotEqual, Value("b".into()))));
    assert!(holds(compare("k", Equal, CreateRevision(2))));
    assert!(holds(compare("k", Less, ModRevision(3))));
    assert!(holds(compare("k", Equal, Version(1))));
    assert!(holds(compare("k", Equal, Lease(7))));

    // A missing key compares as zero for numeric targets, and fails every value compare.
    assert!(holds(compare("absent", Equal, CreateRevision(0))));
    assert!(holds(compare("absent", Less, Lease(1))));
    assert!(!holds(compare("absent", NotEqual, Value("b".into()))));
    assert!(!holds(compare("absent", Equal, Value("".into()))));

    // An operand whose type does not match the target is treated as zero.
    let mismatched = |result| pb::Compare {
        target: CompareTarget::Version as i32,
        ..compare("k", result, ModRevision(1))
    };
    assert!(!holds(mismatched(Equal)));
    assert!(holds(mismatched(Greater)));

    // An unknown compare operator evaluates to true.
    let mut unknown = compare("k", Equal, Version(5));
    unknown.result = 9;
    assert!(holds(unknown));

    // A range compare must hold for every key. An empty range behaves like a missing key.
    let over = |key, range_end: &'static str, operand| pb::Compare {
        range_end: range_end.into(),
        ..compare(key, Equal, operand)
    };
    assert!(holds(over("k", "l", Value("b".into()))));
    assert!(!holds(over("k", "\0", Lease(7))));
    assert!(holds(over("y", "z", Version(0))));
}

#[test]
fn key_deleted_and_put_in_one_txn_survives_compaction() {
    let mut state = State::default();
    state.put(put_request("k", "1", 0)).unwrap();
    let request = success(vec![op::delete("a", "\0"), op::put("k", "2")]);
    state.txn(&request).unwrap();
    let kv = state.store.view().get(b"k").unwrap().unwrap();
    assert_eq!((kv.create_revision, kv.version), (3, 1));
    state.store.compact(Revision(3)).unwrap();
    while !state.store.compact_step(1) {}
    assert_eq!(state.value("k"), Some("2".to_owned()));
}

#[test]
fn ignore_value_after_delete_in_one_txn_stores_an_empty_value() {
    let mut state = State::default();
    state.put(put_request("k", "1", 0)).unwrap();

    let request = success(vec![op::delete("a", "\0"), op::touch("k")]);
    state.txn(&request).unwrap();
    assert_eq!(state.value("k"), Some(String::new()));
}

#[test]
fn response_mode_does_not_affect_the_state() {
    let requests = [
        success(vec![op::put("a", "1"), op::get("a"), op::delete("b", "")]),
        success(vec![op::get_at("a", 7), op::put("c", "1")]),
        success(vec![op::delete("a", "\0"), op::get_at("a", 1)]),
    ];
    let (mut one, mut other) = (State::default(), State::default());
    for request in &requests {
        let wanted = one.txn_in_mode(request, ResponseMode::Wanted);
        let unwanted = other.txn_in_mode(request, ResponseMode::Unwanted);
        assert_eq!(wanted.map(|_| ()), unwanted.map(|_| ()));
        assert_eq!(
            one.store.view().hash_kv(Revision(0)),
            other.store.view().hash_kv(Revision(0))
        );
    }
    assert_eq!(one.store.revision(), Revision(3));
}

#[test]
fn compaction_returns_the_current_revision() {
    let mut state = State::default();
    state.put(put_request("k", "1", 0)).unwrap();
    state.put(put_request("k", "2", 0)).unwrap();
    let request = pb::CompactionRequest {
        revision: 2,
        physical: false,
    };
    let response = compact(&mut state.store, &request).unwrap();
    assert_eq!(header_revision(&response.header), 3);
    assert_eq!(
        compact(&mut state.store, &request),
        Err(RequestError::Compacted)
    );
}
