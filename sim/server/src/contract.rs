//! Applies the client contract to this tier's clients, which can have several endpoints.

use std::fmt::{self, Display};
use std::time::Duration;

use quorate_net::client::ClientError;
use quorate_proto::errors;
use quorate_sim::engine::check::client::{Condition, Failure, Scope};
use quorate_sim_clients::history::{Call, Outcome, Request};
use tokio::time::sleep;

use crate::features::{Library, Route, SHORT_TOKEN_TTL};
use crate::member::Role;
use crate::suspects::Subject;
use crate::timeline::Location;
use crate::wait::Wait;
use crate::world::{self, FAILOVER, World};

/// The longest that a healthy cluster may keep a request waiting, apart from its round trips.
const LATENCY_MAX: Duration = Duration::from_secs(2);
/// The time after which a member ends a stalled call that keeps another waiting.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which the monitor notices a fault.
pub(crate) const MONITOR_DELAY: Duration = Duration::from_millis(100);
/// The time for which slow watchers can delay a compaction.
pub(crate) const COMPACTION_DELAY: Duration = Duration::from_secs(3);
/// The end of the error for a lock request whose key was deleted while it waited.
pub(crate) const SESSION_EXPIRED: &str = "session is expired";
/// The end of the Rust client's error for a stream on a member whose probe is too slow.
const ABANDONED_MEMBER: &str = "has stopped serving requests";
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A probe is a linearizable read, which can wait for an earlier read's round trips too.
const PROBE_HOPS: u32 = 10;
/// The number of calls in an application's burst.
pub(crate) const BURST: u32 = 8;
/// The proxy runs on the first client machine.
const PROXY: u64 = 1;
/// The round trips of a call that connects, probes, fails over and logs in before it is served.
const ROUND_TRIPS_MAX: u32 = 8;

/// Returns the longest wait of an ordinary client. With auth, the stalled client is root too.
pub(crate) fn latency_max() -> Duration {
    latency_beside(world::with(|it| {
        it.features.auth && it.features.stalled_client
    }))
}

/// Returns the longest wait for `request`. A physical compaction also waits for slow watchers.
pub(crate) fn latency_of(request: &Request) -> Duration {
    let is_physical = matches!(request, Request::Compact(it) if it.physical);
    latency_max() + COMPACTION_DELAY * u32::from(is_physical)
}

/// Returns the longest wait of a program that may share its user or address with a stalled one.
pub(crate) fn latency_beside(has_stalled_neighbor: bool) -> Duration {
    let round_trips = ROUND_TRIPS_MAX * world::with(|it| it.write_latency());
    LATENCY_MAX + round_trips + STALL_TIMEOUT * u32::from(has_stalled_neighbor)
}

/// Returns when a request from `since` that may take `limit` is late. As in etcd, a change to users
/// or roles makes a request in flight log in and start again, at the end of every queue.
pub(crate) fn due_at(since: Duration, limit: Duration) -> Duration {
    let restart = |start: Duration, change: &Duration| match *change <= start + limit {
        true => start.max(*change),
        false => start,
    };
    world::with(|world| world.auth_changes.iter().fold(since, restart)) + limit
}

/// Completes when a request from `since` that may take `limit` is late.
pub(crate) async fn until_late(since: Duration, limit: Duration) {
    let left = || due_at(since, limit).saturating_sub(world::with(|it| it.now()));
    sleep(limit).await;
    if !left().is_zero() {
        world::with(|it| it.count(Condition::OutdatedToken.counter()));
    }
    while !left().is_zero() {
        sleep(left()).await;
    }
}

/// A client, as the contract sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) client: u64,
    pub(crate) route: Route,
    /// Whether the client avoids a member that is down, paused or cut off. An open stream does not.
    pub(crate) fails_over: bool,
    is_stream: bool,
    pub(crate) client_library: Library,
    /// The kind of wait that the client is in, if its check knows that.
    wait: Option<Wait>,
}

