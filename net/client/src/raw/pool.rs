//! The state that a client shares with its streams and its health monitor: one connection per
//! endpoint, the current endpoint and the auth token.

use std::error::Error as _;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{Instant, timeout};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};
use tracing::warn;

use super::fault::normalize_status;
use super::policy::Fault;
use super::rpc::{Rpc as _, encode};
use super::single_flight::SingleFlight;
use super::{Config, MemberChannel, policy, require_leader};
use crate::error::{Error, Result};
use crate::transport::{Connection, Endpoint, TlsFailure};

pub(super) struct Pool {
    pub(super) config: Config,
    pub(super) endpoints: Vec<Endpoint>,
    /// Starts the health monitor on the first call, because `new` may run outside a runtime.
    pub(super) monitor: Once,
    pub(super) slots: Vec<Slot>,
    token: Mutex<Token>,
    pub(super) login: SingleFlight<Result<()>>,
    /// The index of the endpoint that new calls go to.
    current: AtomicUsize,
}

/// The state of one endpoint.
#[derive(Debug, Default)]
pub(super) struct Slot {
    /// Discarding replaces the cell, so it never waits for a dial in progress.
    connection: Mutex<Arc<ConnectionCell>>,
    healthy_at: Mutex<Option<Instant>>,
    /// The latency of the last successful probe.
    probe_latency: Mutex<Duration>,
    /// Every open call and stream holds a reference.
    abandoned: Arc<Notify>,
    was_used: AtomicBool,
    /// Whether a call has timed out since the last one that succeeded.
    pub(super) has_timed_out: AtomicBool,
    /// The size of all response bodies so far, except those of probes.
    pub(super) received_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct ConnectionCell {
    established: OnceLock<Arc<dyn Connection>>,
    dial: SingleFlight<Result<Arc<dyn Connection>>>,
}

#[derive(Default)]
struct Token {
    value: Option<MetadataValue<Ascii>>,
    /// Counts replacements, so that a late rejection of an old token causes no login.
    generation: u64,
    is_rejected: bool,
}

impl Pool {
    pub(super) fn new(endpoints: Vec<Endpoint>, config: Config) -> Self {
        Self {
            slots: endpoints.iter().map(|_| Slot::default()).collect(),
            config,
            endpoints,
            monitor: Once::new(),
            token: Mutex::default(),
            login: SingleFlight::default(),
            current: AtomicUsize::new(0),
        }
    }

    pub(super) fn current(&self) -> usize {
        self.current.load(Relaxed)
    }

    /// Switches to the next endpoint if `index` is the current one.
    pub(super) fn move_past(&self, index: usize) {
        let next = |current| Some(policy::next_endpoint(current, index, self.slots.len()));
        let _ = self.current.fetch_update(Relaxed, Relaxed, next);
    }

    /// Sends new calls elsewhere. Open calls and streams keep their connection.
    pub(super) fn avoid(&self, index: usize) {
        self.slots[index].discard_connection();
        self.move_past(index);
    }

    /// Like [`Self::avoid`], but keeps a connection over which the member itself reported `error`,
    /// so that an election causes no burst of handshakes. A lone endpoint is always dialed again,
    /// because it may be a load balancer.
    pub(super) fn avoid_after(&self, index: usize, error: &Error) {
        if self.slots.len() == 1 || !error.to_string().starts_with(errors::PREFIX) {
            return self.avoid(index);
        }
        *lock(&self.slots[index].healthy_at) = None;
        self.move_past(index);
    }

    /// Sends new calls to `replacement`, and interrupts the open calls and streams of `index`.
    pub(super) fn abandon(&self, index: usize, replacement: usize) {
        let (from, to) = (&self.endpoints[index], &self.endpoints[replacement]);
        warn!(%from, %to, "a member has stopped serving requests; switching to another");
        self.current.store(replacement, Relaxed);
        self.slots[index].discard_connection();
        self.slots[index].abandoned.notify_waiters();
    }

    /// Returns the cached connection to an endpoint, connecting if there is none.
    pub(super) async fn connection(&self, index: usize) -> Result<Arc<dyn Connection>> {
        let cell = Arc::clone(&lock(&self.slots[index].connection));
        if let Some(connection) = cell.established.get() {
            return Ok(Arc::clone(connection));
        }
        let (endpoint, limit) = (self.endpoints[index].clone(), self.config.dial_timeout);
        let (dial, _) = cell.dial.join(Box::pin(async move {
            let connected = timeout(limit, endpoint.connect()).await;
            let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            connected.map_err(|error| {
                let is_tls = error.get_ref().is_some_and(|it| it.is::<TlsFailure>());
                connect_error(&endpoint, error.to_string(), is_tls)
            })
        }));
        let connection = dial.await?;
        Ok(Arc::clone(cell.established.get_or_init(|| connection)))
    }

