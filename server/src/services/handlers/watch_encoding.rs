//! Encodes watch responses. A large one is read, encoded, compressed and freed on the blocking
//! thread pool, because it would stall the other connections of its IO thread.

use std::collections::VecDeque;
use std::io::Write as _;
use std::time::Instant;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;
use quorate_core::store::watch::large::LargeRevision;
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use quorate_net::rt::tunable;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use crate::admission::holder::Holder;
use crate::admission::{Charge, SharedBuffer};
use crate::event_loop::EventLoop;
use crate::services::pipeline::budget::{self, CHUNK_BYTES, Reservation};
use crate::services::pipeline::framing::prefix;

/// The largest responses that the IO thread encodes. Each takes about a millisecond.
const INLINE_BYTES_MAX: usize = 4 << 20;
const COMPRESSED_INLINE_BYTES_MAX: usize = 16 << 10;

/// Encoded messages in separate allocations, so that the IO thread frees a little at a time.
pub(super) type Chunks = VecDeque<Bytes>;

/// Returns whether the IO thread may encode `response`.
pub(super) fn is_inline(response: &pb::WatchResponse, is_compressed: bool) -> bool {
    let bytes_max = match is_compressed {
        true => COMPRESSED_INLINE_BYTES_MAX,
        false => inline_bytes_max(),
    };
    response.encoded_len() <= bytes_max
}

pub(super) fn inline_bytes_max() -> usize {
    tunable("inline watch response", INLINE_BYTES_MAX, 64)
}

/// Encodes `response` on another thread.
pub(super) async fn encode(
    event_loop: EventLoop,
    response: pb::WatchResponse,
    charge: Option<Charge>,
    is_compressed: bool,
) -> Result<Chunks, Status> {
    on_worker(&event_loop, move || {
        into_chunks([response], charge, is_compressed)
    })
    .await?
}

/// Reads and encodes `large` on another thread, within the memory for unsent events. Returns no
/// chunks if the read fails, because the hub then cancels the watch.
pub(super) async fn encode_large(
    event_loop: EventLoop,
    large: LargeRevision,
    is_compressed: bool,
) -> Result<Chunks, Status> {
    let (state, start) = (event_loop.state(), Instant::now());
    Holder::current().set_repeatable();
    let mut reservation = Reservation::new(&state.gates.events);
    let (chunks, error) = loop {
        let (large, view) = (large.clone(), state.view.clone());
        let header = state.header_without_revision();
        let attempt = move || {
            let encoded = large.read_responses(&view).map(|mut responses| {
                responses.iter_mut().for_each(|it| fill_header(it, header));
                reservation.cover(responses.iter().map(|it| it.encoded_len()).sum())?;
                let events = responses.iter().map(|it| it.events.len()).sum();
                let charge = reservation.take_permit().map(Charge::new);
                Some((into_chunks(responses, charge, is_compressed), events))
            });
            (encoded, reservation)
        };
        match on_worker(&event_loop, attempt).await? {
            (Ok(Some((chunks, events))), _) => {
                let metrics = state.metrics.thread();
                metrics.record_watch_response(events, false, start.elapsed());
                break (chunks?, None);
            }
            (Ok(None), denied) => reservation = denied.wait().await?,
            (Err(error), _) => break (Chunks::new(), Some(error)),
        }
    };
    event_loop.watches(|watches| watches.finish_large(&large, error));
    Ok(chunks)
}

async fn on_worker<T: Send + 'static>(
    event_loop: &EventLoop,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    // A rejection would end the watches for good, so a full queue must not make this fail.
    let worker = event_loop.state().gates.workers.acquire(1).await;
    budget::run_blocking(move || {
        let _worker = worker;
        Ok(work())
    })
    .await
}

fn into_chunks(
    responses: impl IntoIterator<Item = pb::WatchResponse>,
    charge: Option<Charge>,
    is_compressed: bool,
) -> Result<Chunks, Status> {
    let mut chunks = Chunks::new();
    for response in responses {
        let mut message = Vec::new();
        append(&response, is_compressed, &mut message)?;
        drop(response);
        chunks.extend(message.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice));
    }
    if let (Some(charge), Some(last)) = (charge, chunks.back_mut()) {
        *last = charge.attach(std::mem::take(last));
    }
    Ok(chunks)
}

/// Completes a header in which the hub has set only the revision.
pub(super) fn fill_header(response: &mut pb::WatchResponse, filled: pb::ResponseHeader) {
    if let Some(header) = &mut response.header {
        let revision = header.revision;
        *header = pb::ResponseHeader { revision, ..filled };
    }
}

/// Appends `response` to `out` as one gRPC message.
pub(super) fn append(
    response: &pb::WatchResponse,
    is_compressed: bool,
    out: &mut Vec<u8>,
) -> Result<(), Status> {
    if is_compressed {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&response.encode_to_vec())?;
        let compressed = encoder.finish()?;
        let [_, length @ ..] = prefix(compressed.len())?;
        out.extend([[1].as_slice(), &length, &compressed].into_iter().flatten());
    } else {
        let length = response.encoded_len();
        let prefix = prefix(length)?;
        out.reserve(FRAME_HEADER_BYTES + length);
        out.extend_from_slice(&prefix);
        response.encode_raw(out);
    }
    Ok(())
}

/// Like [`append`] without compression, but returns the events, which end the message, from `buffer`.
pub(super) fn append_shared(
    mut response: pb::WatchResponse,
    buffer: &SharedBuffer,
    out: &mut Vec<u8>,
) -> Result<Bytes, Status> {
    let only_events = pb::WatchResponse {
        events: std::mem::take(&mut response.events),
        ..Default::default()
    };
    let events = buffer.get_or_init(|| only_events.encode_to_vec().into());
    out.extend_from_slice(&prefix(response.encoded_len() + events.len())?);
    response.encode_raw(out);
    Ok(events.clone())
}
