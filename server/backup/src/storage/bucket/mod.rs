//! Backups in an S3 bucket, on AWS or a compatible server.
//!
//! All configuration comes from environment variables. The client never searches for credential
//! files, and contacts a metadata service only if `AWS_CREDENTIAL_SOURCE` names one.
//!
//! Every operation retries transient failures. Dropping its future cancels it, also during backoff.

mod credentials;
mod download;
mod issuer;
mod retry;
mod settings;
#[cfg(test)]
mod tests;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method};
use jiff::Timestamp;
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Bucket as Address, Credentials, S3Action};
use tokio::time::Instant;

use self::credentials::{DenialRetry, Provider};
use self::download::Download;
use self::retry::RetryPolicy;
use self::settings::Environment;
pub(super) use self::upload::BucketUpload;
use super::BackupTargetError;
use super::http::{Failure, HttpClient, Request, STALL_TIMEOUT};

/// How long a presigned URL is valid. The period is long enough to tolerate a delayed request, and
/// clock skew between this host and the server.
const SIGNATURE_TTL: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub(super) struct Bucket(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    address: Address,
    credentials: Provider,
    /// The prefix of every S3 object key. Either empty or ending in a slash.
    prefix: String,
    /// The server-side encryption headers for each request that creates an object.
    encryption: Vec<(&'static str, String)>,
    http: HttpClient,
    retry: RetryPolicy,
}

/// The retry state of one S3 operation: how often it has failed, and how long that took.
struct Retries<'a> {
    client: &'a Inner,
    failures: u32,
    denial_retry: DenialRetry,
    /// The time that counts toward the retry deadline, excluding the current attempt.
    spent: Duration,
    attempt_started: Instant,
}

impl Bucket {
    /// Creates a client from a `BUCKET/PREFIX` address. `variable` looks up an environment
    /// variable.
    pub(super) fn new(
        address: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let inner = Inner::new(address, &Environment(&variable));
        let inner = inner.map_err(|error| format!("s3://{address}: {error}"))?;
        Ok(Self(Arc::new(inner)))
    }

    /// Lists the objects under `prefix`. Returns each object's path and size. Paths are relative to
    /// the root of the backup target.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, BackupTargetError> {
        let key_prefix = self.key(prefix);
        let mut objects = Vec::new();
        let mut token = None;
        loop {
            let page = self
                .retry(|| self.list_page(&key_prefix, token.as_deref()))
                .await;
            let page = page.map_err(|failure| self.error("list", &key_prefix, failure))?;
            objects.extend(page.contents.into_iter().filter_map(|object| {
                let path = object.key.strip_prefix(&self.0.prefix)?.to_owned();
                Some((path, object.size?))
            }));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
    }

    pub(super) fn start_upload(&self, path: &str, bytes: u64) -> BucketUpload {
        BucketUpload::new(self.clone(), self.key(path), bytes)
    }

    pub(super) async fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        let mut content = Vec::new();
        let append = |chunk: &[u8]| {
            content.extend_from_slice(chunk);
            Ok::<_, BackupTargetError>(())
        };
        self.fetch(path, append).await?;
        Ok(content.into())
    }

    pub(super) async fn fetch<E: From<BackupTargetError>>(
        &self,
        path: &str,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let key = self.key(path);
        let mut download = Download::new(self, &key);
        let error = |failure| self.error("read", &key, failure);
        while let Some(chunk) = download.next().await.map_err(error)? {
            on_chunk(&chunk)?;
        }
        Ok(())
    }

    /// Deletes an object with S3's `DeleteObject`, which needs no checksum, unlike the bulk
    /// `DeleteObjects`.
    pub(super) async fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        let key = self.key(path);
        let delete = || self.call(|s3, keys| signed(&s3.delete_object(Some(keys), &key)));
        match self.retry(delete).await {
            // A missing object counts as deleted. Some servers return `NoSuchKey` for it, for
            // example when a successful delete is retried.
            Err(failure) if failure.code != "NoSuchKey" => Err(self.error("remove", &key, failure)),
            _ => Ok(()),
        }
    }

    async fn list_page(
        &self,
        prefix: &str,
        token: Option<&str>,
    ) -> Result<ListObjectsV2Response, Failure> {
        let response = self.call(|s3, keys| {
            let mut action = s3.list_objects_v2(Some(keys));
            action.with_prefix(prefix);
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            signed(&action)
        });
        let (_, page) = response.await?;
        // The XML parser accepts a document without its closing tag, so a truncated listing would
        // silently omit objects.
        if !page.contains("ListBucketResult>") {
            return Err(Failure::from_invalid_document(
                &page,
                "the listing is incomplete",
            ));
        }
        ListObjectsV2::parse_response(&page)
            .map_err(|error| Failure::from_invalid_document(&page, error))
    }

    /// Repeats `attempt` until it succeeds or the retry policy gives up.
    async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut retries = Retries::new(self);
        loop {
            let failure = match attempt().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            retries.back_off(failure).await?;
        }
    }

    /// Signs and sends a request once. Every retry is signed again, because signatures and
    /// credentials expire.
    async fn call(
        &self,
        sign: impl FnOnce(&Address, &Credentials) -> Request,
    ) -> Result<(HeaderMap, String), Failure> {
        let credentials = self.credentials().await?;
        self.0.http.call(sign(&self.0.address, &credentials)).await
    }

    async fn credentials(&self) -> Result<Credentials, Failure> {
        self.0.credentials.get(Timestamp::now()).await
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.0.prefix)
    }

    fn error(&self, operation: &'static str, key: &str, failure: Failure) -> BackupTargetError {
        BackupTargetError {
            operation,
            path: format!("s3://{}/{key}", self.0.address.name()),
            problem: failure.message,
        }
    }
}

