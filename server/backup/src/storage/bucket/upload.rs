//! Uploads objects to S3. An object that fits in one part is sent in a single PUT, and a larger
//! object uses a multipart upload. Each request of an upload is idempotent, so it can be retried.
//!
//! Every request body has a `Content-MD5` header. S3 Object Lock requires a checksum, and all
//! S3-compatible servers verify MD5.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header;
use md5::{Digest as _, Md5};
use rusty_s3::S3Action;
use rusty_s3::actions::{
    CompleteMultipartUpload, CompleteMultipartUploadResponse, CreateMultipartUpload,
};

use super::{Bucket, signed, signed_with};
use crate::storage::BackupTargetError;
use crate::storage::http::{Failure, Request};

/// The minimum part size. An upload buffers one part in memory. S3's own minimum is 5 MiB.
const PART_BYTES_MIN: usize = 16 << 20;

/// The approximate maximum number of parts in a multipart upload. A very large object gets larger
/// parts to stay near this number. S3 allows 10,000 parts, so an object can exceed its estimated
/// size by a tenth.
const PARTS_MAX: u64 = 9_000;

/// An upload in progress.
#[derive(Debug)]
pub(in crate::storage) struct BucketUpload {
    bucket: Bucket,
    key: String,
    part: Vec<u8>,
    pub(super) part_bytes: usize,
    /// The state of the multipart upload. `None` while the object may still fit in one part.
    multipart: Option<Multipart>,
    /// The error from a failed part. Once it is set, every call fails, so the object cannot be
    /// completed with a part missing.
    error: Option<BackupTargetError>,
}

#[derive(Debug)]
struct Multipart {
    id: String,
    etags: Vec<String>,
    bytes: u64,
}

/// A request body and its headers, which include its checksum.
struct Payload {
    content: Bytes,
    headers: Vec<(&'static str, String)>,
}

impl BucketUpload {
    pub(super) fn new(bucket: Bucket, key: String, bytes: u64) -> Self {
        let part_bytes = usize::try_from(bytes / PARTS_MAX).unwrap_or(usize::MAX);
        Self {
            bucket,
            key,
            part: Vec::new(),
            part_bytes: part_bytes.max(PART_BYTES_MIN),
            multipart: None,
            error: None,
        }
    }

    pub(in crate::storage) async fn write(
        &mut self,
        mut content: Bytes,
    ) -> Result<(), BackupTargetError> {
        self.error.clone().map_or(Ok(()), Err)?;
        while !content.is_empty() {
            if self.part.len() == self.part_bytes
                && let Err(failure) = self.send_part().await
            {
                return Err(self.fail(failure).await);
            }
            let free = self.part_bytes - self.part.len();
            let fits = content.split_to(free.min(content.len()));
            self.part.extend_from_slice(&fits);
        }
        Ok(())
    }

    pub(in crate::storage) async fn finish(mut self) -> Result<(), BackupTargetError> {
        self.error.clone().map_or(Ok(()), Err)?;
        let result = match self.multipart {
            None => self.put().await,
            Some(_) => self.complete().await,
        };
        match result {
            Ok(()) => Ok(()),
            Err(failure) => Err(self.fail(failure).await),
        }
    }

    async fn put(&mut self) -> Result<(), Failure> {
        let mut payload = Payload::new(std::mem::take(&mut self.part));
        let (bucket, key) = (&self.bucket, &self.key);
        payload.headers.extend_from_slice(&bucket.0.encryption);
        let put = || bucket.call(|s3, keys| payload.signed(s3.put_object(Some(keys), key)));
        bucket.retry(put).await.map(drop)
    }

    /// Uploads the buffered bytes as the next part, starting the multipart upload if necessary.
    async fn send_part(&mut self) -> Result<(), Failure> {
        let (bucket, key) = (&self.bucket, &self.key);
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(bucket.retry(|| Multipart::create(bucket, key)).await?),
        };
        let number = u16::try_from(multipart.etags.len() + 1)
            .expect("the part size keeps the part count below the limit");
        let payload = Payload::new(std::mem::take(&mut self.part));
        let id = &multipart.id;
        let put =
            || bucket.call(|s3, keys| payload.signed(s3.upload_part(Some(keys), key, number, id)));
        let (headers, _) = bucket.retry(put).await?;
        let etag = headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
        let etag = etag.ok_or_else(|| Failure::permanent("the server sent no ETag for a part"))?;
        multipart.etags.push(etag.to_owned());
        multipart.bytes += payload.content.len() as u64;
        Ok(())
    }

