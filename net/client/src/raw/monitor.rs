//! The background task that runs a [`HealthCheck`] on each endpoint in use. Only a client with
//! several endpoints has one, and an idle client sends no probes.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::time::{Instant, sleep, timeout};

use super::policy::HealthCheck;
use super::pool::Pool;

/// Delay between health checks, and between the probes of one endpoint during a search.
const INTERVAL: Duration = Duration::from_millis(200);
/// The time that a search allows for a probe, in addition to the dial timeout.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that delivers this much during a probe's timeout is busy, so the probe may be
/// queued behind a large response. This is the default size of one HTTP/2 frame.
const BUSY_BYTES: u64 = 16 << 10;

/// Runs until the client and all its streams have been dropped.
pub(super) async fn run(pool: Weak<Pool>) {
    loop {
        sleep(INTERVAL).await;
        let Some(pool) = pool.upgrade() else {
            return;
        };
        for (index, slot) in pool.slots.iter().enumerate() {
            if slot.take_usage() {
                check(&pool, index).await;
            }
        }
    }
}

async fn check(pool: &Arc<Pool>, index: usize) {
    let slot = &pool.slots[index];
    let mut step = HealthCheck::start(slot.since_healthy());
    loop {
        step = match step {
            HealthCheck::Probe {
                timeout,
                replacement,
            } => HealthCheck::after_probe(is_healthy(pool, index, timeout).await, replacement),
            HealthCheck::Search => {
                let found = search(pool, index).await;
                let has_responded =
                    slot.since_healthy().is_some() || slot.received_bytes.load(Relaxed) > 0;
                HealthCheck::after_search(index, has_responded, found)
            }
            HealthCheck::Keep => return,
            HealthCheck::AbandonFor(replacement) => return pool.abandon(index, replacement),
        };
    }
}

/// Probes an endpoint. The time limit starts over for as long as the connection is busy.
async fn is_healthy(pool: &Arc<Pool>, index: usize, limit: Duration) -> bool {
    let received_bytes = || pool.slots[index].received_bytes.load(Relaxed);
    let mut probe = pin!(pool.probe(index));
    loop {
        let before = received_bytes();
        match timeout(limit, &mut probe).await {
            Ok(result) => return result.is_ok(),
            Err(_) if received_bytes() - before < BUSY_BYTES => return false,
            Err(_) => {}
        }
    }
}

/// Returns the first endpoint that serves a probe, and the latency of that probe.
async fn search(pool: &Arc<Pool>, suspect: usize) -> Option<(usize, Duration)> {
    let until_healthy = |index| async move {
        loop {
            let start = Instant::now();
            if pool.probe(index).await.is_ok() {
                return start.elapsed();
            }
            sleep(INTERVAL).await;
        }
    };
    let probes: Vec<_> = (0..pool.slots.len())
        .map(until_healthy)
        .map(Box::pin)
        .collect();
    let limit = pool.config.dial_timeout.saturating_add(SEARCH_TIMEOUT);
    if let Ok((latency, index, _)) = timeout(limit, select_all(probes)).await {
        return Some((index, latency));
    }
    // A firewall may have dropped the idle connections, so the next search dials again.
    for (index, slot) in pool.slots.iter().enumerate() {
        if index != suspect {
            slot.discard_connection();
        }
    }
    None
}