impl Inner {
    fn new(address: &str, environment: &Environment<'_>) -> Result<Self, String> {
        let (name, prefix) = address.split_once('/').unwrap_or((address, ""));
        if name.is_empty() {
            return Err("the bucket name is missing; use s3://BUCKET/PREFIX".to_owned());
        }
        let prefix = prefix.trim_matches('/');
        if prefix.split('/').any(|part| part == "." || part == "..") {
            return Err("the prefix must not contain . or .. as a path component".to_owned());
        }
        let address = environment.address(name)?;
        Ok(Self {
            credentials: environment.credentials()?,
            prefix: match prefix {
                "" => String::new(),
                prefix => format!("{prefix}/"),
            },
            encryption: environment.encryption_headers()?,
            http: environment.http(address.base_url())?,
            retry: environment.retry_policy()?,
            address,
        })
    }
}

impl<'a> Retries<'a> {
    fn new(bucket: &'a Bucket) -> Self {
        Self {
            client: &bucket.0,
            failures: 0,
            denial_retry: DenialRetry::Unused,
            spent: Duration::ZERO,
            attempt_started: Instant::now(),
        }
    }

    /// Sleeps until the next attempt is due, or returns `failure` if it is permanent or the retries
    /// are exhausted.
    async fn back_off(&mut self, mut failure: Failure) -> Result<(), Failure> {
        let credentials = &self.client.credentials;
        credentials.on_failure(&mut failure, &mut self.denial_retry);
        if !failure.is_transient {
            return Err(failure);
        }
        self.failures += 1;
        // A slow upload must not use up the time for its own retries.
        let waited = self.attempt_started.elapsed();
        let waited = waited.saturating_sub(failure.upload_time);
        // An attempt that seems to outlast its timeout may not have been polled. For example, a
        // restore does not poll its prefetches while it reads the snapshot.
        self.spent += waited.min(STALL_TIMEOUT);
        let policy = &self.client.retry;
        let Some(delay) = policy.backoff(self.failures, self.spent, rand::random()) else {
            failure.message += &format!(" (gave up after attempt {})", self.failures);
            return Err(failure);
        };
        tokio::time::sleep(delay).await;
        self.spent += delay;
        self.attempt_started = Instant::now();
        Ok(())
    }
}

/// Like [`signed`], with `headers` that the signature covers.
fn signed_with<'a>(mut action: impl S3Action<'a>, headers: &[(&'static str, String)]) -> Request {
    let mut sent = Vec::new();
    for (name, value) in headers {
        action.headers_mut().insert(*name, value.clone());
        sent.push((HeaderName::from_static(name), value.clone()));
    }
    Request {
        headers: sent,
        ..signed(&action)
    }
}

/// Builds the presigned request for an S3 action, without a body.
fn signed<'a, A: S3Action<'a>>(action: &A) -> Request {
    Request {
        method: match A::METHOD {
            rusty_s3::Method::Put => Method::PUT,
            rusty_s3::Method::Post => Method::POST,
            rusty_s3::Method::Delete => Method::DELETE,
            _ => Method::GET,
        },
        url: action.sign(SIGNATURE_TTL),
        headers: Vec::new(),
        body: Bytes::new(),
    }
}