impl Caller {
    pub(crate) fn new(client: u64, route: Route) -> Self {
        Self {
            client,
            route,
            fails_over: true,
            is_stream: false,
            client_library: Library::Rust,
            wait: None,
        }
    }

    pub(crate) fn using(mut self, library: Library) -> Self {
        self.client_library = library;
        self
    }

    pub(crate) fn awaiting(mut self, wait: Wait) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Makes this client the subject of the next violation.
    pub(crate) fn blame(self) {
        world::blame(Subject {
            path: Some((self.route, self.client_library)),
            wait: self.wait,
            client: Some(Location::of_client(self.client)),
        });
    }

    /// Like [`require`], for a failure of this client.
    pub(crate) fn require(
        self,
        property: &'static str,
        cause: Option<Condition>,
        evidence: impl FnOnce() -> String,
    ) {
        if cause.is_none() {
            self.blame();
        }
        require(property, cause, evidence);
    }

    pub(crate) fn pinned(mut self) -> Self {
        self.fails_over = false;
        self
    }

    fn streaming(mut self) -> Self {
        self.is_stream = true;
        self.pinned()
    }

    pub(crate) fn through(self, machine: usize) -> Self {
        Self::new(self.client, Route::Member(machine)).using(self.client_library)
    }

    /// Records a burst of requests. It explains their rejection, but not a delay.
    pub(crate) fn on_burst(self) {
        world::with(|it| it.hold(Condition::Overload, Scope::Client(self.queue()), FAILOVER));
    }

    /// Records a call beside others. Calls that pile up behind a slow member fill its queue as a
    /// burst does. If the noisy client fills it, the average share can be less than two calls.
    pub(crate) fn on_call(self, others: u32) {
        let has_noise = world::with(|it| it.features.noise);
        if others >= if has_noise { 2 } else { BURST } {
            self.on_burst();
        }
    }

    /// Returns the ID under which the contract knows this client's share of the members' queues.
    fn queue(self) -> u64 {
        !self.client
    }

    /// Returns the client that a member takes this one for. With auth, nearly all are root.
    pub(crate) fn identity(self, world: &World) -> u64 {
        if world.features.auth { 0 } else { self.client }
    }

    /// Returns a condition that explains a `failure` between `since` and now.
    pub(crate) fn cause(
        self,
        world: &World,
        failure: Failure,
        since: Duration,
    ) -> Option<Condition> {
        let lost_at = world.lost_writes.get(&self.identity(world));
        let is_behind_write = failure == Failure::Unavailable && lost_at >= Some(&since);
        let fault = self.fault(world, failure, since);
        fault.or(is_behind_write.then_some(Condition::Overload))
    }

    fn fault(self, world: &World, failure: Failure, since: Duration) -> Option<Condition> {
        let (clients, since) = match (failure, self.route) {
            // A member that lags or cannot clear its alarm still acts on an earlier condition.
            (Failure::NoSpace, _) => ([self.client; 2], since.min(world.settled_at)),
            (Failure::RejectedToken, _) => ([self.client; 2], since.min(world.calm_at)),
            (Failure::Throttled, _) => ([self.client, self.queue()], since),
            (_, Route::Proxy) => ([self.client, PROXY], since),
            _ => ([self.client; 2], since),
        };
        let on = |machine: usize, until: Duration| {
            let during = || since.as_nanos() as u64..=until.as_nanos() as u64;
            let explain = |it| {
                world
                    .contract
                    .explain(failure, Some(it), machine as u64, during())
            };
            clients.into_iter().find_map(explain)
        };
        if let Route::Member(machine) = self.route {
            let is_unready = world.members[machine].role != Role::Voter
                && matches!(failure, Failure::Unavailable | Failure::LostLease);
            return on(machine, world.now()).or(is_unready.then_some(Condition::Reconfiguration));
        }
        let serves = |it: &usize| world.members[*it].absent_since.is_none();
        let can_avoid = self.fails_over && world.machines_with(Role::Voter).iter().any(serves);
        (0..world.members.len()).find_map(|machine| {
            let absent = world.members[machine].absent_since.filter(|_| can_avoid);
            let until = absent.map_or(world.now(), |it| match failure {
                Failure::LostLease => it.saturating_sub(MONITOR_DELAY),
                _ => it + FAILOVER,
            });
            on(machine, until).filter(|_| since <= until)
        })
    }

