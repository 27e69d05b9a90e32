//! Fault injection tests for the S3 client's retries, checksums and upload cleanup.

use super::mock::Fault::{self, Body, Close, Corrupt, Error, Hang, LoseResponse, Truncate};
use super::mock::Operation::{self, Abort, Complete, Create, Delete, Get, List, Part, Put};
use super::*;

const OPERATIONS: [Operation; 7] = [List, Get, Put, Delete, Create, Part, Complete];

async fn assert_survives(setup: &(Mock, Bucket), operation: Operation, fault: Fault, times: usize) {
    let (mock, bucket) = setup;
    mock.inject(operation, fault, times);
    assert_eq!(
        run_all_operations(bucket).await,
        Ok(()),
        "{operation:?} {fault:?}"
    );
    assert!(mock.state().faults.is_empty(), "{operation:?} {fault:?}");
}

#[tokio::test]
async fn every_operation_survives_every_transient_failure() {
    let setup = start().await;
    let errors = [
        Error(500, "InternalError"),
        Error(502, ""),
        Error(503, "SlowDown"),
        Error(504, ""),
        Error(429, "TooManyRequests"),
        Error(408, ""),
        Error(400, "RequestTimeout"),
        Error(409, "OperationAborted"),
        Close,
    ];
    for operation in OPERATIONS {
        for fault in errors {
            assert_survives(&setup, operation, fault, 8).await;
        }
        // With the next two faults, the server executes the request, but the response is lost or
        // truncated. The client then retries, so executing the request twice must be harmless.
        assert_survives(&setup, operation, LoseResponse, 1).await;
        assert_survives(&setup, operation, Truncate, 1).await;
    }
}

#[tokio::test]
async fn errors_and_truncated_documents_with_status_200_are_retried() {
    let setup = start().await;
    let truncated_listing = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
        <Contents><Key>multipart</Key><Size>36</Size></Contents><Delimiter/>"#;
    for operation in [List, Create, Complete] {
        for fault in [
            Error(200, "InternalError"),
            Body(""),
            Body(truncated_listing),
        ] {
            assert_survives(&setup, operation, fault, 2).await;
        }
    }
}

#[tokio::test]
async fn every_operation_is_retried_after_a_timeout() {
    for operation in OPERATIONS {
        let (mock, bucket) = start().await;
        mock.inject(operation, Hang, 1);
        let expire = async {
            mock.wait_for(operation, 1).await;
            advance_clock(Duration::from_secs(61)).await;
        };
        let (result, ()) = tokio::join!(run_all_operations(&bucket), expire);
        assert_eq!(result, Ok(()), "{operation:?}");
    }
}

#[tokio::test]
async fn retries_stop_after_two_timeouts() {
    let (mock, mut bucket) = start().await;
    *retry_policy(&mut bucket) = RetryPolicy::default();
    mock.inject(Get, Hang, 2);
    let expire = async {
        for count in 1..=2 {
            mock.wait_for(Get, count).await;
            advance_clock(Duration::from_secs(61)).await;
        }
    };
    let (result, ()) = tokio::join!(bucket.read("key"), expire);
    let error = result.unwrap_err().problem;
    assert!(error.contains("gave up after attempt 2"), "{error}");
}

/// A restore does not poll its prefetches while it reads the snapshot.
#[tokio::test]
async fn a_request_that_is_not_polled_for_an_hour_keeps_its_retries() {
    for (operation, attempt) in OPERATIONS.into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let (mock, bucket) = start().await;
        mock.inject(operation, Error(503, "SlowDown"), 8);
        let mut request = pin!(run_all_operations(&bucket));
        poll_until_received(request.as_mut(), &mock, operation, attempt).await;
        advance_clock(Duration::from_secs(3600)).await;
        assert_eq!(request.await, Ok(()), "{operation:?} {attempt}");
    }
}

#[tokio::test]
async fn an_object_can_differ_from_its_estimated_size() {
    let (_mock, bucket) = start().await;
    for (estimate, part_bytes) in [(0, 10), (30, 100), (40, 10), (1 << 40, 100)] {
        let path = estimate.to_string();
        let mut upload = bucket.start_upload(&path, estimate);
        upload.part_bytes = part_bytes;
        upload.write(CONTENT.into()).await.unwrap();
        upload.finish().await.unwrap();
        assert_eq!(bucket.read(&path).await.unwrap(), CONTENT);
    }
}

