//! Tests of the S3 client. They connect only to [`Mock`], on the loopback interface.

mod encryption;
mod endpoints;
mod faults;
mod metadata;
mod mock;
mod web_identity;

use std::pin::{Pin, pin};

use jiff::SignedDuration;

use self::mock::{Mock, Operation};
use super::*;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];

const CONTENT: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Opens a bucket that retries without delay.
fn open(address: &str, variables: &[(&str, &str)]) -> Result<Bucket, String> {
    let value = |name: &str| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    let mut bucket = Bucket::new(address, value)?;
    retry_policy(&mut bucket).backoff_first = Duration::ZERO;
    Ok(bucket)
}

fn retry_policy(bucket: &mut Bucket) -> &mut RetryPolicy {
    &mut Arc::get_mut(&mut bucket.0).unwrap().retry
}

/// Opens the bucket named "bucket" with static access keys and the environment `variables`.
fn open_with_keys(variables: &[(&str, &str)]) -> Bucket {
    open("bucket", &[variables, &KEYS].concat()).unwrap()
}

async fn start() -> (Mock, Bucket) {
    let mock = Mock::start().await;
    let bucket = open_with_keys(&[("AWS_ENDPOINT_URL", &mock.url)]);
    (mock, bucket)
}

fn start_upload(bucket: &Bucket, path: &str, part_bytes: usize) -> BucketUpload {
    let mut upload = bucket.start_upload(path, CONTENT.len() as u64);
    upload.part_bytes = part_bytes;
    upload
}

async fn upload(bucket: &Bucket, path: &str, part_bytes: usize) -> Result<(), BackupTargetError> {
    let mut upload = start_upload(bucket, path, part_bytes);
    upload.write(CONTENT.into()).await?;
    upload.finish().await
}

/// Returns the AWS access key ID that `bucket` would sign requests with, `minutes` from now.
async fn key_after(bucket: &Bucket, minutes: i64) -> Result<String, String> {
    let now = Timestamp::now() + SignedDuration::from_mins(minutes);
    match bucket.0.credentials.get(now).await {
        Ok(credentials) => Ok(credentials.key().to_owned()),
        Err(failure) => Err(failure.message),
    }
}

async fn advance_clock(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

/// Polls `request` only until `mock` has received `count` requests for `operation`.
async fn poll_until_received(
    request: Pin<&mut impl Future>,
    mock: &Mock,
    operation: Operation,
    count: usize,
) {
    tokio::select! {
        biased;
        () = mock.wait_for(operation, count) => {}
        _ = request => panic!("the request ended before {operation:?} number {count}"),
    }
}

/// Uploads, lists, reads and deletes two objects, one of them as a multipart upload, and checks
/// each result.
async fn run_all_operations(bucket: &Bucket) -> Result<(), BackupTargetError> {
    upload(bucket, "multipart", 10).await?;
    upload(bucket, "single", 100).await?;
    let size = CONTENT.len() as u64;
    let both = [("multipart".to_owned(), size), ("single".to_owned(), size)];
    assert_eq!(bucket.list("").await?, both);
    for (path, _) in both {
        assert_eq!(bucket.read(&path).await?, CONTENT);
        bucket.remove(&path).await?;
    }
    assert_eq!(bucket.list("").await?, []);
    Ok(())
}
