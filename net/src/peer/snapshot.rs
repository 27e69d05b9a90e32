//! Snapshot transfer: one streaming POST that carries a Raft message followed by the snapshot file.
//!
//! ```text
//!   u64 length (big endian) | raftpb.Message (MsgSnap) | snapshot ... to the end of the body
//! ```
//!
//! A snapshot can be gigabytes in size, so the sender writes slices of a memory-mapped file and the
//! receiver passes on one chunk at a time. This module treats the file as opaque bytes.

use std::fmt::Display;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use hyper_util::client::legacy::Client;
use prost::Message as _;
use quorate_proto::decode;
use quorate_proto::raftpb::Message;
use tokio::time::timeout;

use super::client::{BufferedResponse, CallError, collect, request};
use super::endpoint::Connector;
use super::limits::{
    IO_TIMEOUT, RESPONSE_BYTES_MAX, SNAPSHOT_MESSAGE_BYTES_MAX, SNAPSHOT_SLICE_BYTES,
    SNAPSHOT_STALL_TIMEOUT,
};
use crate::rt::tunable;
use crate::upload::Upload;

/// HTTP client for sending snapshots.
pub(crate) type SnapshotClient = Client<Connector, Upload>;

/// Content type of a snapshot request.
const OCTET_STREAM: &str = "application/octet-stream";

/// The receiver reads and checks a whole snapshot before it responds, at least at this rate.
const LOAD_BYTES_PER_SECOND_MIN: u64 = 20_000_000;

/// Sends a snapshot and waits until the peer has stored it. Fails if the transfer makes no progress
/// for [`SNAPSHOT_STALL_TIMEOUT`].
pub(crate) async fn send(
    client: &SnapshotClient,
    uri: Uri,
    mut headers: HeaderMap,
    message: &Message,
    snapshot: Bytes,
) -> Result<(), CallError> {
    let mut head = BytesMut::new();
    head.put_u64(message.encoded_len() as u64);
    message.encode(&mut head).expect("BytesMut grows as needed");
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(OCTET_STREAM));
    let parts = vec![head.freeze(), snapshot];
    upload(client, uri, headers, parts, SNAPSHOT_STALL_TIMEOUT).await
}

/// Posts `parts` as one body, and fails if the transfer makes no progress for `stall_timeout`.
pub(crate) async fn upload(
    client: &SnapshotClient,
    uri: Uri,
    headers: HeaderMap,
    parts: Vec<Bytes>,
    stall_timeout: Duration,
) -> Result<(), CallError> {
    let bytes: u64 = parts.iter().map(|it| it.len() as u64).sum();
    let body = Upload::new(parts, tunable("snapshot slice", SNAPSHOT_SLICE_BYTES, 1000))
        .mapped()
        .with_processing_time(Duration::from_secs(bytes / LOAD_BYTES_PER_SECOND_MIN));
    let (progress, _data) = (body.progress(), body.revoke_on_drop());
    let response = client.request(request(Method::POST, uri, headers, body));
    let response = progress.unless_stalled(stall_timeout, response).await;
    let response = response.ok_or_else(CallError::timed_out)?;
    let response = response.map_err(CallError::unreachable)?;
    let (parts, body) = response.into_parts();
    if parts.status == StatusCode::NO_CONTENT {
        return Ok(());
    }
    let body = collect(body, RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let (status, headers) = (parts.status, parts.headers);
    Err(BufferedResponse {
        status,
        headers,
        body,
    }
    .into_error())
}

/// Reader for the body of a snapshot request: a Raft message followed by the snapshot file.
#[derive(Debug)]
pub struct IncomingSnapshot<B> {
    body: B,
    /// Bytes received but not yet consumed.
    buffer: BytesMut,
}

impl<B> IncomingSnapshot<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Display,
{
    pub(crate) fn new(body: B) -> Self {
        let buffer = BytesMut::new();
        Self { body, buffer }
    }

    /// Reads the Raft message that precedes the snapshot data.
    pub(crate) async fn message(&mut self) -> Result<Message, String> {
        self.fill(8).await?;
        let length = usize::try_from(self.buffer.get_u64()).unwrap_or(usize::MAX);
        if length > SNAPSHOT_MESSAGE_BYTES_MAX {
            return Err("error limit exceeded".to_owned());
        }
        self.fill(length).await?;
        decode(self.buffer.split_to(length).freeze()).map_err(|error| error.to_string())
    }

    async fn fill(&mut self, bytes: usize) -> Result<(), String> {
        while self.buffer.len() < bytes {
            match self.read().await? {
                Some(part) => self.buffer.extend_from_slice(&part),
                None => return Err("unexpected EOF".to_owned()),
            }
        }
        Ok(())
    }

    /// Returns the next chunk of snapshot data, or `None` at the end. A truncated body is an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.buffer.is_empty() {
            self.read().await
        } else {
            Ok(Some(self.buffer.split().freeze()))
        }
    }

    async fn read(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            let frame = timeout(IO_TIMEOUT, self.body.frame()).await;
            let Some(frame) = frame.map_err(|_| "the sender has stalled".to_owned())? else {
                return Ok(None);
            };
            let frame = frame.map_err(|error| error.to_string())?;
            if let Ok(bytes) = frame.into_data()
                && !bytes.is_empty()
            {
                return Ok(Some(bytes));
            }
        }
    }
}
