//! The history recorder, which all workload clients of a run share. The recorder also holds the
//! clock that timestamps calls, the members' endpoints, and the flag that tells the clients to
//! stop.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_net::client::{Client, ClientError, Config, Endpoint, User};
use quorate_proto::errors;
use quorate_sim::runtime::random::{Purpose, Stream};

use crate::go;
use crate::history::{Call, CallResponse, History, Outcome, Request};

/// Records every client call with its invocation time, completion time and outcome.
pub struct HistoryRecorder {
    seed: u64,
    /// The client endpoints of all members.
    endpoints: Vec<Endpoint>,
    call_timeout: Duration,
    user: Option<User>,
    start: Instant,
    is_running: AtomicBool,
    history: Mutex<History>,
    /// The failures that the history has no place for.
    failures: Mutex<Vec<Failure>>,
    log: Box<dyn Fn(&str) + Send + Sync>,
}

/// A failed request or stream that has no effect on the keys.
#[derive(Debug)]
pub struct Failure {
    /// The ID of the workload client.
    pub client: u64,
    /// When the client last knew the cluster to work, in nanoseconds since the start of the run.
    pub since_ns: u64,
    /// The error that the client received.
    pub error: String,
}

impl fmt::Debug for HistoryRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HistoryRecorder")
            .field("seed", &self.seed)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

impl HistoryRecorder {
    /// Creates a recorder whose clock starts now. `log` receives diagnostic messages from the
    /// clients.
    pub fn new(
        seed: u64,
        urls: impl IntoIterator<Item = String>,
        call_timeout: Duration,
        log: impl Fn(&str) + Send + Sync + 'static,
    ) -> Self {
        let endpoints = urls.into_iter().map(|url| endpoint(&url)).collect();
        Self {
            seed,
            endpoints,
            call_timeout,
            user: None,
            start: Instant::now(),
            is_running: AtomicBool::new(true),
            history: Mutex::default(),
            failures: Mutex::default(),
            log: Box::new(log),
        }
    }

    /// Sets the credentials of all clients.
    pub fn set_user(&mut self, name: &str, password: &str) {
        self.user = Some(User {
            name: name.to_owned(),
            password: password.to_owned(),
        });
    }

    /// Returns a client for `urls` that has the recorder's credentials.
    pub fn client(&self, urls: &[String], call_timeout: Duration) -> Client {
        let endpoints = urls.iter().map(|url| endpoint(url));
        client(endpoints.collect(), call_timeout, self.user.clone())
    }

    /// Returns a model of etcd's Go client for `urls` that has the recorder's credentials.
    pub fn go_client(&self, urls: &[String], window_bytes: u32) -> go::Client {
        go::Client::new(
            urls,
            self.user.clone(),
            window_bytes,
            go::DialOptions::default(),
        )
    }

    /// Returns the nanoseconds elapsed since the recorder was created.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns whether clients should keep issuing requests.
    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Signals the clients to stop after their current iteration.
    pub fn stop(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    /// Locks and returns the history recorded so far.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history
            .lock()
            .expect("no client panics while holding the history lock")
    }

    /// Records a [`Failure`].
    pub fn record_failure(&self, client: u64, since_ns: u64, error: &ClientError) {
        self.log(&format!("client {client}: {error}"));
        let error = error.to_string();
        self.failures
            .lock()
            .expect("no client panics")
            .push(Failure {
                client,
                since_ns,
                error,
            });
    }

    /// Removes and returns the recorded failures.
    pub fn take_failures(&self) -> Vec<Failure> {
        std::mem::take(&mut self.failures.lock().expect("no client panics"))
    }

    pub(crate) fn log(&self, line: &str) {
        (self.log)(line);
    }

    /// Returns the random number generator for the client with this ID, derived from the run's
    /// seed.
    pub(crate) fn stream(&self, client: u64) -> Stream {
        Stream::new(self.seed, Purpose::Client, client)
    }

    /// Returns a client for all members, with the endpoints in random order.
    pub(crate) fn connect(&self, rng: &mut Stream) -> Client {
        let mut endpoints = self.endpoints.clone();
        for index in (1..endpoints.len()).rev() {
            endpoints.swap(index, rng.below(index as u64 + 1) as usize);
        }
        client(endpoints, self.call_timeout, self.user.clone())
    }

    /// Returns a client that connects to `urls` instead of the endpoints that the recorder was
    /// created with.
    pub(crate) fn connect_to(&self, urls: &[String]) -> Client {
        self.client(urls, self.call_timeout)
    }

    /// Awaits `call` and appends the request and its outcome to the history.
    pub async fn record(
        &self,
        client: u64,
        request: Request,
        call: impl Future<Output = Result<CallResponse, ClientError>>,
    ) -> Outcome {
        let invoked = self.now_ns();
        let outcome = match call.await {
            Ok(response) => Outcome::Answered(response),
            Err(ClientError::Connect(_)) => Outcome::NotSent,
            Err(ClientError::Status(status)) if is_definite_failure(status.message()) => {
                Outcome::Refused(status.message().to_owned())
            }
            Err(error) => Outcome::Unknown(error.to_string()),
        };
        let returned = self.now_ns();
        self.history().calls.push(Call {
            client,
            invoked,
            returned,
            request,
            outcome: outcome.clone(),
        });
        outcome
    }
}

/// Returns whether this server error guarantees that the request had no effect and never will.
fn is_definite_failure(message: &str) -> bool {
    [
        errors::COMPACTED,
        errors::FUTURE_REV,
        errors::LEASE_NOT_FOUND,
        errors::LEASE_EXIST,
        errors::KEY_NOT_FOUND,
        errors::EMPTY_KEY,
        errors::VALUE_PROVIDED,
        errors::LEASE_PROVIDED,
        errors::TOO_MANY_OPS,
        errors::DUPLICATE_KEY,
        errors::INVALID_SORT_OPTION,
        errors::INVALID_CLIENT_API_VERSION,
        errors::LEASE_TTL_TOO_LARGE,
        errors::REQUEST_TOO_LARGE,
    ]
    .contains(&message)
}

fn endpoint(url: &str) -> Endpoint {
    url.parse().expect("member URLs are valid endpoints")
}

/// Returns a client that connects only to `url`.
pub fn member_client(url: &str, call_timeout: Duration) -> Client {
    client(vec![endpoint(url)], call_timeout, None)
}

fn client(endpoints: Vec<Endpoint>, call_timeout: Duration, user: Option<User>) -> Client {
    let config = Config {
        endpoints,
        dial_timeout: Duration::from_millis(500),
        call_timeout: Some(call_timeout),
        user,
        ..Config::default()
    };
    Client::new(config).expect("the endpoint list is not empty")
}
