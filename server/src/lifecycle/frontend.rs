//! Opens a member to its clients in stages: health probes during recovery, metrics once its threads
//! run, and client requests once it has joined its cluster.

use std::convert::Infallible;

use quorate_net::rt::JoinSet;

use super::acceptors::Acceptors;
use super::client_security::{self, ClientTls};
use super::listeners::ClientListeners;
use super::member::{LaunchContext, Member};
use super::start_error::StartError;
use super::startup_server::StartupServer;
use super::{Control, Stage};
use crate::io::{IoThread, Traffic};
use crate::services::initialize_auth;
use crate::state::ServerState;
use crate::telemetry::log::lines;

/// The client and metrics listeners of a member that is starting.
pub(super) struct Frontend {
    listeners: ClientListeners,
    tls: Option<ClientTls>,
    startup_server: Option<StartupServer>,
}

impl Frontend {
    /// Loads the certificates, and starts serving health probes.
    pub(super) fn open(
        launch: &LaunchContext<'_>,
        listeners: ClientListeners,
    ) -> Result<Self, StartError> {
        let tls = client_security::open(launch.config).map_err(StartError::ClientSecurity)?;
        let (sockets, limit) = (&listeners.sockets, &listeners.metrics_limit);
        Ok(Self {
            startup_server: StartupServer::open(sockets, limit, tls.as_ref(), &launch.vitals)?,
            listeners,
            tls,
        })
    }

    /// Finishes startup, and then accepts connections until the future is dropped.
    pub(super) async fn serve(
        self,
        launch: &LaunchContext<'_>,
        member: &Member,
        control: &Control,
    ) -> Result<Infallible, StartError> {
        let (config, state) = (launch.config, member.event_loop.state());
        let io_threads: Vec<_> = member.io.iter().map(IoThread::entry).collect();
        let acceptors = Acceptors::new(io_threads.clone(), self.tls, &launch.vitals)?;
        let sockets = self.listeners.sockets.into_iter();
        let (metrics, clients) = sockets.partition(|it| it.traffic == Traffic::Metrics);
        let mut tasks = JoinSet::new();
        if let Some(startup_server) = self.startup_server {
            startup_server.close().await;
        }
        // Serve metrics before joining the cluster, because liveness probes must not depend on
        // other members.
        acceptors.start_accepting(metrics, &self.listeners.metrics_limit, &mut tasks)?;
        wait_until_published(state).await;
        lines::published_member(state.member, state.cluster, config);
        let initialized = initialize_auth(&member.event_loop, config).await;
        initialized.map_err(StartError::Stopped)?;
        lines::ready_to_serve_client_requests();
        let limit = &self.listeners.client_limit;
        state.metrics.checks.set_client_limit(limit.clone());
        acceptors.start_accepting(clients, limit, &mut tasks)?;
        lines::now_serving_urls(state.member, config);
        launch.vitals.start.end();
        lines::started(&launch.vitals.start.phase_durations());
        control.enter(Stage::Ready(io_threads));
        std::future::pending().await
    }
}

/// Waits until the cluster knows this member's name and client URLs.
async fn wait_until_published(state: &ServerState) {
    let mut status = state.watch_status();
    let known = status.wait_for(|status| status.is_published).await;
    known.expect("the borrowed state keeps the sender alive");
}