    async fn complete(&mut self) -> Result<(), Failure> {
        self.send_part().await?;
        let (bucket, key) = (&self.bucket, &self.key);
        let multipart = self.multipart.as_ref().expect("a part was sent");
        bucket.retry(|| multipart.complete(bucket, key)).await?;
        self.multipart = None;
        Ok(())
    }

    /// Records the failure, and makes one attempt to abort the multipart upload. Waits for the
    /// abort to finish, because the process may exit as soon as the error is returned.
    async fn fail(&mut self, failure: Failure) -> BackupTargetError {
        if let Some(multipart) = &self.multipart
            && multipart.abort(&self.bucket, &self.key).await.is_ok()
        {
            self.multipart = None;
        }
        let error = self.bucket.error("write", &self.key, failure);
        self.error.insert(error).clone()
    }
}

impl Drop for BucketUpload {
    /// Aborts an unfinished multipart upload in the background, because S3 bills for its parts.
    /// Parts left by a killed process must be removed by a bucket lifecycle rule.
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current();
        let (Some(multipart), Ok(runtime)) = (self.multipart.take(), runtime) else {
            return;
        };
        let (bucket, key) = (self.bucket.clone(), std::mem::take(&mut self.key));
        runtime.spawn(async move {
            let _ = bucket.retry(|| multipart.abort(&bucket, &key)).await;
        });
    }
}

/// The S3 calls of a multipart upload. Each method makes one attempt; the caller retries.
impl Multipart {
    async fn create(bucket: &Bucket, key: &str) -> Result<Self, Failure> {
        let create = bucket.call(|s3, keys| {
            let action = s3.create_multipart_upload(Some(keys), key);
            signed_with(action, &bucket.0.encryption)
        });
        let (_, response) = create.await?;
        let created = CreateMultipartUpload::parse_response(&response)
            .map_err(|error| Failure::from_invalid_document(&response, error))?;
        Ok(Self {
            id: created.upload_id().to_owned(),
            etags: Vec::new(),
            bytes: 0,
        })
    }

    async fn complete(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        let response = bucket.call(|s3, keys| {
            let etags = self.etags.iter().map(String::as_str);
            let action = CompleteMultipartUpload::new(s3, Some(keys), key, &self.id, etags);
            let request = signed(&action);
            let body = action.body().into();
            Request { body, ..request }
        });
        let result = response.await.and_then(|(_, response)| {
            CompleteMultipartUploadResponse::parse(&response)
                .map_err(|error| Failure::from_invalid_document(&response, error))
        });
        let Err(failure) = result else {
            return Ok(());
        };
        // The upload might have succeeded even though its response was lost, so check whether the
        // object exists. An S3 key is never reused for different content, so an object of the
        // expected size proves success.
        if failure.is_transient || failure.code == "NoSuchUpload" {
            let page = bucket.list_page(key, None).await?;
            let mut objects = page.contents.iter();
            if objects.any(|object| object.key == key && object.size == Some(self.bytes)) {
                return Ok(());
            }
        }
        Err(failure)
    }

    async fn abort(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        let abort =
            bucket.call(|s3, keys| signed(&s3.abort_multipart_upload(Some(keys), key, &self.id)));
        match abort.await {
            Err(failure) if failure.code != "NoSuchUpload" => Err(failure),
            _ => Ok(()),
        }
    }
}

impl Payload {
    fn new(content: Vec<u8>) -> Self {
        Self {
            headers: vec![("content-md5", STANDARD.encode(Md5::digest(&content)))],
            content: content.into(),
        }
    }

    fn signed<'a>(&self, action: impl S3Action<'a>) -> Request {
        Request {
            body: self.content.clone(),
            ..signed_with(action, &self.headers)
        }
    }
}
