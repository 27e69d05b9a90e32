//! How clients come in: each listener hands its connections to the IO threads, by way of a handshake if they are for TLS.

use quorate_net::rt::{self, ConnectionLimit, JoinSet, Listener};
use tracing::warn;

use super::listeners::ClientListener;
#[cfg(not(madsim))]
use crate::client_security::ClientSide;
#[cfg(not(madsim))]
use crate::io::handshakes::{Gate, Handshakes};
use crate::io::{Entry, Traffic, assign_with_permit};
use crate::log::lines;
use crate::start_error::StartError;

/// Through what clients come in.
pub(super) struct Doors {
    entries: Vec<Entry>,
    #[cfg(not(madsim))]
    secure: Option<(Handshakes, ClientSide)>,
}

/// Where the connections of one listener go.
enum Door {
    /// To an IO thread, as they come.
    Plain(Vec<Entry>),
    /// To shake hands.
    #[cfg(not(madsim))]
    Secure(Handshakes, Gate),
}

impl Doors {
    /// Doors that lead to these threads.
    pub(super) fn new(
        entries: Vec<Entry>,
        #[cfg(not(madsim))] security: Option<ClientSide>,
    ) -> std::io::Result<Self> {
        #[cfg(not(madsim))]
        let secure = match security {
            Some(security) => Some((Handshakes::start(entries.clone())?, security)),
            None => None,
        };
        Ok(Self {
            entries,
            #[cfg(not(madsim))]
            secure,
        })
    }

    /// Accepts clients of these listeners from now on.
    pub(super) fn open(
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
            let door = Door::Plain(self.entries.clone());
            #[cfg(not(madsim))]
            let door = match &self.secure {
                Some((handshakes, security)) if is_secure => {
                    Door::Secure(handshakes.clone(), security.gate(traffic, is_plain))
                }
                _ => door,
            };
            acceptors.spawn(accept_forever(
                Listener::adopt(bound)?,
                limit.clone(),
                traffic,
                door,
            ));
            let carried = match traffic {
                Traffic::GrpcAndHttp => lines::Traffic::GrpcAndHttp,
                Traffic::Grpc => lines::Traffic::Grpc,
                Traffic::Http => lines::Traffic::Http,
                Traffic::Metrics => {
                    lines::serving_metrics(&url.to_string());
                    continue;
                }
            };
            if is_plain {
                lines::serving_clients_insecurely(carried, &address);
            }
            if is_secure {
                lines::serving_clients_securely(carried, &address);
            }
        }
        Ok(())
    }
}

async fn accept_forever(listener: Listener, limit: ConnectionLimit, traffic: Traffic, door: Door) {
    loop {
        let (stream, remote, permit) = limit.accept(&listener).await;
        let stream = match rt::detach(stream) {
            Ok(stream) => stream,
            Err(error) => {
                warn!(remote = %remote, error = %error, "cannot serve a connection");
                continue;
            }
        };
        match &door {
            Door::Plain(entries) => {
                assign_with_permit(entries, stream, remote, traffic, permit).await
            }
            #[cfg(not(madsim))]
            Door::Secure(handshakes, gate) => {
                handshakes
                    .begin_with_permit(stream, remote, traffic, gate.clone(), Some(permit))
                    .await;
            }
        }
    }
}
