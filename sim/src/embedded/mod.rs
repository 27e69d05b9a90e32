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
mod check;
mod client;
mod environment;
mod faults;
mod member;
mod membership;
#[cfg(test)]
mod migration;
mod recording;
mod report;
mod shrink;
mod snapshots;
mod tasks;
mod trial;

use std::cell::RefCell;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::boundary::{Request, Response};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::error::RequestError;
use quorate_core::member::{cluster_id, member_id};
use quorate_core::types::{ClusterId, MemberId};
use quorate_proto::etcdserverpb as pb;

use self::faults::Fault;
use self::member::Member;
use self::recording::RecordingState;
use self::snapshots::SnapshotTransfer;
use self::tasks::{TaskStatus, Tasks};
use crate::machine::{Exit, Task};
use crate::queue::EventQueue;
use crate::random::{Purpose, Stream, mix};

pub use self::check::{check, check_case, check_seeds};
pub use self::client::{Client, Error, Watch};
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

/// A simulated cluster, together with the async tasks that use it.
pub struct Cluster {
    state: Rc<RefCell<State>>,
    tasks: Tasks,
}

/// The simulation state that the cluster shares with its clients. A spawned task borrows this state
/// while the task is polled, so the tasks themselves are stored outside it, in `Cluster::tasks`.
struct State {
    seed: u64,
    options: Options,
    now_ns: u64,
    queue: EventQueue<Event>,
    /// A counter that gives each message and snapshot file a unique number.
    sequence: u64,
    cluster: ClusterId,
    initial_members: Vec<MemberRecord>,
    members: Vec<Member>,
    /// Directed links (from, to) that the test has cut with [`Cluster::partition`].
    cut_links: BTreeSet<(usize, usize)>,
    /// Client calls and timers that are in progress, keyed by a unique slot number. An entry is
    /// removed when the future that awaits it is dropped.
    calls: BTreeMap<u64, CallSlot>,
    call_count: u64,
    client_count: u64,
    network: Stream,
    faults: Stream,
    /// Mean interval between random faults, or `None` while fault injection is off.
    fault_interval: Option<Duration>,
    /// Whether random faults include pauses and partitions, in addition to crashes and power
    /// losses.
    injects_all_fault_kinds: bool,
    /// ID of the next random fault.
    next_fault: u64,
    /// Random faults that are in effect, by fault ID.
    active_faults: BTreeMap<u64, Fault>,
    /// Members that a random partition fault has isolated.
    isolated: BTreeSet<usize>,
    /// Members that the test has cut off with [`Cluster::partition`], until it calls `heal`.
    partitioned: BTreeSet<usize>,
    tasks: Vec<Rc<TaskStatus>>,
    recording: RecordingState,
}

type CallResult = Result<Outcome, Error>;

/// The successful result of a client call or timer.
#[derive(Clone, Debug)]
enum Outcome {
    Response(Response),
    Range(pb::RangeResponse),
    /// The timer of a `sleep` has expired.
    TimerExpired,
}

/// A request from a client to a member.
#[derive(Clone, Debug)]
enum ClientRequest {
    /// A write to propose through Raft. The receiving member fills in the request header.
    Propose(Box<pb::InternalRaftRequest>),
    /// A linearizable read.
    Read(pb::RangeRequest),
    /// Any other request, such as a lease renewal or a membership change.
    Other(Request),
}

#[derive(Debug, Default)]
struct CallSlot {
    result: Option<CallResult>,
    waker: Option<Waker>,
}

#[derive(Debug)]
enum Event {
    /// A member's process starts.
    Boot(usize),
    /// A Raft message reaches its receiver.
    Deliver(Route, Bytes),
    /// A snapshot arrives at the member that it was sent to.
    Snapshot(Box<SnapshotTransfer>),
    /// A task of a member's process: (member index, incarnation, task). The incarnation
    /// tells this process apart from the member's earlier and later processes.
    Task(usize, u64, Task),
    /// A client request reaches a member: (member index, call ID, request). The call ID identifies
    /// the call's entry in `State::calls`.
    Call(usize, u64, ClientRequest),
    /// A call completes. Either its response has arrived, it has timed out, or it was a `sleep`
    /// whose timer has expired.
    Complete { slot: u64, result: CallResult },
    /// The next random fault is due.
    Fault,
    /// The random fault with this ID ends.
    FaultEnds(u64),
}