#[tokio::test]
async fn foreign_keys_and_empty_path_components_are_listed() {
    let mock = Mock::start().await;
    let variables = [("AWS_ENDPOINT_URL", mock.url.as_str()), KEYS[0], KEYS[1]];
    let bucket = open("bucket/prod//etcd", &variables).unwrap();
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    let foreign = ("prod//etcd/logs//../x".to_owned(), vec![0]);
    mock.state().objects.extend([foreign]);
    let listing = bucket.list("").await.unwrap();
    assert_eq!(listing, [("logs//../x".to_owned(), 1)]);
}

#[tokio::test]
async fn a_slow_upload_neither_times_out_nor_loses_its_retries() {
    let (mock, bucket) = start().await;
    mock.state().time_per_mib = Duration::from_secs(25);
    mock.inject(Put, Error(500, "InternalError"), 1);
    let mut upload = bucket.start_upload("large", 6 << 20);
    upload.write(vec![7; 6 << 20].into()).await.unwrap();
    assert_eq!(upload.finish().await, Ok(()));
    assert_eq!(mock.requests(Put).len(), 2);
}

#[tokio::test]
async fn permanent_errors_are_not_retried() {
    let (mock, bucket) = start().await;
    for operation in OPERATIONS {
        for (status, code) in [
            (301, "PermanentRedirect"),
            (400, "ExpiredToken"),
            (403, "AccessDenied"),
            (404, "NoSuchBucket"),
            (501, "NotImplemented"),
        ] {
            mock.state().requests.clear();
            mock.inject(operation, Error(status, code), 1);
            let error = run_all_operations(&bucket).await.expect_err(code);
            assert!(error.problem.contains(code), "{error}");
            assert_eq!(mock.requests(operation).len(), 1, "{operation:?} {code}");
        }
    }
}

#[tokio::test]
async fn a_web_page_is_reported_as_a_wrong_endpoint() {
    let (mock, bucket) = start().await;
    mock.inject(List, Body("<!doctype html><HTML>Sign in</HTML>"), 1);
    let error = bucket.list("").await.unwrap_err();
    assert!(error.problem.contains("check the endpoint"), "{error}");
}

