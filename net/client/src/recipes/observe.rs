//! Follows the leaders of an election. Unlike the `Observe` RPC, this survives a member's failure.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, Stream, StreamExt as _};

use super::list_watch::{Follower, Update};
use super::queue;
use super::sync_stream::SyncStream;
use crate::api::{Client, Event, EventType, KeyValue, LeaderResponse};
use crate::error::{Error, Result};
use crate::raw::with_deadline;

impl Client {
    /// Streams the current leader of the election `name`, each later leader, and each value that a
    /// leader proclaims. After a compaction, the stream may skip to the current leader.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] if the candidates cannot be read within the call timeout, or one
    /// of the permanent [common errors](crate::Client#errors). An election without a leader is not
    /// an error.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let mut leaders = client.observe("/elections/scheduler").await?;
    /// while let Some(leader) = leaders.message().await? {
    ///     if let Some(kv) = leader.kv() {
    ///         println!("the leader is {}", kv.value_str()?);
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn observe(&self, name: impl Into<Vec<u8>>) -> Result<ObserveStream> {
        let mut observer = Observer {
            follower: Follower::new(self, queue::prefix(name.into())),
            candidates: BTreeMap::new(),
            leader: None,
            unread: VecDeque::new(),
        };
        let listed = with_deadline(self.raw.deadline(), Box::pin(observer.update())).await;
        listed.ok_or(Error::Timeout)??;
        let next = |mut observer: Observer| async { Some((observer.next().await, observer)) };
        Ok(ObserveStream(SyncStream::new(stream::unfold(
            observer, next,
        ))))
    }
}

/// An endless stream of an election's leaders. It waits out any outage.
pub struct ObserveStream(SyncStream<Result<LeaderResponse>>);

impl ObserveStream {
    /// Returns the next leader or value. Cancel safe.
    ///
    /// # Errors
    /// Returns only permanent errors, such as [`Error::is_permission_denied`] or [`Error::Tls`].
    /// The next call reads the candidates again.
    pub async fn message(&mut self) -> Result<Option<LeaderResponse>> {
        self.next().await.transpose()
    }
}

impl Stream for ObserveStream {
    type Item = Result<LeaderResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl fmt::Debug for ObserveStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObserveStream").finish_non_exhaustive()
    }
}

struct Observer {
    follower: Follower,
    candidates: BTreeMap<Vec<u8>, KeyValue>,
    leader: Option<KeyValue>,
    /// The leaders that the last update revealed.
    unread: VecDeque<KeyValue>,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse> {
        loop {
            match self.unread.pop_front() {
                Some(kv) => return Ok(LeaderResponse::new(self.follower.header.clone(), kv)),
                None => self.update().await?,
            }
        }
    }

    async fn update(&mut self) -> Result<()> {
        match self.follower.next().await? {
            Update::Snapshot { kvs, .. } => {
                self.candidates = kvs.into_iter().map(|kv| (kv.key().to_vec(), kv)).collect();
                self.report_leader();
            }
            Update::Events { events, .. } => {
                // One revision can delete several candidates, none of which leads in between.
                let revision = |event: &Event| event.kv().map(KeyValue::mod_revision);
                for events in events.chunk_by(|a, b| revision(a) == revision(b)) {
                    events.iter().for_each(|event| self.apply(event));
                    self.report_leader();
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, event: &Event) {
        let kv = event.kv().cloned().unwrap_or_default();
        match event.event_type() {
            EventType::Put => self.candidates.insert(kv.key().to_vec(), kv),
            EventType::Delete => self.candidates.remove(kv.key()),
        };
    }

    fn report_leader(&mut self) {
        let candidates = self.candidates.values();
        let leader = candidates.min_by_key(|kv| kv.create_revision());
        if leader != self.leader.as_ref() {
            self.leader = leader.cloned();
            self.unread.extend(leader.cloned());
        }
    }
}
