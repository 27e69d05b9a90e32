//! The Watch service. A task per stream runs [`Watches`], and gives each watch an ID that stays the
//! same when the stream moves to another member.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt as _};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::mpsc;

use super::key_range::KeyRange;
use super::{Client, Event};
use crate::error::{Error, Result};
use crate::raw::{Watches, with_deadline};

/// The capacity of a stream's two queues. A slow reader causes backpressure on the member.
const QUEUED_MAX: usize = 8;
/// The watch ID of a response that is not addressed to one watch.
const NO_WATCH_ID: i64 = -1;

impl Client {
    /// Watches a key or a range. Returns once the member has created the watch, so the stream
    /// reports every later write. Its first response is that confirmation.
    ///
    /// See [`WatchStream`] for an example.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::WatchError`] if the member rejects the watch, for example because the range is
    ///   empty or [permission is denied](Error::is_permission_denied).
    ///
    /// A compacted start revision is not an error. The stream reports it in a
    /// [canceled](WatchResponse::canceled) response.
    pub async fn watch(
        &self,
        key: impl Into<Vec<u8>>,
        options: Option<WatchOptions>,
    ) -> Result<WatchStream> {
        let mut driver = Driver {
            watches: self.raw.watches().waiting_for_leader().merging_fragments(),
            ids: BTreeMap::new(),
            indexes: BTreeMap::new(),
            next_id: 0,
            pending: VecDeque::new(),
            header: None,
        };
        driver.create(options.unwrap_or_default().into_request(key));
        let created = with_deadline(self.raw.deadline(), Box::pin(driver.next())).await;
        let timed_out = driver.watches.open_error.take().unwrap_or(Error::Timeout);
        let created = created.ok_or(timed_out)??;
        if created.canceled {
            return Err(Error::WatchError(created.cancel_reason));
        }
        driver.pending.push_back(created);
        let (requests, request_receiver) = mpsc::channel(QUEUED_MAX);
        let (response_sender, responses) = mpsc::channel(QUEUED_MAX);
        tokio::spawn(driver.run(request_receiver, response_sender));
        Ok(WatchStream {
            requests: WatchRequestSender(requests),
            responses: WatchResponseStream(responses),
        })
    }
}

/// A stream of one or more watches. Dropping it cancels them.
///
/// The stream waits out any outage, and then resumes without missing or repeating an event. If the
/// next revision has been compacted, the watch ends with a [canceled](WatchResponse::canceled)
/// response. If the cluster was restored from a snapshot, the stream ends with [`Error::Restored`].
/// [`Client::list_and_watch`] handles both cases.
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::WatchOptions;
///
/// let mut stream = client.watch("/jobs/", Some(WatchOptions::new().with_prefix())).await?;
/// while let Some(response) = stream.message().await? {
///     // The stream stays open after its last watch is canceled.
///     if response.canceled() {
///         break;
///     }
///     for event in response.events() {
///         println!("{:?} {:?}", event.event_type(), event.kv());
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct WatchStream {
    requests: WatchRequestSender,
    responses: WatchResponseStream,
}

impl WatchStream {
    /// Returns the next response. The stream ends only after an error. Cancel safe.
    ///
    /// # Errors
    /// Returns [`Error::Restored`] if the cluster was restored or replaced. Reconnecting can also
    /// fail with a permanent error, such as [`Error::Tls`] or [`Error::is_auth_failed`].
    pub async fn message(&mut self) -> Result<Option<WatchResponse>> {
        self.responses.message().await
    }

    /// See [`WatchRequestSender::watch`].
    pub async fn watch(
        &mut self,
        key: impl Into<Vec<u8>>,
        options: Option<WatchOptions>,
    ) -> Result<()> {
        self.requests.watch(key, options).await
    }

    /// See [`WatchRequestSender::cancel`].
    pub async fn cancel(&mut self, watch_id: i64) -> Result<()> {
        self.requests.cancel(watch_id).await
    }

    /// See [`WatchRequestSender::request_progress`].
    pub async fn request_progress(&mut self) -> Result<()> {
        self.requests.request_progress().await
    }

    /// Splits the stream, so that different tasks can send and receive.
    pub fn split(self) -> (WatchRequestSender, WatchResponseStream) {
        (self.requests, self.responses)
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.responses.poll_next_unpin(context)
    }
}

/// The sending half of a [`WatchStream`].
#[derive(Clone, Debug)]
pub struct WatchRequestSender(mpsc::Sender<RequestUnion>);

impl WatchRequestSender {
    /// Adds a watch to the stream. A [created](WatchResponse::created) response reports its ID.
    ///
    /// # Errors
    /// Returns [`Error::WatchError`] if the stream has ended. If the member rejects the watch, the
    /// stream returns a [canceled](WatchResponse::canceled) response.
    pub async fn watch(
        &mut self,
        key: impl Into<Vec<u8>>,
        options: Option<WatchOptions>,
    ) -> Result<()> {
        let request = options.unwrap_or_default().into_request(key);
        self.send(RequestUnion::CreateRequest(request)).await
    }

    /// Cancels a watch. Its last response is [canceled](WatchResponse::canceled).
    ///
    /// # Errors
    /// Returns [`Error::WatchError`] if the stream has ended.
    pub async fn cancel(&mut self, watch_id: i64) -> Result<()> {
        let request = pb::WatchCancelRequest { watch_id };
        self.send(RequestUnion::CancelRequest(request)).await
    }

