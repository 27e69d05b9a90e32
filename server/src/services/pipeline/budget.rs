//! Runs reads on the blocking thread pool, within the member's memory for responses.
//!
//! The size of a response is known only once its keys are listed. A read that then finds no room
//! drops its list, waits, and lists the keys again, so a waiting read holds no memory.

use std::sync::Arc;

use quorate_core::primitives::error::RequestError;
use quorate_core::store::mvcc::{Listing, View};
use quorate_core::store::request::footprint::Footprint;
use quorate_net::rt::tunable;
use tonic::Status;

use super::OrStatus as _;
use crate::admission::accounting::{self, Source, charge_to_current_client};
use crate::admission::holder::Scope;
use crate::admission::{Gate, Permit, UNCHARGED_BYTES_MAX};
use crate::state::ServerState;

/// The memory of a key in a [`Listing`], and of a decoded key-value pair without its contents.
const LISTED_ROW_BYTES: usize = 48;
const DECODED_ROW_BYTES: usize = 128;
/// A response that is not streamed also exists in encoded form, and possibly as gzip.
const BUFFERED_COPIES: usize = 3;
/// The most memory for a response that is built whole only to compress it.
const COMPRESSED_MEMORY_MAX: usize = 64 << 20;

/// The approximate size of one encoded chunk of a response. Encoding a chunk blocks the other
/// connections on the IO thread. The size is therefore small enough for the encoding to fit in one
/// scheduling quantum, which is the time that a connection may run before it must yield.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// Extra capacity in a chunk's buffer for its last key-value pair, which can extend past
/// [`CHUNK_BYTES`]. If the pair needs more, the buffer is reallocated.
pub(crate) const LAST_ROW_BYTES: usize = 32 * 1024;

/// The form in which a caller wants the result of a large read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// In chunks, which are encoded as they are sent.
    Streamed,
    /// Whole, because gRPC sends the compressed length first. A result that is too large for that
    /// is streamed without compression, which gRPC allows for any message.
    Compressed,
    /// Whole, for the member's own use.
    Decoded,
}

impl Form {
    pub(crate) fn streams(self, listings: &[Listing]) -> bool {
        let compressed_max = || tunable("compressed response", COMPRESSED_MEMORY_MAX, 64);
        match self {
            Self::Streamed => true,
            Self::Compressed => memory_bytes(listings, false) > compressed_max(),
            Self::Decoded => false,
        }
    }
}

/// The limit on the threads that run a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// None, for a read of a few keys.
    Small,
    /// The limit on reads that wait for the disk.
    Cold,
    /// The gate for scans.
    Large,
}

/// The memory that one response holds or needs.
#[derive(Debug)]
pub(crate) struct Reservation {
    gate: Gate,
    source: Source,
    scope: Scope,
    bytes: u64,
    permit: Option<Permit>,
}

impl Reservation {
    /// Creates an empty reservation for the call that is being polled.
    pub(crate) fn new(gate: &Gate) -> Self {
        Self {
            gate: gate.clone(),
            source: accounting::current_source(),
            scope: Scope::current(),
            bytes: 0,
            permit: None,
        }
    }

    /// Reserves `bytes`, or returns `None` if the response must [wait](Self::wait) for them.
    pub(crate) fn cover(&mut self, bytes: usize) -> Option<()> {
        self.bytes = bytes as u64;
        if is_uncharged(bytes) {
            self.permit = None;
        } else if self.permit.is_some() {
            // The response has waited for about this much.
            let charge = || self.gate.charge(self.source, self.bytes);
            self.permit = Some(self.scope.enter(charge));
        } else {
            let acquire = || self.gate.try_acquire(self.source, self.bytes);
            self.permit = Some(self.scope.enter(acquire)?);
        }
        Some(())
    }

    /// Waits for the memory that [`Self::cover`] did not get.
    pub(crate) async fn wait(mut self) -> Result<Self, Status> {
        let permit = self.gate.acquire_for(self.source, self.bytes, 0).await;
        self.permit = Some(permit.or_status()?);
        Ok(self)
    }

    pub(crate) fn take_permit(&mut self) -> Option<Permit> {
        self.permit.take()
    }
}

pub(crate) fn is_uncharged(bytes: usize) -> bool {
    bytes <= tunable("uncharged response", UNCHARGED_BYTES_MAX, 16)
}

/// Returns the memory that sending `listings` takes, in chunks if `is_streamed`.
pub(crate) fn memory_bytes(listings: &[Listing], is_streamed: bool) -> usize {
    let rows: usize = listings.iter().map(Listing::len).sum();
    let encoded: usize = listings.iter().map(Listing::encoded_len).sum();
    if is_streamed {
        let buffered = streamed_bytes(encoded / rows.max(1));
        rows * LISTED_ROW_BYTES + encoded.min(buffered)
    } else {
        buffered_bytes(rows, encoded)
    }
}

/// Returns the most that a streamed response has encoded at a time: one chunk that is being sent,
/// and one that waits for flow control.
pub(crate) fn streamed_bytes(row_bytes: usize) -> usize {
    2 * (CHUNK_BYTES + row_bytes.max(LAST_ROW_BYTES))
}

fn buffered_bytes(rows: usize, encoded: usize) -> usize {
    rows * DECODED_ROW_BYTES + encoded * BUFFERED_COPIES
}

/// Returns the memory that the response to a write is expected to take, unless that is negligible.
pub(crate) fn write_response_bytes(footprint: Footprint) -> Option<u64> {
    let (rows, encoded) = (
        footprint.returned_rows as usize,
        footprint.returned_bytes as usize,
    );
    (!is_uncharged(encoded)).then(|| buffered_bytes(rows, encoded) as u64)
}

/// Runs `read` until its call to [`Reservation::cover`] succeeds. `read` returns `None` if not.
pub(crate) async fn read<T: Send + 'static>(
    state: &ServerState,
    lane: Lane,
    read: impl Fn(&View, &mut Reservation) -> Result<Option<T>, RequestError> + Send + Sync + 'static,
) -> Result<(T, Option<Permit>), Status> {
    let (read, mut reservation) = (Arc::new(read), Reservation::new(&state.gates.responses));
    loop {
        let worker = match lane {
            Lane::Large => Some(state.gates.workers.acquire(1).await.or_status()?),
            Lane::Small | Lane::Cold => None,
        };
        let (read, view) = (Arc::clone(&read), state.view.clone());
        let attempt = move || {
            let _worker = worker;
            Ok((read(&view, &mut reservation)?, reservation))
        };
        let result;
        (result, reservation) = match lane {
            Lane::Cold => read_cold(state, attempt).await?,
            Lane::Small | Lane::Large => run_blocking(attempt).await?,
        };
        if let Some(result) = result {
            return Ok((result, reservation.permit));
        }
        reservation = reservation.wait().await?;
    }
}

/// Runs a read that waits for the disk on the blocking thread pool.
pub(crate) async fn read_cold<T: Send + 'static>(
    state: &ServerState,
    read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
) -> Result<T, Status> {
    let permit = Arc::clone(&state.cold_reads).acquire_owned().await;
    run_blocking(move || {
        let _permit = permit;
        read()
    })
    .await
}

/// Runs a long read on the blocking thread pool, so that it does not stall the IO thread's other
/// connections.
pub(crate) async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(charge_to_current_client(read)).await {
        Ok(read) => read.or_status(),
        Err(_) => Err(Status::internal("quorate: the read was aborted")),
    }
}