    /// Checks that a request that began at `since` had a reason to fail with `error`.
    pub(crate) fn check_error(self, name: impl Display, since: Duration, error: &str) {
        let failure = classify(error);
        let cause = world::with(|world| {
            let is_on_learner = world.features.standby_learner
                && !self.fails_over
                && error.ends_with(errors::NOT_SUPPORTED_FOR_LEARNER);
            // A token expires on the members that it is not used on, and a stream cannot log in.
            let has_expired = self.is_stream
                && error.ends_with(errors::INVALID_AUTH_TOKEN)
                && world.features.flags.iter().any(|it| it == SHORT_TOKEN_TTL);
            let is_distant = error.ends_with(ABANDONED_MEMBER)
                && PROBE_HOPS * world.options.delay.1 > PROBE_TIMEOUT;
            self.cause(world, failure, since)
                .or(is_distant.then_some(Condition::SlowLink))
                .or(is_on_learner.then_some(Condition::Reconfiguration))
                .or(has_expired.then_some(Condition::OutdatedToken))
        });
        self.require(property(failure), cause, || {
            format!("a request of {self} at {since:.2?} failed with \"{error}\": {name}")
        });
    }
}

impl Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ", self.client_library)?;
        match self.route {
            Route::All => write!(f, "client {} with all endpoints", self.client),
            Route::Member(machine) => write!(f, "client {} of m{machine}", self.client),
            Route::Proxy => write!(f, "client {} of the proxy", self.client),
        }
    }
}

/// Counts the `cause` of a failure, or records a violation of `property` if there is none.
pub(crate) fn require(
    property: &'static str,
    cause: Option<Condition>,
    evidence: impl FnOnce() -> String,
) {
    let now = world::with(|world| {
        cause.inspect(|it| world.count(it.counter()));
        world.now()
    });
    world::expect(property, cause.is_some(), || {
        format!("no fault up to {now:.2?} explains that {}", evidence())
    });
}

/// Returns the failure that an error stands for. etcd's errors have no identity on the wire other
/// than their message.
pub(crate) fn classify(error: &str) -> Failure {
    match error {
        _ if error.ends_with(errors::NO_SPACE) => Failure::NoSpace,
        _ if error.ends_with(errors::TOO_MANY_REQUESTS) => Failure::Throttled,
        _ if error.ends_with(errors::AUTH_OLD_REVISION) => Failure::RejectedToken,
        _ => Failure::Unavailable,
    }
}

pub(crate) fn property(failure: Failure) -> &'static str {
    match failure {
        Failure::NoSpace => "quota.space",
        _ => "majority.progress",
    }
}

/// Returns the error of a failed call. The log checker verifies the refusals that the data implies.
pub(crate) fn error_of(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::Refused(error) if classify(error) == Failure::Unavailable => None,
        Outcome::Refused(error) | Outcome::Unknown(error) => Some(error),
        Outcome::NotSent => Some("cannot connect"),
        Outcome::Answered(_) => None,
    }
}

/// Returns whether a client's own timeout, shorter than the contract's, has ended its call.
pub(crate) fn is_abandoned(error: &str, waited: Duration, limit: Duration) -> bool {
    waited < limit && error.ends_with(&ClientError::Deadline.to_string())
}

