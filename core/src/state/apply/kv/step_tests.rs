//! Checks that a request has the same result wherever its steps end, and no effect before the last.

use std::task::Poll;

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::ResponseMode;
use crate::primitives::types::{LeaseId, Time};
use crate::state::apply::{Applying, State};
use crate::store::lease::Lessor;
use crate::store::mvcc::Budget;
use crate::testing::requests::{delete_request, op, put_request, raft_request, range_request};

const NO_QUOTA: i64 = -1;

fn key() -> impl Strategy<Value = String> {
    (0..30).prop_map(|number| format!("k{number:02}"))
}

fn key_range() -> impl Strategy<Value = (String, String)> {
    (
        key(),
        prop_oneof![Just(String::new()), Just("l".into()), key()],
    )
}

fn delete() -> impl Strategy<Value = pb::DeleteRangeRequest> {
    (key_range(), any::<bool>())
        .prop_map(|((key, end), prev_kv)| delete_request(&key, &end, prev_kv))
}

fn leaf() -> impl Strategy<Value = pb::RequestOp> {
    let options = (0..4_i64, 0..3_i32, 0..5_i32, 0..3_i64, any::<bool>());
    let range = (key_range(), options).prop_map(|((key, end), options)| pb::RangeRequest {
        limit: options.0,
        sort_order: options.1,
        sort_target: options.2,
        revision: options.3 * 10,
        count_only: options.4 && options.0 == 0,
        ..range_request(&key, &end)
    });
    let put = (key(), 0..3_i64, any::<bool>()).prop_map(|(key, lease, prev_kv)| pb::PutRequest {
        prev_kv,
        ..put_request(&key, "new", lease)
    });
    prop_oneof![
        range.prop_map(Request::RequestRange),
        put.prop_map(Request::RequestPut),
        delete().prop_map(Request::RequestDeleteRange),
    ]
    .prop_map(op::of)
}

fn txn(operation: BoxedStrategy<pb::RequestOp>) -> impl Strategy<Value = pb::TxnRequest> {
    let compare = (key_range(), 0..40_i64).prop_map(|((key, end), revision)| pb::Compare {
        result: pb::compare::CompareResult::Less as i32,
        target: pb::compare::CompareTarget::Mod as i32,
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        key: key.into(),
        range_end: end.into(),
    });
    let compare = (compare, any::<bool>()).prop_map(|(mut compare, by_value)| {
        if by_value {
            compare.set_target(pb::compare::CompareTarget::Value);
            compare.target_union = Some(pb::compare::TargetUnion::Value("p".into()));
        }
        compare
    });
    let branch = || vec(operation.clone(), 0..4);
    (vec(compare, 0..3), branch(), branch()).prop_map(|(compare, success, failure)| {
        pb::TxnRequest {
            compare,
            success,
            failure,
        }
    })
}

fn request() -> impl Strategy<Value = pb::InternalRaftRequest> {
    let nested = |inner| txn(inner).prop_map(|txn| op::of(Request::RequestTxn(txn)));
    let operation = leaf().prop_recursive(2, 12, 4, nested).boxed();
    prop_oneof![
        6 => txn(operation).prop_map(|txn| raft_request!(txn: txn)),
        1 => delete().prop_map(|delete| raft_request!(delete_range: delete)),
        1 => (1..4_i64).prop_map(|id| raft_request!(lease_revoke: pb::LeaseRevokeRequest { id })),
    ]
}

fn state_with_keys() -> State {
    let mut state = State::new(Lessor::default());
    for id in [1, 2] {
        state.lessor.grant(Time(0), LeaseId(id), 60).unwrap();
    }
    for number in 0..30 {
        let put = put_request(
            &format!("k{number:02}"),
            ["old", "stale"][number as usize % 2],
            number % 3,
        );
        super::tests::put(&mut state.store, &mut state.lessor, &put).unwrap();
    }
    state
}

/// Returns everything that readers of the store and checkpoints can see.
fn visible(state: &State) -> impl PartialEq + std::fmt::Debug + use<> {
    let view = state.store.view();
    let leases: Vec<_> = state.lessor.export().collect();
    let all = view.range(&range_request("\0", "\0"));
    (all, view.history((0, 0), usize::MAX).unwrap(), leases)
}

proptest! {
    #[test]
    fn steps_have_the_same_result_as_one_call(requests in vec(request(), 1..4), rows in 1..9_usize) {
        let (mut whole, mut stepped) = (state_with_keys(), state_with_keys());
        // Half of the values are then cold, which ends steps too.
        crate::testing::evict_all(&stepped.store.view());
        for request in &requests {
            let expected = whole.apply(Time(0), NO_QUOTA, request, ResponseMode::Wanted);
            let (before, mut applying) = (visible(&stepped), Applying::new(ResponseMode::Wanted));
            let result = loop {
                let budget = &mut Budget::new(rows);
                match stepped.poll_apply(Time(0), NO_QUOTA, request, &mut applying, budget) {
                    Poll::Ready(result) => break result,
                    Poll::Pending => prop_assert_eq!(&visible(&stepped), &before),
                }
            };
            prop_assert_eq!(result, expected);
            prop_assert_eq!(visible(&stepped), visible(&whole));
            prop_assert_eq!(stepped.store.counts(), whole.store.counts());
            for id in [1, 2].map(LeaseId) {
                prop_assert!(stepped.lessor.keys(id).eq(whole.lessor.keys(id)));
            }
        }
    }
}
