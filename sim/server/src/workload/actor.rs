//! The state and the deadline checks that this tier's own clients share.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::check::client::Failure;
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::time::sleep;

use crate::contract::{Caller, MONITOR_DELAY, latency_max, until_late};
use crate::features::Route;
use crate::machines::{PROXY_ADDRESS, client_url};
use crate::timeline::ACTIVITIES_MAX;
use crate::wait::Wait;
use crate::world;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// After this many bursts, further ones get rarer, so that a run with many faults stays cheap.
const CERTAIN_BURSTS: u64 = 5;

/// One simulated user.
pub(super) struct Actor {
    pub(super) number: u64,
    pub(super) recorder: Arc<HistoryRecorder>,
    pub(super) rng: Stream,
    serial: u64,
    /// The number of requests left in the current burst.
    burst: u64,
    /// The number of bursts so far.
    bursts: u64,
}

impl Actor {
    pub(super) fn new(number: u64) -> Self {
        world::with(|world| Self {
            number,
            recorder: Arc::clone(&world.witness),
            rng: Stream::new(world.seed, Purpose::Client, number),
            serial: 0,
            burst: 0,
            bursts: 0,
        })
    }

    /// Returns an actor for one of this actor's concurrent activities.
    pub(super) fn fork(&self, activity: u64) -> Self {
        Self::new(self.number * ACTIVITIES_MAX + activity)
    }

    /// Returns the URL of `member`, or those of all machines, starting with a random one.
    pub(super) fn urls(&mut self, member: Option<usize>) -> Vec<String> {
        let machines = world::with(|world| world.members.len());
        let first = self.rng.below(machines as u64) as usize;
        let all = (first..machines).chain(0..first);
        all.filter(|it| member.is_none_or(|member| member == *it))
            .map(client_url)
            .collect()
    }

    pub(super) fn urls_of(&mut self, route: Route) -> Vec<String> {
        match route {
            Route::All => self.urls(None),
            Route::Member(machine) => self.urls(Some(machine)),
            Route::Proxy => vec![format!("http://{PROXY_ADDRESS}")],
        }
    }

    pub(super) fn connect(&mut self, member: Option<usize>) -> Client {
        let urls = self.urls(member);
        self.recorder.client(&urls, CALL_TIMEOUT)
    }

    pub(super) fn caller(&self, member: Option<usize>) -> Caller {
        Caller::new(self.number, member.map_or(Route::All, Route::Member))
    }

    /// Waits for about `mean`, and returns whether the workload is still running.
    pub(super) async fn pause(&mut self, mean: Duration) -> bool {
        sleep(mean * self.rng.between(50, 150) as u32 / 100).await;
        self.recorder.is_running()
    }

    /// Like [`Self::pause`], but skips a few pauses when a fault starts or ends. Otherwise, few
    /// requests would be in flight at those moments.
    pub(super) async fn pause_or_burst(&mut self, mean: Duration) -> bool {
        if self.burst > 0 {
            self.burst -= 1;
            return self.pause(Duration::from_millis(2)).await;
        }
        if self.is_disturbed_within(mean).await {
            self.burst = self.rng.below(4);
        }
        self.recorder.is_running()
    }

    /// Waits for about `mean`, and returns whether a disturbance has cut the wait short.
    pub(super) async fn is_disturbed_within(&mut self, mean: Duration) -> bool {
        let disturbances = world::with(|world| Arc::clone(&world.disturbances));
        let reacts = self.rng.below(self.bursts + 1) < CERTAIN_BURSTS;
        tokio::select! {
            biased;
            () = disturbances.notified(), if reacts => {
                self.bursts += 1;
                true
            }
            _ = self.pause(mean) => false,
        }
    }

    /// Returns a text that no other call in the run returns.
    pub(super) fn unique(&mut self) -> String {
        self.serial += 1;
        format!("a{}-{}", self.number, self.serial)
    }

    pub(super) fn put(&mut self, key: impl Into<Bytes>) -> pb::PutRequest {
        pb::PutRequest {
            key: key.into(),
            value: self.unique().into(),
            ..Default::default()
        }
    }
}

pub(super) fn get(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

pub(super) fn now() -> Duration {
    world::with(|world| world.now())
}

/// The requirement that a request succeeds in time, unless a condition explains its failure.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub(super) caller: Caller,
    pub(super) latency_max: Duration,
    /// Whether a request from before an election must also complete in time after it. A proposal
    /// need not, because it can be lost with the old leader.
    pub(super) follows_leader: bool,
}

impl Deadline {
    pub(super) fn new(caller: Caller) -> Self {
        Self {
            caller,
            latency_max: latency_max(),
            follows_leader: false,
        }
    }

    /// Awaits the `request`, which is a `wait` of that kind.
    pub(super) async fn expect<T, E: Display>(
        self,
        wait: Wait,
        request: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        let (caller, name) = (self.caller.awaiting(wait), wait.name());
        let (invoked, mut request) = (now(), pin!(request));
        let mut delay = None;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut request => break Some(result),
                () = until_late(invoked, self.latency_max), if delay.is_none() => {}
                () = sleep(MONITOR_DELAY), if delay.is_some() => {}
            }
            let cause = |failure, since| world::with(|it| caller.cause(it, failure, since));
            let found = match self.follows_leader {
                true => cause(Failure::LostLease, invoked)
                    .or(cause(Failure::Unavailable, now() - self.latency_max)),
                false => cause(Failure::Unavailable, invoked),
            };
            delay = Some(found);
            if found.is_none() {
                break None;
            }
        };
        match (&result, delay) {
            (Some(Err(error)), _) => {
                sleep(MONITOR_DELAY).await;
                caller.check_error(name, invoked, &error.to_string());
            }
            (_, Some(cause)) => caller.require("majority.progress", cause, || {
                format!("{caller} has waited since {invoked:.2?} for: {name}")
            }),
            (_, None) => world::check("majority.progress", Ok(())),
        }
        result?.ok()
    }
}

/// The sequential round trips of a script, with its two connections and logins.
const SCRIPT_WRITES_MAX: u32 = 16;

/// Runs a series of requests and streams, which must succeed within `limit` and its round trips.
pub(super) async fn run_script(
    caller: Caller,
    name: &str,
    limit: Duration,
    script: impl Future<Output = Result<(), ClientError>>,
) -> Result<(), ClientError> {
    let started = now();
    let limit = limit + SCRIPT_WRITES_MAX * world::with(|it| it.write_latency());
    let result = tokio::select! {
        biased;
        result = script => result,
        () = until_late(started, limit) => Err(ClientError::Deadline),
    };
    if let Err(error) = &result {
        sleep(MONITOR_DELAY).await;
        caller
            .pinned()
            .check_error(name, started, &error.to_string());
    }
    result
}

/// Returns a transaction that runs `request` in its success branch or in its failure branch.
pub(super) fn transaction(request: pb::request_op::Request, succeeds: bool) -> pb::TxnRequest {
    let (mut txn, request) = (pb::TxnRequest::default(), Some(request));
    if succeeds {
        txn.success.push(pb::RequestOp { request });
    } else {
        txn.failure.push(pb::RequestOp { request });
        txn.compare.push(pb::Compare {
            key: "absent".into(),
            target_union: Some(pb::compare::TargetUnion::Version(1)),
            ..Default::default()
        });
    }
    txn
}
