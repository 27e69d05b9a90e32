//! The Watch service, with backpressure in both directions.
//!
//! Each event loop has a watch hub, which holds that thread's watches and produces their responses.
//! A Watch call is one stream in the hub. Responses are pulled from the hub only as fast as the
//! connection accepts them, and requests are read only while the hub has capacity for their
//! responses. A client that stops reading therefore costs only the memory of its watches.
//!
//! With auth enabled, each create request is authorized before it reaches the hub, and later
//! requests wait behind it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::{Stream, stream};
use quorate_core::primitives::error::RequestError;
use quorate_core::state::auth::permit_watch;
use quorate_core::store::watch::StreamId;
use quorate_core::store::watch::deliver::{Pulled, ReplyBudget};
use quorate_net::grpc::etcdserverpb::watch_server;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tonic::body::Body;
use tonic::{Code, Request, Response, Status, Streaming, async_trait};

use super::watch_body::{ChargedResponse, WatchBody};
use super::watch_encoding::fill_header;
use super::watch_end::StreamEnd;
use super::watch_memory::WatchMemory;
use super::{Api, kv};
use crate::event_loop::EventLoop;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::incremental;
use crate::services::pipeline::leader_watch::{OnOutage, ResponseStream};
use crate::state::HeldWatches;
use crate::telemetry::spans::{OperationSpan, TraceContext};

#[async_trait]
impl watch_server::Watch for Api {
    type WatchStream = ResponseStream<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = self.caller(&request);
        let is_compressed = kv::is_compressed(&request);
        let on_outage = OnOutage::RequireProgress.if_requested(request.metadata().as_ref());
        let end = StreamEnd::for_client(request.metadata().as_ref());
        let spans = WatchSpans {
            trace: TraceContext::of(&request),
            pending: VecDeque::new(),
            active: BTreeMap::new(),
        };
        let id = self.event_loop.watches(|watches| watches.open());
        let watches = WatchSession {
            id,
            requests: Some(request.into_inner()),
            caller,
            pending_auth: None,
            end,
            memory: WatchMemory::new(self.state().gates.events.clone()),
            spans,
            held: HeldWatches::new(&self.state().holdings),
        };
        let responses = on_outage.wrap(self.state(), watches);
        let body = Body::new(WatchBody::new(
            self.event_loop.clone(),
            id,
            responses,
            is_compressed,
        ));
        let placeholder: Self::WatchStream = Box::pin(stream::empty());
        Ok(incremental::respond_with_body(placeholder, body))
    }
}

/// The state of one Watch call, which can carry many watches. Implements the call's response
/// stream.
struct WatchSession {
    id: StreamId,
    /// The client's requests, or `None` once the client has half-closed the stream.
    requests: Option<Streaming<pb::WatchRequest>>,
    caller: Caller,
    /// The create request that is being authorized, if any.
    pending_auth: Option<AuthFuture>,
    end: StreamEnd,
    memory: WatchMemory,
    spans: WatchSpans,
    held: HeldWatches,
}

/// The trace spans of one Watch call. Each watch has a span that lasts until the watch is canceled.
struct WatchSpans {
    trace: TraceContext,
    /// The spans of create requests that have no response yet, in request order.
    pending: VecDeque<OperationSpan>,
    active: BTreeMap<i64, OperationSpan>,
}

impl WatchSpans {
    fn on_creation(&mut self, create: &pb::WatchCreateRequest) {
        self.pending.extend(self.trace.begin(create));
    }

    fn on_response(&mut self, response: &pb::WatchResponse) {
        if response.created
            && let Some(span) = self.pending.pop_front()
            && !response.canceled
        {
            self.active.insert(response.watch_id, span);
        } else if response.canceled {
            self.active.remove(&response.watch_id);
        }
    }
}

type AuthFuture =
    Pin<Box<dyn Future<Output = (pb::WatchCreateRequest, Result<(), RequestError>)> + Send>>;

/// Authorizes a request to create a watch, and returns the request together with the result. As in
/// etcd, errors are reported as `PermissionDenied`, except for an invalid token, a stale auth
/// revision and a missing user name.
async fn authorize_create(
    caller: Caller,
    create: pb::WatchCreateRequest,
) -> (pb::WatchCreateRequest, Result<(), RequestError>) {
    let permitted = caller.identity().await.and_then(|identity| {
        let rules = caller.state().guard.rules.rules();
        permit_watch(&rules, &identity.unwrap_or_default(), &create)
    });
    let result = permitted.map_err(|error| match error {
        RequestError::InvalidAuthToken
        | RequestError::AuthOldRevision
        | RequestError::UserEmpty => error,
        _ => RequestError::PermissionDenied,
    });
    (create, result)
}

