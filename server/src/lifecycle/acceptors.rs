//! Accepts client connections and passes them to the IO threads. A TLS connection first goes to the
//! handshake thread.

use std::sync::Arc;

use quorate_net::rt::{self, ConnectionLimit, JoinSet, Listener};
use tracing::warn;

use super::client_security::ClientTls;
use super::listeners::ClientListener;
use super::start_error::StartError;
use crate::host;
use crate::io::handshakes::{Handshakes, ListenerTls};
use crate::io::{IoThreadSender, Traffic, assign_with_permit};
use crate::telemetry::log::lines;
use crate::vitals::Vitals;

/// Starts the accept loops of the client and metrics listeners.
pub(super) struct Acceptors {
    io_threads: Vec<IoThreadSender>,
    secure: Option<(Handshakes, ClientTls)>,
}

/// The thread that receives a listener's connections.
enum Destination {
    /// Connections go directly to an IO thread.
    Plain(Vec<IoThreadSender>),
    /// Connections go to the TLS handshake thread first.
    Secure(Handshakes, ListenerTls),
}

impl Acceptors {
    /// Starts the handshake thread if TLS is configured. No connections are accepted yet.
    pub(super) fn new(
        io_threads: Vec<IoThreadSender>,
        security: Option<ClientTls>,
        vitals: &Arc<Vitals>,
    ) -> std::io::Result<Self> {
        let secure = match security {
            Some(security) => {
                let handshakes = Handshakes::start(io_threads.clone(), Arc::clone(vitals))?;
                Some((handshakes, security))
            }
            None => None,
        };
        Ok(Self { io_threads, secure })
    }

    /// Spawns an accept loop in `acceptors` for each of `listeners`.
    pub(super) fn start_accepting(
        &self,
        listeners: Vec<ClientListener>,
        limit: &ConnectionLimit,
        acceptors: &mut JoinSet<()>,
    ) -> Result<(), StartError> {
        for listener in listeners {
            let ClientListener {
                bound,
                traffic,
                url,
                is_plain,
                is_secure,
            } = listener;
            let address = bound.local_address()?;
            let destination = Destination::Plain(self.io_threads.clone());
            let destination = match &self.secure {
                Some((handshakes, security)) if is_secure => Destination::Secure(
                    handshakes.clone(),
                    security.listener_tls(traffic, is_plain),
                ),
                _ => destination,
            };
            acceptors.spawn(host::guarded(accept_forever(
                Listener::adopt(bound)?,
                limit.clone(),
                traffic,
                destination,
            )));
            let logged_traffic = match traffic {
                Traffic::GrpcAndHttp => lines::Traffic::GrpcAndHttp,
                Traffic::Grpc => lines::Traffic::Grpc,
                Traffic::Http => lines::Traffic::Http,
                Traffic::Metrics => {
                    lines::serving_metrics(&url.to_string());
                    continue;
                }
            };
            if is_plain {
                lines::serving_clients_insecurely(logged_traffic, &address);
            }
            if is_secure {
                lines::serving_clients_securely(logged_traffic, &address);
            }
        }
        Ok(())
    }
}

async fn accept_forever(
    listener: Listener,
    limit: ConnectionLimit,
    traffic: Traffic,
    destination: Destination,
) {
    loop {
        let (stream, remote, permit) = limit.accept(&listener).await;
        let stream = match rt::detach(stream) {
            Ok(stream) => stream,
            Err(error) => {
                warn!(remote = %remote, error = %error, "cannot serve a connection");
                continue;
            }
        };
        match &destination {
            Destination::Plain(io_threads) => {
                assign_with_permit(io_threads, stream, remote, traffic, permit).await
            }
            Destination::Secure(handshakes, tls_config) => {
                handshakes
                    .begin(stream, remote, traffic, tls_config.clone(), Some(permit))
                    .await;
            }
        }
    }
}
