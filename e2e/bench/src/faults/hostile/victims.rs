//! Well-behaved clients that alternate puts and gets, and record their latency. They send either at
//! a fixed rate or as fast as the server responds.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_net::client::{Client, Config, Endpoint};
use quorate_testkit::requests::{get, put};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::error::Context as _;
use crate::stats::Latencies;

/// The number of well-behaved clients.
const CLIENTS: usize = 4;
/// The interval between a client's requests when it sends at a fixed rate.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// The data to preload, as (number of values, bytes per value).
const PRELOAD: (usize, usize) = (80, 100_000);

/// The results of the well-behaved clients' requests.
pub(super) struct Measurement {
    succeeded: Latencies,
    pub(super) failed: u64,
}

impl Measurement {
    pub(super) fn calls(&self) -> u64 {
        self.succeeded.count() + self.failed
    }

    pub(super) fn p99_ms(&self) -> f64 {
        self.succeeded.quantile_ms(0.99)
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
        let endpoint: Endpoint = url.parse().context(url)?;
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
            client.range(get("victim")).await.context("get")?;
        }
        Ok(())
    }

    /// Preloads large values, so that the attackers' range reads are expensive.
    pub(super) async fn fill(&self) -> Result<(), String> {
        let (count, bytes) = PRELOAD;
        for number in 0..count {
            let put = put(&format!("filled/{number}"), vec![b'f'; bytes]);
            self.clients[0].put(put).await.context("put")?;
        }
        Ok(())
    }

    /// Keeps sending requests until `time` has elapsed, and returns their latencies.
    pub(super) async fn measure(&self, time: Duration) -> Measurement {
        let measurement = RefCell::new(Measurement {
            succeeded: Latencies::new(),
            failed: 0,
        });
        let end = Instant::now() + time;
        let callers = self.clients.iter();
        let callers = callers.flat_map(|client| vec![client; self.in_flight.max(1)]);
        join_all(callers.map(|client| self.call_until(client, end, &measurement))).await;
        measurement.into_inner()
    }

    async fn call_until(&self, client: &Client, end: Instant, measurement: &RefCell<Measurement>) {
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
                match is_write {
                    true => client.put(put("victim", "alive")).await.is_ok(),
                    false => client.range(get("victim")).await.is_ok(),
                }
            };
            let response = timeout(Duration::from_secs(5), call).await;
            let mut measurement = measurement.borrow_mut();
            match response {
                Ok(true) => measurement.succeeded.record(started.elapsed()),
                _ => measurement.failed += 1,
            }
        }
    }
}
