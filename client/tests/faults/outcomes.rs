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
