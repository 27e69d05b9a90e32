//! Tests for the checker that verifies a client history against the committed Raft log. For each
//! property, a test confirms that the checker reports a violation.

use quorate_proto::{errors, mvccpb, v3lockpb};
use quorate_sim::engine::clients::workload::generator::{get_key, put_key};

use super::*;

const SECOND: u64 = 1_000_000_000;

fn put(value: &'static str) -> pb::PutRequest {
    put_key("k".into(), value, 0)
}

fn entry_of(index: u64, fill: impl FnOnce(&mut pb::InternalRaftRequest)) -> Entry {
    let mut request = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: index,
            ..pb::RequestHeader::default()
        }),
        ..pb::InternalRaftRequest::default()
    };
    fill(&mut request);
    Entry::normal(1, index, request.encode_to_vec().into())
}

/// Returns a checker for a Raft log in which entry `n` was appended `n` seconds into the run.
fn new_checker(entries: Vec<Entry>) -> LogChecker {
    LogChecker::new(entries, |it| Some(it.entry.index * SECOND), 1)
}

fn call(request: Request, outcome: Outcome, invoked: u64) -> Call {
    Call {
        client: 1,
        invoked,
        returned: invoked + 1,
        request,
        outcome,
    }
}

fn check_history(entries: Vec<Entry>, calls: Vec<Call>) -> Result<(), &'static str> {
    let history = History {
        calls,
        ..History::default()
    };
    let mut checker = new_checker(entries);
    checker
        .check(&history)
        .map_err(|violation| violation.property())
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    })
}

fn acknowledged_put(value: &'static str, revision: i64) -> Call {
    let response = CallResponse::Put(pb::PutResponse {
        header: header(revision),
        prev_kv: None,
    });
    call(Request::Put(put(value)), Outcome::Answered(response), 10)
}

#[test]
fn detects_write_committed_twice() {
    let entry = |index| entry_of(index, |it| it.put = Some(put("a")));
    let calls = || vec![acknowledged_put("a", 2)];
    assert_eq!(check_history(vec![entry(1)], calls()), Ok(()));
    assert_eq!(
        check_history(vec![entry(1), entry(2)], calls()),
        Err("write.once")
    );
}

#[test]
fn detects_unsent_write_in_the_log() {
    let calls = || vec![call(Request::Put(put("a")), Outcome::NotSent, 10)];
    assert_eq!(check_history(Vec::new(), calls()), Ok(()));
    let entry = entry_of(1, |it| it.put = Some(put("a")));
    assert_eq!(check_history(vec![entry], calls()), Err("write.not-sent"));
}

#[test]
fn detects_lost_write_and_wrong_response() {
    assert_eq!(
        check_history(Vec::new(), vec![acknowledged_put("a", 2)]),
        Err("durable.ack")
    );
    let entry = entry_of(1, |it| it.put = Some(put("a")));
    let wrong = check_history(vec![entry], vec![acknowledged_put("a", 3)]);
    assert_eq!(wrong, Err("linearizable.write"));
}

#[test]
fn detects_stale_read() {
    let read = |revision| {
        let request = get_key("k".into());
        let response = CallResponse::Range(pb::RangeResponse {
            header: header(revision),
            ..pb::RangeResponse::default()
        });
        call(Request::Range(request), Outcome::Answered(response), 20)
    };
    let entry = || entry_of(1, |it| it.put = Some(put("a")));
    let stale = check_history(vec![entry()], vec![acknowledged_put("a", 2), read(1)]);
    assert_eq!(stale, Err("linearizable.read"));
    assert_eq!(
        check_history(vec![entry()], vec![read(1)]),
        Ok(()),
        "the read is valid if no write was acknowledged before it"
    );
}

#[test]
fn detects_missed_watch_event() {
    let request = pb::WatchCreateRequest {
        key: "k".into(),
        start_revision: 1,
        ..pb::WatchCreateRequest::default()
    };
    let history = History {
        watches: vec![WatchHistory {
            client: 2,
            request,
            responses: Vec::new(),
            reached: 2,
        }],
        ..History::default()
    };
    let mut checker = new_checker(vec![entry_of(1, |it| it.put = Some(put("a")))]);
    let missed = checker.check(&history).unwrap_err();
    assert_eq!(missed.property(), "watch.delivery");
}

