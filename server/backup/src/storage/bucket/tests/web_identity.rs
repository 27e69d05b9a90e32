//! Tests of temporary S3 credentials obtained from STS with a web identity token.

use tempfile::NamedTempFile;

use super::mock::Fault::{Body, Error};
use super::mock::Operation::{AssumeRole, Get, List};
use super::*;

const ROLE: &str = "arn:aws:iam::123456789012:role/backup";

struct Setup {
    s3: Mock,
    sts: Mock,
    token: NamedTempFile,
}

impl Setup {
    async fn new() -> Self {
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, "first+token\n").unwrap();
        let (s3, sts) = (Mock::start().await, Mock::start().await);
        Self { s3, sts, token }
    }

    fn open(&self, overrides: &[(&str, &str)]) -> Result<Bucket, String> {
        let token_file = self.token.path().to_str().unwrap();
        let variables = [
            ("AWS_ENDPOINT_URL", self.s3.url.as_str()),
            ("AWS_ENDPOINT_URL_STS", &self.sts.url),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", token_file),
            ("AWS_ROLE_ARN", ROLE),
        ];
        open("bucket", &[overrides, &variables].concat())
    }
}

#[tokio::test]
async fn concurrent_requests_share_one_session() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[("AWS_ROLE_SESSION_NAME", "member-1")]);
    let bucket = bucket.unwrap();
    let (first, second) = tokio::join!(run_all_operations(&bucket), bucket.list("other"));
    assert_eq!((first, second), (Ok(()), Ok(Vec::new())));
    let [call] = &setup.sts.requests(AssumeRole)[..] else {
        panic!("STS was not called exactly once");
    };
    assert_eq!(call.parameters["Action"], "AssumeRoleWithWebIdentity");
    assert_eq!(call.parameters["RoleArn"], ROLE);
    assert_eq!(call.parameters["RoleSessionName"], "member-1");
    assert_eq!(call.parameters["WebIdentityToken"], "first+token");
    for request in &setup.s3.state().requests {
        assert!(request.parameters["X-Amz-Credential"].starts_with("key1/"));
        assert_eq!(request.parameters["X-Amz-Security-Token"], "session+/=1");
    }
    assert!(!format!("{bucket:?}").contains("session+"));
}

#[tokio::test]
async fn a_request_that_is_no_longer_polled_does_not_block_the_refresh() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    let mut prefetch = pin!(bucket.list(""));
    poll_until_received(prefetch.as_mut(), &setup.sts, AssumeRole, 1).await;
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    assert_eq!(prefetch.await, Ok(Vec::new()));
}

#[tokio::test]
async fn credentials_are_refreshed_before_expiry_with_the_current_token() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    assert_eq!(key_after(&bucket, 0).await.as_deref(), Ok("key1"));
    std::fs::write(&setup.token, "rotated").unwrap();
    assert_eq!(key_after(&bucket, 50).await.as_deref(), Ok("key1"));
    assert_eq!(key_after(&bucket, 56).await.as_deref(), Ok("key2"));
    let refresh = &setup.sts.requests(AssumeRole)[1];
    assert_eq!(refresh.parameters["WebIdentityToken"], "rotated");
}

#[tokio::test]
async fn credentials_are_used_during_an_outage_of_their_issuer_until_s3_rejects_them() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    assert_eq!(key_after(&bucket, 0).await.as_deref(), Ok("key1"));
    setup.sts.inject(AssumeRole, Error(403, "Disabled"), 3);
    assert_eq!(key_after(&bucket, 56).await.as_deref(), Ok("key1"));
    assert_eq!(key_after(&bucket, 61).await.as_deref(), Ok("key1"));
    setup.s3.inject(List, Error(400, "ExpiredToken"), 1);
    let error = bucket.list("").await.unwrap_err().problem;
    assert!(error.contains(ROLE) && error.contains("403"), "{error}");
    assert_eq!(key_after(&bucket, 0).await.as_deref(), Ok("key2"));
}

