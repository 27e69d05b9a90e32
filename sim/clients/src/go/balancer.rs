//! grpc-go's round-robin balancer. It keeps a connection to every endpoint and checks no health, so
//! a member gets its share of the calls for as long as its connection stays open.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use quorate_net::rt::{JoinSet, dial};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::retry::RECONNECT_DELAY;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct Balancer {
    shared: Arc<Shared>,
    _connectors: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Shared {
    rotation: Mutex<Rotation>,
    on_ready: Notify,
}

#[derive(Debug, Default)]
struct Rotation {
    /// The established connections, each with the index of its endpoint.
    ready: Vec<(usize, SendRequest<Bytes>)>,
    /// For each other endpoint, when its connection ended or its last failed attempt began.
    failed: BTreeMap<usize, Instant>,
    picks: usize,
}

impl Balancer {
    pub(super) fn new(urls: &[String], window_bytes: u32) -> Self {
        let (shared, mut connectors) = (Arc::<Shared>::default(), JoinSet::new());
        for (endpoint, url) in urls.iter().enumerate() {
            shared.rotation().failed.insert(endpoint, Instant::now());
            let address = url.trim_start_matches("http://").to_owned();
            connectors.spawn(Arc::clone(&shared).stay_connected(endpoint, address, window_bytes));
        }
        Self {
            shared,
            _connectors: connectors,
        }
    }

    /// Returns the next connection in the rotation, and waits if there is none.
    pub(super) async fn pick(&self) -> (usize, SendRequest<Bytes>) {
        loop {
            let on_ready = self.shared.on_ready.notified();
            {
                let mut rotation = self.shared.rotation();
                rotation.picks += 1;
                if let Some(index) = rotation.picks.checked_rem(rotation.ready.len()) {
                    return rotation.ready[index].clone();
                }
            }
            on_ready.await;
        }
    }

    pub(super) fn skip(&self, picks: usize) {
        self.shared.rotation().picks += picks;
    }

    /// Takes a connection out of the rotation, because it accepts no new streams.
    pub(super) fn retire(&self, endpoint: usize) {
        self.shared.retire(endpoint);
    }

    pub(super) fn connected(&self) -> Vec<usize> {
        self.shared.rotation().ready.iter().map(|it| it.0).collect()
    }

    pub(super) fn disconnected(&self) -> BTreeMap<usize, Instant> {
        self.shared.rotation().failed.clone()
    }
}

impl Shared {
    async fn stay_connected(self: Arc<Self>, endpoint: usize, address: String, window_bytes: u32) {
        let mut delay = RECONNECT_DELAY;
        loop {
            let began = Instant::now();
            if self
                .run_connection(endpoint, &address, window_bytes)
                .await
                .is_some()
            {
                delay = RECONNECT_DELAY;
            } else {
                self.rotation().failed.insert(endpoint, began);
                sleep(delay).await;
                delay = (delay * 8 / 5).min(RECONNECT_DELAY_MAX);
            }
        }
    }

    /// Runs one connection until it closes. Returns `None` if it was never established.
    async fn run_connection(
        &self,
        endpoint: usize,
        address: &str,
        window_bytes: u32,
    ) -> Option<()> {
        let socket = timeout(CONNECT_TIMEOUT, dial(address)).await.ok()?.ok()?;
        // In grpc-go, an unread stream does not use up the connection's window.
        let handshake = h2::client::Builder::new()
            .initial_window_size(window_bytes)
            .initial_connection_window_size(i32::MAX as u32)
            .handshake(socket);
        let (sender, mut connection) = handshake.await.ok()?;
        // grpc-go waits for the server's settings. h2 hides them, but a pong follows them.
        let mut pings = connection.ping_pong()?;
        tokio::select! {
            biased;
            _ = &mut connection => return None,
            pong = timeout(CONNECT_TIMEOUT, pings.ping(h2::Ping::opaque())) => pong.ok()?.ok()?,
        };
        self.rotation().ready.push((endpoint, sender));
        self.rotation().failed.remove(&endpoint);
        self.on_ready.notify_waiters();
        // Each open call reports the error.
        let _ = connection.await;
        self.retire(endpoint);
        Some(())
    }

    fn retire(&self, endpoint: usize) {
        let mut rotation = self.rotation();
        rotation.ready.retain(|it| it.0 != endpoint);
        rotation.failed.entry(endpoint).or_insert_with(Instant::now);
    }

    fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.lock().expect("no task panics")
    }
}
