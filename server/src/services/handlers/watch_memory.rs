//! Keeps a watch stream within the member's memory for unsent events.
//!
//! Small responses always flow, so a stalled stream cannot silence the other watches of its client.
//! A large response that finds no memory is dropped, and built again when its turn comes.
//! While memory is short, the streams that send the same events share one encoding of them.

use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_core::store::watch::deliver::{Offer, Pulled, ReplyBudget};
use quorate_proto::mvccpb;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::watch_encoding::inline_bytes_max;
use crate::admission::accounting::current_source;
use crate::admission::holder::Holder;
use crate::admission::{BufferId, Charge, Gate, Permit, SharedBuffer, UNCHARGED_BYTES_MAX};
use crate::services::pipeline::budget::{Reservation, is_uncharged};

/// The size of a batch of revisions while memory is short. Such a batch is usually not charged.
const SMALL_BATCH_BYTES: usize = UNCHARGED_BYTES_MAX / 2;

/// The memory of one large response.
#[derive(Clone)]
pub(super) struct EventMemory {
    pub(super) charge: Charge,
    /// The place for the encoded events, if the charge does not cover a private copy.
    pub(super) shared: Option<SharedBuffer>,
}

impl EventMemory {
    fn new(permit: Permit, shared: Option<SharedBuffer>) -> Self {
        let charge = Charge::new(permit);
        Self { charge, shared }
    }
}

pub(super) struct WatchMemory {
    gate: Gate,
    waiting: Option<BoxFuture<'static, Result<Reservation, Status>>>,
    /// The memory that the stream has waited for.
    reserved: Option<Reservation>,
    /// The memory of the response whose fragments are being sent.
    charge: Option<EventMemory>,
}

impl WatchMemory {
    pub(super) fn new(gate: Gate) -> Self {
        Self {
            gate,
            waiting: None,
            reserved: None,
            charge: None,
        }
    }

    /// Stops waiting for memory, because the response that needs it may be gone.
    pub(super) fn forget_wait(&mut self) {
        self.waiting = None;
        self.reserved = None;
    }

    /// Takes the next response from `pull`, together with the charge for its memory.
    pub(super) fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
        mut pull: impl FnMut(ReplyBudget<'_>, &Context<'_>) -> Option<Pulled>,
    ) -> Poll<Result<(Pulled, Option<EventMemory>), Status>> {
        loop {
            if let Some(waiting) = &mut self.waiting {
                let reserved = ready!(waiting.poll_unpin(context));
                self.waiting = None;
                self.reserved = Some(reserved?);
            }
            let batch_bytes = match self.gate.is_idle() {
                true => usize::MAX,
                false => SMALL_BATCH_BYTES,
            };
            let admit = &mut |offer: Offer<'_>| self.admit(offer);
            if let Some(pulled) = pull(ReplyBudget { batch_bytes, admit }, context) {
                // A permit that this response did not use must not wait for the client.
                self.forget_wait();
                let charge = match &pulled {
                    Pulled::Reply(reply) if reply.response.fragment => self.charge.clone(),
                    _ => self.charge.take(),
                };
                return Poll::Ready(Ok((pulled, charge)));
            }
            if self.waiting.is_none() {
                return Poll::Pending;
            }
        }
    }

    /// Charges the events to the client, or starts to wait for their memory.
    fn admit(&mut self, Offer { bytes, shareable }: Offer<'_>) -> bool {
        let reserved = self.reserved.take();
        if is_uncharged(bytes) {
            return true;
        }
        Holder::current().set_repeatable();
        // Large batches rarely match, so sharing pays only once the batches are small.
        let should_share = !self.gate.is_idle() && bytes <= inline_bytes_max();
        let id = shareable.filter(|_| should_share).map(identify);
        if let Some((permit, buffer)) = id.and_then(|id| self.gate.join(current_source(), id)) {
            self.charge = Some(EventMemory::new(permit, Some(buffer)));
            return true;
        }
        let mut reservation = reserved.unwrap_or_else(|| Reservation::new(&self.gate));
        if reservation.cover(bytes).is_none() {
            self.waiting = Some(reservation.wait().boxed());
            return false;
        }
        self.charge = reservation.take_permit().map(|permit| {
            let buffer = id.and_then(|id| permit.share(id));
            EventMemory::new(permit, buffer)
        });
        true
    }
}

/// A key, a revision and a version determine a value, so the values need not be hashed. A deletion
/// has version 0.
fn identify(events: &[mvccpb::Event]) -> BufferId {
    let mut digest = Sha256::new();
    for kv in events.iter().flat_map(|it| [&it.kv, &it.prev_kv]) {
        digest.update([u8::from(kv.is_some())]);
        if let Some(kv) = kv {
            digest.update(kv.mod_revision.to_le_bytes());
            digest.update(kv.version.to_le_bytes());
            digest.update(kv.key.len().to_le_bytes());
            digest.update(&kv.key);
        }
    }
    digest.finalize().into()
}
