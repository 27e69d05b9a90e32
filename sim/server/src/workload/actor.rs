//! The state and the deadline checks that this tier's own clients share.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::random::{Purpose, Stream};
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::time::{sleep, timeout};

use crate::machines::client_url;
use crate::world;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// The longest that a stable cluster may keep a request waiting, including the client's failover.
pub(super) const LATENCY_MAX: Duration = Duration::from_secs(2);

/// The time in which the health monitor notices a fault.
pub(super) const MONITOR_DELAY: Duration = Duration::from_millis(100);

/// The error of a request that two changes to users or roles have overtaken.
pub(super) const AUTH_CHANGED: &str = "revision of auth store is old";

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
        Self::new(self.number * 100_000 + activity)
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

    pub(super) fn connect(&mut self, member: Option<usize>) -> Client {
        let urls = self.urls(member);
        self.recorder.client(&urls, CALL_TIMEOUT)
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

pub(super) fn route(member: Option<usize>) -> String {
    member.map_or("with all endpoints".to_owned(), |it| {
        format!("through m{it}")
    })
}

/// The requirement that a request succeeds in time if the cluster is stable while it runs.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    /// The client's only endpoint, or `None` if it has all.
    pub(super) member: Option<usize>,
    /// Whether a request from before an election must also complete in time after it. A proposal
    /// need not, because it can be lost with the old leader.
    pub(super) follows_leader: bool,
}

impl Deadline {
    pub(super) fn through(member: Option<usize>) -> Self {
        Self {
            member,
            follows_leader: false,
        }
    }

    /// Awaits the `request`, which `name` describes.
    pub(super) async fn expect<T, E: Display>(
        self,
        name: &str,
        request: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        let (invoked, mut request) = (now(), pin!(request));
        let result = loop {
            if let Ok(result) = timeout(MONITOR_DELAY, &mut request).await {
                break result.map_err(|error| error.to_string());
            }
            if let Some(since) = self
                .owed_since(invoked)
                .filter(|it| now() > invoked.max(*it) + LATENCY_MAX)
            {
                self.fail(name, &format!("has waited since {invoked:.2?}"), since);
                return None;
            }
        };
        if result.is_err() {
            sleep(MONITOR_DELAY).await;
        }
        match (
            &result,
            self.owed_since(invoked).filter(|it| *it <= invoked),
        ) {
            (Ok(_), Some(_)) => world::check("majority.progress", Ok(())),
            (Err(error), Some(since)) if !error.ends_with(AUTH_CHANGED) => {
                self.fail(name, &format!("failed with \"{error}\""), since);
            }
            _ => world::with(|world| world.count("exempt: request without a stable majority")),
        }
        result.ok()
    }

    /// Returns the start of the stable period, if it obliges the cluster to serve the request.
    fn owed_since(self, invoked: Duration) -> Option<Duration> {
        world::with(|world| {
            let stable = world.health.stable_since(self.member)?;
            let available = world.health.available_since(self.member)?;
            (invoked
                >= if self.follows_leader {
                    available
                } else {
                    stable
                })
            .then_some(stable)
        })
    }

    fn fail(self, name: &str, problem: &str, since: Duration) {
        let majority = world::with(|world| world.health.describe_majority());
        let detail = format!(
            "a {name} {} {problem}, although {majority} were healthy and had a leader from \
             {since:.2?} to {:.2?}",
            route(self.member),
            now()
        );
        world::check("majority.progress", Err(detail));
    }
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
