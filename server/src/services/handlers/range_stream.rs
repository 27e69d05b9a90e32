//! `RangeStream`: returns a range as a stream of chunks, all read at the same revision.
//!
//! The core's [`RangeCursor`] splits the range. This module chooses the thread that reads each
//! chunk.

use std::sync::Arc;

use futures_util::stream::{self, TryStreamExt as _};
use quorate_core::store::mvcc::RangeCursor;
use quorate_proto::etcdserverpb as pb;

use crate::services::pipeline::caller::ReadPermit;
use crate::services::pipeline::incremental::LazyRangeResponse;
use crate::services::pipeline::leader_watch::ResponseStream;
use crate::services::pipeline::{OrStatus as _, budget};
use crate::state::ServerState;
use crate::telemetry::spans::OperationSpan;

/// Returns the stream of chunks for `range`, which must already be validated and authorized.
pub(super) fn chunks(
    state: &Arc<ServerState>,
    range: pb::RangeRequest,
    permit: ReadPermit,
    span: Option<OperationSpan>,
) -> ResponseStream<LazyRangeResponse> {
    let (key, end) = (range.key.clone(), range.range_end.clone());
    let (recorder, mut reads) = (Arc::clone(state), 1);
    let record = move |LazyRangeResponse { rows, .. }: &LazyRangeResponse| {
        let (load, reads) = (&recorder.prefix_load, std::mem::take(&mut reads));
        load.read(&key, &end, reads, rows.len(), rows.encoded_len());
    };
    let cursor = RangeCursor::new(range, state.limits.request_bytes_max);
    // The trace span ends when the stream is dropped.
    let initial = (Arc::clone(state), cursor, span);
    let chunks = stream::try_unfold(initial, move |(state, mut cursor, span)| async move {
        if cursor.has_ended() {
            return Ok(None);
        }
        let ((header, rows), cursor) = if cursor.is_next_within(state.limits.inline_range_keys_max)
        {
            (cursor.next_chunk(&state.view).or_status()?, cursor)
        } else {
            let view = state.view.clone();
            budget::run_blocking(move || Ok((cursor.next_chunk(&view)?, cursor))).await?
        };
        let mut chunk = LazyRangeResponse { header, rows };
        permit.revalidate(&state)?;
        if chunk.header.is_some() {
            state.fill(&mut chunk.header);
        }
        Ok(Some((chunk, (state, cursor, span))))
    });
    Box::pin(chunks.inspect_ok(record))
}

/// Converts each chunk of a range response to a complete protobuf message. Before the conversion, a
/// chunk holds only references to key-value pairs in the store. The conversion runs on the blocking
/// thread pool.
pub(super) fn materialize(
    chunks: ResponseStream<LazyRangeResponse>,
) -> ResponseStream<pb::RangeStreamResponse> {
    Box::pin(chunks.and_then(|chunk| async {
        let response = budget::run_blocking(move || chunk.materialize()).await?;
        Ok(pb::RangeStreamResponse {
            range_response: Some(response),
        })
    }))
}