impl WatchSession {
    /// Passes the client's requests to the event loop's watch registry, until one of the following
    /// happens:
    ///
    /// - No further request is ready.
    /// - A create request is waiting for authorization.
    /// - The stream has too many queued responses, which must be sent before it accepts more
    ///   requests.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        loop {
            if let Some(pending_auth) = &mut self.pending_auth {
                let Poll::Ready((create, permitted)) = pending_auth.as_mut().poll(context) else {
                    break;
                };
                self.pending_auth = None;
                if permitted.is_err() {
                    self.end.on_denial();
                }
                self.caller.event_loop().watches(|watches| match permitted {
                    Ok(()) => watches.handle(self.id, create_request(create)),
                    Err(error) => watches.reject(self.id, &create, &error),
                });
            }
            let Some(requests) = &mut self.requests else {
                break;
            };
            let event_loop = self.caller.event_loop();
            if !event_loop.watches(|watches| watches.accepts(self.id)) {
                break;
            }
            match Pin::new(requests).poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(Some(request)) => {
                    let request = request.inspect_err(|stream_error| {
                        if stream_error.code() != Code::Cancelled {
                            event_loop.state().metrics.thread().watch_broken.increment();
                        }
                    })?;
                    self.handle_request(request);
                }
                Poll::Ready(None) => self.requests = None,
            }
        }
        Ok(())
    }

    /// Returns whether the stream can never carry another response.
    fn is_exhausted(&self) -> bool {
        let event_loop = self.caller.event_loop();
        self.requests.is_none() && event_loop.watches(|watches| watches.is_exhausted(self.id))
    }

    fn handle_request(&mut self, request: pb::WatchRequest) {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.spans.on_creation(create),
            Some(RequestUnion::CancelRequest(_)) => self.memory.forget_wait(),
            Some(RequestUnion::ProgressRequest(_)) | None => {}
        }
        let event_loop = self.caller.event_loop();
        let is_enabled = event_loop.state().guard.rules.is_enabled();
        match request.request_union {
            // A create request with a negative start revision skips authorization. It is always
            // rejected as compacted, and that error takes precedence over permission errors.
            Some(RequestUnion::CreateRequest(create))
                if is_enabled && create.start_revision >= 0 =>
            {
                self.pending_auth = Some(Box::pin(authorize_create(self.caller.clone(), create)));
            }
            _ => event_loop.watches(|watches| watches.handle(self.id, request)),
        }
    }
}

/// Returns the next response for any watch on stream `id`. If there is none, registers the
/// waker and returns `None`.
fn next_response(
    event_loop: &EventLoop,
    id: StreamId,
    budget: ReplyBudget<'_>,
    context: &Context<'_>,
) -> Option<Pulled> {
    let start = Instant::now();
    let mut pulled =
        event_loop.watches(|watches| watches.next_within(id, budget, context.waker()))?;
    let Pulled::Reply(reply) = &mut pulled else {
        return Some(pulled);
    };
    let response = &mut reply.response;
    let (events, is_control) = (response.events.len(), response.created || response.canceled);
    let state = event_loop.state();
    let metrics = state.metrics.thread();
    metrics.record_watch_response(events, is_control, start.elapsed());
    fill_header(response, state.header_without_revision());
    Some(pulled)
}

fn create_request(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

impl Stream for WatchSession {
    type Item = Result<ChargedResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Err(error) = self.poll_requests(context) {
            return Poll::Ready(Some(Err(error)));
        }
        let this = &mut *self;
        let pull = |budget: ReplyBudget<'_>, context: &Context<'_>| {
            next_response(this.caller.event_loop(), this.id, budget, context)
        };
        let Poll::Ready(reply) = this.memory.poll_reply(context, pull) else {
            return match self.is_exhausted().then(|| self.end.status()).flatten() {
                Some(status) => Poll::Ready(status.err().map(Err)),
                None => Poll::Pending,
            };
        };
        let (pulled, charge) = reply?;
        if let Pulled::Reply(reply) = &pulled {
            // Clients resume the watches of a broken stream, but not a canceled watch.
            if reply.is_damaged && self.caller.state().status().members.len() > 1 {
                return Poll::Ready(Some(Err(Status::unavailable(
                    &reply.response.cancel_reason,
                ))));
            }
            self.spans.on_response(&reply.response);
            self.held.on_response(&reply.response);
        }
        Poll::Ready(Some(Ok((pulled, charge))))
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        let event_loop = self.caller.event_loop();
        event_loop.watches(|watches| watches.close(self.id));
    }
}
