//! Tests that every retry loop makes progress, reports its error or logs it.

use super::*;

#[tokio::test(start_paused = true)]
async fn list_extends_its_timeout_until_a_page_arrives() {
    let (client, mut member) = connect(None);
    let serve = async {
        for _ in 0..2 {
            member.accept("Range").await.1.closed().await;
        }
        for (key, more) in [("a", true), ("b", false)] {
            let call = member.accept("Range").await;
            sleep(Duration::from_secs(15)).await;
            call.reply(page(5, key, more));
        }
    };
    let mut updates = client.list_and_watch("");
    let update = join!(updates.message(), serve).0.unwrap();
    assert!(matches!(update, Update::Snapshot { kvs, .. } if kvs.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn new_session_reports_a_rejected_renewal() {
    let (client, mut member) = connect(None);
    let serve = async {
        let granted = pb::LeaseGrantResponse {
            ttl: 600,
            ..Default::default()
        };
        member.accept("LeaseGrant").await.reply(granted);
        let denied = Status::permission_denied("etcdserver: permission denied");
        member.accept("LeaseKeepAlive").await.fail(denied);
    };
    let error = join!(Session::new(&client, 600), serve).0.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
}
