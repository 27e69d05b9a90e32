//! Deterministic simulation of a Quorate cluster inside your own test: single-threaded, in virtual
//! time, and reproducible from a seed.
//!
//! ```text
//!   your tasks ─► Client ─► members (Node, WAL and checkpoints on a SimDisk) ◄─► network
//!        ▲                      │
//!        └── responses, watch ──┘     faults, scripted or random:
//!            events, timers           crash, power loss, pause, partition
//! ```
//!
//! Each member runs the production code for consensus, the WAL, recovery, the store, leases and
//! watches. A [`Cluster`] owns the clock: time advances only inside its `run_` methods and
//! [`Cluster::block_on`], and a simulated minute takes milliseconds. Write the code under test as
//! ordinary `async` functions that use a [`Client`], and pass them to [`Cluster::spawn`]. The seed
//! determines every delay and every random fault, so a failing seed always fails again.
//!
//! With the feature `client`, `Cluster::run_tokio` runs unchanged application code that uses tokio
//! and `quorate-client`.
//!
//! # Example: finding a lost update
//! Two workers increment a counter. The first version uses a plain read-modify-write, and the
//! second uses compare-and-swap:
//!
//! ```
//! use quorate_sim::embedded::{Client, Cluster, Error, Options};
//!
//! /// Increments the counter without guarding against concurrent writers.
//! async fn increment_unguarded(client: &Client) -> Result<bool, Error> {
//!     let count = client.get("count").await?.map_or(0, |kv| number(&kv.value));
//!     client.put("count", (count + 1).to_string()).await?;
//!     Ok(true)
//! }
//!
//! /// Increments the counter unless another writer changed it after the read.
//! async fn increment_with_cas(client: &Client) -> Result<bool, Error> {
//!     let current = client.get("count").await?;
//!     let count = current.as_ref().map_or(0, |kv| number(&kv.value));
//!     let revision = current.map_or(0, |kv| kv.mod_revision);
//!     client.put_if_unchanged("count", (count + 1).to_string(), revision).await
//! }
//!
//! fn number(bytes: &[u8]) -> u64 {
//!     std::str::from_utf8(bytes).unwrap().parse().unwrap()
//! }
//!
//! /// Returns whether the counter includes every acknowledged increment, and otherwise only
//! /// increments whose outcome is unknown.
//! fn count_is_correct(seed: u64, use_cas: bool) -> bool {
//!     let mut cluster = Cluster::new(seed, Options::default());
//!     let totals = std::rc::Rc::new(std::cell::Cell::new((0, 0)));
//!     for _ in 0..2 {
//!         let (client, totals) = (cluster.client(), totals.clone());
//!         cluster.spawn(async move {
//!             for _ in 0..10 {
//!                 let result = match use_cas {
//!                     true => increment_with_cas(&client).await,
//!                     false => increment_unguarded(&client).await,
//!                 };
//!                 let (acknowledged, unknown) = totals.get();
//!                 match result {
//!                     Ok(true) => totals.set((acknowledged + 1, unknown)),
//!                     Err(Error::Unknown) => totals.set((acknowledged, unknown + 1)),
//!                     Ok(false) | Err(_) => {}
//!                 }
//!             }
//!         });
//!     }
//!     cluster.inject_crashes(std::time::Duration::from_secs(2));
//!     cluster.run_until_idle(std::time::Duration::from_secs(300));
//!     let client = cluster.client();
//!     let count = cluster.block_on(async move { client.get("count").await }).unwrap();
//!     let count = count.map_or(0, |kv| number(&kv.value));
//!     let (acknowledged, unknown) = totals.get();
//!     (acknowledged..=acknowledged + unknown).contains(&count)
//! }
//!
//! assert!((0..5).any(|seed| !count_is_correct(seed, false)), "some seed loses an update");
//! assert!((0..5).all(|seed| count_is_correct(seed, true)), "compare-and-swap loses none");
//! ```
//!
//! `sim/examples/lock_without_fencing.rs` finds another bug: a lock holder that pauses for longer
//! than its lease's TTL.

mod case;
mod channel;
mod check;
mod client;
mod environment;
mod faults;
mod membership;
#[cfg(test)]
mod migration;
mod report;
#[cfg(feature = "client")]
mod runtime;
#[cfg(feature = "client")]
mod services;
mod shrink;
mod tasks;
mod trial;

