//! The overloads, and the noisy client that causes them.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use quorate_testkit::requests;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::error::Context as _;
use crate::http2::frame::grpc_message;

pub(super) const PREFIX: &str = "/noisy/";
const PREFIX_END: &str = "/noisy0";
/// The noisy client's own source address.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// grpc-go's initial flow-control window, which an unread stream never reopens.
const UNREAD_WINDOW_BYTES: u32 = 65_535;
const ERROR_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in super::super) enum Overload {
    /// 128 concurrent lists of 10 MB, some sorted and some count-only.
    Lists,
    /// The same lists in read-only transactions.
    TxnLists,
    /// The same lists in transactions that also write.
    WriteLists,
    /// 1,000 concurrent transactions of etcd's lock recipe, on a prefix with 100,000 keys.
    LockScans,
    /// 64 concurrent puts of 1 MB, 400 in all.
    Puts,
    /// 2,000 watches that are never read, and 500 that keep replaying the history.
    Watches,
    /// 10,000 leases that expire together.
    Leases,
    /// 300 concurrent logins.
    Logins,
    /// Puts under one prefix, until they would fill the quota.
    Quota,
}

impl Overload {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Lists => "Large lists",
            Self::TxnLists => "Lists in transactions",
            Self::WriteLists => "Lists in write transactions",
            Self::LockScans => "Lock transactions on a large prefix",
            Self::Puts => "Flood of 1 MB puts",
            Self::Watches => "Watch storm",
            Self::Leases => "10,000 leases expire",
            Self::Logins => "Login storm",
            Self::Quota => "One prefix fills the quota",
        }
    }

    /// Returns the transactions that write the keys which the overload reads.
    pub(super) fn preparation(self) -> impl Iterator<Item = pb::TxnRequest> {
        let (thousands, bytes) = match self {
            Self::Lists | Self::TxnLists | Self::WriteLists => (10, 1_000),
            Self::LockScans => (100, 8),
            Self::Watches => (10, 200),
            Self::Puts | Self::Leases | Self::Logins | Self::Quota => (0, 0),
        };
        let put = move |key: u64| RequestPut(random_put(&format!("{key:06}"), bytes, key));
        (0..thousands).map(move |it| requests::txn((it * 1_000..(it + 1) * 1_000).map(put)))
    }

    /// Overloads the member at `url` for `duration`. Returns the number of successful calls.
    pub(super) fn run(self, url: String, duration: Duration) -> Result<u64, String> {
        let endpoint = Endpoint::from_shared(url).context("noisy client")?;
        let client = NoisyClient {
            endpoint: endpoint.local_address(Some(ADDRESS.into())),
            completed: Cell::new(0),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let storm = async { timeout(duration, client.storm(self)).await };
        let _ = runtime.context("cannot start a runtime")?.block_on(storm);
        Ok(client.completed.get())
    }
}

struct NoisyClient {
    endpoint: Endpoint,
    completed: Cell<u64>,
}

/// The amount of one kind of call.
struct Volume {
    connections: usize,
    workers: usize,
    calls: usize,
}

/// An encoded request. The client decodes no response, which leaves the CPU to the members.
struct Call {
    method: &'static str,
    frame: Bytes,
}

impl NoisyClient {
    async fn storm(&self, overload: Overload) {
        let all = || requests::range(PREFIX, PREFIX_END);
        let sorted = |target: SortTarget, order: SortOrder, limit| pb::RangeRequest {
            sort_target: target.into(),
            sort_order: order.into(),
            limit,
            ..all()
        };
        let txn = |operations: Vec<_>| vec![Call::new("KV/Txn", &requests::txn(operations))];
        let write = || RequestPut(random_put("waiter", 0, 0));
        let (calls, volume) = match overload {
            Overload::Lists => {
                let count = pb::RangeRequest {
                    count_only: true,
                    ..all()
                };
                let ranges = [
                    all(),
                    all(),
                    count,
                    sorted(SortTarget::Mod, SortOrder::Descend, 0),
                ];
                (
                    ranges.map(|it| Call::new("KV/Range", &it)).into(),
                    Volume::new(16, 128, 2_000),
                )
            }
            Overload::TxnLists => (txn(vec![RequestRange(all())]), Volume::new(16, 128, 1_000)),
            Overload::WriteLists => (
                txn(vec![write(), RequestRange(all())]),
                Volume::new(16, 128, 1_000),
            ),
            Overload::LockScans => {
                let oldest = sorted(SortTarget::Create, SortOrder::Ascend, 1);
                (
                    txn(vec![write(), RequestRange(oldest)]),
                    Volume::new(1, 1_000, 2_000),
                )
            }
            Overload::Puts => (puts(1_000_000), Volume::new(1, 64, 400)),
            Overload::Watches => return self.watch_storm().await,
            Overload::Leases => {
                let grant = pb::LeaseGrantRequest { ttl: 2, id: 0 };
                (
                    vec![Call::new("Lease/LeaseGrant", &grant)],
                    Volume::new(1, 200, 10_000),
                )
            }
            Overload::Logins => {
                let login = requests::authenticate("alice", &requests::password("alice"));
                (
                    vec![Call::new("Auth/Authenticate", &login)],
                    Volume::new(1, 300, 10_000),
                )
            }
            Overload::Quota => (puts(100_000), Volume::new(1, 4, 1_000)),
        };
        self.repeat(&calls, volume, usize::MAX).await;
    }

