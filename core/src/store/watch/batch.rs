//! The size limits of one watch response.

use crate::primitives::error::RequestError;
use quorate_proto::mvccpb;

use super::RESPONSE_REVISIONS_MAX;
use super::backlog::Span;
use super::deliver::Offer;

/// The number of events at which a batch takes no further revision. Building, encoding and freeing
/// a batch of tiny events would otherwise take too long.
const EVENTS_MAX: usize = 4096;

/// The events of one response. A batch is limited in size, but never splits a revision.
pub(super) struct Batch {
    pub(super) events: Vec<mvccpb::Event>,
    /// The revision of the last event.
    pub(super) last_revision: i64,
    /// The reason why an event is missing. The batch must then not be sent.
    pub(super) error: Option<RequestError>,
    /// Whether the batch ends before a value that is still being read from the disk.
    pub(super) awaits_disk: bool,
    /// The rows of a revision that the batch ends before, because that revision is large.
    pub(super) large: Option<Span>,
    /// The encoded size of the events.
    pub(super) bytes: usize,
    revisions: usize,
    bytes_max: usize,
}

impl Batch {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            events: Vec::new(),
            last_revision: 0,
            error: None,
            awaits_disk: false,
            large: None,
            bytes: 0,
            revisions: 0,
            bytes_max,
        }
    }

    /// Returns whether an event can be added to this batch. `main` is the event's revision. An
    /// event with the same revision as the previous event is accepted even if the batch is full, so
    /// that no revision is split across responses.
    pub(super) fn accepts(&self, main: i64) -> bool {
        main == self.last_revision
            || (self.revisions < RESPONSE_REVISIONS_MAX
                && self.events.len() < EVENTS_MAX
                && self.bytes < self.bytes_max)
    }

    pub(super) fn offer(&self, may_fragment: bool) -> Offer<'_> {
        Offer {
            bytes: self.bytes,
            shareable: (!may_fragment).then_some(&self.events),
        }
    }

    pub(super) fn add(&mut self, main: i64, event: mvccpb::Event) {
        self.revisions += usize::from(main != self.last_revision);
        self.last_revision = main;
        self.bytes += prost::Message::encoded_len(&event);
        self.events.push(event);
    }
}
