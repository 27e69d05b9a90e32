//! Tests for the checker that verifies a client history against the committed Raft log. For each
//! property, a test confirms that the checker reports a violation.

use quorate_proto::v3lockpb;

use super::*;

const SECOND: u64 = 1_000_000_000;

fn put(value: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: "k".into(),
        value: value.into(),
        ..pb::PutRequest::default()
    }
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
        .map_err(|violation| violation.property)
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
        let request = pb::RangeRequest {
            key: "k".into(),
            ..pb::RangeRequest::default()
        };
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
    assert_eq!(missed.property, "watch.delivery");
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
        entry_of(index, |it| {
            it.put = Some(pb::PutRequest {
                key: key.into(),
                ..pb::PutRequest::default()
            });
        })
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
