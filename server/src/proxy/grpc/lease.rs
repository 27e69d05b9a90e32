//! The proxy's Lease service, with keep-alive coalescing.
//!
//! All clients with the same credentials share one upstream stream, which has at most one renewal
//! in flight per lease. Requests that arrive in the meantime share the next renewal.
//!
//! A client counts the TTL from its own request, so it must never receive the response to a renewal
//! that was sent before that request arrived.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use quorate_net::grpc::etcdserverpb::lease_server::Lease;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::cache::Cache;
use super::namespace::Namespace;
use super::upstream::{Caller, Reply, Upstream};

/// The maximum number of concurrent renewals per client stream. Responses are sent in request
/// order.
const IN_FLIGHT_MAX: usize = 64;
/// The maximum number of renewals queued for one upstream stream.
const QUEUE_MAX: usize = 256;
/// The idle time after which an upstream keep-alive stream is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The error message for pending renewals if the keep-alive stream from the proxy to a member ends
/// without a gRPC status.
const STREAM_CLOSED: &str = "the upstream lease keep-alive stream was closed";

type KeepAliveResult = Result<pb::LeaseKeepAliveResponse, Status>;

/// The proxy's implementation of etcd's Lease service.
#[derive(Clone, Debug)]
pub(super) struct LeaseProxy {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    pub(super) cache: Arc<Cache>,
    pub(super) renewals: KeepAliveCoalescer,
}

/// The keep-alive streams to members. Clients with the same credentials share one stream. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub(super) struct KeepAliveCoalescer {
    upstream: Upstream,
    streams: Arc<Mutex<HashMap<Caller, mpsc::Sender<PendingRenewal>>>>,
}

/// A client's request to renew a lease, with the channel for the response.
#[derive(Debug)]
struct PendingRenewal {
    id: i64,
    reply: oneshot::Sender<KeepAliveResult>,
}

/// The clients that wait on one upstream stream, for each lease that has a renewal in flight.
#[derive(Debug, Default)]
struct Waiting(HashMap<i64, Batches>);

#[derive(Debug, Default)]
struct Batches {
    /// The requests that the renewal in flight serves.
    in_flight: Vec<oneshot::Sender<KeepAliveResult>>,
    /// The requests that arrived after that renewal was sent.
    next: Vec<oneshot::Sender<KeepAliveResult>>,
}

impl Waiting {
    /// Adds a request. Returns the renewal to send, unless one is in flight.
    fn add(&mut self, renewal: PendingRenewal) -> Option<pb::LeaseKeepAliveRequest> {
        let batches = self.0.entry(renewal.id).or_default();
        if batches.in_flight.is_empty() {
            batches.in_flight.push(renewal.reply);
            return Some(pb::LeaseKeepAliveRequest { id: renewal.id });
        }
        // Clients give up and retry for as long as the member is silent.
        batches.next.retain(|reply| !reply.is_closed());
        batches.next.push(renewal.reply);
        None
    }

    /// Delivers a response. Returns the renewal to send for the requests that arrived later.
    fn complete(
        &mut self,
        response: pb::LeaseKeepAliveResponse,
    ) -> Option<pb::LeaseKeepAliveRequest> {
        let id = response.id;
        let Batches { in_flight, next } = self.0.remove(&id)?;
        for reply in in_flight {
            let _ = reply.send(Ok(response));
        }
        if next.is_empty() {
            return None;
        }
        self.0.entry(id).or_default().in_flight = next;
        Some(pb::LeaseKeepAliveRequest { id })
    }

    fn fail(self, error: &Status) {
        for Batches { in_flight, next } in self.0.into_values() {
            for reply in in_flight.into_iter().chain(next) {
                let _ = reply.send(Err(error.clone()));
            }
        }
    }
}

impl KeepAliveCoalescer {
    pub(super) fn new(upstream: Upstream) -> Self {
        Self {
            upstream,
            streams: Arc::default(),
        }
    }

    async fn renew(self, caller: Caller, id: i64) -> KeepAliveResult {
        let (reply, reply_rx) = oneshot::channel();
        let mut renewal = PendingRenewal { id, reply };
        loop {
            let stream = self.stream(&caller);
            match stream.send(renewal).await {
                Ok(()) => break,
                // The stream has just closed, so retry on a new stream.
                Err(mpsc::error::SendError(returned)) => renewal = returned,
            }
        }
        let lost = |_| Err(Status::unavailable(STREAM_CLOSED));
        reply_rx.await.unwrap_or_else(lost)
    }

    /// Returns the sender that queues lease renewals for an upstream keep-alive stream. Each set of
    /// credentials (`caller`) has its own stream. Opens the stream if it is not open.
    fn stream(&self, caller: &Caller) -> mpsc::Sender<PendingRenewal> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(stream) = streams.get(caller).filter(|stream| !stream.is_closed()) {
            return stream.clone();
        }
        streams.retain(|_, stream| !stream.is_closed());
        let (stream, queue) = mpsc::channel(QUEUE_MAX);
        streams.insert(caller.clone(), stream.clone());
        tokio::spawn(run_stream(self.upstream.clone(), caller.clone(), queue));
        stream
    }
}