    /// Requests a response with the revision that all watches have reached. The request is ignored
    /// while the stream is reconnecting or catching up.
    ///
    /// # Errors
    /// Returns [`Error::WatchError`] if the stream has ended.
    pub async fn request_progress(&mut self) -> Result<()> {
        let request = pb::WatchProgressRequest {};
        self.send(RequestUnion::ProgressRequest(request)).await
    }

    async fn send(&self, request: RequestUnion) -> Result<()> {
        let ended = |_| Error::WatchError("the watch stream has ended".to_owned());
        self.0.send(request).await.map_err(ended)
    }
}

response_stream! {
    /// The receiving half of a [`WatchStream`].
    WatchResponseStream(mpsc::Receiver<Result<pb::WatchResponse>>) -> WatchResponse,
    poll_recv, Into::into
}

struct Driver {
    watches: Watches,
    /// The caller's watch ID for each index in `watches`, and the reverse.
    ids: BTreeMap<usize, i64>,
    indexes: BTreeMap<i64, usize>,
    next_id: i64,
    /// Responses that need no member. Each request adds at most one.
    pending: VecDeque<pb::WatchResponse>,
    /// The most recent header, for the pending responses.
    header: Option<pb::ResponseHeader>,
}

impl Driver {
    async fn run(
        mut self,
        mut requests: mpsc::Receiver<RequestUnion>,
        responses: mpsc::Sender<Result<pb::WatchResponse>>,
    ) {
        loop {
            // Requests are served even while the response queue is full.
            let next = async { (responses.reserve().await, self.next().await) };
            tokio::select! {
                biased;
                () = responses.closed() => return,
                Some(request) = requests.recv() => self.handle(request),
                (permit, response) = next => match (permit, response) {
                    (Ok(permit), Ok(response)) => permit.send(Ok(response)),
                    (Ok(permit), Err(error)) => return permit.send(Err(error)),
                    (Err(_), _) => return,
                },
            }
        }
    }

    fn handle(&mut self, request: RequestUnion) {
        match request {
            RequestUnion::CreateRequest(request) => self.create(request),
            RequestUnion::ProgressRequest(_) => self.watches.request_progress(),
            RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }) => {
                if self.remove(watch_id) {
                    self.pending.push_back(self.canceled(watch_id));
                }
            }
        }
    }

    fn create(&mut self, mut request: pb::WatchCreateRequest) {
        let mut id = std::mem::take(&mut request.watch_id);
        if id == 0 {
            id = self.next_id;
            while self.indexes.contains_key(&id) {
                id += 1;
            }
            self.next_id = id + 1;
        } else if self.indexes.contains_key(&id) {
            return self.pending.push_back(pb::WatchResponse {
                created: true,
                cancel_reason: errors::DUPLICATE_WATCH_ID.to_owned(),
                ..self.canceled(NO_WATCH_ID)
            });
        }
        let index = self.watches.add(request);
        self.ids.insert(index, id);
        self.indexes.insert(id, index);
    }

    /// Returns whether the watch existed.
    fn remove(&mut self, id: i64) -> bool {
        let Some(index) = self.indexes.remove(&id) else {
            return false;
        };
        self.ids.remove(&index);
        self.watches.remove(index);
        true
    }

    fn canceled(&self, watch_id: i64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: self.header,
            watch_id,
            canceled: true,
            ..pb::WatchResponse::default()
        }
    }

    /// Cancel safe.
    async fn next(&mut self) -> Result<pb::WatchResponse> {
        if let Some(response) = self.pending.pop_front() {
            return Ok(response);
        }
        let (indexes, mut response) = self.watches.next().await?;
        self.header = response.header;
        if response.created || response.watch_id != NO_WATCH_ID {
            response.watch_id = self.ids[&indexes[0]];
        }
        if response.canceled {
            self.remove(response.watch_id);
        }
        Ok(response)
    }
}

/// A kind of event that a watch omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchFilterType {
    /// Omits puts.
    NoPut = 0,
    /// Omits deletions.
    NoDelete = 1,
}

options! {
    watch: WatchOptions(pb::WatchCreateRequest, KeyRange) {
        /// Starts at `revision` instead of the next write.
        with_start_revision(revision: i64) => start_revision = revision;
        /// Requests periodic responses without events while the keys do not change.
        with_progress_notify() => progress_notify = true;
        /// Omits some kinds of event.
        with_filters(filters: impl Into<Vec<WatchFilterType>>)
            => filters = filters.into().into_iter().map(|it| it as i32).collect();
        /// Adds the previous value to each event.
        with_prev_key() => prev_kv = true;
        /// Sets the ID of the watch, which must be positive and unique on its stream.
        with_watch_id(watch_id: i64) => watch_id = watch_id;
        /// Lets the member split large responses. The client reassembles them.
        with_fragment() => fragment = true;
    }
}

range_options!(WatchOptions(pb::WatchCreateRequest), with_range);

responses! {
    watch -> WatchResponse(pb::WatchResponse) {
        /// The ID of the watch, or -1 for a progress notification to all watches.
        watch_id: copy<i64>,
        /// Whether this is the first response of the watch.
        created: copy<bool>,
        /// Whether this is the last response of the watch.
        canceled: copy<bool>,
        /// The oldest available revision if a compaction canceled the watch, and otherwise zero.
        compact_revision: copy<i64>,
        /// The reason why the member canceled the watch.
        cancel_reason: text,
        /// The changes in revision order. A revision is never split across responses.
        events: list<Event> => take_events,
    }
}