#[tokio::test]
async fn a_denied_request_is_repeated_once_with_new_credentials() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    setup.s3.inject(List, Error(403, "AccessDenied"), 1);
    assert_eq!(bucket.list("").await, Ok(Vec::new()));
    let retry = &setup.s3.requests(List)[1];
    assert!(retry.parameters["X-Amz-Credential"].starts_with("key2/"));

    // A policy that denies one operation must not cost the credentials for all others.
    setup.s3.inject(List, Error(403, "AccessDenied"), 2);
    setup.sts.inject(AssumeRole, Error(503, "Unavailable"), 1);
    let error = bucket.list("").await.unwrap_err().problem;
    assert!(error.contains("AccessDenied"), "{error}");
    assert_eq!(key_after(&bucket, 0).await.as_deref(), Ok("key2"));
}

#[tokio::test]
async fn transient_sts_failures_and_expired_sessions_are_retried() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    for fault in [
        Error(400, "IDPCommunicationError"),
        Error(400, "InvalidIdentityToken"),
        Error(400, "RequestThrottled"),
        Error(400, "Throttling"),
        Body("<Assume"),
    ] {
        setup.sts.inject(AssumeRole, fault, 1);
    }
    setup.s3.inject(Get, Error(400, "ExpiredToken"), 1);
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    let retry = &setup.s3.requests(Get)[1];
    assert!(retry.parameters["X-Amz-Credential"].starts_with("key2/"));
}

#[tokio::test]
async fn errors_name_the_role_or_the_token_file() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[]).unwrap();
    setup.sts.inject(AssumeRole, Error(403, "AccessDenied"), 2);
    let error = bucket.list("").await.unwrap_err().problem;
    assert!(error.contains(ROLE) && error.contains("AccessDenied"));

    std::fs::remove_file(&setup.token).unwrap();
    let error = bucket.list("").await.unwrap_err().problem;
    assert!(error.contains("AWS_WEB_IDENTITY_TOKEN_FILE /"), "{error}");
    assert!(setup.s3.requests(List).is_empty());

    let error = setup.open(&[("AWS_ROLE_ARN", "")]).unwrap_err();
    assert!(error.contains("AWS_ROLE_ARN"), "{error}");
}

#[tokio::test]
async fn static_keys_take_precedence() {
    let setup = Setup::new().await;
    let bucket = setup.open(&KEYS).unwrap();
    assert_eq!(key_after(&bucket, 0).await.as_deref(), Ok("a"));
}

#[tokio::test]
async fn sts_has_its_own_proxy_decision() {
    let setup = Setup::new().await;
    let bucket = setup.open(&[
        ("AWS_ENDPOINT_URL_STS", "http://localhost:1"),
        ("HTTP_PROXY", &setup.sts.url),
        ("NO_PROXY", "127.0.0.1"),
    ]);
    assert_eq!(run_all_operations(&bucket.unwrap()).await, Ok(()));
    let requests = &setup.sts.state().requests;
    let targets: Vec<_> = requests.iter().map(|request| &request.target).collect();
    assert_eq!(targets, ["http://localhost:1/"]);
}

/// This test inspects only the configuration. It sends no request to the endpoints that it names.
#[tokio::test]
async fn the_sts_endpoint_defaults_to_the_shared_override_and_then_the_region() {
    let setup = Setup::new().await;
    for (shared, expected) in [
        ("http://localhost:1", "http://localhost:1/"),
        ("", "https://sts.eu-west-1.amazonaws.com/"),
    ] {
        let bucket = setup.open(&[
            ("AWS_ENDPOINT_URL_STS", ""),
            ("AWS_ENDPOINT_URL", shared),
            ("AWS_REGION", "eu-west-1"),
        ]);
        let bucket = bucket.unwrap();
        let Provider::Temporary(cache) = &bucket.0.credentials else {
            panic!("expected web identity credentials, found static keys");
        };
        assert_eq!(cache.issuer.endpoint.as_str(), expected);
    }
}
