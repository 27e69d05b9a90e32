//! The waits of single calls, and of streams that require a leader. A member must end these even
//! during an outage.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::proto::{Rpc, StreamingRpc};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_sim_clients::go::{self, Context};
use tokio::time::sleep;

use super::{Connection, INTERVAL, Patient, UNKNOWN_LEASE, until};
use crate::features::Route;
use crate::liveness;
use crate::wait::Wait;
use crate::workload::actor::{get, now};
use crate::world::{self, World};

/// The rounds of calls in one script, which share a connection.
const ROUNDS: usize = 8;
const CANCEL_AFTER_MAX_US: u64 = 4_000;
/// The time for the round trips around a member's own timeout.
const MARGIN: Duration = Duration::from_secs(1);

impl Patient<'_> {
    pub(super) async fn calls(&mut self, connection: Connection<'_>) -> Option<()> {
        for _ in 0..ROUNDS {
            if !self.actor.pause_or_burst(3 * INTERVAL).await {
                break;
            }
            let key = format!("patient/{}", self.actor.number);
            let (put, kind) = (self.actor.put(key.clone()), self.actor.rng.below(6));
            let query = pb::LeaseTimeToLiveRequest {
                id: UNKNOWN_LEASE,
                keys: true,
            };
            let cancel_after = Duration::from_micros(self.actor.rng.below(CANCEL_AFTER_MAX_US));
            // In sequence, the first call of an outage would keep the others from seeing it.
            tokio::join!(
                self.call(connection, Wait::Read, get(key)),
                self.call(connection, Wait::Write, put),
                self.call(connection, Wait::LeaseRequest, query),
                self.maintenance_call(connection, kind, cancel_after),
            );
        }
        Some(())
    }

    async fn maintenance_call(
        &self,
        on: Connection<'_>,
        kind: u64,
        cancel_after: Duration,
    ) -> Option<()> {
        match kind {
            0 => {
                self.call(
                    on,
                    Wait::Membership,
                    pb::MemberListRequest { linearizable: true },
                )
                .await
            }
            1 => self.call(on, Wait::Health, pb::StatusRequest {}).await,
            2 => {
                self.call(on, Wait::Health, pb::HashKvRequest { revision: 0 })
                    .await
            }
            3 => {
                self.call(on, Wait::Checkpoint, pb::DefragmentRequest {})
                    .await
            }
            4 => self.cancel_download(on, cancel_after).await,
            _ => {
                // This discards only one revision, so that other clients' watches continue.
                let revision = world::with(|it| it.storage.model.compacted().max(0)) + 1;
                let compact = pb::CompactionRequest {
                    revision,
                    physical: true,
                };
                self.call(on, Wait::PhysicalCompaction, compact).await
            }
        }
    }

    /// Cancels a download while it starts. Later downloads must not wait for it.
    async fn cancel_download(&self, connection: Connection<'_>, after: Duration) -> Option<()> {
        if let Connection::Go(client) = connection {
            let mut call = self
                .open(client, Context::default(), pb::SnapshotRequest::PATH)
                .await?;
            call.send(&pb::SnapshotRequest {}, true);
            sleep(after).await;
        }
        Some(())
    }

    async fn call<R: Rpc>(&self, connection: Connection<'_>, wait: Wait, request: R) -> Option<()> {
        let client = match connection {
            Connection::Go(client) => client,
            Connection::Rust(client) => {
                return self.wait(wait, client.call(request)).await.map(drop);
            }
        };
        // A single attempt, because the Go client would retry a read after the member's timeout.
        let mut call = self.open(client, Context::default(), R::PATH).await?;
        call.send(&request, true);
        let (since, response) = (now(), self.wait(wait, call.receive::<R::Response>()));
        let has_timeout = matches!(
            wait,
            Wait::Read | Wait::Write | Wait::LeaseRequest | Wait::Membership
        );
        let is_late = |world: &World, machine: usize| {
            let start = since.max(world.members[machine].responsive_since);
            has_timeout && world.now() >= start + liveness::request_timeout(world) + MARGIN
        };
        tokio::select! {
            biased;
            result = response => result.map(drop),
            () = self.until_member(is_late) => {
                liveness::overdue(self.caller, wait, since, "the member's request timeout has passed");
                None
            }
        }
    }

    /// Keeps idle streams open that require a leader, until the member ends one.
    pub(super) async fn require_leader(&mut self, client: &go::Client) -> Option<()> {
        let context = Context {
            deadline: None,
            requires_leader: true,
        };
        let mut watch = self.open(client, context, go::WATCH_PATH).await?;
        let create = pb::WatchCreateRequest {
            key: "idle".into(),
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        watch.send(&pb::WatchRequest { request_union }, false);
        let keep_alive = self.open(client, context, go::KEEP_ALIVE_PATH).await?;
        let mut observer = self
            .open(client, context, <LeaderRequest as StreamingRpc>::PATH)
            .await?;
        observer.send(
            &LeaderRequest {
                name: "idle".into(),
            },
            true,
        );

        let since = now();
        let is_late = |world: &World, machine: usize| is_long_leaderless(world, machine, since);
        let expect_end = async |(name, mut call): (&str, go::Call)| {
            let end = async { while call.receive::<pb::SnapshotRequest>().await.is_ok() {} };
            tokio::select! {
                biased;
                () = end => world::with(|it| it.count(liveness::PROPERTY)),
                () = self.until_member(is_late) => {
                    let reason = format!("the member of this {name} stream has long had no leader");
                    liveness::overdue(self.caller, Wait::LeaderlessStream, since, &reason);
                }
                () = until(|| !self.actor.recorder.is_running()) => {}
            }
        };
        let streams = [
            ("Watch", watch),
            ("LeaseKeepAlive", keep_alive),
            ("Observe", observer),
        ];
        join_all(streams.map(&expect_end)).await;
        Some(())
    }

    /// Completes when `condition` holds for the client's only member. A proxy has several.
    async fn until_member(&self, condition: impl Fn(&World, usize) -> bool) {
        match self.caller.route {
            Route::Member(machine) => until(|| world::with(|it| condition(it, machine))).await,
            Route::All | Route::Proxy => std::future::pending().await,
        }
    }
}

/// Returns whether a member should have ended the streams from `since` that require a leader.
fn is_long_leaderless(world: &World, machine: usize, since: Duration) -> bool {
    let (member, election) = (&world.members[machine], world.options.election());
    // A member notices its isolation within two election timeouts.
    let noticed = member
        .isolated_since
        .map(|it| it.max(member.responsive_since) + 2 * election);
    let Some(lost) = [member.leaderless_since, noticed]
        .into_iter()
        .flatten()
        .min()
    else {
        return false;
    };
    // etcd's limit is three election timeouts. An early election adds the time that it has saved.
    let limit = election * 9 / 2 + MARGIN;
    world.now() >= lost.max(since).max(member.responsive_since) + limit
}
