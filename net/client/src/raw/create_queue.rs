//! Matches the `created` responses of a watch stream to its create requests.
//!
//! A response does not name its request. A member confirms watches in request order, but etcd's
//! gRPC proxy confirms them in any order, and also ignores the requested watch ID. So only one
//! request is in flight at a time, until the server has honored a requested ID.

use std::collections::VecDeque;

use quorate_proto::etcdserverpb as pb;

/// The requested ID that reveals a member. A server that counts its IDs from zero never reaches it.
const PROBE_WATCH_ID: i64 = 1 << 48;

/// The unconfirmed create requests of one stream, each with a tag that identifies it to the caller.
#[derive(Debug)]
pub struct CreateQueue<T> {
    /// The tags of all unconfirmed requests, oldest first. The unsent ones come last.
    tags: VecDeque<T>,
    unsent: VecDeque<pb::WatchCreateRequest>,
    confirms_in_order: bool,
}

impl<T> Default for CreateQueue<T> {
    fn default() -> Self {
        Self {
            tags: VecDeque::new(),
            unsent: VecDeque::new(),
            confirms_in_order: false,
        }
    }
}

impl<T> CreateQueue<T> {
    /// Adds a request.
    pub fn push(&mut self, tag: T, request: pb::WatchCreateRequest) {
        self.tags.push_back(tag);
        self.unsent.push_back(request);
    }

    /// Returns a request to send now. Call this until it returns `None`, after every change.
    pub fn next_request(&mut self) -> Option<pb::WatchCreateRequest> {
        if self.confirms_in_order {
            return self.unsent.pop_front();
        }
        if self.tags.len() > self.unsent.len() {
            return None;
        }
        let mut request = self.unsent.pop_front()?;
        if request.watch_id == 0 && !self.unsent.is_empty() {
            request.watch_id = PROBE_WATCH_ID;
        }
        Some(request)
    }

    /// Returns the tag of the request that a `created` response confirms or rejects.
    pub fn confirm(&mut self, response: &pb::WatchResponse) -> Option<T> {
        if self.tags.len() == self.unsent.len() {
            return None;
        }
        self.confirms_in_order |= response.watch_id == PROBE_WATCH_ID;
        self.tags.pop_front()
    }

    /// Returns whether every request has been confirmed or rejected.
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    /// Returns the tags of the unconfirmed requests.
    pub fn into_tags(self) -> impl Iterator<Item = T> {
        self.tags.into_iter()
    }
}
