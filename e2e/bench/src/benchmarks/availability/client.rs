//! Sends the benchmark's requests, either as etcd's Go client does or through `quorate-client`.

use std::error::Error;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use clap::ValueEnum;
use quorate_net::client::Client;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::go_client::connection::RECONNECT_DELAY;
use quorate_sim::go_client::retry::{self, ATTEMPTS_MAX, RETRY_DELAY};
use quorate_sim_clients::go;
use quorate_testkit::requests;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::Context as _;

const KEY: &str = "k";
const VALUE: [u8; 256] = [b'v'; 256];
const DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Balancer {
    /// Rotate over the connected members, with the headers and retry rules of etcd's Go client.
    RoundRobin,
    /// Use quorate-client, which stays on one member until it fails. It starts on the leader.
    Failover,
}

pub(super) struct Sender {
    balancer: Balancer,
    client: Client,
    token: String,
    /// Each member's channel, and the time before which it counts as disconnected.
    channels: Vec<(Channel, Mutex<Instant>)>,
    next: AtomicUsize,
}

impl Sender {
    pub(super) async fn connect(
        balancer: Balancer,
        client: Client,
        token: String,
    ) -> Result<Self, String> {
        let mut channels = Vec::new();
        for endpoint in client.endpoints() {
            let member = client.with_endpoint(endpoint.clone()).context(endpoint)?;
            let (_, channel) = member.channel().await.context(endpoint)?;
            channels.push((channel, Mutex::new(Instant::now())));
        }
        let next = AtomicUsize::new(0);
        Ok(Self {
            balancer,
            client,
            token,
            channels,
            next,
        })
    }

    /// Sends a put or a linearizable get. Returns the response header if it succeeds.
    pub(super) async fn send(&self, is_put: bool) -> Option<pb::ResponseHeader> {
        let deadline = Instant::now() + DEADLINE;
        let response = async {
            match (self.balancer, is_put) {
                (Balancer::RoundRobin, _) => self.round_robin(is_put, deadline).await,
                (_, true) => {
                    self.client
                        .put(requests::put(KEY, VALUE))
                        .await
                        .ok()?
                        .header
                }
                (_, false) => self.client.range(requests::get(KEY)).await.ok()?.header,
            }
        };
        timeout_at(deadline, response).await.ok()?
    }

    async fn round_robin(&self, is_put: bool, deadline: Instant) -> Option<pb::ResponseHeader> {
        let members = self.channels.len();
        for attempt in 1..=ATTEMPTS_MAX {
            let mut status = match self.attempt(is_put, deadline).await {
                Ok(header) => return header,
                Err(status) => status,
            };
            // grpc-go reports every transport error as `Unavailable`.
            if status.source().is_some() {
                status = Status::unavailable(status.message());
            }
            if !go::failure(&status).is_retried(!is_put, members) {
                break;
            }
            if retry::pauses_after(attempt, members) {
                sleep(RETRY_DELAY).await;
            }
        }
        None
    }

    /// Sends the request to the next member that has a working connection.
    async fn attempt(
        &self,
        is_put: bool,
        deadline: Instant,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        loop {
            for _ in &self.channels {
                let index = self.next.fetch_add(1, Relaxed) % self.channels.len();
                let (channel, usable_at) = &self.channels[index];
                let usable_at = || usable_at.lock().expect("no task panics");
                if *usable_at() > Instant::now() {
                    continue;
                }
                let mut kv = KvClient::new(channel.clone());
                let result = if is_put {
                    let put = self.request(requests::put(KEY, VALUE), deadline);
                    kv.put(put).await.map(|it| it.into_inner().header)
                } else {
                    let get = self.request(requests::get(KEY), deadline);
                    kv.range(get).await.map(|it| it.into_inner().header)
                };
                if !result.as_ref().is_err_and(is_unsent) {
                    return result;
                }
                *usable_at() = Instant::now() + RECONNECT_DELAY;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn request<T>(&self, message: T, deadline: Instant) -> Request<T> {
        let mut request = requests::as_go_client(requests::with_token(&self.token, message));
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        request
    }
}

/// Returns whether the request never reached a member, in which case grpc-go sends it to another.
fn is_unsent(status: &Status) -> bool {
    std::iter::successors(status.source(), |&it| it.source()).any(
        |cause: &(dyn Error + 'static)| {
            cause.is::<tonic::ConnectError>()
                || cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
                || cause.downcast_ref().is_some_and(h2::Error::is_go_away)
        },
    )
}
