//! Keeps a connection to every endpoint, and rotates over them as grpc-go's balancer does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use h2::client::SendRequest;
use quorate_net::rt::JoinSet;
use quorate_sim::go_client::connection::{CONNECT_TIMEOUT, Rotation, reconnect_delay};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::socket::{Activity, DialOptions, Socket};

#[derive(Debug)]
pub(super) struct Balancer {
    shared: Arc<Shared>,
    _connectors: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Shared {
    connections: Mutex<Connections>,
    on_ready: Notify,
}

#[derive(Debug, Default)]
struct Connections {
    rotation: Rotation<Connection>,
    /// For each other endpoint, when its connection ended or its last failed attempt began.
    failed: BTreeMap<usize, Instant>,
}

/// An established connection.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    /// The index of the endpoint.
    pub(super) endpoint: usize,
    pub(super) sender: SendRequest<Bytes>,
    pub(super) activity: Arc<Activity>,
}

impl Balancer {
    pub(super) fn new(urls: &[String], window_bytes: u32, options: DialOptions) -> Self {
        let (shared, mut connectors) = (Arc::<Shared>::default(), JoinSet::new());
        for (endpoint, url) in urls.iter().enumerate() {
            shared.connections().failed.insert(endpoint, Instant::now());
            let address = url.trim_start_matches("http://").to_owned();
            connectors.spawn(Arc::clone(&shared).stay_connected(
                endpoint,
                address,
                window_bytes,
                options,
            ));
        }
        Self {
            shared,
            _connectors: connectors,
        }
    }

    /// Returns the next connection in the rotation, and waits if there is none.
    pub(super) async fn pick(&self) -> Connection {
        loop {
            let on_ready = self.shared.on_ready.notified();
            if let Some(connection) = self.shared.connections().rotation.pick() {
                return connection.clone();
            }
            on_ready.await;
        }
    }

    pub(super) fn skip(&self, picks: usize) {
        self.shared.connections().rotation.skip(picks);
    }

    /// Takes a connection out of the rotation, because it accepts no new streams.
    pub(super) fn retire(&self, endpoint: usize) {
        self.shared.retire(endpoint);
    }

    pub(super) fn connected(&self) -> Vec<usize> {
        let ready = &self.shared.connections().rotation.ready;
        ready.iter().map(|it| it.endpoint).collect()
    }

    pub(super) fn disconnected(&self) -> BTreeMap<usize, Instant> {
        self.shared.connections().failed.clone()
    }
}

impl Shared {
    async fn stay_connected(
        self: Arc<Self>,
        endpoint: usize,
        address: String,
        window_bytes: u32,
        options: DialOptions,
    ) {
        let mut failures = 0;
        loop {
            let began = Instant::now();
            if self
                .run_connection(endpoint, &address, window_bytes, options)
                .await
                .is_some()
            {
                failures = 0;
            } else {
                self.connections().failed.insert(endpoint, began);
                sleep(reconnect_delay(failures, 100)).await;
                failures += 1;
            }
        }
    }

    /// Runs one connection until it closes. Returns `None` if it was never established.
    async fn run_connection(
        &self,
        endpoint: usize,
        address: &str,
        window_bytes: u32,
        options: DialOptions,
    ) -> Option<()> {
        let socket = timeout(CONNECT_TIMEOUT, Socket::connect(address, options))
            .await
            .ok()?
            .ok()?;
        let activity = Arc::clone(&socket.activity);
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
        self.connections().rotation.ready.push(Connection {
            endpoint,
            sender,
            activity: Arc::clone(&activity),
        });
        self.connections().failed.remove(&endpoint);
        self.on_ready.notify_waiters();
        // Each open call reports the error.
        tokio::select! {
            biased;
            _ = connection => {}
            () = activity.ping_until_silent(pings) => {}
        }
        self.retire(endpoint);
        Some(())
    }

    fn retire(&self, endpoint: usize) {
        let mut connections = self.connections();
        connections
            .rotation
            .ready
            .retain(|it| it.endpoint != endpoint);
        connections
            .failed
            .entry(endpoint)
            .or_insert_with(Instant::now);
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock().expect("no task panics")
    }
}