/// Forwards the lease renewals from `queue` over one upstream stream, using the credentials of
/// `caller`. If the stream fails or becomes idle, all pending renewals get an error.
async fn run_stream(upstream: Upstream, caller: Caller, mut queue: mpsc::Receiver<PendingRenewal>) {
    let mut waiting = Waiting::default();
    let Some(first) = queue.recv().await.and_then(|first| waiting.add(first)) else {
        return;
    };
    let (requests, body) = mpsc::channel(QUEUE_MAX);
    // Queue a renewal before opening the stream. A member sends its response headers only after the
    // first request, so opening an empty stream would hang.
    let _ = requests.try_send(first);
    let upstream = upstream.reserve_stream();
    let body = Mutex::new(Some(body));
    let opened = upstream.call(false, |channel| {
        let body = body.lock().unwrap_or_else(PoisonError::into_inner).take();
        let body = body.expect("the call is never retried");
        let request = caller.request(ReceiverStream::new(body));
        let mut leases = upstream.lease(channel);
        async move { leases.lease_keep_alive(request).await }
    });
    let error = match opened.await {
        Ok(responses) => {
            exchange(responses.into_inner(), &requests, &mut queue, &mut waiting).await
        }
        Err(status) => status,
    };
    queue.close();
    while let Ok(late) = queue.try_recv() {
        waiting.add(late);
    }
    waiting.fail(&error);
}

/// Sends queued renewals upstream and delivers each response to its waiters. Returns the reason why
/// the stream ended.
async fn exchange(
    mut responses: Streaming<pb::LeaseKeepAliveResponse>,
    requests: &mpsc::Sender<pb::LeaseKeepAliveRequest>,
    queue: &mut mpsc::Receiver<PendingRenewal>,
    waiting: &mut Waiting,
) -> Status {
    loop {
        let request = tokio::select! {
            response = responses.message() => match response {
                Ok(Some(response)) => waiting.complete(response),
                Ok(None) => return Status::unavailable(STREAM_CLOSED),
                Err(status) => return status,
            },
            renewal = queue.recv() => match renewal {
                Some(renewal) => waiting.add(renewal),
                None => return Status::unavailable("the proxy is shutting down"),
            },
            () = tokio::time::sleep(IDLE_TIMEOUT) => {
                return Status::unavailable("closed the idle upstream lease keep-alive stream");
            }
        };
        if let Some(request) = request
            && requests.send(request).await.is_err()
        {
            return Status::unavailable(STREAM_CLOSED);
        }
    }
}

#[tonic::async_trait]
impl Lease for LeaseProxy {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Reply<pb::LeaseGrantResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let message = request.into_inner();
        let pending = self.upstream.call(false, |channel| {
            let request = caller.request(message);
            let mut leases = self.upstream.lease(channel);
            async move { leases.lease_grant(request).await }
        });
        pending.await
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Reply<pb::LeaseRevokeResponse> {
        let _invalidation = self.cache.clear_on_drop();
        let caller = Caller::from_metadata(request.metadata());
        let message = request.into_inner();
        let pending = self.upstream.call(false, |channel| {
            let request = caller.request(message);
            let mut leases = self.upstream.lease(channel);
            async move { leases.lease_revoke(request).await }
        });
        pending.await
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = KeepAliveResult> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        let caller = Caller::from_metadata(request.metadata());
        let renewals = self.renewals.clone();
        let responses = request.into_inner().map(move |renewal| {
            let (renewals, caller) = (renewals.clone(), caller.clone());
            async move { renewals.renew(caller, renewal?.id).await }
        });
        Ok(Response::new(Box::pin(responses.buffered(IN_FLIGHT_MAX))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let message = request.into_inner();
        let pending = self.upstream.call(true, |channel| {
            let request = caller.request(message);
            let mut leases = self.upstream.lease(channel);
            async move { leases.lease_time_to_live(request).await }
        });
        let mut response = pending.await?;
        self.namespace.strip_keys(&mut response.get_mut().keys);
        Ok(response)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Reply<pb::LeaseLeasesResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let pending = self.upstream.call(true, |channel| {
            let request = caller.request(pb::LeaseLeasesRequest {});
            let mut leases = self.upstream.lease(channel);
            async move { leases.lease_leases(request).await }
        });
        pending.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_served_only_by_a_renewal_that_was_sent_after_it() {
        let mut waiting = Waiting::default();
        let [(first, mut early), (second, mut late), (third, mut later)] = [(); 3].map(|()| {
            let (reply, response) = oneshot::channel();
            (waiting.add(PendingRenewal { id: 7, reply }), response)
        });
        let renewal = Some(pb::LeaseKeepAliveRequest { id: 7 });
        assert_eq!([first, second, third], [renewal, None, None]);
        let (header, id) = (None, 7);
        let response = |ttl| pb::LeaseKeepAliveResponse { header, id, ttl };
        assert_eq!(waiting.complete(response(9)), renewal);
        assert_eq!(early.try_recv().unwrap().unwrap().ttl, 9);
        assert!(late.is_empty() && later.is_empty());
        assert_eq!(waiting.complete(response(0)), None);
        for reply in [&mut late, &mut later] {
            assert_eq!(reply.try_recv().unwrap().unwrap().ttl, 0);
        }
    }
}
