//! Tests of the headers that request server-side encryption.

use super::mock::Operation::{Create, Put};
use super::*;

const METHOD: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KEY: &str = "AWS_SSE_KMS_KEY_ID";
const HEADERS: [&str; 2] = [
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
];

#[tokio::test]
async fn exactly_the_requests_that_create_an_object_have_signed_encryption_headers() {
    for (method, key) in [("", ""), ("AES256", ""), ("aws:kms", "alias/backup")] {
        let mock = Mock::start().await;
        let bucket = open_with_keys(&[
            ("AWS_ENDPOINT_URL", &mock.url),
            (METHOD, method),
            (KEY, key),
        ]);
        assert_eq!(run_all_operations(&bucket).await, Ok(()));
        for request in &mock.state().requests {
            let creates = matches!(request.operation, Put | Create);
            let signed = &request.parameters["X-Amz-SignedHeaders"];
            for (name, value) in HEADERS.into_iter().zip([method, key]) {
                let expected = (creates && !value.is_empty()).then_some(value);
                assert_eq!(request.headers.get(name).map(String::as_str), expected);
                assert_eq!(signed.split(';').any(|it| it == name), expected.is_some());
            }
        }
    }
}

#[test]
fn invalid_encryption_settings_are_rejected_by_name() {
    for (method, key, problem) in [
        ("kms", "", "AES256, aws:kms or aws:kms:dsse"),
        ("", "key", "needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms"),
        ("AES256", "key", "needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms"),
        ("aws:kms", "two\nlines", "is not a key ID"),
    ] {
        let endpoint = ("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
        let variables = [endpoint, KEYS[0], KEYS[1], (METHOD, method), (KEY, key)];
        let error = open("bucket", &variables).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}
