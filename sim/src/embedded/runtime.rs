//! Runs ordinary tokio code against a simulated cluster.
//!
//! The runtime has one thread and a paused clock, which jumps to the next timer whenever all tasks
//! wait. One of those timers stands for the engine's next event, so both clocks advance together.
#![expect(unexpected_cfgs, reason = "users of tokio set `tokio_unstable`")]

use std::cell::{RefCell, RefMut};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use quorate_client::transport::Endpoint;
use quorate_client::{Client, ConnectOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until, timeout};

use super::channel::{nanos, next_number};
use super::services::{self, Incoming};
use super::{Cluster, TaskId};

const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// A simulated cluster as seen from inside [`Cluster::run_tokio`].
pub struct Simulation<'c> {
    cluster: RefCell<&'c mut Cluster>,
    calls: UnboundedSender<(TaskId, Incoming)>,
    /// One task for each client, which carries all of that client's calls.
    connections: RefCell<Vec<TaskId>>,
}

impl Cluster {
    /// Runs `test` on a tokio runtime in virtual time, and returns its output. Needs the feature
    /// `client`.
    ///
    /// The test can use `quorate-client` and tokio's tasks, timers and channels, but no sockets,
    /// files or threads. As in any tokio program, a spawned task's panic surfaces only through its
    /// `JoinHandle`. Tasks that are still running at the end are dropped.
    ///
    /// Tokio polls the branches of `select!` and wakes the receivers of a `watch` channel in random
    /// order. If that order matters, write `biased;`, or build with `--cfg tokio_unstable`, which
    /// lets the seed decide it.
    ///
    /// # Panics
    /// Panics inside another runtime, or if the test takes more than an hour of virtual time.
    #[track_caller]
    pub fn run_tokio<T>(&mut self, test: impl AsyncFnOnce(&Simulation<'_>) -> T) -> T {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(
            &self.seed.to_le_bytes(),
        ));
        let runtime = builder.enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without IO always starts");
        let (calls, incoming) = unbounded_channel();
        let simulation = Simulation {
            cluster: RefCell::new(self),
            calls,
            connections: RefCell::default(),
        };
        let output = runtime.block_on(async {
            // The engine goes first, so that it has caught up whenever the test runs.
            tokio::select! {
                biased;
                never = tokio::task::unconstrained(simulation.drive(incoming)) => match never {},
                output = timeout(TIME_LIMIT, test(&simulation)) => output,
            }
        });
        for task in simulation.connections.take() {
            simulation.cluster().tasks.statuses[task.0]
                .is_finished
                .set(true);
        }
        output.expect("the test passed to `run_tokio` did not finish within one simulated hour")
    }
}

impl Simulation<'_> {
    /// Returns a new client of all current machines. Create one for each simulated process:
    /// [`Cluster::inject_faults`] can hold up all traffic of a client and its clones for seconds.
    pub fn client(&self) -> Client {
        self.client_with(ConnectOptions::default())
            .expect("the default options are valid")
    }

    /// Like [`Self::client`], with options such as timeouts.
    pub fn client_with(&self, options: ConnectOptions) -> quorate_client::Result<Client> {
        let mut cluster = self.cluster();
        let (task, status) = cluster.tasks.create();
        let (client, members) = (
            next_number(&cluster.shared.clients),
            cluster.shared.member_count(),
        );
        status.client.set(Some(client));
        self.connections.borrow_mut().push(task);
        let endpoint = |position: usize| {
            let index = (client + position) % members;
            let (member, calls) = (cluster.shared.id(index), self.calls.clone());
            Endpoint::from_handler(format!("m{}", index + 1), move |call| {
                let (responses, mut receiver) = unbounded_channel();
                // After the simulation, the call ends without a response.
                let _ = calls.send((
                    task,
                    Incoming {
                        client,
                        member,
                        call,
                        responses,
                    },
                ));
                stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
            })
        };
        Client::from_endpoints((0..members).map(endpoint).collect(), Some(options))
    }

    /// Returns the cluster, to inject faults or to inspect it. Do not keep the result across an
    /// `await`, and let time pass with tokio's `sleep` instead of the cluster's `run_` methods.
    pub fn cluster(&self) -> RefMut<'_, Cluster> {
        // The caller may schedule an event, so the engine's timer must be set again.
        self.replace_waker(None).into_iter().for_each(Waker::wake);
        RefMut::map(self.cluster.borrow_mut(), |it| &mut **it)
    }

    /// Runs the engine in step with tokio's clock.
    async fn drive(&self, mut incoming: UnboundedReceiver<(TaskId, Incoming)>) -> Infallible {
        let (start, offset) = (Instant::now(), self.cluster.borrow().now());
        let mut timer = pin!(sleep_until(start));
        poll_fn(|context| {
            loop {
                self.replace_waker(None);
                let next = self.catch_up(offset + start.elapsed(), &mut incoming, context);
                self.replace_waker(Some(context.waker().clone()));
                let Some(next) = next else {
                    return Poll::Pending;
                };
                timer.as_mut().reset(start + (next - offset));
                std::task::ready!(timer.as_mut().poll(context));
            }
        })
        .await
    }

    /// Runs the engine until `now`, and starts the new calls. Returns the time of its next event.
    fn catch_up(
        &self,
        now: Duration,
        incoming: &mut UnboundedReceiver<(TaskId, Incoming)>,
        context: &mut Context<'_>,
    ) -> Option<Duration> {
        let mut cluster = self.cluster.borrow_mut();
        let shared = Rc::clone(&cluster.shared);
        // Advance the clock first, or a stream's new request would be sent in the past.
        shared.world.borrow_mut().idle_until(nanos(now));
        cluster.run_until(now, |_| false);
        while let Poll::Ready(Some((task, call))) = incoming.poll_recv(context) {
            cluster
                .tasks
                .spawn(task, services::serve(Rc::clone(&shared), call));
        }
        cluster.run_until(now, |_| false);
        shared
            .world
            .borrow_mut()
            .idle_until(nanos(now))
            .map(Duration::from_nanos)
    }

    fn replace_waker(&self, waker: Option<Waker>) -> Option<Waker> {
        let cluster = self.cluster.borrow();
        let mut host = cluster.tasks.host.lock().ok()?;
        std::mem::replace(&mut host, waker)
    }
}