use std::cell::{Cell, Ref, RefCell};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::machine::node::Node;
use quorate_core::primitives::types::MemberId;

use self::channel::{Shared, nanos};
use self::faults::Nemesis;
use self::tasks::Tasks;
use crate::engine::world::World;
use crate::runtime::initial_members::initial_members;
use crate::runtime::random::{Purpose, Stream, mix};

pub use self::check::{check, check_case, check_seeds};
pub use self::client::{Client, Error, Watch};
#[cfg(feature = "client")]
pub use self::runtime::Simulation;
pub use self::tasks::TaskId;

/// Configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of initial voting members.
    pub members: usize,
    /// The heartbeat interval; the election timeout is ten times as long.
    pub heartbeat: Duration,
    /// Minimum and maximum one-way latency of a peer message, client request or response.
    pub delay: (Duration, Duration),
    /// Typical latency of a WAL fsync.
    pub sync: Duration,
    /// How long a client waits for a response. Members use the same value as their request timeout.
    pub call_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            members: 3,
            heartbeat: Duration::from_millis(100),
            delay: (Duration::from_micros(200), Duration::from_millis(5)),
            sync: Duration::from_millis(1),
            call_timeout: Duration::from_secs(5),
        }
    }
}

impl Options {
    fn to_engine(&self) -> crate::case::options::Options {
        let mut options = crate::scenario::plain();
        options.members = self.members as u64;
        options.tick = self.heartbeat;
        options.election_ticks = 10;
        options.request_timeout = self.call_timeout;
        options.network.delay_ns = nanos(self.delay.1);
        options.disk.sync_ns = nanos(self.sync);
        options.disk.torn_ppm = 500_000;
        // The sizes are small, so that even a short test uses several segments and checkpoints.
        options.storage.checkpoint_bytes_min = 64 << 10;
        options.storage.log_bytes_in_memory_max = 1 << 20;
        options.storage.segment_bytes = 256 << 10;
        options
    }
}

/// A simulated cluster, together with the async tasks that use it.
pub struct Cluster {
    seed: u64,
    shared: Rc<Shared>,
    tasks: Tasks,
    nemesis: Nemesis,
    /// Whether the cluster records its own report, because it does not run under [`check`].
    is_recording: bool,
}

impl Cluster {
    /// Creates a cluster. Its members start as soon as the simulation runs.
    pub fn new(seed: u64, options: Options) -> Self {
        let is_recording = report::start_recording(seed);
        let latency_ns = (nanos(options.delay.0), nanos(options.delay.1));
        let shared = Shared {
            world: World::for_application(seed, options.to_engine(), latency_ns).into(),
            members: initial_members(options.members as u64).into(),
            call_timeout: options.call_timeout,
            clients: Cell::new(0),
            watches: Cell::new(0),
            last_client: Cell::new(None),
        };
        Self {
            seed,
            shared: Rc::new(shared),
            tasks: Tasks::default(),
            nemesis: Nemesis::new(seed),
            is_recording,
        }
    }

    /// Returns a new client that can reach every member.
    pub fn client(&self) -> Client {
        Client::new(Rc::clone(&self.shared))
    }

