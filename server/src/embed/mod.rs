//! Runs a member inside another Rust program, which is called the host.
//!
//! ```
//! use quorate_server::embed::Member;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let member = Member::builder(directory.path()).start()?;
//! member.ready().await?;
//! member.client().put("greeting", "hello", None).await?;
//! member.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A member runs on its own threads. A process can run several members, and they can form a cluster
//! with standalone members.
//!
//! # The host's process
//!
//! A member never exits the process. It installs no signal handler, panic hook, allocator or
//! logger, and changes no resource limit. Its logs are `tracing` events in a span named `member`.
//! Two features affect the whole process if you use them: `memory-mlock` locks all its memory, and
//! a request for a CPU profile handles `SIGPROF`.
//!
//! Some resources are inevitably shared:
//!
//! - The memory limit check and the `process_*` metrics cover the whole process. A member rejects
//!   writes when the host has nearly exhausted their memory.
//! - Each member derives its connection limits from the descriptors that are free when it starts.
//! - Data files are memory-mapped, so a device that fails reads raises `SIGBUS` in the host.
//! - This crate enables the `aws_lc_rs` feature of rustls. A host that also enables `ring` must
//!   call `CryptoProvider::install_default` first, or its own `ClientConfig::builder()` panics. A
//!   member neither reads nor sets that default.

mod builder;
mod error;
mod supervisor;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use quorate_client::transport::Endpoint;
use quorate_client::{Client, ConnectOptions};
use quorate_core::state::member::url::texts;
use tokio::sync::watch;
use tracing::error_span;

pub use self::builder::Builder;
pub use self::error::{Error, ErrorKind};
use self::supervisor::Supervisor;
use crate::config::Config;
use crate::lifecycle::Stage;

/// The usual stack size of a process's first thread. Recovery decodes nested transactions.
const STACK_BYTES: usize = 8 << 20;

/// The handle of a member that runs in this process. All its async methods are cancel safe.
///
/// Dropping the handle shuts the member down, and blocks until that is done. In async code, call
/// [`shutdown`](Self::shutdown) first.
#[must_use = "dropping the handle shuts the member down"]
pub struct Member {
    name: String,
    supervisor: Arc<Supervisor>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Member {
    /// Configures a member that keeps its data in `data_dir`, which is created if necessary.
    pub fn builder(data_dir: impl Into<PathBuf>) -> Builder {
        Builder::new(data_dir.into())
    }

    pub(crate) fn spawn(config: Config, arguments: Vec<String>) -> io::Result<Self> {
        let (name, supervisor) = (config.name.clone(), Arc::new(Supervisor::default()));
        // At this level, the span is enabled whenever any event is.
        let span = error_span!(parent: None, "member", name);
        let builder = thread::Builder::new().name("member".to_owned());
        let thread = builder.stack_size(STACK_BYTES).spawn({
            let supervisor = Arc::clone(&supervisor);
            move || span.in_scope(|| supervisor.run(&config, &arguments))
        })?;
        Ok(Self {
            name,
            supervisor,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Waits until the member has joined its cluster and accepts clients. That takes a quorum, so
    /// start all initial members before waiting for any of them.
    ///
    /// # Errors
    /// Returns the reason if the member cannot start or has stopped.
    pub async fn ready(&self) -> Result<(), Error> {
        self.supervisor.ready().await.map(drop)
    }

    /// Waits until the member is ready, and returns the URLs on which it listens for clients. The
    /// list is empty for a member without a [client URL](Builder::client_url).
    ///
    /// Port 0 is replaced by the port that the kernel assigned. That port changes on each start,
    /// including a restart to [rejoin](Builder::auto_rejoin).
    ///
    /// # Errors
    /// Fails like [`ready`](Self::ready).
    ///
    /// # Examples
    /// ```no_run
    /// use quorate_server::embed::Member;
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let member = Member::builder("data").client_url("http://127.0.0.1:0").start()?;
    /// println!("listening on {}", member.client_urls().await?[0]);
    /// # Ok(()) }
    /// ```
    pub async fn client_urls(&self) -> Result<Vec<String>, Error> {
        self.ready().await?;
        Ok(texts(&self.supervisor.control.urls.borrow().clients))
    }

    /// Like [`client_urls`](Self::client_urls), for the URLs on which the member listens for peers.
    ///
    /// # Errors
    /// Fails like [`ready`](Self::ready).
    pub async fn peer_urls(&self) -> Result<Vec<String>, Error> {
        self.ready().await?;
        Ok(texts(&self.supervisor.control.urls.borrow().peers))
    }

    /// Returns a client of this member, which needs a Tokio runtime.
    ///
    /// The client connects inside the process, so it needs no client URL or certificate. Users and
    /// roles apply as usual. It does not fail over to other members.
    pub fn client(&self) -> Client {
        let client = self.client_with(ConnectOptions::default());
        client.expect("the default options are valid")
    }

    /// Like [`client`](Self::client), with options such as a user or a timeout.
    ///
    /// # Errors
    /// Fails if the options are invalid.
    pub fn client_with(&self, options: ConnectOptions) -> quorate_client::Result<Client> {
        let supervisor = Arc::clone(&self.supervisor);
        let endpoint = Endpoint::from_stream(&self.name, move || Arc::clone(&supervisor).connect());
        Client::from_endpoints(vec![endpoint], Some(options))
    }

    /// Waits until the member has stopped for good. A restart to rejoin does not count.
    ///
    /// # Errors
    /// Returns the fatal error, unless [`shutdown`](Self::shutdown) stopped the member. A failed
    /// member acknowledges no more writes. Call `shutdown` before reusing its directory or ports.
    pub async fn stopped(&self) -> Result<(), Error> {
        self.supervisor.stopped().await
    }

    /// Transfers leadership, writes a checkpoint, and releases every thread, port and file.
    ///
    /// # Errors
    /// Returns the same error as [`stopped`](Self::stopped), after releasing the resources. Also
    /// fails if a background thread does not exit, such as on a hung backup mount.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.request_stop();
        let stuck = self.supervisor.released.wait().await;
        // The thread has nothing left to do, and `stopped` has its result.
        self.join();
        self.stopped().await?;
        if stuck.is_empty() {
            return Ok(());
        }
        let message =
            format!("the member has stopped, but its threads {stuck:?} are still running");
        Err(Error::new(ErrorKind::Other, message))
    }

    pub(crate) fn request_stop(&self) {
        self.supervisor.control.request_stop();
    }

    pub(crate) fn watch_stage(&self) -> watch::Receiver<Stage> {
        self.supervisor.control.stage.subscribe()
    }

    /// Blocks until the member's main thread has exited.
    fn join(&self) {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = thread.take() {
            // The supervisor has already recorded a panic as the member's failure.
            let _ = thread.join();
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.request_stop();
        self.join();
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut member = out.debug_struct("Member");
        member.field("name", &self.name).finish_non_exhaustive()
    }
}