/// Identifies a Raft message in transit: (sender index, receiver index, unique message number).
type Route = (usize, usize, u64);

impl Cluster {
    /// Creates a cluster. Its members start as soon as the simulation runs.
    pub fn new(seed: u64, options: Options) -> Self {
        let initial_member = |number: usize| {
            let peer_urls = vec![format!("http://10.0.0.{number}:2380")];
            MemberRecord {
                id: member_id(&peer_urls, "embedded", None),
                peer_urls,
                name: format!("m{number}"),
                client_urls: Vec::new(),
                is_learner: false,
            }
        };
        let initial_members: Vec<_> = (1..=options.members).map(initial_member).collect();
        let ids: Vec<MemberId> = initial_members.iter().map(|member| member.id).collect();
        let members = ids.iter().enumerate();
        let members = members.map(|(index, &id)| Member::embedded(seed, index, id, &options));
        let members = members.collect();
        let mut state = State {
            seed,
            now_ns: 0,
            queue: EventQueue::default(),
            sequence: 0,
            cluster: cluster_id(&ids),
            members,
            initial_members,
            cut_links: BTreeSet::new(),
            calls: BTreeMap::new(),
            call_count: 0,
            client_count: 0,
            network: Stream::new(seed, Purpose::Network, 0),
            faults: Stream::new(seed, Purpose::Faults, 0),
            fault_interval: None,
            injects_all_fault_kinds: false,
            next_fault: trial::on_cluster(),
            active_faults: BTreeMap::new(),
            isolated: BTreeSet::new(),
            partitioned: BTreeSet::new(),
            tasks: Vec::new(),
            recording: RecordingState::new(seed),
            options,
        };
        state.record_start();
        for member in 0..state.members.len() {
            state.schedule(0, Event::Boot(member));
        }
        Self {
            state: Rc::new(RefCell::new(state)),
            tasks: Tasks::default(),
        }
    }

    /// Returns a new client that can reach every member.
    pub fn client(&self) -> Client {
        Client::new(Rc::clone(&self.state))
    }

    /// Spawns an async task, which makes progress whenever the simulation runs.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) -> TaskId {
        let (id, status) = self.tasks.spawn(Box::pin(task));
        self.state.borrow_mut().tasks.push(status);
        id
    }

    /// Pauses a task until [`Cluster::resume_task`] is called. This models a stopped process or a
    /// long garbage collection pause.
    pub fn pause_task(&mut self, task: TaskId) {
        self.tasks.pause(task, true);
    }

    /// Resumes a task that was paused with [`Cluster::pause_task`].
    pub fn resume_task(&mut self, task: TaskId) {
        self.tasks.pause(task, false);
    }

    /// Returns the virtual time elapsed since the cluster was created.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.state.borrow().now_ns)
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
            self.tasks.poll();
            if done(self) {
                return true;
            }
            let due = self.state.borrow().queue.next_ns();
            if due.is_none_or(|due| Duration::from_nanos(due) > end) {
                let mut state = self.state.borrow_mut();
                state.now_ns = state.now_ns.max(end.as_nanos() as u64);
                return false;
            }
            self.state.borrow_mut().step();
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
        let state = self.state.borrow();
        state.members.iter().position(Member::is_leader)
    }

    /// Kills a member's process. Unsynced writes survive in the page cache.
    pub fn crash(&mut self, member: usize) {
        self.state.borrow_mut().end_process(member, Exit::Crash);
    }

    /// Cuts a member's power. Some or all of its unsynced writes may be lost.
    pub fn lose_power(&mut self, member: usize) {
        self.state.borrow_mut().end_process(member, Exit::PowerLoss);
    }

    /// Restarts a member that is down.
    pub fn restart(&mut self, member: usize) {
        self.state.borrow_mut().schedule(0, Event::Boot(member));
    }

    /// Pauses a member's process until [`Cluster::resume`] is called.
    pub fn pause(&mut self, member: usize) {
        self.state.borrow_mut().pause(member);
    }

    /// Resumes a member that was paused with [`Cluster::pause`].
    pub fn resume(&mut self, member: usize) {
        self.state.borrow_mut().resume(member);
    }

    /// Partitions the members in `inside` from the other members. Clients can still reach every
    /// member.
    pub fn partition(&mut self, inside: &[usize]) {
        self.state.borrow_mut().partition(inside);
    }

    /// Heals all partitions created by [`Cluster::partition`].
    pub fn heal(&mut self) {
        self.state.borrow_mut().heal();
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
        let mut stream = Stream::new(self.state.borrow().seed, Purpose::Test, name_hash);
        let value = stream.between(min, max);
        trial::on_draw(name, (min, max), value)
    }
}

