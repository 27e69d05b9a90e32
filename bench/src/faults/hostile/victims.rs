//! Well-behaved clients that alternate puts and gets, either paced or in a closed loop, and record
//! their latency.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hdrhistogram::Histogram;
use quorate_net::client::{Client, Config, Endpoint};
use quorate_proto::etcdserverpb as pb;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::MEMORY_SAMPLE_INTERVAL;

/// The number of well-behaved clients.
const CLIENTS: usize = 4;
/// The interval between the requests of a paced client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// The data to preload, as (number of values, bytes per value).
const PRELOAD: (usize, usize) = (80, 100_000);

/// The histogram's upper bound. Requests time out well before it.
const LATENCY_MAX_US: u64 = 60_000_000;

/// The latencies and counts of the well-behaved clients' requests.
pub(super) struct Latencies {
    histogram: Histogram<u64>,
    pub(super) calls: u64,
    pub(super) failed: u64,
}

impl Latencies {
    fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3);
        let histogram = histogram.expect("the histogram bounds are valid");
        Self {
            histogram,
            calls: 0,
            failed: 0,
        }
    }

    pub(super) fn p99_ms(&self) -> f64 {
        self.histogram.value_at_quantile(0.99) as f64 / 1000.0
    }
}

pub(super) struct Victims {
    clients: Vec<Client>,
    /// The number of requests that each client keeps in flight. With 0, each client sends one
    /// request per [`REQUEST_INTERVAL`].
    in_flight: usize,
}

impl Victims {
    pub(super) fn new(url: &str, in_flight: usize) -> Result<Self, String> {
        let endpoint: Endpoint = url.parse().map_err(|error| format!("{error}"))?;
        let clients = (0..CLIENTS).map(|_| {
            let config = Config {
                endpoints: vec![endpoint.clone()],
                ..Config::default()
            };
            Client::new(config).map_err(|error| error.to_string())
        });
        Ok(Self {
            clients: clients.collect::<Result<_, _>>()?,
            in_flight,
        })
    }

    /// Sends one linearizable read on each client's connection.
    pub(super) async fn probe(&self) -> Result<(), String> {
        for client in &self.clients {
            let range = pb::RangeRequest {
                key: "victim".into(),
                ..pb::RangeRequest::default()
            };
            let response = client.range(range).await;
            response.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Preloads large values, so that the attackers' range reads are expensive.
    pub(super) async fn fill(&self) -> Result<(), String> {
        let (count, bytes) = PRELOAD;
        for number in 0..count {
            let put = put(format!("filled/{number}"), vec![b'f'; bytes]);
            let response = self.clients[0].put(put).await;
            response.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Sends requests for `time` and returns their latencies. Calls `sample` periodically during
    /// that time.
    pub(super) async fn measure(&self, time: Duration, mut sample: impl FnMut()) -> Latencies {
        let latencies = RefCell::new(Latencies::new());
        let end = Instant::now() + time;
        let sampling = async {
            while Instant::now() < end {
                sample();
                sleep(MEMORY_SAMPLE_INTERVAL).await;
            }
        };
        let callers = self.clients.iter();
        let callers = callers.flat_map(|client| vec![client; self.in_flight.max(1)]);
        let calling = join_all(callers.map(|client| self.call_until(client, end, &latencies)));
        tokio::join!(sampling, calling);
        latencies.into_inner()
    }

    async fn call_until(&self, client: &Client, end: Instant, latencies: &RefCell<Latencies>) {
        let mut pace = interval(REQUEST_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_write = false;
        while Instant::now() < end {
            if self.in_flight == 0 {
                pace.tick().await;
            }
            is_write = !is_write;
            let started = Instant::now();
            let call = async {
                if is_write {
                    let put = put("victim".to_owned(), b"alive".to_vec());
                    client.put(put).await.map(|_| ())
                } else {
                    let range = pb::RangeRequest {
                        key: "victim".into(),
                        ..pb::RangeRequest::default()
                    };
                    client.range(range).await.map(|_| ())
                }
            };
            let response = timeout(Duration::from_secs(5), call).await;
            let mut latencies = latencies.borrow_mut();
            latencies.calls += 1;
            match response {
                Ok(Ok(())) => latencies
                    .histogram
                    .saturating_record(started.elapsed().as_micros() as u64),
                _ => latencies.failed += 1,
            }
        }
    }
}

fn put(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..pb::PutRequest::default()
    }
}
