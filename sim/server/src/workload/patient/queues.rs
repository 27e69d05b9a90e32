//! The waits in the queue of a lock or an election, and those of its observers.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, select_all};
use quorate_client::proto::{Rpc, StreamingRpc};
use quorate_client::{ObserveStream, Session};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderRequest, LeaderResponse, ProclaimRequest,
};
use quorate_proto::v3lockpb::LockRequest;
use quorate_sim_clients::go::{self, Context};

use super::{Connection, LONG_TTL, Patient, until};
use crate::wait::Wait;
use crate::world;

const WAITERS: usize = 3;
const SHORT_TTL: i64 = 2;

/// A request for a lock. Its key stays in the queue until its lease is revoked.
struct Waiter<'c> {
    lease: i64,
    /// Completes with any outcome.
    request: LocalBoxFuture<'c, ()>,
}

enum Observer {
    Go(go::Call),
    Rust(ObserveStream),
}

impl Patient<'_> {
    /// Queues waiters behind a holder. Whenever the lock is free, one of them must end.
    pub(super) async fn queue(&mut self, connection: Connection<'_>) -> Option<()> {
        let (name, expires) = (
            Bytes::from(self.actor.unique()),
            self.actor.rng.chance(250_000),
        );
        let holder = self
            .grant(if expires { SHORT_TTL } else { LONG_TTL })
            .await?;
        let held = self.helper.lock(name.clone(), holder.id).await.ok()?;
        let (mut waiters, queued_at) = (Vec::new(), world::with(|it| it.now()));
        for _ in 0..self.actor.rng.between(1, WAITERS as u64) {
            let waiter = beside(&mut waiters, self.enqueue(connection, name.clone())).await?;
            waiters.push(waiter);
        }
        beside(&mut waiters, self.idle()).await;
        if waiters.len() > 1 && self.actor.rng.chance(500_000) {
            // The next waiter has been watching this one's key.
            let Waiter { lease, request } = waiters.remove(0);
            drop(request);
            beside(&mut waiters, self.revoke(lease)).await?;
        }
        let release = async {
            if expires {
                let is_gone =
                    || world::with(|it| it.storage.model.leases().all(|it| it != holder.id));
                let ttl = Duration::from_secs(holder.ttl.unsigned_abs());
                self.wait(Wait::LeaseExpiry(ttl), until(is_gone)).await
            } else if self.actor.rng.chance(500_000) {
                self.revoke(holder.id).await
            } else {
                let delete = pb::DeleteRangeRequest {
                    key: held.key,
                    ..Default::default()
                };
                self.helper.delete_range(delete).await.ok().map(drop)
            }
        };
        beside(&mut waiters, release).await?;
        while !waiters.is_empty() {
            let first = select_all(waiters.iter_mut().map(|it| &mut it.request));
            let ((), position, _) = self.wait_for_request(Wait::Lock, queued_at, first).await?;
            let lease = waiters.remove(position).lease;
            beside(&mut waiters, self.revoke(lease)).await?;
        }
        Some(())
    }

    async fn enqueue<'c>(&mut self, connection: Connection<'c>, name: Bytes) -> Option<Waiter<'c>> {
        let client = match connection {
            Connection::Go(client) => client,
            Connection::Rust(client) => {
                let session = Session::new(client, LONG_TTL);
                let session = self.wait(Wait::Write, session).await?.ok()?;
                let lease = session.lease_id();
                self.leases.push(lease);
                let request = Box::pin(async move { drop(session.lock(name).await) });
                return Some(Waiter { lease, request });
            }
        };
        let lease = self.grant(LONG_TTL).await?.id;
        let context = Context::default();
        let mut call;
        if self.actor.rng.chance(500_000) {
            call = self.open(client, context, LockRequest::PATH).await?;
            call.send(&LockRequest { name, lease }, true);
        } else {
            let value = Bytes::new();
            call = self.open(client, context, CampaignRequest::PATH).await?;
            call.send(&CampaignRequest { name, lease, value }, true);
        }
        self.note(format!("queues for a lock with lease {lease:x}"));
        let request = Box::pin(async move { drop(call.receive::<pb::SnapshotRequest>().await) });
        Some(Waiter { lease, request })
    }

    /// Observes an election that gets a leader, a new value, and then another leader.
    pub(super) async fn observe(&mut self, connection: Connection<'_>) -> Option<()> {
        let name = Bytes::from(self.actor.unique());
        let mut observer = match connection {
            Connection::Go(client) => {
                let path = <LeaderRequest as StreamingRpc>::PATH;
                let mut call = self.open(client, Context::default(), path).await?;
                call.send(&LeaderRequest { name: name.clone() }, true);
                Observer::Go(call)
            }
            Connection::Rust(client) => {
                let opening = client.observe(name.clone());
                Observer::Rust(self.wait(Wait::Read, opening).await?.ok()?)
            }
        };
        for term in ["first", "second"] {
            let lease = self.grant(LONG_TTL).await?.id;
            let campaign = self.helper.campaign(name.clone(), lease, term.into());
            let leader = campaign.await.ok()?.leader?;
            self.expect_leader(&mut observer, &leader.key, term).await?;
            tokio::select! {
                biased;
                _ = observer.until_value("") => return None,
                () = self.idle() => {}
            }
            let (key, value) = (leader.key.clone(), format!("{term} again"));
            let proclaim = ProclaimRequest {
                leader: Some(leader),
                value: value.clone().into(),
            };
            self.helper.inner().call(proclaim).await.ok()?;
            self.expect_leader(&mut observer, &key, &value).await?;
            self.revoke(lease).await?;
        }
        Some(())
    }

    /// Waits until `observer` reports `value`, unless the leader's `key` expires first.
    async fn expect_leader(&self, observer: &mut Observer, key: &[u8], value: &str) -> Option<()> {
        let is_gone = || {
            world::with(|world| {
                let model = &world.storage.model;
                model.get(key, model.revision()).is_none()
            })
        };
        let report = async {
            tokio::select! {
                biased;
                reported = observer.until_value(value) => reported,
                () = until(is_gone) => None,
            }
        };
        self.wait(Wait::Observation, report).await?
    }
}

impl Observer {
    /// Reads reports until one has `value`. Returns `None` if the stream ends first.
    async fn until_value(&mut self, value: &str) -> Option<()> {
        loop {
            let response: quorate_client::LeaderResponse = match self {
                Self::Go(call) => call.receive::<LeaderResponse>().await.ok()?.into(),
                Self::Rust(stream) => stream.message().await.ok()??,
            };
            if response
                .kv()
                .is_some_and(|it| it.value() == value.as_bytes())
            {
                return Some(());
            }
        }
    }
}

/// Runs `step` while the `waiters` make progress. One that ends meanwhile stays ready.
async fn beside<T>(waiters: &mut [Waiter<'_>], step: impl Future<Output = T>) -> T {
    let drive = futures_util::future::join_all(waiters.iter_mut().map(async |waiter| {
        (&mut waiter.request).await;
        waiter.request = Box::pin(std::future::ready(()));
    }));
    let mut step = Box::pin(step);
    tokio::select! {
        biased;
        output = &mut step => output,
        _ = drive => step.await,
    }
}
