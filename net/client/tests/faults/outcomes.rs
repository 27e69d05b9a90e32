//! Tests that a multi-step operation never claims to be unapplied after one step has written.

use super::*;

#[tokio::test(start_paused = true)]
async fn lock_and_campaign_are_in_doubt_after_any_error_from_the_member() {
    let (client, mut member) = connect(None);
    for message in ["invalid auth token", "too many requests"] {
        let status = || Status::unknown(format!("etcdserver: {message}"));
        let fail = async { member.accept("Lock").await.fail(status()) };
        let error = join!(client.lock("l", None), fail).0.unwrap_err();
        assert!(error.is_outcome_unknown(), "{error:?}");
        let fail = async { member.accept("Campaign").await.fail(status()) };
        let error = join!(client.campaign("e", "v", 1), fail).0.unwrap_err();
        assert!(error.is_outcome_unknown(), "{error:?}");
    }
    let learner = Status::unavailable("etcdserver: rpc not supported for learner");
    let fail = async { member.accept("Lock").await.fail(learner) };
    let error = join!(client.lock("l", None), fail).0.unwrap_err();
    assert!(!error.is_outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn campaign_stays_in_doubt_if_the_next_login_fails() {
    let (client, mut member) = connect(Some(ConnectOptions::new().with_user("app", "old")));
    let serve = async {
        let expired = Status::unknown("etcdserver: invalid auth token");
        member.accept("Campaign").await.fail(expired);
        let wrong = Status::invalid_argument("etcdserver: authentication failed");
        member.accept("Authenticate").await.fail(wrong);
    };
    let error = join!(client.campaign("e", "v", 1), serve).0.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error:?}");
}

fn denied() -> Status {
    Status::permission_denied("etcdserver: permission denied")
}

fn txn(succeeded: bool) -> pb::TxnResponse {
    pb::TxnResponse {
        header: header(2),
        succeeded,
        ..Default::default()
    }
}

async fn session() -> (Session, Member) {
    let (client, mut member) = connect(None);
    let (session, ()) = join!(Session::new(&client, 9), member.grant(Duration::ZERO));
    (session.unwrap(), member)
}

#[tokio::test(start_paused = true)]
async fn rejected_retry_leaves_the_first_attempt_in_doubt() {
    for was_sent_before in [false, true] {
        let (session, mut member) = session().await;
        let serve = async {
            if was_sent_before {
                let broken = Status::unavailable("reset");
                member.accept("LeaseRevoke").await.fail(broken);
            }
            member.accept("LeaseRevoke").await.fail(denied());
        };
        let error = join!(session.close(), serve).0.unwrap_err();
        assert_eq!(error.is_outcome_unknown(), was_sent_before);
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_that_has_created_its_key_fails_in_doubt() {
    for is_first_copy in [true, false] {
        let (session, mut member) = session().await;
        let serve = async {
            member.accept("Txn").await.reply(txn(is_first_copy));
            member.accept("Range").await.fail(denied());
        };
        let error = join!(session.lock("l"), serve).0.unwrap_err();
        assert!(error.is_outcome_unknown(), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_release_is_in_doubt_because_it_still_revokes_the_lease() {
    let (session, mut member) = session().await;
    let serve = async {
        member.accept("Txn").await.reply(txn(true));
        let no_predecessor = pb::RangeResponse::default();
        member.accept("Range").await.reply(no_predecessor);
        let mut own = page(2, "l/1", false);
        own.kvs[0].create_revision = 2;
        member.accept("Range").await.reply(own);
    };
    let lock = join!(session.lock("l"), serve).0.unwrap();
    let fail = async { member.accept("Range").await.fail(denied()) };
    let error = join!(lock.release(), fail).0.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error:?}");
    member.accept("LeaseRevoke").await;
}

#[tokio::test(start_paused = true)]
async fn cause_is_recognized_whether_or_not_the_outcome_is_known() {
    let (client, mut member) = connect(None);
    let mut put = async |status| {
        let fail = async { member.accept("Put").await.fail(status) };
        join!(client.put("k", "v", None), fail).0.unwrap_err()
    };
    let error = put(Status::unavailable("etcdserver: no leader")).await;
    assert!(error.is_no_leader() && error.is_outcome_unknown());
    assert!(!error.is_no_election_leader() && !error.is_overloaded());
    let error = put(Status::resource_exhausted("etcdserver: too many requests")).await;
    assert!(error.is_overloaded() && !error.is_outcome_unknown());
    assert!(!error.is_no_space() && !error.is_no_leader());
}
