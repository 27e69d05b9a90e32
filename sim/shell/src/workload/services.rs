//! Short scripts for the services that the server implements outside the core: forwarded lease
//! requests, locks and elections. Each script uses two clients, and gives up when a request fails.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, Deadline, now};
use crate::world;

const TTL: Duration = Duration::from_secs(4);

pub(super) async fn run(mut actor: Actor) {
    while actor.pause(Duration::from_secs(1)).await {
        let clients = [actor.connect(None), actor.connect(None)];
        let script = async {
            match actor.rng.below(3) {
                0 => query_lease(&mut actor, &clients).await,
                kind => compete(&mut actor, &clients, kind == 1).await,
            }
        };
        if let Ok(Err(error)) = timeout(CALL_TIMEOUT, script).await {
            world::note(|| format!("a service script ends early: {error}"));
        }
    }
}

async fn grant(client: &Client) -> Result<i64, ClientError> {
    let request = pb::LeaseGrantRequest {
        ttl: TTL.as_secs() as i64,
        id: 0,
    };
    Ok(client.lease_grant(request).await?.id)
}

async fn revoke(client: &Client, id: i64) -> Result<(), ClientError> {
    client
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await
        .map(drop)
}

/// Checks that another member knows a new lease, and does not renew a revoked one.
async fn query_lease(actor: &mut Actor, [owner, other]: &[Client; 2]) -> Result<(), ClientError> {
    let expiry = now() + TTL;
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
    world::check("lease.known", is_right.then_some(()).ok_or_else(wrong));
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
        world::check(
            "lease.renewal",
            (is_right && response.id == id)
                .then_some(())
                .ok_or_else(wrong),
        );
    }
    revoke(owner, live).await
}

/// Checks that a waiter wins after the holder has left, and only if its own lease still exists.
async fn compete(
    actor: &mut Actor,
    [first, second]: &[Client; 2],
    is_election: bool,
) -> Result<(), ClientError> {
    let (name, expiry) = (Bytes::from(actor.unique()), now() + TTL);
    let kind = if is_election { "election" } else { "lock" };
    let acquire = async |client: &Client, lease| match is_election {
        true => client
            .campaign(name.clone(), lease, Bytes::new())
            .await
            .map(drop),
        false => client.lock(name.clone(), lease).await.map(drop),
    };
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
        world::check(
            "lock.exclusive",
            (now() >= expiry).then_some(()).ok_or_else(shared),
        );
        return Ok(());
    }
    if actor.rng.chance(300_000) {
        revoke(first, waiter).await?;
        let was_held = now() < expiry;
        revoke(first, holder).await?;
        let is_right = waiting.await.is_err() || !was_held;
        let won = || format!("a client won the {kind} {name:?} after its lease was revoked");
        world::check("lock.own-key", is_right.then_some(()).ok_or_else(won));
        return Ok(());
    }
    revoke(first, holder).await?;
    let is_undisturbed =
        world::with(|it| it.health.stable_since(None)).is_some_and(|it| it <= invoked);
    if is_undisturbed && now() + TTL / 2 < expiry {
        Deadline::through(None)
            .expect(&format!("request for a free {kind}"), waiting)
            .await;
    }
    revoke(second, waiter).await
}
