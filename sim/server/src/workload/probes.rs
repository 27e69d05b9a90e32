//! Checks during faults: the clients of a healthy majority make progress, and keep their leases.
//! Each probe runs once per member, and once more as a client that has all endpoints.

use std::time::Duration;

use quorate_net::client::{Client, ClientError, Watches};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_clients::history::{CallResponse, Outcome, Request};
use quorate_sim_clients::kv_clients;
use tokio::time::{sleep, timeout};

use super::actor::{Actor, CALL_TIMEOUT, Deadline, MONITOR_DELAY, get, now, route, transaction};
use crate::member::Role;
use crate::world;

const INTERVAL: Duration = Duration::from_millis(700);
const LEASE_TTL: i64 = 5;
const KEY: &str = "probe";

/// Reads a key, writes it, and waits for the write's watch event.
pub(super) async fn read_and_write(mut actor: Actor, member: Option<usize>) {
    let (client, deadline) = (actor.connect(member), Deadline::through(member));
    let mut watches = client.watches();
    while actor.pause_or_burst(INTERVAL).await {
        // A command-line client knows nothing yet about the endpoints.
        let fresh = (member.is_none() && actor.rng.chance(400_000)).then(|| actor.connect(None));
        let client = fresh.as_ref().unwrap_or(&client);
        if actor.rng.chance(200_000) {
            list_members(client, deadline).await;
            continue;
        }
        if actor.rng.chance(600_000) {
            let read = read(client, actor.rng.below(4));
            let read = actor
                .recorder
                .record(actor.number, Request::Range(get(KEY)), read);
            deadline.expect("read", revision_of(read)).await;
            continue;
        }
        let put = Request::Put(actor.put(KEY));
        let put = kv_clients::send(&actor.recorder, actor.number, client, put);
        if let Some(revision) = deadline.expect("write", revision_of(put)).await {
            deadline
                .expect(
                    "watch",
                    timeout(CALL_TIMEOUT, watch_until(&mut watches, revision)),
                )
                .await;
        }
    }
}

/// Polls `/readyz`, which must pass in a stable majority and fail without a quorum.
pub(super) async fn poll_readiness(mut actor: Actor) {
    while actor.pause(INTERVAL).await {
        let voters = world::with(|it| it.machines_with(Role::Voter));
        let machine = *actor.rng.pick(&voters);
        let (client, invoked) = (actor.connect(Some(machine)), now());
        let probe = async {
            match client.http_get("/readyz").await {
                Ok(report) if report == "ok\n" => Ok(()),
                failure => Err(failure.unwrap_or_else(|it| it.to_string())),
            }
        };
        let passed = Deadline::through(Some(machine))
            .expect("readiness probe", probe)
            .await;
        sleep(MONITOR_DELAY).await;
        if let Some(since) =
            world::with(|it| it.members[machine].isolated_since).filter(|it| *it <= invoked)
        {
            world::expect("member.ready", passed.is_none(), || {
                format!("m{machine} passed /readyz, but has had no quorum since {since:.2?}")
            });
        }
    }
}

/// Checks that a linearizable member list has every change that some member had already applied.
async fn list_members(client: &Client, deadline: Deadline) {
    let newest = || {
        world::with(|world| {
            let statuses = world.members.iter().filter_map(|it| it.status.as_ref());
            Some(statuses.max_by_key(|it| it.1.applied)?.1.members.to_vec())
        })
    };
    let before = newest();
    let listed = deadline
        .expect("member list", client.member_list(true))
        .await;
    if let Some((listed, expected)) = listed.zip(before.filter(|it| Some(it) == newest().as_ref()))
    {
        world::expect("members.listed", listed.members == expected, || {
            let (route, listed) = (route(deadline.member), &listed.members);
            format!(
                "a linearizable member list {route} returned {listed:x?} instead of {expected:x?}"
            )
        });
    }
}

/// Makes a linearizable read through one of the three RPCs that offer it. A transaction
/// reads in either of its branches.
async fn read(client: &Client, rpc: u64) -> Result<CallResponse, ClientError> {
    Ok(CallResponse::Range(match rpc {
        0 => client.range(get(KEY)).await?,
        1 => client.range_stream(get(KEY)).await?,
        _ => {
            let request = pb::request_op::Request::RequestRange(get(KEY));
            let mut txn = client.txn(transaction(request, rpc == 2)).await?;
            match txn.responses.pop().and_then(|it| it.response) {
                Some(pb::response_op::Response::ResponseRange(range)) => pb::RangeResponse {
                    header: txn.header,
                    ..range
                },
                _ => return Ok(CallResponse::Txn(txn)),
            }
        }
    }))
}

async fn revision_of(call: impl Future<Output = Outcome>) -> Result<i64, String> {
    match call.await {
        Outcome::Answered(response) => Ok(response.revision()),
        Outcome::NotSent => Err("cannot connect".to_owned()),
        Outcome::Refused(error) | Outcome::Unknown(error) => Err(error),
    }
}

/// Waits until the watch has delivered `revision`, or has been canceled by a compaction.
async fn watch_until(watches: &mut Watches<'_>, revision: i64) {
    if !watches.has_watchers() {
        let request = pb::WatchCreateRequest {
            key: KEY.into(),
            start_revision: revision,
            ..Default::default()
        };
        watches.add(request).await;
    }
    while let Ok((_, response)) = watches.next().await {
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        if response.canceled || last.is_some_and(|it| it.mod_revision >= revision) {
            return;
        }
    }
}

/// Renews a lease, which must not expire while the cluster is available.
pub(super) async fn keep_lease(mut actor: Actor, member: Option<usize>) {
    let client = actor.connect(member);
    // With auth, a renewal can include a login, which is a proposal.
    let follows_leader = world::with(|world| !world.features.auth);
    let deadline = Deadline {
        member,
        follows_leader,
    };
    while actor.pause(INTERVAL).await {
        let mut renewed = now();
        let Ok(lease) = client
            .lease_grant(pb::LeaseGrantRequest {
                ttl: LEASE_TTL,
                id: 0,
            })
            .await
        else {
            continue;
        };
        while actor.pause_or_burst(INTERVAL).await {
            let sent = now();
            let Some(response) = deadline
                .expect("lease renewal", client.lease_renew(lease.id))
                .await
            else {
                continue;
            };
            let age = now() - renewed;
            world::expect(
                "lease.renewal",
                response.ttl > 0 || age.as_secs() >= LEASE_TTL as u64,
                || {
                    format!(
                        "a renewal {} reported lease {:x} as expired after {age:.2?} of its {LEASE_TTL} s",
                        route(member),
                        lease.id
                    )
                },
            );
            if world::with(|it| it.health.available_since(member)).is_some_and(|it| it <= renewed) {
                let expired = || {
                    format!(
                        "lease {:x} expired between {renewed:.2?} and {:.2?}, although its client \
                         kept renewing it {} and a majority was healthy",
                        lease.id,
                        now(),
                        route(member)
                    )
                };
                world::expect("majority.lease", response.ttl > 0, expired);
            }
            if response.ttl <= 0 {
                break;
            }
            renewed = sent;
        }
        // The final checks wait until all leases are gone. A failure only delays them.
        let _ = client
            .lease_revoke(pb::LeaseRevokeRequest { id: lease.id })
            .await;
    }
}
