//! Streaming downloads from S3 that resume where a failed attempt stopped.

use bytes::{Buf as _, Bytes};
use http::{HeaderValue, StatusCode, header};
use hyper::body::Incoming;

use super::{Bucket, Retries, signed};
use crate::storage::http::{Failure, next_chunk};

/// A resumable download that yields each byte of an object exactly once, in order.
pub(super) struct Download<'a> {
    bucket: &'a Bucket,
    key: &'a str,
    /// The number of bytes returned so far.
    offset: u64,
    /// The ETag of the object version being read, used to detect a change between attempts.
    etag: Option<HeaderValue>,
    /// Whether to resume with a `Range` header. Cleared if the server rejects the range, which
    /// happens when all bytes have already been received.
    use_range: bool,
    /// The body of the current response, and the object offset of its next byte.
    response: Option<(Incoming, u64)>,
}

impl<'a> Download<'a> {
    pub(super) fn new(bucket: &'a Bucket, key: &'a str) -> Self {
        Self {
            bucket,
            key,
            offset: 0,
            etag: None,
            use_range: true,
            response: None,
        }
    }

    /// Returns the next chunk, or `None` at the end of the object. Each call starts with a fresh
    /// retry count, so a large download survives any number of interruptions as long as it makes
    /// progress.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut retries = Retries::new(self.bucket);
        loop {
            match self.attempt().await {
                Ok(chunk) => return Ok(chunk),
                Err(failure) => retries.back_off(failure).await?,
            }
        }
    }

    async fn attempt(&mut self) -> Result<Option<Bytes>, Failure> {
        let (mut body, mut position) = match self.response.take() {
            Some(response) => response,
            None => self.request().await?,
        };
        while let Some(mut chunk) = next_chunk(&mut body).await? {
            position += chunk.len() as u64;
            // Skip bytes that were already returned: a server that ignores `Range` resends the
            // object from the start.
            if position > self.offset {
                chunk.advance(chunk.len() - (position - self.offset) as usize);
                self.offset = position;
                self.response = Some((body, position));
                return Ok(Some(chunk));
            }
        }
        if position < self.offset {
            return Err(Failure::transient("truncated response"));
        }
        Ok(None)
    }

    async fn request(&mut self) -> Result<(Incoming, u64), Failure> {
        let client = &self.bucket.0;
        let credentials = self.bucket.credentials().await?;
        let mut request = signed(&client.address.get_object(Some(&credentials), self.key));
        if self.offset > 0 && self.use_range {
            let range = format!("bytes={}-", self.offset);
            request.headers.push((header::RANGE, range));
        }
        let response = client.http.send(request).await.map_err(|mut failure| {
            if failure.code == "InvalidRange" && self.use_range {
                self.use_range = false;
                failure.is_transient = true;
            }
            failure
        })?;
        let (mut head, body) = response.into_parts();
        let etag = head.headers.remove(header::ETAG);
        if self.offset == 0 {
            self.etag = etag;
        } else if etag.is_some() && self.etag.is_some() && etag != self.etag {
            return Err(Failure::permanent("the object changed while it was read"));
        }
        if head.status != StatusCode::PARTIAL_CONTENT {
            return Ok((body, 0));
        }
        let expected = format!("bytes {}-", self.offset);
        match head.headers.get(header::CONTENT_RANGE) {
            Some(range) if range.as_bytes().starts_with(expected.as_bytes()) => {
                Ok((body, self.offset))
            }
            _ => Err(Failure::permanent("the server sent the wrong range")),
        }
    }
}
