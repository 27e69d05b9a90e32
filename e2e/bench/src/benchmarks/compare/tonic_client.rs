//! Load generator that uses tonic like a typical application, with many tasks sharing a few
//! connections.

use std::io;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Error};

use super::workload::{Request, Workload};
use crate::error::Context as _;
use crate::stats::Latencies;
use crate::tls::handshake;

/// Keeps `in_flight` requests outstanding for `duration`. Returns their latencies. Like etcd's Go
/// client, each task sends its requests to the `urls` in turn.
pub(super) async fn run(
    urls: &[String],
    work: Workload,
    keys: u64,
    in_flight: u64,
    duration: Duration,
) -> Result<Latencies, String> {
    let mut clients = Vec::new();
    for url in urls
        .iter()
        .cycle()
        .take(4_usize.next_multiple_of(urls.len()))
    {
        clients.push(KvClient::new(connect(url).await.context(url)?));
    }
    let until = Instant::now() + duration;
    let mut tasks = Vec::new();
    for (number, members) in (0..in_flight).zip(clients.chunks(urls.len()).cycle()) {
        let mut members = members.to_vec();
        members.rotate_left(number as usize % urls.len());
        let requests = work.requests(number, in_flight, keys);
        tasks.push(tokio::spawn(run_task(members, requests, until)));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.push(task.await.context("load task")?.context(urls.join(","))?);
    }
    Ok(latencies.into_iter().sum())
}

/// Connects to `url`, with TLS if the scheme is `https`.
async fn connect(url: &str) -> Result<Channel, Error> {
    let Some(address) = url.strip_prefix("https://") else {
        return Endpoint::from_shared(url.to_owned())?.connect().await;
    };
    let owned_address = address.to_owned();
    let connector = tower::service_fn(move |_| {
        let address = owned_address.clone();
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok::<_, io::Error>(TokioIo::new(handshake(stream).await?))
        }
    });
    // Give tonic an `http` URL. The connector already performs the TLS handshake, and with an
    // `https` URL tonic would attempt a second one.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    endpoint.connect_with_connector(connector).await
}

async fn run_task(
    mut members: Vec<KvClient<Channel>>,
    mut next_request: impl FnMut() -> Request,
    until: Instant,
) -> Result<Latencies, tonic::Status> {
    let mut latencies = Latencies::new();
    while let started = Instant::now()
        && started < until
    {
        let next = latencies.count() as usize % members.len();
        let client = &mut members[next];
        match next_request() {
            Request::Put(put) => drop(client.put(put).await?),
            Request::Range(range) => drop(client.range(range).await?),
        }
        latencies.record(started.elapsed());
    }
    Ok(latencies)
}
