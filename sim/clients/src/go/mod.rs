//! A model of etcd's Go client 3.7 on grpc-go, which Kubernetes and most other programs use.
//!
//! The decisions come from [`quorate_sim::go_client`], and this module executes them on sockets. It
//! leaves out TLS, jitter and the growth of flow-control windows.

mod balancer;
mod call;
mod lease;
mod mutex;
mod socket;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_client::proto::Rpc;
use quorate_core::primitives::error::RequestError;
use quorate_net::client::{ClientError, User};
use quorate_net::rt::JoinSet;
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::go_client::retry;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use self::balancer::Balancer;
pub use self::call::{Call, failure, is_disconnect};
pub use self::lease::KEEP_ALIVE_PATH;
pub use self::socket::DialOptions;
pub use self::watch::{WATCH_PATH, Watch, WatchEvent};

/// grpc-go's initial flow-control window for a stream.
pub const WINDOW_BYTES: u32 = 65_535;

/// A client. Calls can run concurrently, and dropping a call's future cancels it.
#[derive(Debug)]
pub struct Client {
    urls: Vec<String>,
    balancer: Arc<Balancer>,
    user: Option<User>,
    user_agent: &'static str,
    token: Arc<Mutex<Option<String>>>,
    /// When the latest watch stream got its token, indexed like `Background::watches`.
    watch_logins: Arc<Mutex<[Option<Instant>; 2]>>,
    background: Mutex<Background>,
}

/// The tasks that own the shared streams. They start on first use, and end with the client.
#[derive(Debug, Default)]
struct Background {
    tasks: JoinSet<()>,
    /// Indexed by [`Context::requires_leader`], which is a context's only metadata.
    watches: [Option<UnboundedSender<watch::Command>>; 2],
    leases: Option<UnboundedSender<lease::Lease>>,
}

/// The parts of a Go `context.Context` that a server sees.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// The time at which the call gives up.
    pub deadline: Option<Instant>,
    /// Whether the call has the `hasleader` header.
    pub requires_leader: bool,
}

impl Context {
    /// Returns a context that expires after `timeout`.
    pub fn with_timeout(timeout: Duration) -> Self {
        Self {
            deadline: Some(Instant::now() + timeout),
            requires_leader: false,
        }
    }

    async fn run<T>(self, call: impl Future<Output = Result<T, Status>>) -> Result<T, ClientError> {
        let result = quorate_client::raw::with_deadline(self.deadline, call).await;
        Ok(result.ok_or(ClientError::Deadline)??)
    }

    /// Returns the time until the deadline, if there is one.
    pub fn remaining(self) -> Option<Duration> {
        Some(self.deadline?.saturating_duration_since(Instant::now()))
    }
}

impl Client {
    /// Starts to connect to `urls`. A `user` logs in before every new stream.
    pub fn new(
        urls: &[String],
        user: Option<User>,
        window_bytes: u32,
        options: DialOptions,
    ) -> Self {
        Self {
            urls: urls.to_vec(),
            balancer: Arc::new(Balancer::new(urls, window_bytes, options)),
            user,
            user_agent: "grpc-go/1.83.2",
            token: Arc::default(),
            watch_logins: Arc::default(),
            background: Mutex::default(),
        }
    }

    /// Returns a client with the same connections and token, which keeps no background task alive.
    fn for_task(&self) -> Self {
        Self {
            urls: self.urls.clone(),
            balancer: Arc::clone(&self.balancer),
            user: self.user.clone(),
            user_agent: self.user_agent,
            token: Arc::clone(&self.token),
            watch_logins: Arc::clone(&self.watch_logins),
            background: Mutex::default(),
        }
    }