#[tokio::test]
async fn retries_stop_at_the_attempt_limit() {
    for (limit, attempts) in [("", 9), ("1", 1), ("12", 12)] {
        let mock = Mock::start().await;
        let bucket =
            open_with_keys(&[("AWS_ENDPOINT_URL", &mock.url), ("AWS_MAX_ATTEMPTS", limit)]);
        mock.inject(Get, Error(503, "SlowDown"), 100);
        let error = bucket.read("key").await.unwrap_err();
        assert!(error.problem.contains("SlowDown"), "{error}");
        assert_eq!(mock.requests(Get).len(), attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn backoff_sleeps_for_the_jittered_delays_of_the_policy() {
    let mut bucket = open_with_keys(&[("AWS_ENDPOINT_URL", "http://127.0.0.1:0")]);
    *retry_policy(&mut bucket) = RetryPolicy::default();
    let mut totals = std::collections::BTreeSet::new();
    for _ in 0..10 {
        let started = Instant::now();
        let fail = || async { Err::<(), _>(Failure::transient("busy")) };
        bucket.retry(fail).await.unwrap_err();
        totals.insert(started.elapsed().as_millis());
    }
    assert!(totals.iter().all(|total| (8_150..16_400).contains(total)));
    assert!(totals.len() > 1, "{totals:?}");
}

#[tokio::test]
async fn checksums_catch_corruption_in_objects_and_parts() {
    let setup = start().await;
    assert_survives(&setup, Put, Corrupt, 2).await;
    assert_survives(&setup, Part, Corrupt, 2).await;

    let (mock, bucket) = start().await;
    bucket.start_upload("empty", 0).finish().await.unwrap();
    let request = &mock.requests(Put)[0];
    // The MD5 of no bytes, from RFC 1321.
    assert_eq!(request.headers["content-md5"], "1B2M2Y8AsgTpgAmY7PhCfg==");
    assert_eq!(
        request.parameters["X-Amz-SignedHeaders"],
        "content-md5;host"
    );
}

#[tokio::test]
async fn interrupted_downloads_resume_without_repeating_bytes() {
    let content: Vec<u8> = (0..100_000_u32)
        .map(|number| (number % 251) as u8)
        .collect();
    // If the server honors `Range`, every attempt makes progress, so the download survives 12
    // interruptions, which is more than the retry limit. If the server ignores `Range`, every
    // attempt starts over, so the test injects only 3 interruptions.
    for (ignores_range, interruptions) in [(false, 12), (true, 3)] {
        let (mock, bucket) = start().await;
        mock.state().objects.insert("key".into(), content.clone());
        mock.state().ignores_range = ignores_range;
        mock.inject(Get, Truncate, interruptions);
        assert!(bucket.read("key").await.unwrap() == content);
        assert_eq!(mock.requests(Get)[1].headers["range"], "bytes=50000-");
    }
}

#[tokio::test]
async fn a_download_restarts_if_its_range_is_rejected() {
    let (mock, bucket) = start().await;
    mock.state().objects.insert("key".into(), CONTENT.into());
    mock.inject(Get, Truncate, 1);
    mock.inject(Get, Error(416, "InvalidRange"), 1);
    assert_eq!(bucket.read("key").await.unwrap(), CONTENT);
    assert!(!mock.requests(Get)[2].headers.contains_key("range"));
}

#[tokio::test]
async fn a_download_never_splices_two_versions() {
    let (mock, bucket) = start().await;
    mock.state().objects.insert("key".into(), CONTENT.into());
    mock.inject(Get, Truncate, 1);
    let replace = |_: &[u8]| {
        mock.state().objects.insert("key".into(), vec![0; 36]);
        Ok::<_, BackupTargetError>(())
    };
    let error = bucket.fetch("key", replace).await.unwrap_err();
    assert!(error.problem.contains("changed"), "{error}");
}

#[tokio::test]
async fn a_missing_upload_counts_as_complete_only_if_the_object_exists() {
    for (existing, is_complete) in [
        (None, false),
        (Some(&CONTENT[1..]), false),
        (Some(CONTENT), true),
    ] {
        let (mock, bucket) = start().await;
        let existing = existing.map(|content| ("key".to_owned(), content.to_vec()));
        mock.state().objects.extend(existing);
        mock.state().objects.insert("key2".into(), CONTENT.into());
        mock.inject(Complete, Error(404, "NoSuchUpload"), 1);
        assert_eq!(upload(&bucket, "key", 10).await.is_ok(), is_complete);
    }
}

#[tokio::test]
async fn a_failed_multipart_upload_is_aborted_before_the_error_returns() {
    for (operation, fault, times) in [
        (Part, Error(403, "AccessDenied"), 1),
        (Part, Close, 9),
        (Complete, Error(200, "InvalidPart"), 1),
        (Complete, Error(200, "InternalError"), 9),
    ] {
        let (mock, bucket) = start().await;
        mock.inject(operation, fault, times);
        upload(&bucket, "key", 10).await.unwrap_err();
        let state = mock.state();
        assert!(state.uploads.is_empty() && state.objects.is_empty());
    }
}

#[tokio::test]
async fn an_upload_that_lost_a_part_cannot_be_finished() {
    let (mock, bucket) = start().await;
    mock.inject(Part, Error(403, "AccessDenied"), 1);
    let mut upload = start_upload(&bucket, "key", 10);
    let error = upload.write(CONTENT.into()).await.unwrap_err();
    assert_eq!(upload.write(CONTENT.into()).await, Err(error.clone()));
    assert_eq!(upload.finish().await, Err(error));
    assert!(mock.state().objects.is_empty());
}

#[tokio::test]
async fn an_upload_canceled_while_it_retries_is_aborted_with_retries() {
    let (mock, bucket) = start().await;
    mock.inject(Part, Error(503, "SlowDown"), 1);
    mock.inject(Part, Hang, 1);
    mock.inject(Abort, Error(503, "SlowDown"), 2);
    tokio::select! {
        result = upload(&bucket, "key", 10) => panic!("the upload returned {result:?} instead of hanging"),
        () = mock.wait_for(Part, 2) => {}
    }
    mock.wait_for(Abort, 3).await;
    assert!(mock.state().uploads.is_empty());
}