impl State {
    fn schedule(&mut self, after_ns: u64, event: Event) {
        self.sequence += 1;
        self.queue.push(self.now_ns + after_ns, event);
    }

    /// Returns whether a partition blocks messages from member `from` to member `to`.
    fn is_cut(&self, from: usize, to: usize) -> bool {
        let is_isolated = |member: usize| self.isolated.contains(&member);
        is_isolated(from) || is_isolated(to) || self.cut_links.contains(&(from, to))
    }

    /// Samples the one-way latency of a message.
    fn delay_ns(&mut self) -> u64 {
        let (min, max) = self.options.delay;
        self.network
            .between(min.as_nanos() as u64, max.as_nanos() as u64)
    }

    fn step(&mut self) {
        let Some((at_ns, event)) = self.queue.pop() else {
            return;
        };
        self.now_ns = at_ns;
        self.recording.events += 1;
        trial::on_event(at_ns);
        match event {
            Event::Boot(member) => self.boot(member),
            Event::Deliver(route, bytes) => self.deliver(route, bytes),
            Event::Snapshot(transfer) => self.on_snapshot(*transfer),
            Event::Task(member, incarnation, task) => self.run_task(member, incarnation, task),
            Event::Call(member, slot, request) => self.on_request_arrival(member, slot, request),
            Event::Complete { slot, result } => self.complete_call(slot, result),
            Event::Fault => self.inject_next_fault(),
            Event::FaultEnds(number) => self.end_fault(number),
        }
    }

    /// Sends a client request to a member, and starts the request's timeout. Returns the number
    /// under which the result will be stored in `self.calls`.
    fn begin_call(&mut self, client: usize, member: usize, request: ClientRequest) -> u64 {
        let slot = self.open_slot();
        self.record_operation_start(client, slot, member, &request);
        let latency_ns = self.delay_ns();
        self.schedule(latency_ns, Event::Call(member, slot, request));
        let timeout_ns = self.options.call_timeout.as_nanos() as u64;
        let result = Err(Error::Unknown);
        self.schedule(timeout_ns, Event::Complete { slot, result });
        slot
    }

    /// Starts a timer, and adds an entry for it to `self.calls`. Returns the key of that entry. The
    /// entry receives a result when the timer expires.
    fn wake_after(&mut self, after: Duration) -> u64 {
        let slot = self.open_slot();
        let result = Ok(Outcome::TimerExpired);
        self.schedule(after.as_nanos() as u64, Event::Complete { slot, result });
        slot
    }

    fn open_slot(&mut self) -> u64 {
        self.call_count += 1;
        self.calls.insert(self.call_count, CallSlot::default());
        self.call_count
    }

    /// Stores a call's result and wakes the waiting task. This function can run twice for one call:
    /// once for the response and once for the timeout. Only the first result is kept.
    fn complete_call(&mut self, slot: u64, result: CallResult) {
        let Some(call) = self.calls.get_mut(&slot) else {
            return;
        };
        let waker = call.waker.take();
        if call.result.is_none() {
            call.result = Some(result.clone());
            self.record_operation_end(slot, &result);
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Converts a member's error to a client error. The result tells the client whether the request
/// definitely had no effect, or whether its outcome is unknown.
fn classify_error(error: RequestError) -> Error {
    if error == RequestError::NotLeader {
        Error::NotSent
    } else if crate::check::linearizability::is_apply_error(&error)
        || membership::is_membership_rejection(&error)
    {
        Error::Refused(error)
    } else {
        Error::Unknown
    }
}
