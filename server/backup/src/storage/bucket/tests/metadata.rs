//! Tests of credentials from an instance profile or from Pod Identity.
//!
//! A test that sends a request runs in its own network namespace, against a mock on loopback. The
//! other tests are synchronous, and only inspect the configuration.

use quorate_testkit::in_network_namespace;
use tempfile::NamedTempFile;

use super::mock::Fault::{Body, Error, Hang};
use super::mock::Operation::{Get, MetadataToken, PodCredentials, Role, RoleCredentials};
use super::*;

const INSTANCE: (&str, &str) = ("AWS_CREDENTIAL_SOURCE", "instance-profile");
const POD: (&str, &str) = ("AWS_CREDENTIAL_SOURCE", "pod-identity");
const INSTANCE_URL: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const POD_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const POD_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

/// Returns the endpoint of the issuer that `variables` select, or `None` for static keys.
fn issuer_endpoint(variables: &[(&str, &str)]) -> Result<Option<String>, String> {
    let defaults = [
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        (POD_URL, "http://127.0.0.1:2/v1/credentials"),
        (POD_TOKEN, "token"),
    ];
    let bucket = open("bucket", &[variables, &defaults].concat())?;
    Ok(match &bucket.0.credentials {
        Provider::Static(_) => None,
        Provider::Temporary(cache) => Some(cache.issuer.endpoint.to_string()),
    })
}

#[test]
fn a_metadata_service_is_configured_only_after_the_opt_in() {
    let enabled = ("AWS_EC2_METADATA_DISABLED", "false");
    for variables in [&[][..], &[(INSTANCE_URL, "http://127.0.0.1:3"), enabled]] {
        let error = issuer_endpoint(variables).unwrap_err();
        assert!(error.contains("no S3 credentials"), "{error}");
    }
    for (variables, expected) in [
        (&[INSTANCE][..], Some("http://169.254.169.254/")),
        (
            &[INSTANCE, (INSTANCE_URL, "http://[::1]:3")],
            Some("http://[::1]:3/"),
        ),
        (&[POD], Some("http://127.0.0.1:2/v1/credentials")),
        (&[INSTANCE, KEYS[0], KEYS[1]], None),
    ] {
        let endpoint = issuer_endpoint(variables).unwrap();
        assert_eq!(endpoint.as_deref(), expected, "{variables:?}");
    }
}

