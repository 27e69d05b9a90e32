//! A fixture: a running server that is filled along one dimension, and on which cases run.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;

use super::cases::{Case, Dataset, Dimension};
use super::meter::{Failure, Measurement, Meter};
use crate::http2::Connection;
use crate::server::Server;

/// The interval between readiness checks after a restart. Each check costs the server CPU time.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A server under test, and the facts that cases need about its contents.
pub(super) struct Fixture {
    pub(super) server: Server,
    /// The size along the dimension: N or 10 N.
    pub(super) size: usize,
    /// N. A parameter that must follow `--scale`, but be equal at both sizes, derives from it.
    pub(super) base_size: usize,
    pub(super) dataset: Dataset,
    /// A past revision for cases to read or watch from. The dimension's `fill` function chooses it.
    pub(super) old_revision: i64,
    /// The token of `root`, if auth is enabled.
    root_token: Option<String>,
    /// The time at which all connections of the current case fail.
    deadline: Instant,
    meter: Meter,
    measurement: Cell<Option<Measurement>>,
}

impl Fixture {
    pub(super) fn new(server: Server, base_size: usize, size: usize) -> Self {
        Self {
            server,
            size,
            base_size,
            dataset: Dataset::small(0),
            old_revision: 0,
            root_token: None,
            deadline: Instant::now(),
            meter: Meter::default(),
            measurement: Cell::new(None),
        }
    }

    /// Fills the server along `dimension`, and calibrates the meter.
    pub(super) fn filled(
        mut self,
        dimension: &Dimension,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        self.deadline = Instant::now() + timeout;
        let meter = (dimension.fill)(&mut self)
            .and_then(|()| Meter::calibrate(self.server.pid(), self.connect()?));
        self.meter = meter.map_err(|error| self.failure(error))?;
        Ok(self)
    }

    /// Runs a case, including its unmeasured preparation and checks.
    pub(super) fn run(&mut self, case: &Case, timeout: Duration) -> Measurement {
        self.deadline = Instant::now() + timeout;
        let result = (case.run)(self);
        let measurement = self.measurement.take();
        match result {
            Ok(()) => measurement.expect("every case measures something"),
            Err(error) => Measurement {
                failure: Some(self.failure(error)),
                ..measurement.unwrap_or_default()
            },
        }
    }

    fn failure(&mut self, error: String) -> Failure {
        match self.server.cluster.check_alive() {
            Err(exit) => Failure::Error(exit),
            Ok(()) if self.time_left().is_zero() => Failure::Timeout,
            Ok(()) => Failure::Error(error),
        }
    }

    /// Returns the time until the current case times out.
    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Measures `work`, which receives an established connection. Each case measures exactly once.
    pub(super) fn measure<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T, String>,
    ) -> Result<T, String> {
        self.measure_with(Some(self.connect()?), work)
    }

    /// Like [`Self::measure`], for repeatable work that mostly waits. The error in the probe's
    /// estimated CPU time would exceed the cost of such work, so a second run measures the CPU time
    /// without the probe.
    pub(super) fn measure_twice(
        &self,
        mut work: impl FnMut(&mut Connection) -> Result<(), String>,
    ) -> Result<(), String> {
        self.measure(&mut work)?;
        let probed = self.measurement.take().unwrap_or_default();
        self.measure_without_probe(work)?;
        self.measurement.set(Some(Measurement {
            wait_ms: probed.wait_ms,
            failed_puts: probed.failed_puts,
            ..self.measurement.take().unwrap_or_default()
        }));
        Ok(())
    }

    /// Like [`Self::measure`], but without concurrent puts.
    pub(super) fn measure_without_probe<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T, String>,
    ) -> Result<T, String> {
        self.measure_with(None, work)
    }

    fn measure_with<T>(
        &self,
        probe_connection: Option<Connection>,
        work: impl FnOnce(&mut Connection) -> Result<T, String>,
    ) -> Result<T, String> {
        let (pid, mut connection) = (self.server.pid(), self.connect()?);
        let work = || work(&mut connection);
        let (measurement, result) = self.meter.measure(pid, probe_connection, work);
        self.measurement.set(Some(measurement));
        result
    }

    /// Kills the server, and measures a new process until it serves reads and has become idle.
    pub(super) fn measure_restart(&mut self) -> Result<(), String> {
        self.server.cluster.kill();
        let started = Instant::now();
        self.server.cluster.try_launch()?;
        while let Err(error) = self.check_ready() {
            self.server.cluster.check_alive()?;
            if self.time_left().is_zero() {
                return Err(error);
            }
            thread::sleep(READY_POLL_INTERVAL);
        }
        let measurement = self.meter.measure_startup(self.server.pid(), started);
        self.measurement.set(Some(measurement));
        Ok(())
    }

    fn check_ready(&mut self) -> Result<(), String> {
        if self.root_token.is_some() {
            self.log_in_as_root()?;
        }
        self.revision().map(drop)
    }

    /// Returns the current revision, using a linearizable read.
    pub(super) fn revision(&self) -> Result<i64, String> {
        let get = requests::get("probe");
        let response: pb::RangeResponse = self.connect()?.unary("KV/Range", &get)?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Opens a connection, as `root` if auth is enabled.
    pub(super) fn connect(&self) -> Result<Connection, String> {
        self.open(self.root_token.clone())
    }

    /// Opens a connection whose calls are made by `user`.
    pub(super) fn connect_as(&self, user: &str) -> Result<Connection, String> {
        self.open(Some(self.authenticate(user)?))
    }

    /// Gets a token for all later connections. Call this whenever auth has been enabled.
    pub(super) fn log_in_as_root(&mut self) -> Result<(), String> {
        self.root_token = Some(self.authenticate("root")?);
        Ok(())
    }

    fn authenticate(&self, user: &str) -> Result<String, String> {
        let request = requests::authenticate(user, &requests::password(user));
        let response: pb::AuthenticateResponse =
            self.open(None)?.unary("Auth/Authenticate", &request)?;
        Ok(response.token)
    }

    fn open(&self, token: Option<String>) -> Result<Connection, String> {
        let mut connection = self.server.connect()?;
        connection.set_deadline(self.deadline)?;
        connection.set_token(token);
        // Complete the HTTP/2 handshake, so that the first measured call does not pay for it.
        connection.exchange(None, &mut Vec::new())?;
        Ok(connection)
    }
}