/// Checks the new calls of the clients from `quorate-sim-clients`, which only record them.
pub(crate) fn check_recorded_calls() {
    let (recorder, now) = world::with(|world| (world.witness.clone(), world.now()));
    for it in recorder.take_failures() {
        let (caller, since) = (
            Caller::new(it.client, Route::All),
            Duration::from_nanos(it.since_ns),
        );
        if !is_abandoned(&it.error, now - since, latency_max()) {
            caller
                .streaming()
                .check_error("a watch or a membership change", since, &it.error);
        }
    }
    let history = recorder.history();
    let is_observed = |it: &&Call| Duration::from_nanos(it.returned) + MONITOR_DELAY <= now;
    for call in history.calls[world::with(|it| it.checked_calls)..]
        .iter()
        .take_while(is_observed)
    {
        let [invoked, returned] = [call.invoked, call.returned].map(Duration::from_nanos);
        let previous = world::with(|world| {
            world.checked_calls += 1;
            Some(std::mem::replace(
                world.last_calls.get_mut(&call.client)?,
                returned,
            ))
        });
        let Some(previous) = previous else { continue };
        let (caller, mut error) = (
            Caller::new(call.client, Route::All).awaiting(Wait::of(&call.request)),
            error_of(&call.outcome),
        );
        let (caller, since, waited) = match call.request {
            // The stream can have broken while it was idle.
            Request::KeepAlive(_) => (caller.streaming(), previous, returned - invoked),
            // A waiter depends on the lock's owner, and does not renew its lease.
            Request::Lock(_) => {
                error.take_if(|it| {
                    it.ends_with(SESSION_EXPIRED) || it.ends_with(errors::LEASE_NOT_FOUND)
                });
                (caller.pinned(), invoked, Duration::ZERO)
            }
            _ => (caller, invoked, returned - invoked),
        };
        let limit = latency_of(&call.request);
        let late = (invoked + waited > due_at(invoked, limit)).then_some("no response in time");
        if let Some(error) = error.filter(|it| !is_abandoned(it, waited, limit)).or(late) {
            caller.check_error(world::with(|it| it.describe_call(call)), since, error);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::CompactionRequest;

    use super::*;
    use crate::features::Features;
    use crate::options::Options;

    fn in_world(noise: bool, test: impl FnOnce()) {
        madsim::runtime::Runtime::new().block_on(async {
            let features = Features {
                noise,
                ..Features::default()
            };
            World::begin(1, Options::sample_with_plan(1).0, features, false);
            test();
        });
    }

    #[test]
    fn concurrent_calls_explain_only_their_own_clients_rejection() {
        for (noise, others) in [(false, BURST), (true, 2)] {
            in_world(noise, || {
                let [own, other] = [1, 2].map(|it| Caller::new(it, Route::Member(0)));
                let cause =
                    |of: Caller, failure| world::with(|it| of.cause(it, failure, Duration::ZERO));
                own.on_call(others - 1);
                assert_eq!(cause(own, Failure::Throttled), None);
                own.on_call(others);
                assert_eq!(cause(own, Failure::Throttled), Some(Condition::Overload));
                assert_eq!(cause(own, Failure::Unavailable), None);
                assert_eq!(cause(other, Failure::Throttled), None);
            });
        }
    }

    #[test]
    fn only_a_timely_change_to_users_or_a_physical_compaction_extends_a_limit() {
        in_world(false, || {
            let seconds = Duration::from_secs;
            world::with(|it| it.auth_changes = [1, 11, 12, 15].map(seconds).into());
            let due = [5, 10].map(|it| due_at(seconds(it), seconds(2)));
            assert_eq!(due, [7, 14].map(seconds));
            let (revision, limit) = (1, latency_max());
            let compact = |physical| Request::Compact(CompactionRequest { revision, physical });
            let limits = [false, true].map(|it| latency_of(&compact(it)));
            assert_eq!(limits, [limit, limit + seconds(3)]);
        });
    }
}