    async fn watch_storm(&self) {
        let watch = [Call::new(
            "Watch/Watch",
            &requests::watch(PREFIX, PREFIX_END, 1),
        )];
        let endpoint = self
            .endpoint
            .clone()
            .initial_stream_window_size(UNREAD_WINDOW_BYTES);
        let endpoint = endpoint.initial_connection_window_size(i32::MAX as u32);
        let channels = [(); 4].map(|()| endpoint.connect_lazy());
        let open = |channel: &Channel| watch[0].start(channel.clone());
        let writes = puts(1_000);
        let _unread = tokio::join!(
            join_all(channels.iter().cycle().take(2_000).map(open)),
            self.repeat(&writes, Volume::new(1, 1, 4_000), usize::MAX),
            self.repeat(&watch, Volume::new(20, 500, 4_000), 200_000),
        );
        std::future::pending().await
    }

    /// Makes `calls` in rotation. A call ends once it has received `bytes_max`.
    async fn repeat(&self, calls: &[Call], volume: Volume, bytes_max: usize) {
        let channels: Vec<_> = (0..volume.connections)
            .map(|_| self.endpoint.connect_lazy())
            .collect();
        let started = &Cell::new(0);
        let work = async |channel: &Channel| {
            while started.get() < volume.calls {
                let call = &calls[started.replace(started.get() + 1) % calls.len()];
                match call.finish(channel.clone(), bytes_max).await {
                    Some(()) => self.completed.set(self.completed.get() + 1),
                    None => sleep(ERROR_DELAY).await,
                }
            }
        };
        join_all(channels.iter().cycle().take(volume.workers).map(work)).await;
    }
}

impl Volume {
    fn new(connections: usize, workers: usize, calls: usize) -> Self {
        Self {
            connections,
            workers,
            calls,
        }
    }
}

impl Call {
    fn new(method: &'static str, message: &impl Message) -> Self {
        let frame = grpc_message(&message.encode_to_vec()).into();
        Self { method, frame }
    }

    async fn start(&self, channel: Channel) -> Option<Body> {
        let request = hyper::Request::post(format!("/etcdserverpb.{}", self.method))
            .header("content-type", "application/grpc")
            .body(Body::new(Full::new(self.frame.clone())));
        Some(channel.oneshot(request.ok()?).await.ok()?.into_body())
    }

    /// Returns `None` if the call fails.
    async fn finish(&self, channel: Channel, bytes_max: usize) -> Option<()> {
        let (mut body, mut bytes) = (self.start(channel).await?, 0);
        while bytes < bytes_max {
            let frame = body.frame().await?.ok()?;
            if let Some(trailers) = frame.trailers_ref() {
                return (trailers.get("grpc-status")? == "0").then_some(());
            }
            bytes += frame.data_ref()?.len();
        }
        Some(())
    }
}

/// Returns puts that rewrite ten keys.
fn puts(bytes: usize) -> Vec<Call> {
    let put = |key: u64| Call::new("KV/Put", &random_put(&key.to_string(), bytes, key));
    (0..10).map(put).collect()
}

fn random_put(name: &str, bytes: usize, seed: u64) -> pb::PutRequest {
    let mut value = vec![0; bytes];
    SmallRng::seed_from_u64(seed).fill_bytes(&mut value);
    requests::put(&format!("{PREFIX}{name}"), value)
}
