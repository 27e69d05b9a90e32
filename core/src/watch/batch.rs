//! The size limits of one watch response.

use quorate_proto::mvccpb;

use super::RESPONSE_REVISIONS_MAX;
use crate::error::core_error::CoreError;

/// The events of one response. A batch is limited in size, but never splits a revision.
pub(super) struct Batch {
    pub(super) events: Vec<mvccpb::Event>,
    /// The revision of the last event.
    pub(super) last_revision: i64,
    /// The reason why an event is missing. The batch must then not be sent.
    pub(super) error: Option<CoreError>,
    /// Whether the batch ends before a value that is still being read from the disk.
    pub(super) awaits_disk: bool,
    revisions: usize,
    bytes_left: usize,
}

impl Batch {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            events: Vec::new(),
            last_revision: 0,
            error: None,
            awaits_disk: false,
            revisions: 0,
            bytes_left: bytes_max,
        }
    }

    /// Returns whether an event can be added to this batch. `main` is the event's revision. An
    /// event with the same revision as the previous event is accepted even if the batch is full, so
    /// that no revision is split across responses.
    pub(super) fn accepts(&self, main: i64) -> bool {
        main == self.last_revision
            || (self.revisions < RESPONSE_REVISIONS_MAX && self.bytes_left > 0)
    }

    pub(super) fn add(&mut self, main: i64, event: mvccpb::Event) {
        self.revisions += usize::from(main != self.last_revision);
        self.last_revision = main;
        self.bytes_left = self
            .bytes_left
            .saturating_sub(prost::Message::encoded_len(&event));
        self.events.push(event);
    }
}