    /// Checks that an endpoint can serve requests that need a quorum. An error that any member
    /// would return, such as a rejected token, counts as success.
    pub(super) async fn probe(self: &Arc<Self>, index: usize) -> Result<()> {
        let connection = self.connection(index).await?;
        let request = encode(&pb::MemberListRequest { linearizable: true });
        let request = require_leader(self.request(request));
        let channel = MemberChannel {
            connection: Arc::clone(&connection),
            pool: Arc::clone(self),
            index,
            is_probe: true,
        };
        let sent_at = Instant::now();
        if let Err(status) = channel.unary(pb::MemberListRequest::PATH, request).await {
            let error = self.call_error(index, &*connection, status);
            if error.fault().blames_endpoint() {
                return Err(error);
            }
        }
        *lock(&self.slots[index].probe_latency) = sent_at.elapsed();
        self.slots[index].mark_healthy();
        Ok(())
    }

    /// Converts the status of a failed call on `connection`.
    pub(super) fn call_error(
        &self,
        index: usize,
        connection: &dyn Connection,
        status: Status,
    ) -> Error {
        let Some(reason) = connection.unsent_reason(&status) else {
            return normalize_status(status).into();
        };
        self.slots[index].discard_connection();
        let is_tls = status.source().is_some_and(|it| it.is::<TlsFailure>());
        connect_error(&self.endpoints[index], reason, is_tls)
    }

    /// Builds a request that carries the auth token.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token() {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    pub(super) fn token(&self) -> Option<MetadataValue<Ascii>> {
        lock(&self.token).value.clone()
    }

    pub(super) fn set_token(&self, value: Option<MetadataValue<Ascii>>) {
        let mut token = lock(&self.token);
        *token = Token {
            value,
            generation: token.generation + 1,
            is_rejected: false,
        };
    }

    pub(super) fn token_generation(&self) -> u64 {
        lock(&self.token).generation
    }

    /// Returns whether a call whose credentials were rejected can succeed if it is sent again. A
    /// client certificate needs no login: it is rejected only while users or roles change.
    pub(super) fn can_retry(&self, fault: Fault) -> bool {
        match fault {
            Fault::Token => self.config.user.is_some(),
            Fault::OutdatedToken => self.config.user.is_some() || self.token().is_none(),
            _ => false,
        }
    }

    /// Makes calls wait for a login, unless the token has been replaced since `generation`.
    pub(super) fn reject_token(&self, generation: u64) {
        let mut token = lock(&self.token);
        token.is_rejected |= token.generation == generation;
    }

    pub(super) fn needs_login(&self) -> bool {
        self.config.user.is_some() && lock(&self.token).is_rejected
    }
}

/// Omits the auth token.
impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("config", &self.config)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

impl Slot {
    /// Completes when the endpoint is abandoned. The endpoint is monitored while the future exists.
    pub(super) fn abandoned(&self) -> OwnedNotified {
        self.was_used.store(true, Relaxed);
        Arc::clone(&self.abandoned).notified_owned()
    }

    /// Returns whether a call or stream has been open since this method was last called.
    pub(super) fn take_usage(&self) -> bool {
        self.was_used.swap(false, Relaxed) || Arc::strong_count(&self.abandoned) > 1
    }

    pub(super) fn mark_healthy(&self) {
        *lock(&self.healthy_at) = Some(Instant::now());
    }

    pub(super) fn since_healthy(&self) -> Option<Duration> {
        lock(&self.healthy_at).map(|at| at.elapsed())
    }

    /// Returns the latency of the last probe, unless the endpoint has failed since.
    pub(super) fn healthy_latency(&self) -> Option<Duration> {
        self.since_healthy().map(|_| *lock(&self.probe_latency))
    }

    pub(super) fn discard_connection(&self) {
        *lock(&self.connection) = Arc::default();
        *lock(&self.healthy_at) = None;
    }
}

fn connect_error(endpoint: &Endpoint, reason: String, is_tls: bool) -> Error {
    let endpoint = endpoint.to_string();
    match is_tls {
        true => Error::Tls { endpoint, reason },
        false => Error::Unreachable { endpoint, reason },
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
