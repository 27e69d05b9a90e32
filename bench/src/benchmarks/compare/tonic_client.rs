//! Load generator that uses tonic like a typical application, with many tasks sharing a few
//! connections.

use std::io;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Error};

use super::workload::Workload;
use crate::tls::handshake;

/// Keeps `in_flight` requests outstanding for `duration`. Returns their latencies in microseconds.
pub(super) async fn run(
    url: &str,
    work: Workload,
    keys: u64,
    in_flight: u64,
    duration: Duration,
) -> Result<Histogram<u64>, String> {
    let fail = |error: &dyn std::fmt::Display| format!("{url}: {error}");
    let mut clients = Vec::new();
    for _ in 0..4 {
        let channel = connect(url).await.map_err(|error| fail(&error))?;
        clients.push(KvClient::new(channel));
    }
    let until = Instant::now() + duration;
    let tasks: Vec<_> = (0..in_flight)
        .map(|number| {
            let client = clients
                [usize::try_from(number).expect("the task number fits in a usize") % clients.len()]
            .clone();
            tokio::spawn(run_task(client, work, number, in_flight, keys, until))
        })
        .collect();
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
    for task in tasks {
        let histogram = task
            .await
            .map_err(|error| fail(&error))?
            .map_err(|status| fail(&status))?;
        latency
            .add(histogram)
            .expect("the histograms have equal bounds");
    }
    Ok(latency)
}

/// Connects to `url`, with TLS if the scheme is `https`.
async fn connect(url: &str) -> Result<Channel, Error> {
    let Some(address) = url.strip_prefix("https://") else {
        return Endpoint::from_shared(url.to_owned())?.connect().await;
    };
    let owned = address.to_owned();
    let connector = tower::service_fn(move |_| {
        let address = owned.clone();
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok::<_, io::Error>(TokioIo::new(handshake(stream).await?))
        }
    });
    // The connector already performs the TLS handshake. With an `https` URL, tonic would attempt
    // its own.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    endpoint.connect_with_connector(connector).await
}

async fn run_task(
    mut client: KvClient<Channel>,
    work: Workload,
    number: u64,
    clients: u64,
    keys: u64,
    until: Instant,
) -> Result<Histogram<u64>, tonic::Status> {
    let mut requests = work.requests(number, clients, keys);
    let mut latency =
        Histogram::new_with_bounds(1, 60_000_000, 3).expect("the histogram bounds are valid");
    let mut encoded = Vec::new();
    loop {
        let started = Instant::now();
        if started >= until {
            return Ok(latency);
        }
        encoded.clear();
        requests(&mut encoded);
        match work {
            Workload::Put | Workload::Fill => {
                let put = pb::PutRequest::decode(encoded.as_slice())
                    .expect("the workload encodes valid requests");
                client.put(put).await?;
            }
            _ => {
                let range = pb::RangeRequest::decode(encoded.as_slice())
                    .expect("the workload encodes valid requests");
                client.range(range).await?;
            }
        }
        latency.saturating_record(
            u64::try_from(started.elapsed().as_micros())
                .expect("the latency fits in a u64")
                .max(1),
        );
    }
}