    fn background(&self) -> MutexGuard<'_, Background> {
        self.background.lock().expect("no task panics")
    }

    /// Makes members take this client for a Python one, whose calls they never divert.
    pub fn pose_as_python(&mut self) {
        self.user_agent = "grpc-python/1.76.0";
    }

    /// Advances the rotation by `count` calls.
    pub fn skip_endpoints(&self, count: usize) {
        self.balancer.skip(count);
    }

    /// Returns the URLs of all endpoints.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Returns the URLs that calls currently rotate over.
    pub fn connected(&self) -> impl Iterator<Item = &str> {
        self.balancer
            .connected()
            .into_iter()
            .map(|it| &*self.urls[it])
    }

    /// Returns the other URLs, each with the time since it last failed. The client's backoff can
    /// outlast the cause of that failure by far.
    pub fn disconnected(&self) -> impl Iterator<Item = (&str, Duration)> {
        let failed = self.balancer.disconnected().into_iter();
        failed.map(|(endpoint, at)| (&*self.urls[endpoint], at.elapsed()))
    }

    /// Makes a unary call.
    pub async fn call<R: Rpc>(
        &self,
        context: Context,
        request: R,
    ) -> Result<R::Response, ClientError> {
        context.run(self.call_with_retries(context, &request)).await
    }

    /// Opens a stream. Every new stream starts with a login.
    pub async fn open_stream(&self, context: Context, path: &str) -> Result<Call, Status> {
        self.log_in(context).await?;
        Ok(self.open(context, path).await)
    }

    async fn call_with_retries<R: Rpc>(
        &self,
        context: Context,
        request: &R,
    ) -> Result<R::Response, Status> {
        let (endpoints, mut attempts) = (self.urls.len(), 0);
        loop {
            let mut result = self.attempt(context, request).await;
            // grpc-go makes this one retry itself.
            if result.as_ref().is_err_and(call::is_unprocessed) {
                result = self.attempt(context, request).await;
            }
            let Err(status) = &result else { return result };
            if self.user.is_some() && failure(status).needs_login() {
                Box::pin(self.log_in(context)).await?;
            } else if !failure(status).is_retried(retry::is_repeatable(R::PATH), endpoints) {
                return result;
            }
            attempts += 1;
            if attempts == retry::ATTEMPTS_MAX || context.remaining() == Some(Duration::ZERO) {
                return result;
            }
            if retry::pauses_after(attempts, endpoints) {
                sleep(retry::RETRY_DELAY).await;
            }
        }
    }

    async fn attempt<R: Rpc>(&self, context: Context, request: &R) -> Result<R::Response, Status> {
        let mut call = self.open(context, R::PATH).await;
        call.send(request, true);
        let response = call.receive().await?;
        match call.receive::<R::Response>().await {
            Ok(_) => Err(Status::internal("a unary call has two responses")),
            Err(status) if status.code() == Code::Ok => Ok(response),
            Err(status) => Err(status),
        }
    }

    async fn log_in(&self, context: Context) -> Result<(), Status> {
        let Some(User { name, password }) = self.user.clone() else {
            return Ok(());
        };
        let request = pb::AuthenticateRequest { name, password };
        let token = match self.call_with_retries(context, &request).await {
            Err(status) if failure(&status).is(&RequestError::AuthNotEnabled) => None,
            // The client converts etcd's errors to a type that has no gRPC status, so that no
            // stream is retried after them.
            Err(status) if status.message().starts_with(errors::PREFIX) => {
                return Err(Status::unknown(status.message()));
            }
            result => Some(result?.token),
        };
        *self.token.lock().expect("no task panics") = token;
        Ok(())
    }

    async fn open(&self, context: Context, path: &str) -> Call {
        loop {
            let mut connection = self.balancer.pick().await;
            let endpoint = connection.endpoint;
            match connection
                .sender
                .send_request(self.head(context, endpoint, path), false)
            {
                Ok((head, requests)) => return Call::new(&connection, head, requests),
                Err(_) => self.balancer.retire(endpoint),
            }
        }
    }

    fn head(&self, context: Context, endpoint: usize, path: &str) -> http::Request<()> {
        let mut head = http::Request::post(format!("{}{path}", self.urls[endpoint]))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", self.user_agent)
            .header("client-api-version", "3.7");
        if let Some(remaining) = context.remaining() {
            head = head.header("grpc-timeout", format!("{}m", remaining.as_millis() + 1));
        }
        if context.requires_leader {
            head = head.header("hasleader", "true");
        }
        if let Some(token) = &*self.token.lock().expect("no task panics") {
            head = head.header("token", token);
        }
        head.body(()).expect("the headers are valid")
    }
}