    /// Spawns an async task, which makes progress whenever the simulation runs.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) -> TaskId {
        let (id, status) = self.tasks.create();
        self.tasks.spawn(id, async move {
            task.await;
            status.is_finished.set(true);
        });
        id
    }

    /// Pauses a task until [`Cluster::resume_task`] is called. This models a stopped process or a
    /// long garbage collection pause.
    pub fn pause_task(&mut self, task: TaskId) {
        self.tasks.statuses[task.0].is_paused.set(true);
    }

    /// Resumes a task that was paused with [`Cluster::pause_task`].
    pub fn resume_task(&mut self, task: TaskId) {
        self.tasks.statuses[task.0].is_paused.set(false);
    }

    /// Returns the virtual time elapsed since the cluster was created.
    pub fn now(&self) -> Duration {
        self.shared.now()
    }

    /// Runs the simulation for the given amount of virtual time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        self.run_until(end, |_| false);
    }

    /// Runs the simulation until `done` returns true or the virtual clock reaches `end`. Returns
    /// whether `done` returned true.
    pub fn run_until(&mut self, end: Duration, mut done: impl FnMut(&Self) -> bool) -> bool {
        loop {
            self.tasks.poll(&self.shared.last_client);
            if done(self) {
                return true;
            }
            if !trial::check(self.shared.world.borrow_mut().step_until(nanos(end))) {
                return false;
            }
            trial::on_event(&self.shared.world.borrow());
            self.poll_faults();
        }
    }

    /// Runs the simulation until all tasks have finished, or for at most `timeout` of virtual time.
    /// Returns whether all tasks finished.
    pub fn run_until_idle(&mut self, timeout: Duration) -> bool {
        let end = self.now() + timeout;
        self.run_until(end, |cluster| cluster.tasks.is_empty())
    }

    /// Runs the simulation until `future` completes, and returns its output.
    ///
    /// # Panics
    /// Panics if the future does not complete within one hour of virtual time.
    #[track_caller]
    pub fn block_on<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(RefCell::new(None));
        let task_output = Rc::clone(&output);
        self.spawn(async move {
            let value = future.await;
            *task_output.borrow_mut() = Some(value);
        });
        let end = self.now() + Duration::from_secs(3600);
        self.run_until(end, |_| output.borrow().is_some());
        output.take().expect(
            "the future passed to `block_on` did not complete within one hour of simulated time",
        )
    }

    /// Returns the zero-based index of the first member that considers itself leader, if any.
    pub fn leader(&self) -> Option<usize> {
        let leads = |member: &usize| self.node(*member).is_some_and(|it| it.is_leader());
        (0..self.shared.member_count()).find(leads)
    }

    /// Kills a member's process. Unsynced writes survive in the page cache.
    pub fn crash(&mut self, member: usize) {
        self.act(member, World::crash);
    }

    /// Cuts a member's power. Some or all of its unsynced writes may be lost.
    pub fn lose_power(&mut self, member: usize) {
        self.act(member, World::power_off);
    }

    /// Restarts a member that is down.
    pub fn restart(&mut self, member: usize) {
        self.act(member, World::start_machine);
    }

    /// Pauses a member's process until [`Cluster::resume`] is called.
    pub fn pause(&mut self, member: usize) {
        self.act(member, World::pause);
    }

    /// Resumes a member that was paused with [`Cluster::pause`].
    pub fn resume(&mut self, member: usize) {
        self.act(member, World::resume);
    }

    /// Partitions the members in `inside` from the other members. Clients can still reach every
    /// member.
    pub fn partition(&mut self, inside: &[usize]) {
        let inside: Vec<_> = inside.iter().map(|it| self.shared.id(*it)).collect();
        self.shared.world.borrow_mut().disturb().cut_off(&inside);
    }

    /// Heals all partitions created by [`Cluster::partition`].
    pub fn heal(&mut self) {
        self.shared.world.borrow_mut().disturb().end_partitions();
    }

    /// Returns a random number from `range` for the test parameter `name`, such as the number of
    /// workers, rounds or keys. The number is derived from the seed, and is the same for every call
    /// with that name in a run. If the test fails, [`check`] minimizes it by retrying with smaller
    /// numbers.
    ///
    /// # Panics
    /// Panics if the range is empty or the name is invalid. A name must consist of one or more
    /// ASCII letters, digits, `_`, `-` or `.`. The names `faults` and `plain` are reserved.
    #[track_caller]
    pub fn draw(&self, name: &str, range: RangeInclusive<u64>) -> u64 {
        assert!(
            case::is_valid_name(name),
            "invalid name {name:?} for `draw`: use only ASCII letters, digits, `_`, `-` and `.`; \"faults\" \
             and \"plain\" are reserved"
        );
        let (min, max) = range.into_inner();
        let name_hash = name.bytes().fold(0, |hash, it| mix(hash ^ u64::from(it)));
        let mut stream = Stream::new(self.seed, Purpose::Test, name_hash);
        let value = stream.between(min, max);
        trial::on_draw(name, (min, max), value)
    }

    fn act(&mut self, member: usize, action: fn(&mut World, MemberId)) {
        action(
            self.shared.world.borrow_mut().disturb(),
            self.shared.id(member),
        );
    }

    fn node(&self, member: usize) -> Option<Ref<'_, Node>> {
        let id = self.shared.id(member);
        Ref::filter_map(self.shared.world.borrow(), |world| world.node(id)).ok()
    }
}
