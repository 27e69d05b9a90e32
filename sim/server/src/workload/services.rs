//! Short scripts for the services that the server implements outside the core: forwarded lease
//! requests, locks and elections. Each script uses two clients, and gives up when a request fails.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::ProclaimRequest;
use quorate_sim::engine::check::client::{Condition, Failure};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::actor::{Actor, CALL_TIMEOUT, Deadline, get, now, run_script};
use crate::wait::Wait;
use crate::world;

/// Returns a TTL that outlasts a script, also on slow links.
fn ttl() -> Duration {
    let requests = 10 * world::with(|it| it.options.write_latency());
    Duration::from_secs(4 + requests.as_secs())
}

pub(super) async fn run(mut actor: Actor) {
    let caller = actor.caller(None);
    while actor.pause(Duration::from_secs(1)).await {
        let clients = [&actor.connect(None), &actor.connect(None)];
        let waits = [
            Wait::LeaseRequest,
            Wait::Observation,
            Wait::Lock,
            Wait::Lock,
        ];
        let (wait, is_election) = (*actor.rng.pick(&waits), actor.rng.chance(500_000));
        let script = async {
            match wait {
                Wait::LeaseRequest => query_lease(&mut actor, clients).await,
                Wait::Observation => observe(&mut actor, clients).await,
                _ => compete(&mut actor, clients, is_election).await,
            }
        };
        let _ = run_script(caller.awaiting(wait), wait.name(), CALL_TIMEOUT, script).await;
    }
}

pub(super) async fn grant(client: &Client) -> Result<i64, ClientError> {
    let request = pb::LeaseGrantRequest {
        ttl: ttl().as_secs() as i64,
        id: 0,
    };
    Ok(client.lease_grant(request).await?.id)
}

pub(super) async fn revoke(client: &Client, id: i64) -> Result<(), ClientError> {
    client
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await
        .map(drop)
}

/// Checks that another member knows a new lease, and does not renew a revoked one.
pub(super) async fn query_lease(
    actor: &mut Actor,
    [owner, other]: [&Client; 2],
) -> Result<(), ClientError> {
    let expiry = now() + ttl();
    let (live, revoked) = (grant(owner).await?, grant(owner).await?);
    let key = Bytes::from(actor.unique());
    owner
        .put(pb::PutRequest {
            lease: live,
            ..actor.put(key.clone())
        })
        .await?;
    revoke(owner, revoked).await?;
    let ids = [live, revoked, live];
    let (requests, receiver) = mpsc::channel(ids.len());
    for id in ids {
        requests
            .try_send(pb::LeaseKeepAliveRequest { id })
            .expect("the channel has capacity");
    }
    let found = other
        .lease_time_to_live(pb::LeaseTimeToLiveRequest {
            id: live,
            keys: true,
        })
        .await?;
    let is_right = found.keys == [key.clone()] || now() >= expiry;
    let wrong = || format!("a query of lease {live:x} with the key {key:?} returned {found:?}");
    world::expect("lease.known", is_right, wrong);
    let mut responses = other.lease_keep_alive(receiver).await?;
    for id in ids {
        let response = responses.message().await?.ok_or(ClientError::Deadline)?;
        let is_right = if id == live {
            response.ttl > 0 || now() >= expiry
        } else {
            response.ttl <= 0
        };
        let state = if id == live { "live" } else { "revoked" };
        let wrong = || format!("a renewal of the {state} lease {id} returned {response:?}");
        world::expect("lease.renewal", is_right && response.id == id, wrong);
    }
    revoke(owner, live).await
}

async fn acquire(
    client: &Client,
    name: Bytes,
    lease: i64,
    is_election: bool,
) -> Result<(), ClientError> {
    match is_election {
        true => client.campaign(name, lease, Bytes::new()).await.map(drop),
        false => client.lock(name, lease).await.map(drop),
    }
}

