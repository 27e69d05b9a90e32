//! A member's main thread: runs the member, releases its resources, and restarts it to rejoin.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_net::rt::{Detached, Remote};
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::SetOnce;
use tokio::time::timeout;
use tracing::warn;

use super::{Error, ErrorKind};
use crate::config::Config;
use crate::host::ThreadGroup;
use crate::io::{IoThreadSender, Traffic, assign};
use crate::lifecycle::disk::open_disk;
use crate::lifecycle::start_error::StartError;
use crate::lifecycle::{self, Control, Exit, Stage};
use crate::telemetry::log::lines;

/// How long a stopped member waits for threads that are blocked, such as on a hung backup mount.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

/// The state that a member's main thread shares with its handle and its clients.
#[derive(Default)]
pub(super) struct Supervisor {
    pub(super) control: Control,
    threads: Arc<ThreadGroup>,
    outcome: SetOnce<Result<(), Error>>,
    /// Set last, to the names of the threads that did not exit.
    pub(super) released: SetOnce<Vec<String>>,
}

impl Supervisor {
    /// Runs the member on the calling thread until it stops for good.
    pub(super) fn run(&self, config: &Config, arguments: &[String]) {
        self.threads.enter();
        let result = self.threads.catch(|| self.restart_loop(config, arguments));
        let result = match self.threads.failure() {
            Some(failure) => Err(StartError::Stopped(failure.to_string())),
            None => result.expect("a panic is recorded as a failure"),
        };
        let _ = self.outcome.set(match &result {
            Ok(Exit::Requested) => Ok(()),
            Ok(Exit::Stopped(reason)) => Err(Error::from_stop(reason)),
            Err(error) => Err(Error::from_start(error, config)),
        });
        let _ = self.released.set(self.release());
    }

    /// Waits until the member serves clients, and returns the threads that do so.
    pub(super) async fn ready(&self) -> Result<Vec<IoThreadSender>, Error> {
        let mut stage = self.control.stage.subscribe();
        stage.mark_changed();
        loop {
            tokio::select! {
                biased;
                outcome = self.stopped() => break outcome?,
                _ = stage.changed() => {}
            }
            if let Stage::Ready(threads) = &*stage.borrow_and_update() {
                return Ok(threads.clone());
            }
        }
        Err(Error::new(
            ErrorKind::Stopped,
            "the member has been shut down",
        ))
    }

    /// Opens a client connection that bypasses the listeners.
    pub(super) async fn connect(self: Arc<Self>) -> io::Result<UnixStream> {
        let threads = self.ready().await.map_err(io::Error::other)?;
        let (client, server) = UnixStream::pair()?;
        let server = Detached::Unix(server.into_std()?);
        assign(&threads, server, Remote::Local, Traffic::Grpc).await;
        Ok(client)
    }

    /// Reports a failure at once, even if the broken disk blocks the main thread.
    pub(super) async fn stopped(&self) -> Result<(), Error> {
        tokio::select! {
            failure = self.threads.failed() => Err(Error::from_failure(failure)),
            outcome = self.outcome.wait() => match self.threads.failure() {
                Some(failure) => Err(Error::from_failure(failure)),
                None => outcome.clone(),
            },
        }
    }

    fn restart_loop(&self, config: &Config, arguments: &[String]) -> Result<Exit, StartError> {
        loop {
            let started = Instant::now();
            lines::running(arguments);
            lines::notices(&config.notices);
            // Each run has its own runtime, so that none of its tasks outlives it.
            let result = self.runtime()?.block_on(async {
                tokio::select! {
                    biased;
                    failure = self.threads.failed() => Err(StartError::Stopped(failure.to_string())),
                    result = lifecycle::run(config, &self.control, arguments, open_disk) => result,
                }
            });
            let delay = lifecycle::restart_delay(config, &result, started.elapsed());
            let Some(delay) = delay.filter(|_| self.threads.failure().is_none()) else {
                return result;
            };
            self.control.enter(Stage::Starting);
            // A stuck thread that could still write to the data directory also holds its lock.
            self.release();
            let pause = async { timeout(delay, self.control.stop_requested()).await };
            if self.runtime()?.block_on(pause).is_ok() {
                return Ok(Exit::Requested);
            }
        }
    }

    fn runtime(&self) -> io::Result<Runtime> {
        let threads = Arc::clone(&self.threads);
        Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || threads.enter())
            .build()
    }

    fn release(&self) -> Vec<String> {
        let stuck = self.threads.release(RELEASE_TIMEOUT);
        if !stuck.is_empty() {
            warn!(threads = ?stuck, "threads of the stopped member are still running");
        }
        // The next run allocates on new threads, and the memory limit counts freed pages too.
        crate::host::allocator::release_free_memory();
        stuck
    }
}
