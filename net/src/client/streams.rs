//! Adapters for watches and lease renewals, which both resume on another member after a failure.

use std::marker::PhantomData;
use std::time::Duration;

use quorate_client::raw;
use quorate_proto::etcdserverpb as pb;

use super::{Client, ClientError};

impl Client {
    /// Creates an empty set of watchers.
    pub fn watches(&self) -> Watches<'_> {
        Watches {
            raw: self.raw.watches(),
            client: PhantomData,
        }
    }

    /// Returns a keeper for the lease `id`. Its first renewal must succeed within `first_timeout`.
    pub fn lease_keeper(&self, id: i64, first_timeout: Duration) -> raw::LeaseKeeper {
        self.raw.lease_keeper(id, first_timeout)
    }
}

/// A set of watchers multiplexed over one watch stream.
#[derive(Debug)]
pub struct Watches<'c> {
    raw: raw::Watches,
    client: PhantomData<&'c Client>,
}

impl Watches<'_> {
    /// Makes the watchers outlast a period without a leader, instead of returning an error.
    #[must_use]
    pub fn waiting_for_leader(mut self) -> Self {
        self.raw = self.raw.waiting_for_leader();
        self
    }

    /// Returns only complete responses to a watcher that has the `fragment` option.
    #[must_use]
    pub fn merging_fragments(mut self) -> Self {
        self.raw = self.raw.merging_fragments();
        self
    }

    /// Adds a watcher and returns its index, starting at zero.
    pub async fn add(&mut self, request: pb::WatchCreateRequest) -> usize {
        self.raw.add(request)
    }

    /// Returns whether at least one watcher has not been canceled.
    pub fn has_watchers(&self) -> bool {
        self.raw.has_watchers()
    }

    /// Requests a progress notification for all watchers. Does nothing while no stream is open.
    pub async fn request_progress(&mut self) {
        self.raw.request_progress();
    }

    /// Returns whether a watcher has ever resumed on a new stream.
    pub fn has_resumed(&self) -> bool {
        self.raw.has_resumed()
    }

    /// Like [`Self::next`], but also returns the response that confirms a watcher's creation.
    pub async fn next_or_created(
        &mut self,
    ) -> Result<(Vec<usize>, pb::WatchResponse), ClientError> {
        Ok(self.raw.next().await?)
    }

    /// Returns the next response and the indexes of the watchers that it applies to. Cancel safe.
    pub async fn next(&mut self) -> Result<(Vec<usize>, pb::WatchResponse), ClientError> {
        loop {
            let (indexes, response) = self.raw.next().await?;
            if !response.created || response.canceled {
                return Ok((indexes, response));
            }
        }
    }
}