/// Checks that a waiter wins after the holder has left, and only if its own lease still exists.
pub(super) async fn compete(
    actor: &mut Actor,
    [first, second]: [&Client; 2],
    is_election: bool,
) -> Result<(), ClientError> {
    let (name, expiry) = (Bytes::from(actor.unique()), now() + ttl());
    let kind = if is_election { "election" } else { "lock" };
    let acquire = |client, lease| acquire(client, name.clone(), lease, is_election);
    let (holder, waiter) = (grant(first).await?, grant(second).await?);
    acquire(first, holder).await?;
    let (invoked, mut waiting) = (now(), pin!(acquire(second, waiter)));
    if let Ok(result) = timeout(
        Duration::from_millis(actor.rng.between(1, 400)),
        &mut waiting,
    )
    .await
    {
        result?;
        let shared = || format!("two clients won the {kind} {name:?} at the same time");
        world::expect("lock.exclusive", now() >= expiry, shared);
        return Ok(());
    }
    if actor.rng.chance(300_000) {
        revoke(first, waiter).await?;
        let was_held = now() < expiry;
        revoke(first, holder).await?;
        let is_right = waiting.await.is_err() || !was_held;
        let won = || format!("a client won the {kind} {name:?} after its lease was revoked");
        world::expect("lock.own-key", is_right, won);
        return Ok(());
    }
    revoke(first, holder).await?;
    let caller = actor.caller(None);
    let cause = world::with(|it| caller.cause(it, Failure::Unavailable, invoked));
    if cause.is_none() && now() + ttl() / 2 < expiry {
        Deadline::new(caller).expect(Wait::Lock, waiting).await;
    } else {
        waiting.await?;
    }
    revoke(second, waiter).await
}

/// Checks that an observer follows an election, and that a former leader cannot interfere with it.
pub(super) async fn observe(
    actor: &mut Actor,
    [candidate, observer]: [&Client; 2],
) -> Result<(), ClientError> {
    let (name, expiry) = (Bytes::from(actor.unique()), now() + ttl());
    let (started, lease) = (now(), grant(candidate).await?);
    let mut leaders = observer.observe(name.clone()).await?;
    let mut expect_leader = async |value: &str| {
        // After a compaction, an observer repeats the current leader.
        while let Some(response) = leaders.message().await? {
            if response.kv.is_some_and(|it| it.value == value) {
                return Ok(());
            }
        }
        // As in etcd, a failed read ends the stream without an error. A learner fails every read.
        world::with(|world| {
            let may_be_learner = actor.recorder.is_running() && world.features.standby_learner;
            let cause = actor
                .caller(None)
                .cause(world, Failure::RejectedToken, started);
            let cause = cause.or(may_be_learner.then_some(Condition::Reconfiguration));
            cause
                .map(|it| world.count(it.counter()))
                .ok_or(ClientError::Deadline)
        })
    };
    let former = candidate
        .campaign(name.clone(), lease, "first".into())
        .await?;
    let former = former.leader.unwrap_or_default();
    expect_leader("first").await?;
    candidate.resign(former.clone()).await?;
    candidate
        .campaign(name.clone(), lease, "second".into())
        .await?;
    expect_leader("second").await?;
    let proclaim = ProclaimRequest {
        leader: Some(former.clone()),
        value: "stale".into(),
    };
    let _ = candidate.inner().call(proclaim).await;
    candidate.resign(former.clone()).await?;
    let found = observer
        .range(get(former.key))
        .await?
        .kvs
        .pop()
        .map(|it| it.value);
    world::expect(
        "election.fenced",
        found == Some("second".into()) || now() >= expiry,
        || {
            format!(
                "a former leader of the election {name:?} changed its successor's key to {found:?}"
            )
        },
    );
    revoke(candidate, lease).await
}

/// Waits until a canceled request for a lock or an election has left the queue.
pub(super) async fn cancel_waiter(
    actor: &mut Actor,
    clients: [&Client; 2],
) -> Result<(), ClientError> {
    let ([first, second], name) = (clients, actor.unique());
    let (holder, waiter) = (grant(first).await?, grant(second).await?);
    first.lock(name.clone().into(), holder).await?;
    let wait_for_length = async |length| {
        let queue = pb::RangeRequest {
            range_end: format!("{name}0").into(),
            ..get(format!("{name}/"))
        };
        while first.range(queue.clone()).await?.count != length {
            sleep(Duration::from_millis(50)).await;
        }
        Ok::<_, ClientError>(())
    };
    let waiting = acquire(
        second,
        name.clone().into(),
        waiter,
        actor.rng.chance(500_000),
    );
    tokio::select! {
        biased;
        result = waiting => result?,
        result = wait_for_length(2) => result?,
    }
    wait_for_length(1).await?;
    // This fails if the queue became shorter only because a lease expired.
    revoke(first, holder).await?;
    revoke(second, waiter).await
}