#[test]
fn invalid_metadata_settings_are_rejected_by_name() {
    let disabled = ("AWS_EC2_METADATA_DISABLED", "TRUE");
    for (variables, problem) in [
        (&[(POD.0, "ec2")][..], "instance-profile or pod-identity"),
        (&[INSTANCE, disabled], disabled.0),
        (&[INSTANCE, (INSTANCE_URL, "nowhere")], "nowhere: "),
        (&[POD, (POD_URL, "")], POD_URL),
        (&[POD, (POD_TOKEN, "")], POD_TOKEN),
    ] {
        let error = issuer_endpoint(variables).expect_err(problem);
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn the_pod_token_may_leave_the_node_only_over_tls() {
    for (url, is_accepted) in [
        ("http://169.254.170.23/v1/credentials", true),
        ("http://[fd00:ec2::23]/v1/credentials", true),
        ("http://localhost:1/", true),
        ("https://agent.test/", true),
        ("http://agent.test/", false),
        ("http://192.0.2.7/", false),
    ] {
        let endpoint = issuer_endpoint(&[POD, (POD_URL, url)]);
        assert_eq!(endpoint.is_ok(), is_accepted, "{url}: {endpoint:?}");
    }
}

struct Setup {
    s3: Mock,
    metadata: Mock,
    token: NamedTempFile,
    bucket: Bucket,
}

impl Setup {
    /// The S3 mock is also the proxy, so it receives any request that does not bypass the proxy.
    async fn new(source: (&str, &str)) -> Self {
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, "first\n").unwrap();
        let (s3, metadata) = (Mock::start().await, Mock::start().await);
        let agent = format!("{}/v1/credentials", metadata.url);
        let variables = [
            source,
            ("AWS_ENDPOINT_URL", &s3.url),
            ("HTTP_PROXY", &s3.url),
            (INSTANCE_URL, &metadata.url),
            (POD_URL, &agent),
            (POD_TOKEN, token.path().to_str().unwrap()),
        ];
        let bucket = open("bucket", &variables).unwrap();
        Self {
            s3,
            metadata,
            token,
            bucket,
        }
    }

    /// Runs every operation while S3 rejects the first credentials as expired.
    async fn assert_works_with_two_sessions(&self) {
        self.s3.inject(Get, Error(400, "ExpiredToken"), 1);
        assert_eq!(run_all_operations(&self.bucket).await, Ok(()));
        for (request, number) in self.s3.requests(Get).iter().zip([1, 2, 2]) {
            let credential = &request.parameters["X-Amz-Credential"];
            assert!(credential.starts_with(&format!("key{number}/")));
            let token = &request.parameters["X-Amz-Security-Token"];
            assert_eq!(*token, format!("session+/={number}"));
        }
        assert!(!format!("{:?}", self.bucket).contains("session+"));
    }
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn an_instance_profile_signs_requests_and_is_refreshed() {
    if !in_network_namespace() {
        return;
    }
    let setup = Setup::new(INSTANCE).await;
    setup.metadata.inject(MetadataToken, Error(503, ""), 1);
    setup.metadata.inject(Role, Error(429, ""), 1);
    setup.metadata.inject(RoleCredentials, Body("{\"Acc"), 1);
    setup.assert_works_with_two_sessions().await;
    assert!(setup.metadata.state().faults.is_empty());
    assert_eq!(key_after(&setup.bucket, 110).await.as_deref(), Ok("key2"));
    assert_eq!(key_after(&setup.bucket, 116).await.as_deref(), Ok("key3"));
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn instance_profile_errors_name_the_cause_and_no_secret() {
    if !in_network_namespace() {
        return;
    }
    let setup = Setup::new(INSTANCE).await;
    let denied = r#"{"Code": "Denied", "Message": "no trust", "SecretAccessKey": "hidden"}"#;
    for (operation, fault, problem) in [
        (MetadataToken, Error(403, ""), "403"),
        (Role, Error(404, ""), "attached IAM role"),
        (RoleCredentials, Body(denied), "no trust"),
    ] {
        setup.metadata.inject(operation, fault, 1);
        let error = setup.bucket.list("").await.unwrap_err().problem;
        assert!(error.contains("instance profile"), "{error}");
        assert!(error.contains(problem) && !error.contains("hidden"));
    }
    setup.metadata.inject(MetadataToken, Hang, 1);
    let expire = async {
        setup.metadata.wait_for(MetadataToken, 4).await;
        advance_clock(Duration::from_secs(6)).await;
    };
    let (result, ()) = tokio::join!(key_after(&setup.bucket, 0), expire);
    assert!(result.unwrap_err().contains("hop limit"));
    assert!(setup.s3.state().requests.is_empty());
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn pod_identity_signs_requests_and_is_refreshed_with_the_current_token() {
    if !in_network_namespace() {
        return;
    }
    let setup = Setup::new(POD).await;
    setup.assert_works_with_two_sessions().await;
    std::fs::write(&setup.token, "rotated").unwrap();
    assert_eq!(key_after(&setup.bucket, 116).await.as_deref(), Ok("key3"));
    let requests = setup.metadata.requests(PodCredentials);
    let tokens = requests.iter().map(|it| &it.headers["authorization"]);
    assert_eq!(Vec::from_iter(tokens), ["first", "first", "rotated"]);

    std::fs::remove_file(&setup.token).unwrap();
    assert_eq!(key_after(&setup.bucket, 200).await.as_deref(), Ok("key3"));
    setup.s3.inject(Get, Error(400, "ExpiredToken"), 1);
    let error = setup.bucket.read("object").await.unwrap_err().problem;
    assert!(error.contains(POD_TOKEN), "{error}");
}