#[test]
fn detects_early_lease_expiry() {
    let grant = pb::LeaseGrantRequest { ttl: 5, id: 7 };
    let entries = |ends_at: u64| {
        let fill = |index| match index {
            1 => entry_of(1, |it| it.lease_grant = Some(grant)),
            _ if index == ends_at => entry_of(index, |it| {
                it.lease_revoke = Some(pb::LeaseRevokeRequest { id: 7 })
            }),
            _ => entry_of(index, |it| it.put = Some(put("a"))),
        };
        (1..=ends_at).map(fill).collect::<Vec<_>>()
    };
    let granted = || {
        let response = CallResponse::Grant(pb::LeaseGrantResponse {
            header: header(1),
            id: 7,
            ttl: 5,
            error: String::new(),
        });
        call(
            Request::Grant(grant),
            Outcome::Answered(response),
            SECOND / 2,
        )
    };
    let renewed = |at| {
        call(
            Request::KeepAlive(7),
            Outcome::Answered(CallResponse::KeepAlive(5)),
            at,
        )
    };
    assert_eq!(check_history(entries(6), vec![granted()]), Ok(()));
    assert_eq!(
        check_history(entries(5), vec![granted()]),
        Err("lease.not-early")
    );
    let late = check_history(entries(6), vec![granted(), renewed(2 * SECOND)]);
    assert_eq!(
        late,
        Err("lease.not-early"),
        "the renewal extends the lease"
    );
    assert_eq!(
        check_history(entries(7), vec![granted(), renewed(2 * SECOND)]),
        Ok(())
    );
}

#[test]
fn detects_two_holders_of_one_lock() {
    let enter = |index: u64, key: &'static str| {
        entry_of(index, |it| it.put = Some(put_key(key.into(), "", 0)))
    };
    let lock = |key: &'static str, revision| {
        let request = v3lockpb::LockRequest {
            name: "lock".into(),
            lease: 1,
        };
        let response = v3lockpb::LockResponse {
            header: header(revision),
            key: key.into(),
        };
        call(
            Request::Lock(request),
            Outcome::Answered(CallResponse::Lock(response)),
            revision as u64,
        )
    };
    let entries = || vec![enter(1, "lock/1"), enter(2, "lock/2")];
    assert_eq!(check_history(entries(), vec![lock("lock/1", 2)]), Ok(()));
    let both = vec![lock("lock/1", 2), lock("lock/2", 3)];
    assert_eq!(check_history(entries(), both), Err("lock.exclusive"));
    assert_eq!(
        check_history(entries(), vec![lock("lock/3", 3)]),
        Err("lock.own-key")
    );
}

fn log(requests: &[&Request]) -> Vec<Entry> {
    let entry = |(index, it): (u64, &&Request)| entry_of(index, |to| *to = it.proposal().unwrap());
    (1..).zip(requests).map(entry).collect()
}

#[test]
fn a_refusal_must_be_true_during_its_call() {
    let read = |revision| {
        Request::Range(pb::RangeRequest {
            revision,
            ..get_key("k".into())
        })
    };
    let grant = Request::Grant(pb::LeaseGrantRequest { ttl: 1, id: 7 });
    let revoke = Request::Revoke(pb::LeaseRevokeRequest { id: 7 });
    let compact = Request::Compact(pb::CompactionRequest {
        revision: 2,
        physical: false,
    });
    let [a, b] = ["a", "b"].map(|it| Request::Put(put(it)));
    let entries = log(&[&grant, &a, &b, &compact, &revoke, &revoke]);
    let refused = |error: &str| Outcome::Refused(error.to_owned());
    let expired = Outcome::Answered(CallResponse::KeepAlive(0));
    // The puts are at the times 10 and 30.
    for (request, outcome, true_at) in [
        (read(2), refused(errors::FUTURE_REV), &[0][..]),
        (read(1), refused(errors::COMPACTED), &[40]),
        (read(0), refused(errors::EMPTY_KEY), &[]),
        (Request::KeepAlive(7), expired, &[0, 40]),
        (revoke, refused(errors::LEASE_NOT_FOUND), &[40]),
        (grant, refused(errors::LEASE_EXIST), &[]),
    ] {
        for at in [0, 20, 40] {
            let mut calls = vec![acknowledged_put("a", 2)];
            calls.push(call(b.clone(), Outcome::Unknown(String::new()), 30));
            calls.push(call(request.clone(), outcome.clone(), at));
            calls.sort_by_key(|it| it.returned);
            let found = check_history(entries.clone(), calls).err();
            let expected = (!true_at.contains(&at)).then_some("refusal.true");
            assert_eq!(found, expected, "{request:?} at {at}");
        }
    }
}

