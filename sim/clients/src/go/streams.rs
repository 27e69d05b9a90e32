//! The Go client's watches and lease renewals, which reopen their streams after a failure.

use std::cell::Cell;
use std::time::Duration;

use quorate_core::error::RequestError;
use quorate_net::client::ClientError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::internal::errors;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{Call, Client, Context, retry};

/// The path of the `Watch` RPC.
pub const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";
/// The path of the `LeaseKeepAlive` RPC.
pub const KEEP_ALIVE_PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

const WATCH_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// A due renewal is sent, and a failed keep-alive stream is reopened, at this interval.
const KEEP_ALIVE_TICK: Duration = Duration::from_millis(500);
const FIRST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const EXPIRY_TICK: Duration = Duration::from_secs(1);

/// One watch.
#[derive(Debug)]
pub struct Watch<'c> {
    client: &'c Client,
    context: Context,
    /// The request that resumes the watch.
    request: pb::WatchCreateRequest,
    stream: Option<Call>,
    backoff: Duration,
}

/// A step in the life of a [`Watch`].
#[derive(Debug)]
pub enum WatchEvent {
    /// A response has arrived. Each stream starts with a `created` response.
    Response(pb::WatchResponse),
    /// The stream has failed. The watch resumes at this revision, unnoticed by the application.
    Interrupted(Status, i64),
    /// The watch has ended with this error.
    Closed(Status),
}

impl Client {
    /// Returns a watch, which starts at the first call of [`Watch::next`].
    pub fn watch(&self, context: Context, request: pb::WatchCreateRequest) -> Watch<'_> {
        Watch {
            client: self,
            context,
            request,
            stream: None,
            backoff: Duration::from_millis(1),
        }
    }

    /// Renews a lease once, and returns its TTL. Retries have no backoff.
    pub async fn keep_alive_once(&self, context: Context, id: i64) -> Result<i64, ClientError> {
        let renew = async || {
            let mut stream = self.open_stream(context, KEEP_ALIVE_PATH).await?;
            stream.send(&pb::LeaseKeepAliveRequest { id }, false);
            stream.receive::<pb::LeaseKeepAliveResponse>().await
        };
        let retries = async {
            loop {
                match renew().await {
                    // The client retries only the errors that it does not know as etcd's.
                    Err(status)
                        if retry::reopens_stream(&status)
                            && !status.message().starts_with(errors::PREFIX) => {}
                    result => return result.map(|it| it.ttl),
                }
            }
        };
        context.run(retries).await
    }

    /// Renews a lease until it is gone, or until no renewal has succeeded for a whole TTL.
    pub async fn keep_alive(&self, id: i64, mut on_renewal: impl FnMut()) {
        let expiry = Cell::new(Instant::now() + FIRST_RENEWAL_TIMEOUT);
        let expire = async {
            while Instant::now() <= expiry.get() {
                sleep(EXPIRY_TICK).await;
            }
        };
        let mut due = Instant::now();
        let mut run_stream = async || {
            let context = Context {
                deadline: None,
                requires_leader: true,
            };
            let mut stream = self.open_stream(context, KEEP_ALIVE_PATH).await?;
            let mut tick = Instant::now();
            loop {
                tokio::select! {
                    biased;
                    response = stream.receive::<pb::LeaseKeepAliveResponse>() => {
                        let ttl = Duration::from_secs(response?.ttl.max(0) as u64);
                        if ttl.is_zero() {
                            return Ok::<_, Status>(());
                        }
                        due = Instant::now() + ttl / 3;
                        expiry.set(Instant::now() + ttl);
                        on_renewal();
                    }
                    () = sleep_until(tick) => {
                        tick += KEEP_ALIVE_TICK;
                        if due <= Instant::now() {
                            stream.send(&pb::LeaseKeepAliveRequest { id }, false);
                        }
                    }
                }
            }
        };
        let renew = async {
            while run_stream().await.is_err() {
                sleep(KEEP_ALIVE_TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = renew => {}
            () = expire => {}
        }
    }
}

impl Watch<'_> {
    /// Returns the URL that the current stream goes to.
    pub fn url(&self) -> Option<&str> {
        Some(&self.client.urls[self.stream.as_ref()?.endpoint])
    }

    /// Waits for the next event. The watch is over after a `canceled` response or an error.
    pub async fn next(&mut self) -> WatchEvent {
        let response = match self.receive().await {
            Ok(response) => response,
            Err(status) => {
                self.stream = None;
                self.backoff = (self.backoff * 5 / 4).min(WATCH_BACKOFF_MAX);
                if !retry::reopens_stream(&status) || retry::is(&status, &RequestError::NoLeader) {
                    return WatchEvent::Closed(status);
                }
                return WatchEvent::Interrupted(status, self.request.start_revision);
            }
        };
        let revision = response.header.map_or(0, |it| it.revision);
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        if !response.created {
            self.request.start_revision = last.map_or(revision, |it| it.mod_revision) + 1;
        } else if self.request.start_revision == 0 {
            // Like the real client, this resumes a watch from "now" one revision too early.
            self.request.start_revision = revision;
        }
        WatchEvent::Response(response)
    }

    async fn receive(&mut self) -> Result<pb::WatchResponse, Status> {
        if let Some(stream) = &mut self.stream {
            return stream.receive().await;
        }
        sleep(self.backoff).await;
        let mut stream = self.client.open_stream(self.context, WATCH_PATH).await?;
        let request_union = Some(RequestUnion::CreateRequest(self.request.clone()));
        stream.send(&pb::WatchRequest { request_union }, false);
        self.stream.insert(stream).receive().await
    }
}
