//! Keeps a watch stream within the member's memory for unsent events.
//!
//! Small responses always flow, so a stalled stream cannot silence the other watches of its client.
//! A large response that finds no memory is dropped, and built again when its turn comes.

use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_core::internal::{Pulled, ReplyBudget};
use tonic::Status;

use crate::admission::holder::Holder;
use crate::admission::{Charge, Gate, UNCHARGED_BYTES_MAX};
use crate::services::pipeline::budget::{Reservation, is_uncharged};

/// The size of a batch of revisions while memory is short. Such a batch is usually not charged.
const SMALL_BATCH_BYTES: usize = UNCHARGED_BYTES_MAX / 2;

pub(super) struct WatchMemory {
    gate: Gate,
    waiting: Option<BoxFuture<'static, Result<Reservation, Status>>>,
    /// The memory that the stream has waited for.
    reserved: Option<Reservation>,
    /// The memory of the response whose fragments are being sent.
    charge: Option<Charge>,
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
        (self.waiting, self.reserved) = (None, None);
    }

    /// Takes the next response from `pull`, together with the charge for its memory.
    pub(super) fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
        mut pull: impl FnMut(ReplyBudget<'_>, &Context<'_>) -> Option<Pulled>,
    ) -> Poll<Result<(Pulled, Option<Charge>), Status>> {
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
            let admit = &mut |bytes| self.admit(bytes);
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

    /// Charges `bytes` of events to the client, or starts to wait for them.
    fn admit(&mut self, bytes: usize) -> bool {
        let reserved = self.reserved.take();
        if is_uncharged(bytes) {
            return true;
        }
        Holder::current().set_repeatable();
        let mut reservation = reserved.unwrap_or_else(|| Reservation::new(&self.gate));
        match reservation.cover(bytes) {
            Some(()) => self.charge = reservation.take_permit().map(Charge::new),
            None => self.waiting = Some(reservation.wait().boxed()),
        }
        self.waiting.is_none()
    }
}