#[test]
fn only_an_upgrade_excuses_a_rejected_put_in_an_open_ended_delete() {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut};

    let exemptions = |is_upgrade, deleted_from: &'static str| {
        let delete = pb::DeleteRangeRequest {
            key: deleted_from.into(),
            range_end: "\0".into(),
            prev_kv: false,
        };
        let operations = [RequestDeleteRange(delete), RequestPut(put("a"))];
        let txn = pb::TxnRequest {
            failure: operations
                .map(|it| pb::RequestOp { request: Some(it) })
                .into(),
            ..pb::TxnRequest::default()
        };
        let refused = Outcome::Refused(errors::DUPLICATE_KEY.into());
        let mut checker = new_checker(Vec::new());
        checker.is_upgrade = is_upgrade;
        let verdict = checker.check_calls(&[call(Request::Txn(txn), refused, 0)]);
        verdict
            .map(|()| checker.own.0[refusals::OLD_DUPLICATE_KEY])
            .map_err(|it| it.property())
    };
    assert_eq!(exemptions(true, "a"), Ok(1));
    assert_eq!(exemptions(true, "z"), Err("refusal.true"));
    assert_eq!(exemptions(false, "a"), Err("refusal.true"));
}

#[test]
fn only_nospace_may_refuse_an_applied_write() {
    let write = Request::Put(put("a"));
    let check = |outcome| check_history(log(&[&write]), vec![call(write.clone(), outcome, 0)]);
    assert_eq!(check(Outcome::Unknown(errors::NO_SPACE.into())), Ok(()));
    for outcome in [
        Outcome::Unknown(errors::TOO_MANY_REQUESTS.into()),
        Outcome::Refused(errors::KEY_NOT_FOUND.into()),
    ] {
        assert_eq!(check(outcome), Err("write.refused"));
    }
}

#[test]
fn detects_stale_or_wrong_read_only_transaction() {
    let check = |revision, succeeded| {
        let response = CallResponse::Txn(pb::TxnResponse {
            header: header(revision),
            succeeded,
            responses: Vec::new(),
        });
        let txn = Request::Txn(pb::TxnRequest::default());
        let read = call(txn, Outcome::Answered(response), 20);
        let write = acknowledged_put("a", 2);
        check_history(log(&[&write.request]), vec![write, read])
    };
    assert_eq!(check(2, true), Ok(()));
    assert_eq!(check(1, true), Err("linearizable.read"));
    assert_eq!(check(2, false), Err("linearizable.read"));
}

#[test]
fn a_watch_receives_a_put_unless_it_filters_puts() {
    let mut checker = new_checker(log(&[&Request::Put(put("a"))]));
    let event = mvccpb::Event {
        kv: checker.ledger.model().get(b"k", 2).cloned(),
        ..Default::default()
    };
    for (filter, owed) in [(FilterType::Noput, 0), (FilterType::Nodelete, 1)] {
        for count in [0, 1] {
            let request = pb::WatchCreateRequest {
                key: "k".into(),
                start_revision: 1,
                filters: vec![filter as i32],
                ..Default::default()
            };
            let response = pb::WatchResponse {
                header: header(2),
                events: vec![event.clone(); count],
                ..Default::default()
            };
            let watch = WatchHistory {
                client: 2,
                request,
                responses: vec![(0, response)],
                reached: 2,
            };
            assert_eq!(checker.check_watch(&watch).is_ok(), count == owed);
        }
    }
}
